"""A state machine in three versions, and a cluster on which they can be deployed."""

import contextlib
import json

import aioraft
from aioraft.testing import Cluster


class Stock(aioraft.StateMachine[int]):
    """A command adds its number."""

    def __init__(self):
        self.count, self.upgrades, self.versions = 0, [], []

    def apply(self, entry):
        self.count += int(entry.data)
        self.versions.append(entry.version)
        return self.count

    def query(self, question):
        return getattr(self, question.decode() or "count")

    def snapshot(self):
        return json.dumps([self.count, self.upgrades, self.versions]).encode()

    def restore(self, data):
        self.count, self.upgrades, self.versions = json.loads(data)


class Stock2(Stock, version=2):
    """Adds the command "double". Its upgrade refuses a negative count."""

    def apply(self, entry):
        if entry.data != b"double":
            return super().apply(entry)
        self.count *= 2
        self.versions.append(entry.version)
        return self.count

    def upgrade(self, version):
        if self.count < 0:
            raise ValueError(f"{self.count} is negative")
        self.upgrades.append(version)


class Stock3(Stock2, version=3):
    pass


class Lenient(Stock2):
    def upgrade(self, version):
        self.upgrades.append(version)


def without_snapshots(kind):
    methods = {name: getattr(aioraft.StateMachine, name) for name in ("snapshot", "restore")}
    return type(kind.__name__, (kind,), methods)


class Deployment(Cluster):
    """Each node starts with the state machine that `build` makes at that time."""

    def __init__(self, n, build, folder, **settings):
        super().__init__(n, lambda: self.build(), data_dir=folder, **settings)
        self.build = build

    async def deploy(self, build, *numbers):
        """Restart these nodes, by default all, one after the other."""
        self.build = build
        for number in numbers or [node.id for node in self.nodes]:
            await (await self.restart(number)).ready()


@contextlib.asynccontextmanager
async def deployed(folder, build=Stock2, n=3, **settings):
    """Yield a cluster that has begun at version 1 with the count 5, and whose nodes all run `build` now."""
    async with Deployment(n, Stock, folder, **settings) as cluster:
        await cluster.nodes[0].propose(b"5")
        await cluster.deploy(build)
        yield cluster
