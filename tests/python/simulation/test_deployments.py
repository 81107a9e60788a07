"""Every build is deployed over every other one, as the deployment guide says, under steady requests.

A deployment completes without losing a write or the quorum, or else its first machine refuses it alone.
`make test-deployments` runs the typical cases on real processes, and with the previous release.
"""

import asyncio
import collections
import contextlib
import dataclasses
import itertools
import json

import pytest

import aioraft
from aioraft._web._report import why_not_serving
from aioraft.objects import Dict
from aioraft.sqlite import Database, connect
from aioraft.testing import World
from tests.python.simulation.scenarios import Outcomes

READY_S = 15
"""How long a deployment waits for a machine."""
SOAK_S = 4
"""How long it then lets that machine serve."""

MODES = {
    "from_env": aioraft.Config(propose_timeout=3, read_timeout=3),
    "node": aioraft.Config(propose_timeout=3, read_timeout=3, snapshot_entries=20, snapshot_trail=2),
}
"""Whether a build fits is checked in the log or in a snapshot, so only one of the modes compacts its log."""


class Names(aioraft.StateMachine):
    def __init__(self):
        self.names = []

    def apply(self, entry):
        self.names.append(entry.data.decode())

    def query(self, _):
        return list(self.names)

    def state_digest(self):
        return len(self.names)

    def snapshot(self):
        return json.dumps(self.names).encode()

    def restore(self, data):
        self.names = json.loads(data)


class SecondNames(Names, version=2):
    pass


TABLE = {"001_names": "CREATE TABLE name (text)"}


@dataclasses.dataclass(frozen=True)
class Build:
    machine: type | None = None
    has_objects: bool = False
    migrations: dict | None = None
    needs: int | None = None

    def stores(self):
        """Return the names of the places to which this build writes."""
        own = [] if self.machine is None else ["table" if self.migrations else "machine"]
        return {*own, *(["objects"] if self.has_objects else [])}


BUILDS = {
    "locks": Build(),
    "objects": Build(has_objects=True),
    "machine": Build(Names),
    "both": Build(Names, has_objects=True),
    "version": Build(SecondNames, needs=2),
    "database": Build(Database, migrations=TABLE),
    "migration": Build(Database, migrations=TABLE | {"002_index": "CREATE INDEX by_text ON name (text)"}),
    "broken": Build(Database, migrations=TABLE | {"002_index": "CREATE INDEX by_text ON missing (text)"}),
}

COMPLETING = {
    "locks": {"objects", "machine", "both", "version", "database", "migration"},
    "objects": {"locks", "both"},
    "machine": {"both", "version"},
    "both": set(),
    "version": set(),
    "database": {"migration"},
    "migration": {"database"},
}
"""The builds that can replace each build once it has stored data. All others must be refused."""

TRANSITIONS = [(old, new) for old in COMPLETING for new in BUILDS if new != old]


class Service:
    """One process's node, and its calls to each store."""

    def __init__(self, build, process, mode):
        self.build = build
        self.names = Dict[int]()
        objects = {"names": self.names} if build.has_objects else None
        arguments = {"state_machine": build.machine, "objects": objects, "config": MODES[mode]}
        if mode == "from_env":
            self.node = aioraft.Node.from_env(**arguments)
        else:
            self.node = aioraft.Node(**process.settings, **arguments)
        self.db = connect(self.node, migrations=build.migrations)

    async def write(self, store, name):
        if store == "objects":
            await self.names.put(name, 1)
        elif store == "machine":
            await self.node.propose(name.encode(), needs=self.build.needs)
        else:
            await self.db.execute("INSERT INTO name VALUES (?)", [name])

    async def read(self, store):
        if store == "objects":
            return list(await self.names.keys())
        if store == "machine":
            return await self.node.query(b"")
        return [row["text"] for row in await self.db.fetch("SELECT text FROM name")]

    async def is_ready(self):
        return await why_not_serving(self.node, self.node) is None


