"""The content of the archive `catalog-6`: what four builds and a rollback leave behind."""

import asyncio
import dataclasses
import pathlib
import shutil
import subprocess
import sys
from typing import Any

import aioraft
from aioraft.objects import Counter, Dict, List, Map, Queue

First = dataclasses.make_dataclass("Item", [("count", int)])
Paid = dataclasses.make_dataclass("Item", [("count", int), ("paid", bool, False)])
Renamed = dataclasses.make_dataclass("Item", [("amount", int), ("paid", bool, False)])
aioraft.rename(Renamed, count="amount")
Last = dataclasses.make_dataclass("Item", [("grams", int), ("paid", bool, True)])
aioraft.migration(Last, version=2)(lambda old: {"grams": 1000 * old["amount"], "paid": old["paid"]})

ITEMS = {
    "first": Last(1000, paid=False),
    "merged": Last(3000, paid=True),
    "renamed": Last(4000, paid=False),
    "last": Last(5, paid=True),
}


def objects(hint: Any = Last) -> dict[str, Any]:
    return {"items": Dict[hint](), "jobs": Queue[hint](), "seats": Map[tuple[int, str], hint]()}


async def check(found: dict[str, Any]) -> None:
    assert [*(await found["items"].items()).items()] == [*ITEMS.items()]
    assert await found["seats"].items() == {(1, "a"): ITEMS["first"]}
    assert (await found["jobs"].take()).item == ITEMS["first"]


async def fill(home: pathlib.Path, node_with: Any) -> dict[str, object]:
    """Write the folder "all", with a data directory, a backup and an export."""
    more = {"undeclared": List[First](), "dropped": Counter(), "dropped in the log": Counter()}
    async with node_with(home / "running", **(it := objects(First) | more)):
        await it["items"].put("first", First(1))
        await it["jobs"].put(First(1))
        await it["seats"].put((1, "a"), First(1))
        await it["undeclared"].append(First(6))
        await asyncio.gather(it["dropped"].add(), it["dropped in the log"].add())
    for hint, key, value in ((Paid, "merged", Paid(2, paid=True)), (First, "merged", First(3))):
        async with node_with(home / "running", **(it := objects(hint))):
            await it["items"].put(key, value)
    async with node_with(home / "running", **(it := objects(Renamed))) as node:
        await it["items"].put("renamed", Renamed(4))
        assert await node.drop_object("dropped")
        snapshot = await node.snapshot()
    async with node_with(home / "running", **(it := objects())) as node:
        await it["items"].put("last", Last(5))
        assert await node.drop_object("dropped in the log")
        shutil.copytree(home / "running", home / "all/data")
        for name, arguments in (("backup", ["backup", "-"]), ("export.jsonl", ["export"])):
            command = [sys.executable, "-m", "aioraft", *arguments, "--node", node.address]
            (home / "all" / name).write_bytes(await asyncio.to_thread(subprocess.check_output, command))
    return {"aioraft": aioraft.__version__, "snapshot": snapshot}
