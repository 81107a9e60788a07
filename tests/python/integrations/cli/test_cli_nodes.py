"""`aioraft status`, `members`, `transfer` and `snapshot`: their output and exit status with running nodes."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import pathlib
import re
import signal
import socket
import sys
import threading
from typing import Any

import pytest

import aioraft
from aioraft import _cli, _core
from aioraft._binding._wire._admin import AdminError
from aioraft._cli import _output
from aioraft._cli._cluster._members import Members, StatusAnswer
from aioraft._cli._command import ExitStatus as Status
from aioraft.testing import TEST_CONFIG
from aioraft.testing.plugin import RaftCluster
from tests.support.command_line import CLUSTER, as_json, command, complaint, refusing_address, run, said
from tests.support.inspections import keys_in, keys_of
from tests.support.leaders import STEADY, followers
from tests.support.machines import Adder
from tests.support.processes import DEADLINE_S, make_random, three_of_kind, three_processes
from tests.support.snapshot_processes import Snapshotting
from tests.support.waiting import all_connected, until

pytestmark = pytest.mark.asyncio


class Stock(Adder):
    """Its snapshots block until `let_go` is set."""

    aioraft_snapshot_copies_state = True

    def __init__(self) -> None:
        super().__init__()
        self.let_go = threading.Event()
        self.let_go.set()
        self.is_waiting = threading.Event()

    def snapshot(self) -> Any:
        total = str(self.total).encode()

        def serialise() -> bytes:
            self.is_waiting.set()
            self.let_go.wait(DEADLINE_S)
            return total

        return serialise

    def restore(self, data: bytes) -> None:
        self.total = int(data)


# Commands that report


@pytest.mark.slow
async def test_status_reports_on_leader_and_followers(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Stock, config=STEADY) as cluster:
        leader = await cluster.leader()
        await leader.propose(b"5")
        index = await leader.snapshot()
        await all_connected(cluster)
        await cluster.wait_agreement()
        for node in cluster.nodes:
            found = await as_json("status", "--node", node.address)
            status = node.status()
            leads = node.id == leader.id
            assert (found["id"], found["cluster"], found["address"]) == (node.id, CLUSTER[1], node.address)
            assert found["version"] == aioraft.__version__
            assert (found["role"], found["leader"]) == ("leader" if leads else "follower", leader.id)
            assert (found["term"], found["boot"], found["trouble"]) == (status.term, 1, None)
            assert found["commit"] == found["applied"] == found["python_applied"] == status.applied
            assert found["snapshot_index"] == (index if leads else 0)
            assert {peer["id"] for peer in found["peers"]} == {1, 2, 3} - {node.id}
            for peer in found["peers"]:
                assert (peer["connected"], peer["trouble"]) == (True, None)
                assert (peer["matched"] is not None, peer["state"] is not None) == (leads, leads)
        table = await said("status", "--node", leader.address)
        for line in (
            rf"node +{leader.id} of cluster 'aioraft\.testing' at {re.escape(leader.address)}, started 1 time\n",
            rf"role +leader in term {leader.status().term}\n",
            rf"committed through {leader.status().commit}, applied through {leader.status().applied}\n",
            rf"snapshot +of entry {index}, \d+ B\n",
            r"peers +node +address +holds +sent as +connection\n",
            r" up\n",
        ):
            assert re.search(line, table), (line, table)
        (other, _) = followers(cluster, leader)
        table = await said("status", "--node", other.address)
        assert f"follower in term {other.status().term}; node {leader.id} leads\n" in table
        assert re.search(r"snapshot +none yet\n", table)


@pytest.mark.slow
async def test_members_lists_the_same_members_on_every_node(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=STEADY) as cluster:
        leader = await cluster.leader()
        await all_connected(cluster)
        found = [await as_json("members", "--node", node.address) for node in cluster.nodes]
        assert found[0] == found[1] == found[2]
        assert found[0]["leader"] == leader.id
        for node, member in zip(cluster.nodes, found[0]["members"], strict=True):
            assert (member["id"], member["address"]) == (node.id, node.address)
            assert (member["votes"], member["connected"]) == (True, True)
            assert re.fullmatch("[0-9a-f]{32}", member["identity"])
        lines = (await said("members", "--node", leader.address)).splitlines()
        assert lines[0].split() == ["node", "address", "role", "connection", "identity"]
        rows = {line.split()[0]: line.split()[2] for line in lines[1:]}
        assert rows == {str(node.id): "leader" if node.id == leader.id else "voter" for node in cluster.nodes}


@pytest.mark.slow
async def test_the_keys_are_the_documented_ones(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(2, Adder) as cluster:
        leader = await cluster.leader()
        await leader.groups("sums", Adder).open("a")
        await until(lambda: leader.status().group_health is not None, "the group is counted")
        for name, kind in (("status", StatusAnswer), ("members", Members)):
            # Only a `Database` has migrations: see test_database_migration_status.py.
            documented = {key for key in keys_of(kind) if not key.startswith("machine.migrations.")}
            assert keys_in(await as_json(name, "--node", leader.address)) == documented


@pytest.mark.slow
async def test_status_without_a_leader_reports_a_problem_and_the_missing_node(tmp_path: pathlib.Path) -> None:
    with refusing_address() as missing, socket.socket() as own:
        own.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{own.getsockname()[1]}"
        members = {1: address, 2: missing}
        node = aioraft.Node(
            id=1, members=members, data_dir=tmp_path, state_machine=Adder(), listen=own, config=TEST_CONFIG
        )
        async with node:
            done = await run("status", "--node", address, cluster=())
            assert (done.returncode, done.stderr) == (Status.PROBLEM_FOUND, "")
            assert re.search(r"role +forming in term 1; no leader is known\n", done.stdout)
            assert re.search(rf"trouble +.*missing: node 2: connecting to {missing} failed", done.stdout)
            assert re.search(
                r"voters +1 of 2 are connected: this node has not formed or joined a cluster yet\n", done.stdout
            )
            said = await complaint("transfer", "--node", address, status=Status.REFUSED, cluster=())
            assert "node 1 knows of no leader" in said
            assert "wait for one" in said


@pytest.mark.slow
async def test_status_without_a_quorum_mentions_recovery(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(2, Adder) as cluster:
        await cluster.crash(2)
        survivor = cluster.nodes[0]
        await until(lambda: survivor.status().voters_connected == 1, "the lost connection")
        done = await run("status", "--node", survivor.address)
        assert re.search(r"voters +1 of 2 are connected: no quorum.* see `aioraft recover`\n", done.stdout)


# Commands that act


@pytest.mark.slow
async def test_transfer_asks_the_leader_whichever_node_is_named(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=STEADY) as cluster:
        leader = await cluster.leader()
        first, second = followers(cluster, leader)
        assert await said("transfer", str(first.id), "--node", second.address) == f"node {first.id} leads\n"
        assert (await cluster.leader()).id == first.id
        assert await as_json("transfer", str(second.id), "--node", leader.address) == {"leader": second.id}
        # Without an id, the leader chooses its successor.
        transferred = await as_json("transfer", "--node", second.address)
        assert transferred["leader"] in {1, 2, 3} - {second.id}
        refused = await complaint("transfer", "9", "--node", second.address, status=Status.REFUSED)
        assert "node 9 is not a voting member: name one of [1, 2, 3]" in refused


async def test_redirects_are_limited_and_the_error_names_a_leader_that_refuses(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    answers: dict[str, AdminError | int] = {}
    asked: list[str] = []

    class Client:
        def __init__(self, address: str, *, cluster: str, tls: None) -> None:
            self._address = address

        def probe(self, timeout: float) -> tuple[str, int, str]:
            return "node", 1, "7"

        def transfer_leader(self, to: int | None, timeout: float, group: None) -> int:
            asked.append(self._address)
            answer = answers[self._address]
            if isinstance(answer, AdminError):
                raise answer
            return answer

    monkeypatch.setattr(_core, "AdminClient", Client)
    answers |= {
        "a:1": AdminError("node 1 does not lead: ask node 2 at b:2, which does", "not-leader", 2, "b:2"),
        "b:2": AdminError("node 2 takes commands of operators only from its own machine", "turned-away"),
    }
    assert _cli.main(["transfer", "--node", "a:1"]) == Status.UNREACHABLE
    complaint = capsys.readouterr().err
    assert "ask node 2 at b:2" in complaint
    assert "only from its own machine" in complaint
    # Two nodes redirect to each other as the leader.
    answers["b:2"] = AdminError("ask node 1", "not-leader", 1, "a:1")
    asked.clear()
    assert _cli.main(["transfer", "--node", "a:1,b:2"]) == Status.REFUSED
    assert asked == ["a:1", "b:2", "a:1", "b:2"]
    # A request that may have taken effect is not repeated at another node.
    for kind, status in (("lost", Status.UNKNOWN), ("unknown", Status.UNKNOWN), ("timed-out", Status.TIMED_OUT)):
        answers |= {"a:1": AdminError("it is unclear", kind), "b:2": 2}
        asked.clear()
        assert _cli.main(["transfer", "--node", "a:1,b:2"]) == status
        assert asked == ["a:1"]
    answers["a:1"] = AdminError("nobody is there", "unreachable")
    assert _cli.main(["transfer", "--node", "a:1,b:2"]) == Status.OK
    assert _cli.main(["transfer", "3", "--node", "a:1,b:2"]) == Status.REFUSED
    assert "node 2 leads, not node 3" in capsys.readouterr().err


async def test_tables_escape_control_characters() -> None:
    (line,) = _output.columns([(1, "a\x1b[2Jb\nc", "ä")])
    assert line == "1  a\\x1b[2Jb\\nc  ä"
    assert _output.sections([("one", ["a\rb"])]) == ["one  a\\rb"]


@pytest.mark.slow
async def test_snapshot_is_taken_on_the_node_that_is_asked(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(2, Stock) as cluster:
        leader = await cluster.leader()
        await leader.propose(b"5")
        await cluster.wait_agreement()
        (other,) = followers(cluster, leader)
        found = await as_json("snapshot", "--node", other.address)
        assert found == {"index": other.status().snapshot_index}
        assert found["index"] == other.status().applied
        assert leader.status().snapshot_index == 0
        assert f"a snapshot of entry {found['index']} is on" in await said("snapshot", "--node", other.address)


async def test_snapshot_is_refused_for_a_state_machine_without_snapshots(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        leader = await cluster.leader()
        refused = await complaint("snapshot", "--node", leader.address, status=Status.REFUSED)
        assert "no snapshot()" in refused


@pytest.mark.slow
async def test_a_slow_snapshot_times_out_and_continues_on_the_node(raft_cluster: RaftCluster) -> None:
    machine = Stock()
    async with raft_cluster(1, lambda: machine) as cluster:
        leader = await cluster.leader()
        await leader.propose(b"5")
        machine.let_go.clear()
        late = await complaint("snapshot", "--node", leader.address, "--timeout", "0.3", status=Status.TIMED_OUT)
        assert "still being taken" in late
        assert await leader.propose(b"1") == 6
        machine.let_go.set()
        assert (await as_json("snapshot", "--node", leader.address))["index"] == leader.status().snapshot_index


@pytest.mark.parametrize("end", ["crash", "close"])
async def test_the_outcome_is_unknown_if_the_node_ends_during_the_call(raft_cluster: RaftCluster, end: str) -> None:
    machine = Stock()
    async with raft_cluster(1, lambda: machine) as cluster:
        leader = await cluster.leader()
        await leader.propose(b"5")
        machine.let_go.clear()
        calling = asyncio.create_task(
            complaint("snapshot", "--node", leader.address, "--node", leader.address, status=Status.UNKNOWN)
        )
        assert await asyncio.to_thread(machine.is_waiting.wait, DEADLINE_S)
        if end == "crash":
            await cluster.crash(leader.id)
        else:
            await leader.aclose()
        unknown = await calling
        machine.let_go.set()
        assert ("no answer came" if end == "crash" else "check its outcome before you retry") in unknown


# Which node is asked


@pytest.mark.slow
async def test_the_first_reachable_node_is_asked(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        leader = await cluster.leader()
        with refusing_address() as missing:
            for nodes in ((f"{missing}, {leader.address}",), (missing, "--node", leader.address)):
                assert (await as_json("status", "--node", *nodes))["id"] == 1
            refused = await complaint("status", "--node", missing, status=Status.UNREACHABLE)
            assert f"{missing}: cannot connect (Connection refused" in refused
            assert "does a node run there?" in refused


@pytest.mark.slow
async def test_a_node_of_another_cluster_refuses_commands(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        leader = await cluster.leader()
        for name in ("status", "members", "transfer", "snapshot"):
            arguments = (name, "--node", leader.address)
            refused = await complaint(*arguments, status=Status.UNREACHABLE, cluster=("--cluster", "other"))
            assert f'{leader.address}: this is node 1 of cluster "aioraft.testing", and cluster "other"' in refused
        assert leader.status().snapshot_index == 0


@pytest.mark.parametrize("answer", [b"HTTP/1.1 400 Bad Request\r\n\r\n", b"", b"\0" * 100, None], ids=repr)
async def test_a_server_that_is_not_a_node_is_recognised(answer: bytes | None) -> None:
    connected = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connected.set()
        with contextlib.suppress(ConnectionError):
            if answer is None:
                await reader.read()  # read everything, and never answer
            else:
                await reader.readexactly(14)
                writer.write(answer)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        host, port = server.sockets[0].getsockname()
        address = f"{host}:{port}"
        refused = await complaint("status", "--node", address, "--timeout", "1", status=Status.UNREACHABLE)
        assert connected.is_set()
        assert f"{address}: is it the port of an aioraft node?" in refused


@pytest.mark.slow
async def test_commands_from_any_address_of_this_machine_are_accepted() -> None:
    """A node that listens on a public address accepts commands from its own machine, from any of its addresses."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as route:
        try:
            route.connect(("192.0.2.1", 9))  # sends nothing
        except OSError:
            pytest.skip("this machine has no address but loopback")
        own = route.getsockname()[0]
    with socket.socket() as listener:
        listener.bind(("0.0.0.0", 0))
        port = listener.getsockname()[1]
        config = aioraft.Config(insecure=True, election_timeout=0.3, heartbeat_interval=0.03)
        members = {1: f"127.0.0.1:{port}"}
        node = aioraft.Node(id=1, members=members, data_dir=None, state_machine=Adder(), listen=listener, config=config)
        async with node:
            await node.ready(timeout=DEADLINE_S)
            for host in ("127.0.0.1", own):
                done = await run("status", "--node", f"{host}:{port}", "--json", cluster=())
                assert done.returncode == Status.OK, done
                assert json.loads(done.stdout)["id"] == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (("status",), "--node"),
        (("status", "--node", "somewhere"), "has no port"),
        (("status", "--node", "a:1,b,c:2"), "has no port"),
        (("members", "--node", "a:1", "--timeout", "0"), "not a positive number of seconds"),
        (("members", "--node", "a:1", "--timeout", "nan"), "not a positive number of seconds"),
        (("members", "--node", "a:1", "--timeout", "2592000"), "give 1000000 seconds at most"),
        (("statsu", "--node", "a:1"), "did you mean status?"),
        (("members", "--node", "a:1", "--cluster", ""), "1 to 255 bytes"),
        (("transfer", "0", "--node", "a:1"), "from 1 to"),
        (("transfer", "-1", "--node", "a:1"), "not a node ID"),
        (("snapshot", "1", "--node", "a:1"), "unrecognized arguments"),
    ],
)
async def test_wrong_arguments(arguments: tuple[str, ...], expected: str) -> None:
    done = command(*arguments)
    assert (done.returncode, done.stdout) == (Status.USAGE, "")
    assert expected in done.stderr


