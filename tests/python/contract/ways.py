"""The ways to reach an object. All of them keep their data on disk, and can be stopped and started again."""

import asyncio
import contextlib
import json

import aioraft
import aioraft.sync
import aioraft.testing
from aioraft._binding._cluster._workers._declared_state import Build
from aioraft.objects import Objects
from tests.python.contract.awaited import Awaited
from tests.python.contract.declared import KINDS, MACHINES, SUBCLASSES, WITH_QUERIES, make_objects
from tests.python.contract.lacking import refusal
from tests.support.processes import DEADLINE_S


class Way:
    """`home` takes the calls of a node, and `way[name]` those of an object."""

    labels = ()
    """Its names in the table of docs/reference/ways.md."""
    kinds = KINDS

    def __init__(self, request, names, machine="Till", **settings):
        self.machine_name, self.machine = machine, MACHINES[machine]
        self.request, self.names, self.data_dir = request, list(names), str(request.getfixturevalue("tmp_path"))
        self.settings = {"propose_timeout": DEADLINE_S, "read_timeout": DEADLINE_S, **settings}
        self.config = aioraft.Config(**self.settings)
        self.exits = contextlib.AsyncExitStack()
        self.enter, self.stop = self.exits.enter_async_context, self.exits.aclose

    @classmethod
    def offers(cls, call):
        return refusal(cls.labels, call) is None

    def allows(self, call):
        """Return whether `check` can make this call."""
        return self.offers(call)

    def __getitem__(self, name):
        return self.objects[name]

    def declare(self):
        self.objects = make_objects(self.names, self.kinds)
        return {"objects": self.objects or None, "config": self.config}

    async def check(self, steps, chosen):
        for step in steps:
            await step.check(self[step.name], chosen)

    def function(self, function):
        """Return this way's form of a function of aioraft, such as `wait_until`."""
        return function

    @contextlib.asynccontextmanager
    async def running(self, loop):
        """Run a background loop during the block. Then stop the way, at which the loop must return."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(loop)
            try:
                yield
            finally:
                await self.stop()

    async def snapshot(self):
        await self.home.snapshot()

    async def restart(self):
        await self.stop()
        await self.start()

    async def other(self):
        """Return a second caller of the same log, with a session of its own."""
        return await self.connect(self.home)

    async def connect(self, node):
        return await self.enter(aioraft.connect(node.address, cluster=node.cluster, config=self.config))


class FromEnv(Way):
    labels = ("from_env",)

    async def start(self):
        self.home = await self.enter(
            aioraft.Node.from_env(state_machine=self.machine, data_dir=self.data_dir, **self.declare())
        )
        await self.home.ready()


class OnItsThread(FromEnv):
    """The node of an application with only ready-made objects. The suite's state machine is safe on any thread."""

    async def start(self):
        self.request.getfixturevalue("monkeypatch").setattr(Build, "runs_own_code", False)
        await super().start()


class OtherWorker(FromEnv):
    async def start(self):
        await self.tell([self.names, self.machine_name, self.data_dir, self.settings], "started")
        self.exits.push_async_callback(self.tell, None, "closed")
        await super().start()
        self.exits.callback(self.check_that_the_node_is_elsewhere)

    def check_that_the_node_is_elsewhere(self):
        assert self.home._node is None

    async def tell(self, order, answer):
        process = self.request.getfixturevalue("first_worker")
        print(json.dumps(order), file=process.stdin, flush=True)
        assert await asyncio.to_thread(process.stdout.readline) == f"{answer}\n"


class Subclass(FromEnv):
    labels = ("from_env", "subclass")
    kinds = SUBCLASSES


class WithQueries(FromEnv):
    """A subclass that adds no command or field lacks nothing."""

    kinds = WITH_QUERIES


class Sync(Way):
    labels = ("from_env", "sync")

    async def start(self):
        node = aioraft.sync.Node.from_env(state_machine=self.machine, data_dir=self.data_dir, **self.declare())
        self.home = await self.enter(Awaited(node))
        self.objects = {name: self.home.object(KINDS[name], name) for name in self.names}
        await self.home.ready(timeout=None)

    def function(self, function):
        return getattr(Awaited(aioraft.sync), function.__name__)


class Node(Way):
    async def start(self):
        members, machine = {1: "127.0.0.1:0"}, self.machine and self.machine()
        node = aioraft.Node(id=1, members=members, state_machine=machine, data_dir=self.data_dir, **self.declare())
        self.home = await self.enter(node)
        await self.home.ready()


class Client(Node):
    labels = ("client",)

    async def start(self):
        await super().start()
        self.node = self.home
        self.home = await self.enter(aioraft.connect(self.node.address, **self.declare()))

    async def snapshot(self):
        await self.node.snapshot()

    async def other(self):
        return self.node


class Cluster(Way):
    """A follower among three nodes."""

    async def start(self):
        # The checks would find that `Till.applied` is in no snapshot.
        cluster = aioraft.testing.Cluster(
            3, self.machine, data_dir=self.data_dir, check_replicas=False, **self.declare()
        )
        self.cluster = await self.enter(cluster)
        leader = await self.cluster.leader(timeout=DEADLINE_S)
        await self.use(self.cluster.nodes[leader.id % 3])

    async def use(self, node):
        self.home, self.objects = node, {name: KINDS[name].on(node, name) for name in self.names}
        await node.ready()

    async def restart(self):
        await self.use(await self.cluster.restart(self.home.id))

    async def other(self):
        return self.cluster.nodes[self.home.id % 3]


class InGroup(Way):
    def __init__(self, *arguments, **settings):
        super().__init__(*arguments, **settings)
        self.machine = None

    def declare(self):
        return {"config": self.config}

    async def start(self):
        await super().start()
        self.node, self.home = self.home, await self.open(self.home)
        self.objects = {name: KINDS[name].on(self.home, name) for name in self.names}

    async def open(self, node):
        names, machine = self.names, MACHINES[self.machine_name]
        return await node.groups("shops", lambda: Objects(make_objects(names), machine())).open("acme")

    async def other(self):
        return await self.open(await self.connect(self.node))


class Group(InGroup, FromEnv):
    labels = ("group", "remote group")

    async def snapshot(self):
        await self.node._node._groups.kinds["shops"].groups["acme"].snapshot()  # a worker has no call for this


class GroupOfNode(InGroup, Node):
    labels = ("group",)
