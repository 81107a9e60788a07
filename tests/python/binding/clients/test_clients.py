"""Clients have the same calls as nodes, and switch to another node when their host (the node that serves them) ends."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import functools
import pathlib
from typing import Any

import pytest

import aioraft
from aioraft.testing import TEST_CONFIG
from aioraft.testing.plugin import RaftCluster
from tests.support.beside import Place, beside, for_ever
from tests.support.driver_help import DEADLINE
from tests.support.machines import Adder
from tests.support.relay import Relay
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

SESSION_S = 5.0
"""The shortest allowed `session_ttl`."""


class OutOfStock(Exception):
    """An exception that the application defines."""


@dataclasses.dataclass
class Sum:
    total: int
    of: tuple[int, ...]


class QueryableAdder(Adder):
    """An `Adder` with queries, and with results that are not of built-in types."""

    def apply(self, entry: aioraft.Entry) -> Any:
        match entry.data:
            case b"none left":
                raise OutOfStock("bolt")
            case b"sum":
                return Sum(self.total, (self.total,))
            case b"nothing to send":
                return object()
            case b"a great deal":
                return bytes(128 << 20)
        return super().apply(entry)

    def query(self, question: bytes) -> Any:
        if len(question) > 100:
            return len(question)
        if question != b"total":
            raise KeyError(question.decode())
        return self.total


def total(node: aioraft.Node[int]) -> int:
    """Return the node's local total, without a read barrier."""
    assert isinstance(node.state_machine, Adder)
    return node.state_machine.total


async def host_of(client: aioraft.Client) -> int:
    """Wait until the client is connected to exactly one node, and return that node's id."""

    def hosts() -> list[int]:
        return [peer.id for peer in client.status().peers if peer.connected]

    await until(lambda: len(hosts()) == 1, "a host")
    return hosts()[0]


# The same calls as on a node


async def use(cluster: aioraft.Calls[int]) -> list[Any]:
    """Make calls that nodes and clients share, and return their results."""
    seen: list[Any] = [await cluster.propose(b"1"), await cluster.propose_many([b"2", b"3"])]
    for data in (b"fail", b"none left"):
        with pytest.raises(aioraft.ApplyError) as raised:
            await cluster.propose(data)
        assert raised.value.outcome is aioraft.Outcome.APPLIED
        seen.append(str(raised.value.__cause__))
    seen.append(await cluster.query(b"total"))
    assert await cluster.query(b"total", stale=True, timeout=None) == seen[-1]
    with pytest.raises(KeyError, match="price"):
        await cluster.query(b"price")
    position = await cluster.read_barrier()
    await cluster.propose(b"4")
    async for entry in cluster.commits(after=position):
        seen.append(entry.data)
        break
    leadership = await cluster.wait_for_leader()
    async for newest in cluster.leadership():
        assert newest == leadership
        break
    async with cluster.lock("one") as grant:
        assert grant.token
    return seen


@pytest.mark.slow
async def test_a_client_can_do_what_a_node_can(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, QueryableAdder) as cluster, cluster.connect() as client:
        seen = await use(client)
        assert seen[0] == 1
        assert sorted(seen[1]) in ([3, 6], [4, 6])
        assert seen[2:] == ["told to fail", "OutOfStock('bolt')", 6, b"4"]
        assert (client.status().role, client.id > 2**63) == ("client", True)
    async with raft_cluster(3, QueryableAdder) as cluster:
        assert (await use(cluster.nodes[0]))[2:] == ["told to fail", "bolt", 6, b"4"]


