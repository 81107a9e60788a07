"""aioraft.objects: deadlines of calls, their error messages, and arguments that are refused before a node starts."""

from __future__ import annotations

import asyncio
import dataclasses
import pathlib
import socket
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import aioraft
from aioraft._binding._wire._status import why_no_leader
from aioraft._web._report import why_not_ready
from aioraft.objects import Counter, Dict, Local, Objects, Table
from aioraft.testing import TEST_CONFIG, Cluster, Simulation
from tests.support.deployments import builds
from tests.support.driver_help import DEADLINE
from tests.support.versioned_objects import New, new, old

SHORT_S = 0.2


class Names(aioraft.Replicated):
    names: list[str]

    def __init__(self) -> None:
        self.names = ["x" * 200_000]

    @aioraft.command
    def add(self, name: str) -> None:
        self.names.append(name)


@pytest.fixture
def nowhere() -> Iterator[str]:
    """Yield a reserved address on which nothing listens."""
    with socket.socket() as port:
        port.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{port.getsockname()[1]}"


@pytest.mark.asyncio
async def test_each_timeout_says_that_the_cluster_is_not_formed(nowhere: str) -> None:
    prices = Dict[float]()
    members = {1: "127.0.0.1:1", 2: nowhere}
    node = aioraft.Node[Any](
        id=1, members=members, data_dir=None, listen="127.0.0.1:0", objects={"prices": prices}, config=aioraft.Config()
    )
    async with node:
        while node.status().peers[0].trouble in (None, "no connection yet"):
            await asyncio.sleep(0)
        with pytest.raises(
            aioraft.ProposalTimeoutError, match=r"Dict.put was not sent: .* not formed yet.*node 2: "
        ) as it:
            await prices.put("bolt", 0.25, timeout=SHORT_S)
        assert why_no_leader(node.status()) in str(it.value)
        assert why_no_leader(node.status()) in str(await why_not_ready(node))
        for call in (node.propose(b"1", timeout=SHORT_S), prices.get("bolt", timeout=SHORT_S)):
            with pytest.raises(TimeoutError, match=r"not formed yet.*node 2: "):
                await call


@pytest.mark.asyncio
async def test_a_timeout_says_that_the_initial_values_exceed_the_entry_size() -> None:
    names = Names()
    config = dataclasses.replace(TEST_CONFIG, max_entry_bytes=100_000)
    members = {1: "127.0.0.1:0"}
    async with aioraft.Node(id=1, members=members, data_dir=None, objects={"names": names}, config=config) as node:
        await node.ready()
        with pytest.raises(aioraft.ProposalTimeoutError, match="initial values of this node's objects are too large"):
            await names.add("y", timeout=SHORT_S)


@pytest.mark.asyncio
async def test_a_watch_needs_a_node_that_has_started() -> None:
    watch = Dict[str]().watch()
    assert (await anext(watch)).is_whole
    with pytest.raises(aioraft.NodeClosedError, match="belongs to no node yet"):
        await anext(watch)


@pytest.mark.asyncio
async def test_a_timeout_blames_a_lost_majority_rather_than_an_older_build() -> None:
    async with Cluster(3, builds(new, old, new)) as cluster:
        await New.on(cluster.nodes[0], "it").add(1)
        await asyncio.gather(*(cluster.nodes[number].aclose() for number in (1, 2)))
        while cluster.nodes[0].status().leader is not None:
            await asyncio.sleep(0.01)
        with pytest.raises(
            aioraft.ProposalTimeoutError, match=r"New.limit was not sent: there was no leader: .*node 2"
        ):
            await New.on(cluster.nodes[0], "it").limit(5, timeout=SHORT_S)


@pytest.mark.asyncio
async def test_a_timeout_distinguishes_a_voter_that_has_not_reported_from_another_build() -> None:
    async with Cluster(3, builds(new, old, lambda: Objects({"else": Counter()}))) as cluster:
        one = New.on(cluster.nodes[0], "it")
        knowledge: Any = cluster.nodes[0]._state_machine
        while len(knowledge._announcements.commands) < 3:
            await asyncio.sleep(0.01)
        with pytest.raises(
            aioraft.ProposalTimeoutError, match="version 1 of it is not known to node 2 and node 3, according"
        ):
            await one.limit(5, timeout=SHORT_S)
        await cluster.nodes[2].aclose()
        del knowledge._announcements.commands[3]  # as if node 3 had ended before it reported its commands
        while cluster.nodes[0].status().peers[1].trouble is None:
            await asyncio.sleep(0.01)
        with pytest.raises(
            aioraft.ProposalTimeoutError,
            match=r"node 3 has not reported its commands yet, .* not connected: .* node 2, according",
        ):
            await one.limit(5, timeout=SHORT_S)


class Jobs(aioraft.Replicated):
    """An object whose methods have their own `timeout` parameter."""

    limits: dict[str, float]

    def __init__(self) -> None:
        self.limits = {}

    @aioraft.command
    def start(self, name: str, timeout: float = 1.0) -> float:
        self.limits[name] = timeout
        return timeout

    @aioraft.query
    def running(self, timeout: float = 0.0) -> int:
        return sum(limit >= timeout for limit in self.limits.values())