# Interrupted


SILENT = """
import signal, socket, sys
signal.signal(signal.SIGINT, signal.default_int_handler)
from aioraft import _cli, _core
try:
    _core.AdminClient(sys.argv[1], cluster="default").status(1000.0)
except KeyboardInterrupt:
    print("interrupted")
"""


@pytest.mark.parametrize("who", ["client", "command"])
async def test_ctrl_c_ends_a_call(who: str) -> None:
    greeted, ended = asyncio.Event(), asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readexactly(14)
        greeted.set()
        with contextlib.suppress(ConnectionError):
            await reader.read()
        ended.set()
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        host, port = server.sockets[0].getsockname()
        address = f"{host}:{port}"
        begin = ["-c", SILENT, address] if who == "client" else ["-m", "aioraft", "status", "--node", address]
        process = await asyncio.create_subprocess_exec(sys.executable, *begin, stdout=-1, stderr=-1)
        async with asyncio.timeout(DEADLINE_S):
            await greeted.wait()
            process.send_signal(signal.SIGINT)
            out, err = await process.communicate()
            await ended.wait()
        expected = (b"interrupted\n", b"", 0) if who == "client" else (b"", b"", -signal.SIGINT)
        assert (out, err, process.returncode) == expected


async def test_the_admin_client_releases_the_gil_and_reports_the_outcome(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        leader = await cluster.leader()
        client = _core.AdminClient(leader.address, cluster=CLUSTER[1])
        # The node and its state machine run in this process: they could not answer if the call held the GIL.
        statuses = await asyncio.gather(*(asyncio.to_thread(client.status, 10.0) for _ in range(8)))
        assert {status["id"] for status in statuses} == {1}
        with pytest.raises(AdminError, match="no snapshot") as refused:
            await asyncio.to_thread(client.snapshot, 10.0)
        assert (refused.value.kind, refused.value.outcome) == ("refused", aioraft.Outcome.NOT_COMMITTED)
        with pytest.raises(ValueError, match="above 0"):
            client.status(0.0)


# Processes


@pytest.mark.slow
async def test_commands_work_under_load_while_a_process_is_killed(tmp_path: pathlib.Path) -> None:
    random = make_random()
    async with three_processes(tmp_path, random.randrange(10**9)) as processes:
        nodes = ",".join(f"{host}:{port}" for host, port in (process.address for process in processes.all))
        leader = await processes.leader()
        await processes.ask(processes.running, "load", in_flight=8)
        await processes.more(processes.running, 50)
        to = next(process for process in processes.all if process is not leader)
        done = await run("transfer", str(to.number), "--node", nodes, "--json", cluster=())
        assert (done.returncode, json.loads(done.stdout)) == (Status.OK, {"leader": to.number}), done
        await leader.kill()
        await processes.more([process for process in processes.all if process is not leader], 50)
        others = [f"{host}:{port}" for host, port in (process.address for process in processes.running)]
        done = await run("status", "--node", nodes, "--json", cluster=())
        found = json.loads(done.stdout)
        assert (done.returncode, found["leader"] in {process.number for process in processes.running}) == (0, True)
        assert found["address"] in others
        (gone,) = (peer for peer in found["peers"] if peer["id"] == leader.number)
        assert not gone["connected"]
        assert gone["trouble"]
        await processes.start()
        await processes.stop_load()
        await processes.assert_counted_once()


@pytest.mark.slow
async def test_the_outcome_is_unknown_if_the_process_is_killed_during_the_call(tmp_path: pathlib.Path) -> None:
    random = make_random()
    async with three_of_kind(Snapshotting, tmp_path, random.randrange(10**9)) as processes:
        process = await processes.leader()
        await process.ask("hold", stage="capturing")
        address = ":".join(map(str, process.address))
        calling = asyncio.create_task(complaint("snapshot", "--node", address, status=Status.UNKNOWN, cluster=()))
        await processes.until(lambda: "capturing" in process.stages, "it captures")
        os.kill(process.pid, signal.SIGKILL)
        process.send_kill()
        assert "no answer came" in await calling
        await process.killed()
        await processes.start()