async def test_a_client_that_has_lost_all_nodes_shows_none_as_connected(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster, cluster.connect() as client:
        assert await host_of(client) == client.status().leader == 1
        await cluster.crash(1)
        await until(lambda: not client.status().peers[0].connected, "the client to notice it")
        assert client.status().leader is None


async def test_results_arrive_as_builtin_types_and_custom_exceptions_as_remote_error(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, QueryableAdder) as cluster, cluster.connect() as client:
        await client.propose(b"5")
        assert await client.propose(b"sum") == {"total": 5, "of": [5]}
        with pytest.raises(aioraft.ApplyError, match="told to fail") as raised:
            await client.propose(b"fail")
        assert type(raised.value.__cause__) is ValueError
        with pytest.raises(aioraft.ApplyError, match="OutOfStock") as raised:
            await client.propose(b"none left")
        assert isinstance(raised.value.__cause__, aioraft.RemoteError)
        assert raised.value.__cause__.type.endswith("test_clients.OutOfStock")
        with pytest.raises(aioraft.ApplyError, match="which cannot be sent to a client"):
            await client.propose(b"nothing to send")


async def test_query_raises_if_the_state_machine_does_not_implement_it(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster, cluster.connect() as client:
        for one in (client, cluster.nodes[0]):
            with pytest.raises(NotImplementedError, match=r"Adder has no query\(\)"):
                await one.query(b"total")
            with pytest.raises(TypeError, match="must be bytes"):
                await one.query("total")


# When a node is gone


@pytest.mark.slow
@pytest.mark.parametrize("its_end", ["is killed", "closes"])
async def test_calls_in_flight_continue_on_another_node(raft_cluster: RaftCluster, its_end: str) -> None:
    async def add_ones() -> None:
        while not should_stop.is_set():
            results.append(await client.propose(b"1"))

    results: list[int] = []
    should_stop = asyncio.Event()
    async with raft_cluster(3, Adder) as cluster, cluster.connect() as client, asyncio.TaskGroup() as tasks:
        for _ in range(8):
            tasks.create_task(add_ones())
        host = await host_of(client)
        await until(lambda: len(results) > 100, "some results")
        await (cluster.crash(host) if its_end == "is killed" else cluster.nodes[host - 1].aclose())
        by_then = len(results)
        await until(lambda: len(results) > by_then + 100, "results from another node")
        assert await host_of(client) != host
        should_stop.set()
    assert sorted(results) == list(range(1, len(results) + 1))


@pytest.mark.slow
async def test_commits_go_on_without_a_gap(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster, cluster.connect() as client:
        commits = client.commits(after=0)
        for number in range(100):
            if number == 50:
                await cluster.crash(await host_of(client))
            await client.propose(str(number).encode())
        async with asyncio.timeout(DEADLINE):
            assert [int((await anext(commits)).data) for _ in range(100)] == list(range(100))
            waiting = asyncio.create_task(anext(commits))  # the client has read the whole log, so this waits
            await client.propose(b"7")
            assert (await waiting).data == b"7"


# Locks


async def test_a_node_and_a_client_are_candidates_in_the_same_election(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster, cluster.connect() as client:
        node = cluster.nodes[0]
        elections = {client.id: client.election("boss"), node.id: node.election("boss")}
        led: list[int] = []
        tokens: list[int] = []
        for number, election in elections.items():
            async with election as grant:
                for observer in elections.values():
                    async with asyncio.timeout(DEADLINE):
                        async for leader in observer.leaders():
                            if leader is not None and leader.token == grant.token:
                                led.append(leader.id)
                                break
                tokens.append(grant.token)
            assert led[-2:] == [number, number]
        assert tokens == sorted(tokens)


@pytest.mark.slow
async def test_a_lock_outlives_the_node_that_its_client_used(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster, cluster.connect() as client:
        host = await host_of(client)
        async with client.lock("one", ttl=2) as grant:
            await cluster.crash(host)
            with pytest.raises(aioraft.LockTimeoutError):
                async with cluster.nodes[host % 3].lock("one", timeout=3):
                    pass
            assert not grant.lost


@pytest.mark.slow
async def test_a_client_that_is_cut_off_is_cancelled_before_another_one_gets_its_lock(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    async def hold(one: aioraft.Calls[int]) -> None:
        while True:
            with contextlib.suppress(aioraft.LockLostError):
                async with one.lock("one", ttl=0.5) as grant:
                    with place.taken(grant):
                        await for_ever()

    place = Place()
    async with (
        raft_cluster(3, Adder) as cluster,
        Relay(tmp_path / "relay", cluster.nodes[0].address).running() as relay,
        cluster.connect(relay.url) as client,
        beside(hold(client)),
    ):
        first = await asyncio.wait_for(place.arrivals.get(), DEADLINE)
        async with beside(hold(cluster.nodes[1])):
            relay.cut()
            second = await asyncio.wait_for(place.arrivals.get(), DEADLINE)
            assert first.lost
            assert second.token > first.token
            relay.heal()
        third = await asyncio.wait_for(place.arrivals.get(), DEADLINE)
        assert third.token > second.token


@pytest.mark.slow
async def test_an_expired_session_loses_its_locks_and_fails_its_calls(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    async def hold() -> None:
        async with client.lock("one", ttl=1000) as grant:
            held.set_result(grant)
            await for_ever()

    async with (
        raft_cluster(3, Adder) as cluster,
        Relay(tmp_path / "relay", cluster.nodes[0].address).running() as relay,
        cluster.connect(relay.url, session_ttl=SESSION_S) as client,
    ):
        session, held = client.id, asyncio.get_running_loop().create_future()
        holding = asyncio.create_task(hold())
        await held
        with cluster.pause_loop(1):  # the other nodes apply the next proposal, but its result is held back
            proposing = asyncio.create_task(client.propose(b"2", timeout=None))
            await until(lambda: total(cluster.nodes[1]) == 2, "it to be applied")
            relay.cut()
        async with cluster.nodes[1].lock("one", timeout=DEADLINE) as grant:  # free when the session has ended
            assert grant.token > held.result().token
            assert held.result().lost, "the client must detect the loss before the lock is granted again"
            with pytest.raises(aioraft.LockLostError):
                await asyncio.wait_for(holding, DEADLINE)
        relay.heal()
        with pytest.raises(aioraft.OutcomeUnknownError, match="session has expired"):
            await proposing
        assert await client.propose(b"1") == 3  # as a new client
        await until(lambda: client.id != session, "its new id")


# Unix sockets


def alone(path: Any) -> aioraft.Node[int]:
    """Return the node of a single-node cluster, which serves clients on the Unix socket `path`."""
    return aioraft.Node(
        id=1,
        members={1: "127.0.0.1:1"},
        listen="127.0.0.1:0",
        data_dir=None,
        state_machine=Adder(),
        client_socket=path,
        config=TEST_CONFIG,
    )


async def test_a_unix_socket_is_private_and_replaces_no_other_socket_or_file(tmp_path: pathlib.Path) -> None:
    path = tmp_path / "app.sock"
    async with alone(path), aioraft.connect(f"unix:{path}") as client:
        assert repr(client) == f"<aioraft.Client of 'default': unix:{path}>"
        assert await client.propose(b"5") == 5
        assert path.stat().st_mode & 0o777 == 0o600
        with pytest.raises(aioraft.ConfigError, match="another process serves clients at"):
            await alone(path).start()
        assert await client.propose(b"5") == 10
    assert not path.exists()
    path.write_text("something else")
    with pytest.raises(aioraft.ConfigError, match="is not a socket, and stays as it is"):
        await alone(path).start()
    assert path.read_text() == "something else"
    for wrong in ("", "x" * 108, 5):
        with pytest.raises(aioraft.ConfigError, match=r"client_socket = .*: it must be the path of a Unix socket"):
            alone(wrong)


@pytest.mark.slow
async def test_an_oversized_request_or_result_fails_only_its_own_call(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, QueryableAdder) as cluster, cluster.connect() as client:
        session = client.id
        async with client.lock("one", ttl=1000) as grant:
            asked = [asyncio.ensure_future(client.query(bytes(13 << 20))), asyncio.ensure_future(client.propose(b"1"))]
            with pytest.raises(aioraft.ProposalTooLargeError, match="max_entry_bytes"):
                await asked[0]
            assert await asked[1] == 1
            assert await client.query(bytes(11 << 20)) == 11 << 20
            with pytest.raises(aioraft.ApplyError, match="a client is sent") as raised:
                await client.propose(b"a great deal", timeout=None)
            assert raised.value.outcome is aioraft.Outcome.APPLIED
            assert await client.propose(b"1") == 2
            assert not grant.lost
        assert client.id == session


# Starting and closing


async def test_invalid_arguments_and_early_calls_fail_without_connecting() -> None:
    for given in ("10.0.0.1", "/run/app.sock", [], [7], None, b"a:1", "unix:", "unix:" + "x" * 200, ["a:1", "b"]):
        with pytest.raises(aioraft.ConfigError, match="must be"):
            aioraft.connect(given)
    for name, value in {"session_ttl": 1, "cluster": "", "config": 5}.items():
        with pytest.raises(aioraft.ConfigError, match=name):
            aioraft.connect("a:1", **{name: value})
    client = aioraft.connect(["unix:/run/app.sock", "a:1"])
    assert repr(client) == "<aioraft.Client of 'default': not started>"
    with pytest.raises(aioraft.NodeClosedError, match="is not started"):
        await client.propose(b"1")
    with pytest.raises(aioraft.NodeClosedError, match="is not started"):
        async with client.lock("one"):
            pass


async def test_a_client_of_another_cluster_is_refused(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        with pytest.raises(aioraft.ConfigError, match=r'cluster "other"|cluster "default"'):
            await aioraft.connect(cluster.nodes[0].address, cluster="other").start()


async def test_a_start_that_reaches_no_node_can_be_cancelled() -> None:
    client = aioraft.connect("127.0.0.1:1", config=TEST_CONFIG)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.2):
            await client.start()
    with pytest.raises(aioraft.NodeClosedError):
        await client.start()
    await client.aclose()


async def test_a_start_under_way_ends_when_the_client_is_closed() -> None:
    client = aioraft.connect("127.0.0.1:1", config=TEST_CONFIG)
    starting = asyncio.create_task(client.start())
    await asyncio.sleep(0)
    await client.aclose()
    with pytest.raises(aioraft.NodeClosedError):
        await starting


async def test_a_closed_client_refuses_calls_and_its_locks_are_free_at_once(raft_cluster: RaftCluster) -> None:
    async def hold() -> None:
        async with client.lock("one", ttl=1000) as grant:
            held.set_result(grant)
            await for_ever()

    async with raft_cluster(3, Adder) as cluster:
        client = cluster.connect()
        await client.start()
        with pytest.raises(aioraft.RaftError, match="started already"):
            await client.start()
        commits = client.commits()
        held = asyncio.get_running_loop().create_future()
        holding = asyncio.create_task(hold())
        await held
        await client.aclose()
        await client.aclose()
        with pytest.raises(aioraft.LockLostError):
            await holding
        assert [entry async for entry in commits] == []
        with pytest.raises(aioraft.NodeClosedError, match="closed"):
            await client.propose(b"1")
        async with cluster.nodes[0].lock("one", timeout=DEADLINE):
            pass


async def test_a_closing_client_keeps_a_lock_whose_body_still_runs(raft_cluster: RaftCluster) -> None:
    may_end = asyncio.Event()

    async def hold(client: aioraft.Client) -> None:
        async with client.lock("one", ttl=1000) as grant:
            held.set_result(grant)
            try:
                await for_ever()
            finally:
                await may_end.wait()

    async with raft_cluster(1, Adder) as cluster:
        held = asyncio.get_running_loop().create_future()
        client = cluster.connect(config=dataclasses.replace(TEST_CONFIG, close_timeout=0.2))
        await client.start()
        holding = asyncio.create_task(hold(client))
        await held
        await client.aclose()
        (node,) = cluster.nodes
        await until(lambda: node.metrics().clients.connected == 0, "the end of its connection")
        with pytest.raises(aioraft.LockTimeoutError):
            async with node.lock("one", timeout=0.2):
                pass
        may_end.set()
        with pytest.raises(aioraft.LockLostError):
            await holding


async def test_a_node_forgets_commands_for_which_clients_no_longer_wait(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster, cluster.connect(session_ttl=SESSION_S) as client:

        async def propose_and_time_out() -> None:
            with pytest.raises((aioraft.ProposalTimeoutError, aioraft.OutcomeUnknownError)):
                await client.propose(b"1", timeout=0.05)

        await client.propose(b"1")
        host = await host_of(client)
        for number in {1, 2, 3} - {host}:
            await cluster.crash(number)
        calls = functools.partial(lambda node: node.metrics().clients.calls, cluster.nodes[host - 1])
        async with asyncio.timeout(DEADLINE):
            await asyncio.gather(*(propose_and_time_out() for _ in range(100)))
            while calls() >= 100:
                await propose_and_time_out()


@pytest.mark.slow
async def test_a_client_acquires_a_free_lock_through_any_node(raft_cluster: RaftCluster) -> None:
    """A client switches from a follower to the leader as soon as it knows the leader."""
    async with raft_cluster(3, Adder) as cluster:
        await cluster.leader()
        for node in cluster.nodes:
            for number in range(10):
                async with (
                    cluster.connect(node.address) as client,
                    client.lock(f"{node.id}/{number}", timeout=0) as grant,
                ):
                    assert not grant.lost
