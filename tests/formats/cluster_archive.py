"""The archives `cluster-N`: the directories of three members, which the release with format N has run and stopped.

    PYTHONPATH=THAT_RELEASE python -m tests.formats.cluster_archive N [VERSION]

With a version, the name is `cluster-N-VERSION`: several releases can have one format.

Every release must be able to run this file, so it does not import `make_archive`. Each kind of data is in a snapshot
and in the log after it. Node 3 stops first, and so lacks the last entries.
"""

from __future__ import annotations

import asyncio
import dataclasses
import json
import pathlib
import sys
import tarfile
import tempfile
from typing import Any

import aioraft
import aioraft.objects
from aioraft.objects import Counter, Dict, Queue, Set

PLACES = "in the snapshot", "in the log", "without node 3"
LISTS_FORMAT, GROUPS_FORMAT, TRANSACTIONS_FORMAT, TOPICS_FORMAT = 2, 2, 5, 6
# The logs keep these addresses, and a later run may dial them. No test listens there.
_FIRST_ADDRESSES = {number: f"127.94.0.{number}:17400" for number in (1, 2, 3)}


@dataclasses.dataclass
class Item:
    name: str
    count: int


class Lines(aioraft.StateMachine[int]):
    def __init__(self) -> None:
        self.lines: list[str] = []

    def apply(self, entry: aioraft.Entry) -> int:
        self.lines.append(bytes(entry.data).decode())
        return len(self.lines)

    def snapshot(self) -> bytes:
        return json.dumps(self.lines).encode()

    def restore(self, data: bytes) -> None:
        self.lines = json.loads(data)


class Member:
    """The program of one member, with what the release of this format offers."""

    def __init__(self, number: int, addresses: dict[int, str], folder: pathlib.Path, stored_format: int) -> None:
        self.format, self.machine = stored_format, Lines()
        self.objects: dict[str, Any] = {
            "items": Dict[Item](),
            "tags": Set[str](),
            "hits": Counter(),
            "jobs": Queue[Item](),
        }
        if stored_format >= LISTS_FORMAT:
            self.objects["steps"] = aioraft.objects.List[str]()
        if stored_format >= TOPICS_FORMAT:
            self.objects["events"] = aioraft.objects.Topic[str]()
        self.node = aioraft.Node(
            id=number,
            members=addresses,
            cluster="archive",
            data_dir=folder / str(number),
            state_machine=self.machine,
            objects=self.objects,
            # Without time to close, a node takes no last snapshot, so the next run has entries to replay.
            config=aioraft.Config(snapshot_trail=2, close_timeout=0),
        )

    async def start(self) -> None:
        await self.node.start()
        self.kinds = {}
        if self.format >= GROUPS_FORMAT:
            self.kinds["shops"] = self.node.groups("shops", Dict[Item])
            self.kinds["rooms"] = self.node.groups("rooms", Dict[Item], replicas=2)

    async def write(self, place: str) -> None:
        objects, item = self.objects, Item(place, len(place))
        await self.node.propose(place.encode(), key=place)
        await objects["items"].put(place, item)
        await objects["tags"].add(place)
        await objects["hits"].add(1)
        await objects["jobs"].put(item)
        if self.format >= LISTS_FORMAT:
            await objects["steps"].append(place)
        if self.format >= TRANSACTIONS_FORMAT:
            await self.node.transact(self.count_twice, key=f"count {place}")
        if self.format >= TOPICS_FORMAT:
            await objects["events"].publish(place)
        for groups in self.kinds.values():
            await (await groups.open("north")).state.put(place, item)

    async def count_twice(self, transaction: Any) -> int:
        items = transaction.on(self.objects["items"])
        count = (await items.get("transactions") or Item("", 0)).count + 2
        await items.put("transactions", Item("", count))
        return count

    async def describe(self) -> Any:
        """Return this member's state, as JSON does."""
        objects = self.objects
        await self.node.read_barrier()
        state = {
            "members": sorted(self.node.members()),
            "lines": self.machine.lines,
            "items": await objects["items"].items(),
            "tags": sorted(await objects["tags"].all()),
            "hits": await objects["hits"].value(),
            "jobs": await objects["jobs"].size(),
        }
        if self.format >= LISTS_FORMAT:
            state["steps"] = await objects["steps"].items()
        for kind, groups in self.kinds.items():
            state[kind] = await (await groups.open("north")).state.items()
        return json.loads(json.dumps(state, default=dataclasses.asdict))


async def fill(folder: pathlib.Path, stored_format: int) -> dict[str, Any]:
    members = [Member(number, _FIRST_ADDRESSES, folder, stored_format) for number in _FIRST_ADDRESSES]
    await asyncio.gather(*(member.start() for member in members))
    first, _, third = members
    await first.write(PLACES[0])
    for member in members:
        await member.describe()
        await member.node.snapshot()
        if stored_format >= GROUPS_FORMAT:
            await (await member.kinds["shops"].open("north")).snapshot()
    await first.write(PLACES[1])
    async with first.node.lock("till") as grant:
        pass
    state = await third.describe()
    await third.node.aclose()
    first.kinds.pop("rooms", None)  # its group may need node 3
    await first.write(PLACES[2])
    state |= await first.describe()
    for member in members[:2]:
        await member.node.aclose()
    return {"format": stored_format, "state": state, "token": grant.token}


def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Leave out what identifies the writing machine: the files' owner, and the file with its path and network cards."""
    return None if member.name.endswith("/LOCATION") else member.replace(uid=0, gid=0, uname="", gname="", deep=False)


def main(stored_format: int, name_in_archives: str) -> None:
    archive = pathlib.Path(__file__).with_name(f"cluster-{name_in_archives}.tar.gz")
    with tempfile.TemporaryDirectory() as name:
        home = pathlib.Path(name)
        expected = asyncio.run(fill(home / "data", stored_format))
        (home / "expected.json").write_text(json.dumps(expected, indent=2) + "\n")
        with tarfile.open(archive, "x:gz", format=tarfile.GNU_FORMAT) as tar:
            for content in ("data", "expected.json"):
                tar.add(home / content, content, filter=anonymous)


if __name__ == "__main__":
    main(int(sys.argv[1]), "-".join(sys.argv[1:]))
