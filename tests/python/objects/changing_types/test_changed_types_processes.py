"""A type is edited, and three real processes are restarted in each of the three ways."""

from __future__ import annotations

import asyncio
import contextlib
import json
import pathlib
import subprocess
import sys
from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

from tests.support import PROGRAMS
from tests.support.processes import DEADLINE_S, reserved_addresses

pytestmark = [pytest.mark.asyncio, pytest.mark.processes]


class Nodes:
    """Three processes of `changing_node.py`."""

    def __init__(self, folder: pathlib.Path, members: dict[int, str]) -> None:
        self.folder, self.members = folder, members
        self.running: dict[int, asyncio.subprocess.Process] = {}

    async def start(self, number: int, build: str) -> None:
        arguments = build, str(number), json.dumps(self.members), self.folder / str(number)
        with (self.folder / f"{number}.log").open("w") as log:
            self.running[number] = await asyncio.create_subprocess_exec(
                sys.executable,
                PROGRAMS / "changing_node.py",
                *arguments,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
            )

    async def ask(self, number: int, *call: object) -> Any:
        """Return the answer. Raises EOFError, with the node's log, if the process ends instead."""
        process = self.running[number]
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(json.dumps(call).encode() + b"\n")
        if line := await asyncio.wait_for(process.stdout.readline(), DEADLINE_S):
            return json.loads(line)
        raise EOFError((self.folder / f"{number}.log").read_text())

    async def stop(self, number: int, *, kills: bool) -> None:
        process = self.running.pop(number)
        if kills and process.returncode is None:
            process.kill()
        assert process.stdin is not None
        process.stdin.close()
        await asyncio.wait_for(process.wait(), DEADLINE_S)


@contextlib.asynccontextmanager
async def first_nodes(tmp_path: pathlib.Path) -> AsyncIterator[Nodes]:
    """Nodes of the first build that have sold three items. Each has another part of that in a snapshot."""
    with reserved_addresses(3) as members:
        nodes = Nodes(tmp_path, members)
        try:
            for number in members:
                await nodes.start(number, "first")
            for number in members:
                await nodes.ask(number, "sell", "bolt", number)
                if number < 3:
                    await nodes.ask(number, "snapshot")
            yield nodes
        finally:
            for number in list(nodes.running):
                await nodes.stop(number, kills=True)


@pytest_asyncio.fixture
async def nodes(tmp_path: pathlib.Path) -> AsyncIterator[Nodes]:
    async with first_nodes(tmp_path) as nodes:
        yield nodes


@pytest.mark.slow
@pytest.mark.once_each
@pytest.mark.parametrize("restart", ["rolling", "kill -9", "all at once"])
@pytest.mark.parametrize("build", ["migrated", "compatible"])
async def test_all_nodes_keep_their_values(nodes: Nodes, build: str, restart: str) -> None:
    sold = [1, 2, 3]
    if restart == "rolling":
        for number in (1, 2, 3):
            await nodes.stop(number, kills=False)
            if number < 3:  # a sale that this node misses, and another one beside the new build
                await nodes.ask(3, "sell", "bolt", 10)
            await nodes.start(number, build)
            await nodes.ask(number, "state")
            if number < 3:
                await nodes.ask(3, "sell", "bolt", 20)
                sold += [10, 20]
    else:
        await asyncio.gather(*(nodes.stop(number, kills=restart == "kill -9") for number in (1, 2, 3)))
        for number in (1, 2, 3):
            await nodes.start(number, build)
    await nodes.ask(1, "sell", "bolt", 4)
    await nodes.stop(2, kills=True)  # a second start converts nothing twice
    await nodes.start(2, build)

    def item(euros: int) -> dict[str, object]:
        return {"name": "bolt"} | ({"cents": euros * 100} if build == "migrated" else {"euros": euros, "note": ""})

    first, *others = [await nodes.ask(number, "state") for number in (1, 2, 3)]
    assert first[0] == [[item(sum(sold) + 4)], [*map(item, sold), item(4)], [item(4)]]
    assert others == [first, first]


@pytest.mark.nightly
async def test_a_migration_takes_effect_at_one_index_on_all_nodes(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WITH_TILL", "1")
    async with first_nodes(tmp_path) as nodes, asyncio.timeout(DEADLINE_S):
        for number in (1, 2, 3):
            await nodes.ask(3, "pay", 10)
            await nodes.ask(number, "opening")  # it has applied the payment before it closes
            await nodes.stop(number, kills=False)
            await nodes.start(number, "migrated")
            # A repair compacts the log. If the next node were down meanwhile, it could need the leader's snapshot:
            # `test_migration_index.py` has that case.
            while {await nodes.ask(upgraded, "opening") for upgraded in range(1, number + 1)} != {10 * number}:
                await asyncio.sleep(0.02)


@pytest.mark.nightly
@pytest.mark.parametrize("kills", [False, True])
async def test_a_build_without_the_migration_is_refused_and_harms_nothing(nodes: Nodes, kills: bool) -> None:
    before = await nodes.ask(1, "state")
    for number in (2, 3):
        await nodes.stop(number, kills=kills)
        await nodes.start(number, "renamed")
        with pytest.raises(EOFError, match=r"Item.euros is gone and Item.cents is new"):
            await nodes.ask(number, "state")
        await nodes.stop(number, kills=True)
        await nodes.start(number, "first")
        assert await nodes.ask(number, "state") == before
