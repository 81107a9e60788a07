"""The archive `moment-3`: a backup of an earlier moment, with objects, a state machine and a group.

python -m tests.formats.moment_archive
"""

import asyncio
import contextlib
import datetime
import json
import pathlib
import tarfile
import tempfile

import aioraft
from aioraft import _cli
from aioraft.objects import Counter, Dict, Queue

ARCHIVE = pathlib.Path(__file__).with_name("moment-3.tar.gz")


class Notes(aioraft.StateMachine[None]):
    def __init__(self):
        self.notes = []

    def apply(self, entry):
        self.notes.append(entry.data.decode())

    def snapshot(self):
        return json.dumps(self.notes).encode()

    def restore(self, data):
        self.notes = json.loads(data)


def start(data_dir):
    objects = {"prices": Dict[int](), "jobs": Queue[str]()}
    node = aioraft.Node(
        id=1,
        members={1: "127.0.0.1:0"},
        data_dir=data_dir,
        objects=objects,
        state_machine=Notes(),
        config=aioraft.Config(log_retention=3600),
    )
    return node, node.groups("hits", Counter)


async def describe(node, hits):
    await node.read_barrier()
    return {
        "prices": await node.objects["prices"].items(),
        "jobs": await node.objects["jobs"].size(),
        "notes": [*node.state_machine.notes],
        "hits": await (await hits.open("north")).state.value(),
    }


async def change(node, hits, name):
    prices = node.objects["prices"]

    async def double(t):
        await t.write(prices.put, f"double {name}", 2 * await t.on(prices).get(name))

    await prices.put(name, len(name))
    for _ in range(2):
        await aioraft.using(prices, key=name).increment("changes")
        with contextlib.suppress(aioraft.AppliedWithoutResultError):
            await node.propose(name.encode(), key=name)
    await node.transact(double)
    await node.objects["jobs"].put(name)
    await (await hits.open("north")).state.add(len(name))


async def write(folder):
    """Write the files "base" and "backup" into `folder`, and return the state in the latter."""
    node, hits = start(folder / "data")

    async def back_up(name, *options):
        assert not await asyncio.to_thread(_cli.main, ["backup", str(folder / name), "--node", node.address, *options])

    async with node:
        await change(node, hits, "night")
        await back_up("base")
        await change(node, hits, "morning")
        expected, moment = await describe(node, hits), datetime.datetime.now(datetime.UTC)
        await change(node, hits, "afternoon")
        await back_up("backup", "--base", str(folder / "base"), "--at", moment.isoformat())
    return expected


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as name, tarfile.open(ARCHIVE, "x:gz") as tar:
        home = pathlib.Path(name)
        (home / "expected.json").write_text(json.dumps(asyncio.run(write(home))))
        for file in ("backup", "expected.json"):
            tar.add(home / file, file, filter=lambda it: it.replace(uid=0, gid=0, uname="", gname="", deep=False))
