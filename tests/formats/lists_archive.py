"""The archives `lists-6` and `lists-7`: the same calls of lists, on a plain node and under `from_env`.

In format 6, most of them have failed under `from_env`. Each log has a check, with the digests and results of its writer.
"""

import asyncio
import contextlib
import shutil
from typing import Any
from unittest import mock

import pydantic

import aioraft
from aioraft.objects import List

WAYS = {"plain": aioraft.Node, "from_env": aioraft.Node.from_env}


class Step(pydantic.BaseModel):
    number: int


class Own(List[int]):
    @aioraft.command
    def touch(self) -> None:
        """Keeps the list out of the catalog."""

    def save(self):
        """Makes the check of a replay compare the results too."""


def start(way: str, data_dir: Any) -> Any:
    return WAYS[way](
        id=1,
        members={1: "127.0.0.1:7400"},  # never dialled
        listen="127.0.0.1:0",
        data_dir=data_dir,
        objects={"texts": List[str](), "steps": List[Step](), "own": Own()},
        config=aioraft.Config(close_timeout=0),
    )


async def describe(node: Any) -> dict[str, Any]:
    return {name: [*map(str, await it.items())] for name, it in node.objects.items()}


async def edit(node, items, make, first):
    async def rotate(t):
        await t.write(items.append, make(first))
        await t.write(items.pop, 0)

    for call in (
        items.pop(99),
        items.extend([make(first + it) for it in range(8)]),
        items.pop(),
        items.pop(1),
        items.insert(1, make(-first)),
        items.remove(make(first + 3)),
        items.remove(make(99)),
        aioraft.using(items, key=f"pop {first}").pop(2),
        node.transact(rotate),
        items.set(2, make(0)),
    ):
        with contextlib.suppress(aioraft.ApplyError, aioraft.NotCommittedError):
            await call


async def fill(home: Any, _: Any) -> dict[str, Any]:
    expected = {}
    for way in WAYS:
        with mock.patch("aioraft._binding._replica._checks._restart_replay_check._CHECKPOINT_PAUSE_S", 3600.0):
            async with start(way, home / way) as node:
                for first in 10, 20:
                    await node.snapshot()
                    for name, make in ("texts", str), ("steps", lambda it: Step(number=it)), ("own", int):
                        await edit(node, node.objects[name], make, first)
                expected[way] = await describe(node)
                await asyncio.sleep(3)  # until the check is stored
        shutil.copytree(home / way, home / "data" / way, ignore=shutil.ignore_patterns("node.json"))
    return expected
