"""State machines in several versions, and builds that run them in a `World`."""

import contextlib
import json

import aioraft
from aioraft.objects import Counter


class Old(aioraft.StateMachine):
    def __init__(self, item="bolt"):
        self.item, self.items = item, {}

    def apply(self, entry):
        self.items[self.item] = self.items.get(self.item, 0) + 1

    def snapshot(self):
        return json.dumps({"items": self.items}).encode()

    def restore(self, data):
        self.items = json.loads(data)["items"]


class New(Old, version=2):
    """Changes its snapshot format at the upgrade."""

    key = "items"

    def upgrade(self, version):
        self.key = f"items of version {version}"

    def snapshot(self):
        return json.dumps({self.key: self.items}).encode()

    def restore(self, data):
        [(self.key, self.items)] = json.loads(data).items()


class Newest(New, version=3):
    pass


MODES = ["node", "from_env", "objects", "group"]


def build(factory, needs=1, mode="node", command=b""):
    async def main(process):
        if mode == "from_env":
            node = aioraft.Node.from_env(state_machine=factory)
        elif mode == "group":
            node = aioraft.Node(**process.settings)
            shelves = node.groups("shelves", factory)
        else:
            objects = {"hits": Counter()} if mode == "objects" else None
            node = aioraft.Node(**process.settings, state_machine=factory(), objects=objects)
        async with node:
            async for _ in process.rounds(pause=0.5):
                with contextlib.suppress(aioraft.NotCommittedError, aioraft.OutcomeUnknownError):
                    log = await shelves.open("top") if mode == "group" else node
                    await log.propose(command)
                    await log.propose(command, needs=needs, timeout=1)

    main.__name__ = f"build {needs}"
    return main