class Deployment:
    def __init__(self, first, mode):
        self.mode = mode
        self.services = {}
        self.outcomes = collections.defaultdict(Outcomes)
        self.locks_granted = collections.Counter()
        self.first = BUILDS[first]
        workers = 2 if mode == "from_env" else 1
        self.world = World(1, main=self.main_of(self.first), workers=workers, restarts_after=[aioraft.RaftError])

    def main_of(self, build):
        async def main(process):
            service = Service(build, process, self.mode)
            async with asyncio.TaskGroup() as tasks, service.node:
                self.services[process] = service
                tasks.create_task(self.take_locks(process, service))
                for store in sorted(build.stores()):
                    tasks.create_task(self.write(process, service, store))
                await service.node.wait_stopped()

        return main

    async def take_locks(self, process, service):
        async for _ in process.rounds(0.5):
            with contextlib.suppress(aioraft.RaftError):
                async with service.node.lock(f"of {process.pid}", timeout=3):
                    self.locks_granted[process.machine] += 1

    async def write(self, process, service, store):
        """As behind a load balancer, a process gets requests only while it is ready."""
        async for number in process.rounds(0.5):
            if await service.is_ready():
                name = f"{process.pid}.{number}"
                with contextlib.suppress(aioraft.FatalError), self.outcomes[store].of(name):
                    await service.write(store, name)

    async def is_ready(self, machine):
        for process in machine.processes:
            with contextlib.suppress(ProcessLookupError):
                if process in self.services and await process.call(self.services[process].is_ready):
                    continue
            return False
        return bool(machine.processes)

    async def becomes_ready(self, machine):
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(READY_S):
                while not await self.is_ready(machine):
                    await asyncio.sleep(0.25)
                return True
        return False

    async def replace(self, machine, build, *, is_killed=False):
        """Restart one machine, and return whether it serves. The others must do so throughout, without a restart."""
        others = [other for other in self.world.machines if other is not machine]
        nodes = [other.node for other in others]
        if is_killed:
            machine.cut_power()
        await machine.stop()
        machine.start(self.main_of(build))
        serves = await self.becomes_ready(machine)
        granted_before = self.locks_granted.copy()
        await asyncio.sleep(SOAK_S)
        assert [other.node for other in others] == nodes, "another machine's node has stopped"
        for other in others:
            assert self.locks_granted[other] > granted_before[other], f"{other} gets no lock"
            assert await self.is_ready(other), f"{other} is not ready"
        return serves and await self.is_ready(machine)

    async def roll_out(self, build, previous):
        """Deploy `build` to all machines and return True, or else return its first machine to `previous`."""
        first, *rest = self.world.machines
        if not await self.replace(first, build):
            assert await self.replace(first, previous), "the rollback of a refused build has failed"
            return False
        for machine in rest:
            assert await self.replace(machine, build), f"the deployment is stuck at {machine}"
        return True

    async def check_writes(self, build):
        """Every machine has every acknowledged write of the stores that `build` uses."""
        await asyncio.sleep(SOAK_S)
        await self.world.settle()
        for machine, store in itertools.product(self.world.machines, sorted(build.stores())):
            process = machine.processes[0]
            self.outcomes[store].check(await process.call(self.services[process].read, store))

    def play(self, script):
        async def run():
            for machine in self.world.machines:
                assert await self.becomes_ready(machine)
            await asyncio.sleep(SOAK_S)
            await self.check_writes(await script())

        self.world.play(run)


TYPICAL = [
    ("locks", "database"),
    ("locks", "broken"),
    ("objects", "both"),
    ("machine", "locks"),
    ("database", "machine"),
]


def transitions(pairs):
    """`make nightly` runs all pairs, and CI the typical ones."""
    return [
        pytest.param(*pair, id="-".join(pair), marks=pytest.mark.slow if pair in TYPICAL else pytest.mark.nightly)
        for pair in pairs
    ]


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize(("old", "new"), transitions(TRANSITIONS))
def test_a_deployment_and_its_rollback_each_complete_or_are_refused_on_one_machine(old, new, mode):
    async def script():
        is_deployed = await deployment.roll_out(BUILDS[new], BUILDS[old])
        assert is_deployed == (new in COMPLETING[old])
        if not is_deployed:
            return BUILDS[old]
        await asyncio.sleep(SOAK_S)
        is_rolled_back = await deployment.roll_out(BUILDS[old], BUILDS[new])
        assert is_rolled_back == (old in COMPLETING[new])
        return BUILDS[old if is_rolled_back else new]

    deployment = Deployment(old, mode)
    deployment.play(script)


@pytest.mark.parametrize("is_killed", [False, True], ids=["stopped", "killed"])
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize(("old", "new"), transitions((old, new) for old, new in TRANSITIONS if new in COMPLETING[old]))
def test_a_deployment_is_aborted_after_one_machine(old, new, mode, is_killed):
    async def script():
        first = deployment.world.machines[0]
        assert await deployment.replace(first, BUILDS[new], is_killed=is_killed)
        assert await deployment.replace(first, BUILDS[old], is_killed=is_killed)
        return BUILDS[old]

    deployment = Deployment(old, mode)
    deployment.play(script)