@pytest.mark.slow
@pytest.mark.asyncio
async def test_timeout_limits_a_call_unless_the_method_has_such_a_parameter() -> None:
    async with Cluster(3, lambda: Objects({"jobs": Jobs(), "hits": Counter()})) as cluster, cluster.connect() as client:
        for one in (cluster.nodes[0], client):
            jobs, hits = Jobs.on(one, "jobs"), Counter.on(one, "hits")
            assert await jobs.start("a", timeout=5.0) == 5.0
            assert await jobs.running(timeout=4) == 1
            assert await jobs.running(6.0) == 0
            await hits.add(1, timeout=DEADLINE)
            assert await hits.value(timeout=None, stale=True) > 0
            with pytest.raises(aioraft.ConfigError, match="must be a number of seconds"):
                await hits.add(timeout="soon")
        cluster.partition()
        for one in (cluster.nodes[0], client):
            with pytest.raises(TimeoutError) as passed:
                await Counter.on(one, "hits").add(timeout=SHORT_S)
            assert isinstance(passed.value, aioraft.ProposalError)
            with pytest.raises(aioraft.ReadTimeoutError):
                await Counter.on(one, "hits").value(timeout=SHORT_S)


@pytest.mark.asyncio
async def test_a_client_that_cannot_connect_times_out_with_the_reason(nowhere: str) -> None:
    client = aioraft.connect(nowhere, timeout=SHORT_S)
    with pytest.raises(aioraft.ReadTimeoutError, match=rf"was not connected within 0.2 s: .*{nowhere}: .*refused"):
        await client.start()
    async with Cluster(1, new) as cluster, cluster.connect(timeout=DEADLINE) as client:
        await client.ready()
    with pytest.raises(aioraft.ConfigError, match="must be a number of seconds"):
        aioraft.connect(nowhere, timeout=-1)


@pytest.mark.asyncio
async def test_a_closed_node_announces_nothing_when_its_leadership_changes() -> None:
    counter = Counter()
    node = aioraft.Node[Any](
        id=1, members={1: "127.0.0.1:1"}, data_dir=None, listen="127.0.0.1:0", objects={"it": counter}
    )
    async with node:
        await counter.add()
    home: Any = counter._home
    announcer = home._running.rollout.announcer
    last_announcement = announcer._pending
    announcer.announce_when_led()
    announcer.announce(asks_for_repeats=True)  # an announcement of this kind is never skipped as a duplicate
    assert announcer._announce_if_led() in (None, last_announcement)
    assert announcer._pending is last_announcement
    assert announcer.error is None


@pytest.mark.parametrize(
    ("make", "says"),
    [
        (lambda: Objects([Counter()]), "objects = .*: it must be a dict of objects by their names"),
        (lambda: _node(objects=[Counter()]), "it must be a dict of objects by their names"),
        (lambda: _node(objects=Counter()), "it must be a dict of objects by their names"),
        (lambda: aioraft.connect("127.0.0.1:1", objects=[Counter()]), "it must be a dict of objects"),
        (lambda: _node(state_machine=Counter()), r"it is a replicated object, .*objects=\{'its name': Counter\(\)\}"),
        (lambda: Cluster(3, Counter), r"factory = Counter: .*Cluster\(3, lambda: .*Objects\(\{'its name': Counter\(\)"),
        (lambda: Cluster(3, Dict[int]), "factory = Dict: each call makes a replicated object"),
        (lambda: Cluster(3, Counter()), "each node needs a separate state machine"),
        (lambda: Simulation(1, 3, Counter, command=[b""]), "factory = Counter: "),
    ],
)
def test_objects_passed_in_the_wrong_form_are_refused(make: Callable[[], object], says: str) -> None:
    with pytest.raises(aioraft.ConfigError, match=says):
        make()


def _node(**arguments: Any) -> object:
    return aioraft.Node(id=1, members={1: "127.0.0.1:1"}, data_dir=None, **arguments)


class Quotas(aioraft.Replicated):
    limit: int = 10
    used: Table[str, int]
    seen: Local[int] = 0

    @aioraft.command
    def spend(self, who: str) -> int:
        self.used[who] = self.used.get(who, 0) + 1
        self.wake_at(self.now + 3600)
        return self.limit

    @aioraft.query
    def look(self) -> int:
        self.seen += 1
        return self.limit

    @aioraft.query
    def meddle(self) -> None:
        self.limit += 1


@pytest.mark.asyncio
async def test_changing_the_state_outside_a_command_is_refused(tmp_path: pathlib.Path) -> None:
    quotas = Quotas()
    quotas.limit = 20  # allowed, because the object has no node yet
    async with Cluster(1, lambda: Objects({"it": quotas}), data_dir=tmp_path) as cluster:
        assert await quotas.spend("ann") == 20
        changes: list[Callable[[], object]] = [
            lambda: setattr(quotas, "limit", 100),
            lambda: quotas.used.update(ann=0),
            lambda: quotas.used.pop("ann"),
            lambda: quotas.used.clear(),
            lambda: quotas.wake_at(0),
        ]
        for change in changes:
            with pytest.raises(aioraft.ConfigError, match="on this node only: the state is changed inside commands"):
                change()
        with pytest.raises(aioraft.ConfigError, match=r"Quotas.limit would be changed"):
            await quotas.meddle()
        assert await quotas.look() == 20
        assert (quotas.seen, dict(quotas.used), await quotas.spend("ann")) == (1, {"ann": 1}, 20)
        await cluster.nodes[0].snapshot()
        quotas = Quotas()
        await cluster.restart(1)
        assert await quotas.spend("ann") == 20
