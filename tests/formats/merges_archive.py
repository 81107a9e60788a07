"""The archives `merges-6` and `merges-7`: one log, in which each build overwrites the values of each other one.

They expect the stored bytes, and what each build reads. Format 7 also has declarations, and a snapshot among them.
"""

import contextlib
import dataclasses
import itertools
import shutil
from typing import Any

import aioraft
from aioraft.objects import Dict


def line(**defaults):
    return dataclasses.make_dataclass("Line", [(name, int, it) for name, it in {"count": 0, **defaults}.items()])


BUILDS = [line(), line(price=1), line(price=2, cents=0), line(cents=0), line(price=0), line(price=0, tax=3)]
aioraft.rename(BUILDS[4], cents="price")


def objects(hint):
    return {"lines": Dict[hint](), "lists": Dict[list[hint]]()}


def start(data_dir: Any, hint: Any) -> Any:
    return aioraft.Node(
        id=1,
        members={1: "127.0.0.1:7400"},  # never dialled
        listen="127.0.0.1:0",
        data_dir=data_dir,
        objects=objects(hint),
        config=aioraft.Config(close_timeout=0),
    )


async def describe(node: Any) -> dict[str, Any]:
    await node.read_barrier()
    found = {name: {key: it._items._rows.get(key).hex() for key in it._items} for name, it in node.objects.items()}
    found["digests"] = [[*it._items._digest()] for it in node.objects.values()]
    for number, hint in enumerate(BUILDS):
        async with aioraft.connect([node.address], objects=objects(hint)) as client:
            found[f"build {number}"] = [repr(await it.items()) for it in client.objects.values()]
    return found


async def overwrite(node, hint, key):
    lines, lists = node.objects.values()
    seen = await lines.get(key)
    edit = dataclasses.replace(seen, count=seen.count + 1)
    for call in (
        lines.compare_and_set(key, hint(), edit),
        lines.put(key, edit),
        lists.put(key, [seen, hint(count=8)]),
        lists.put(key, [edit]),
    ):
        with contextlib.suppress(aioraft.UnknownFieldError):
            await call


async def fill(home: Any, _: Any) -> dict[str, Any]:
    builds, numbers = [*BUILDS], range(len(BUILDS) + 1)
    if hasattr(aioraft, "removed"):
        builds.append(declaring := line(tax=4))
        aioraft.removed(declaring, "price")
        aioraft.added(declaring, tax=5)
    for writer, hint in enumerate(builds):
        async with start(home / "running", hint) as node:
            for later, value in itertools.product(numbers, (hint(), hint(*range(5, 5 + len(vars(hint())))))):
                await node.objects["lines"].put(key := f"{writer} {value.count} {later}", value)
                await node.objects["lists"].put(key, [value])
    for later, hint in reversed([*enumerate(builds)]):
        async with start(home / "running", hint) as node:
            if hint not in BUILDS:
                await node.snapshot()
            for key in await node.objects["lines"].items():
                if key.endswith(str(later)):
                    await overwrite(node, hint, key)
            expected = await describe(node)
    shutil.copytree(home / "running", home / "data", ignore=shutil.ignore_patterns("node.json"))
    return expected
