"""Writes `versions-8`: a directory and a backup of a state machine whose version was upgraded.

    python -m tests.formats.versions_archive

The snapshot has the upgrade to version 2. The log after it has the upgrade to version 3, and so has the log of a group.
"""

import asyncio
import json
import pathlib
import tarfile
import tempfile

import aioraft
from aioraft import _cli

ARCHIVE = pathlib.Path(__file__).with_name("versions-8.tar.gz")


class Story(aioraft.StateMachine[None]):
    def __init__(self):
        self.lines = []

    def apply(self, entry):
        self.lines.append(f"{entry.data.decode()} in version {entry.version}")

    def upgrade(self, version):
        self.lines.append(f"upgrade to {version}")

    def query(self, question):
        return [*self.lines]

    def snapshot(self):
        return json.dumps(self.lines).encode()

    def restore(self, data):
        self.lines = json.loads(data)


class ThirdStory(Story, version=3):
    pass


def make_node(data_dir, kind):
    # Without time to close, a node takes no last snapshot, so the next run has entries to replay.
    config = aioraft.Config(close_timeout=0)
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=data_dir, state_machine=kind(), config=config)


async def describe(node):
    group = await node.groups("stories", ThirdStory).open("north")
    return {"node": await node.query(b""), "group": await group.query(b"")}


async def fill(home):
    async with make_node(home / "data", Story) as node:
        await node.propose(b"first")
    async with make_node(home / "data", ThirdStory) as node:
        group = await node.groups("stories", ThirdStory).open("north")
        for calls in node, group:
            await calls.propose(b"second", needs=2)
            await calls.snapshot()
            await calls.propose(b"third", needs=3)
        state = {"node": await node.query(b""), "group": await group.query(b"")}
    return {"format": 8, "state": state}


async def back_up(home):
    async with make_node(home / "data", ThirdStory) as node:
        await describe(node)
        assert await asyncio.to_thread(_cli.main, ["backup", str(home / "backup"), "--node", node.address]) == 0


def main():
    def without_owner(member):
        return member.replace(uid=0, gid=0, uname="", gname="", deep=False)

    with tempfile.TemporaryDirectory() as name, tarfile.open(ARCHIVE, "x:gz", format=tarfile.GNU_FORMAT) as tar:
        home = pathlib.Path(name)
        (home / "expected.json").write_text(json.dumps(asyncio.run(fill(home)), indent=2) + "\n")
        tar.add(home / "data", "data", filter=without_owner)  # before the backup, which takes snapshots
        asyncio.run(back_up(home))
        for content in ("backup", "expected.json"):
            tar.add(home / content, content, filter=without_owner)


if __name__ == "__main__":
    main()
