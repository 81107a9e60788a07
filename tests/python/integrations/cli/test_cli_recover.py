"""`aioraft recover`: a cluster that has permanently lost its quorum continues from one data directory."""

from __future__ import annotations

import json
import pathlib
import shutil
import subprocess
import sys
from typing import Any

import pytest

import aioraft
from aioraft._cli._command import ExitStatus as Status
from aioraft._cli._disk._recover import Recovery
from aioraft.testing import TEST_CONFIG
from aioraft.testing.plugin import RaftCluster
from tests.support.command_line import command
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.rooms import Room, groups_of, open_on_all


class Adder(aioraft.StateMachine[int]):
    def __init__(self) -> None:
        self.total = 0

    def apply(self, entry: aioraft.Entry) -> int:
        self.total += int(entry.data)
        return self.total

    def snapshot(self) -> bytes:
        return str(self.total).encode()

    def restore(self, data: bytes) -> None:
        self.total = int(data)


async def run_three_nodes(raft_cluster: Any, path: pathlib.Path) -> dict[int, str]:
    """Run a cluster of three until its total is 55, stop it, and return its nodes' addresses."""
    async with raft_cluster(3, Adder, data_dir=path) as cluster:
        leader = await cluster.leader()
        for number in range(1, 11):
            await leader.propose(b"%d" % number)
        await cluster.wait_agreement()
        return {node.id: node.address for node in cluster.nodes}


def directory(path: pathlib.Path, number: int) -> pathlib.Path:
    return path / f"node-{number}"


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.parametrize("compacted", [False, True])
async def test_a_recovered_node_continues_alone_with_its_state(
    raft_cluster: Any, tmp_path: pathlib.Path, compacted: bool
) -> None:
    members = await run_three_nodes(raft_cluster, tmp_path)
    data = directory(tmp_path, 2)
    if compacted:
        async with raft_cluster(3, Adder, data_dir=tmp_path) as cluster:
            (await cluster.leader())
            await next(node for node in cluster.nodes if node.id == 2).snapshot()
            members = {node.id: node.address for node in cluster.nodes}
    done = command("recover", "--yes", "--json", str(data))
    assert (done.returncode, done.stderr) == (Status.OK, ""), done
    report = json.loads(done.stdout)
    assert set(report) == set(Recovery.__annotations__)
    assert (report["id"], report["lost"]) == (2, [1, 3])
    assert report["commit"] <= report["last_index"]
    assert report["last_wall_ns"] is None or report["last_wall_ns"] > 1e18
    looked = json.loads(command("inspect", "--json", str(data)).stdout)
    assert (looked["damage"], looked["membership"]["committed"]["voters"]) == ([], [2])
    assert (looked["membership"]["retired"], looked["membership"]["incarnation"]) == (
        [[1, 1], [3, 3], [67, 67]],
        (1 << 32) + 1,
    )
    kept = json.loads(command("inspect", "--json", report["copy"]).stdout)
    assert (kept["damage"], kept["membership"]["committed"]["voters"]) == ([], [1, 2, 3])

    machine = Adder()
    node = aioraft.Node(id=2, members=members, data_dir=data, state_machine=machine, cluster=looked["node"]["cluster"])
    async with node:
        await node.ready(timeout=20)
        assert machine.total == 55
        assert await node.propose(b"1") == 56
        # A node of the old cluster learns of the recovery, and stops.
        old = aioraft.Node(
            id=3,
            members=members,
            data_dir=directory(tmp_path, 3),
            state_machine=Adder(),
            cluster=looked["node"]["cluster"],
        )
        async with old:
            with pytest.raises(aioraft.SupersededError, match="recovered without it"):
                await old.wait_stopped()


@pytest.mark.slow
@pytest.mark.asyncio
async def test_all_groups_go_on_with_the_state_that_the_directory_has(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    totals = {str(number): 10 * number for number in range(6)}  # each node leads some of them
    async with raft_cluster(3, Adder, data_dir=tmp_path) as cluster:
        sums, rooms = groups_of(cluster.nodes, "sums", Adder), groups_of(cluster.nodes, "rooms", Room)
        for name, total in totals.items():
            [_, copy, _] = await open_on_all(sums, name)
            assert await copy.propose(b"%d" % total) == total
        await sums[1]["5"].snapshot()
        [_, lobby, _] = await open_on_all(rooms, "lobby")
        assert await lobby.state.say("hello") == 1
        members = {node.id: node.address for node in cluster.nodes}
    data = directory(tmp_path, 2)
    assert recovered(data)["groups_without_copy"] == []

    with reserved_addresses(1) as addresses:
        async with (
            started(2, members, data) as node,
            started(68, {68: addresses[1], 2: members[2]}, tmp_path / "new", node.cluster) as new,
        ):
            sums, rooms = groups_of([node, new], "sums", Adder), groups_of([node, new], "rooms", Room)
            await node.read_barrier(timeout=DEADLINE_S)
            assert (set(sums[0]), set(rooms[0])) == (set(totals), {"lobby"})
            for name, total in totals.items():
                assert await sums[0][name].propose(b"1", timeout=DEADLINE_S) == total + 1
            assert await rooms[0]["lobby"].state.read(timeout=DEADLINE_S) == ["hello"]
            assert await (await sums[0].open("new")).propose(b"5") == 5
            # A new member gets the groups too.
            await node.add_learner(68, addresses[1], timeout=DEADLINE_S)
            await node.promote(68, timeout=DEADLINE_S)
            for name, total in totals.items():
                group = await sums[1].open(name, timeout=DEADLINE_S)
                assert await group.propose(b"1", timeout=DEADLINE_S) == total + 2
            lobby = await rooms[1].open("lobby", timeout=DEADLINE_S)
            assert await lobby.state.say("and a new one", timeout=DEADLINE_S) == 2


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_group_without_a_copy_starts_empty_and_is_reported(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    async with raft_cluster(3, Adder, data_dir=tmp_path) as cluster:
        sums = groups_of(cluster.nodes, "sums", Adder)
        assert await (await sums[0].open("old")).propose(b"5") == 5
        leader = await cluster.leader()
        await (await sums[leader.id - 1].open("old")).read_barrier()
        members = {node.id: node.address for node in cluster.nodes}
        # The leader writes the entry that creates the group, and does not learn whether the others have it.
        for other in members.keys() - {leader.id}:
            cluster.cut(other, leader.id)
        with pytest.raises(aioraft.OutcomeUnknownError):
            await sums[leader.id - 1].open("late", timeout=0.1)
        await cluster.crash(leader.id)
    data = directory(tmp_path, leader.id)
    shutil.copytree(data, tmp_path / "copy")
    assert recovered(tmp_path / "copy")["groups_without_copy"] == [["sums", "late"]]
    before, _, after = recover_with_answer(data, f"{leader.cluster}\n").stdout.partition("to continue: ")
    assert "this node has no current replica of: sums 'late'\n" in before
    assert "because the directory has no current replica of them: sums 'late'\n" in after

    async with started(leader.id, members, data) as node:
        groups = node.groups("sums", Adder)
        await node.read_barrier(timeout=DEADLINE_S)
        assert set(groups) == {"old", "late"}
        assert await groups["old"].propose(b"1", timeout=DEADLINE_S) == 6
        assert await groups["late"].propose(b"1", timeout=DEADLINE_S) == 1


@pytest.mark.slow
@pytest.mark.asyncio
async def test_m4_fencing_tokens_grow_though_a_group_starts_empty(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    members = await run_three_nodes(raft_cluster, tmp_path)

    async def token(node: aioraft.Node[int]) -> int:
        sums = node.groups("sums", Adder, replicas=1)
        async with (await sums.open("one", timeout=DEADLINE_S)).lock("mail", timeout=DEADLINE_S) as grant:
            return grant.token

    with reserved_addresses(1) as free:
        both = {1: members[1], 70: free[1]}
        recovered(directory(tmp_path, 1))
        async with started(1, both, directory(tmp_path, 1)) as first:
            before = await token(first)
            async with started(70, both, directory(tmp_path, 70), first.cluster) as second:
                second.groups("sums", Adder, replicas=1)
                await first.add_learner(70, free[1], timeout=DEADLINE_S)
                await first.promote(70, timeout=DEADLINE_S)
                await second.read_barrier(timeout=DEADLINE_S)
        assert recovered(directory(tmp_path, 70))["groups_without_copy"] == [["sums", "one"]]
        async with started(70, {70: free[1]}, directory(tmp_path, 70)) as second:
            assert await token(second) > before


def recovered(data: pathlib.Path) -> dict[str, Any]:
    """Recover the directory, and return the report."""
    done = command("recover", "--yes", "--json", str(data))
    assert (done.returncode, done.stderr) == (Status.OK, ""), done
    report: dict[str, Any] = json.loads(done.stdout)
    return report


def started(number: int, members: dict[int, str], data: pathlib.Path, cluster: str | None = None) -> aioraft.Node[int]:
    """Return a node to be started with `async with`. Without `cluster`, the name is read from the directory."""
    cluster = cluster or json.loads(command("inspect", "--json", str(data)).stdout)["node"]["cluster"]
    return aioraft.Node(id=number, members=members, data_dir=data, state_machine=Adder(), cluster=cluster)


def recover_with_answer(data: pathlib.Path, answer: str, *options: str) -> subprocess.CompletedProcess[str]:
    """Run `aioraft recover`, and answer its question."""
    arguments = [sys.executable, "-m", "aioraft", "recover", *options, str(data)]
    return subprocess.run(arguments, input=answer, capture_output=True, text=True, timeout=60, check=False)


@pytest.mark.slow
@pytest.mark.asyncio
async def test_recover_warns_of_data_loss_and_asks_for_confirmation(raft_cluster: Any, tmp_path: pathlib.Path) -> None:
    await run_three_nodes(raft_cluster, tmp_path)
    data = directory(tmp_path, 1)
    (cluster,) = (json.loads(command("inspect", "--json", str(data)).stdout)["node"]["cluster"],)

    for answer in ("", "yes\n"):
        said = recover_with_answer(data, answer)
        assert said.returncode == Status.REFUSED, said
        assert "nothing was changed" in said.stderr
        assert "may be lost" in said.stdout
        assert "nodes 2, 3 are permanently removed" in said.stdout
    assert json.loads(command("inspect", "--json", str(data)).stdout)["membership"]["committed"]["voters"] == [1, 2, 3]
    (tmp_path / "copies").mkdir()
    said = recover_with_answer(data, f"{cluster}\n", "--copy", str(tmp_path / "copies"))
    assert (said.returncode, said.stderr) == (Status.OK, "")
    (copy,) = (tmp_path / "copies").iterdir()
    assert str(copy) in said.stdout
    assert "the only member" in said.stdout
    again = command("recover", "--yes", str(data))
    assert again.returncode == Status.UNREADABLE
    assert "only member" in again.stderr


@pytest.mark.slow
@pytest.mark.asyncio
async def test_recover_escapes_names_and_accepts_the_escaped_one(tmp_path: pathlib.Path) -> None:
    name = "a\x1b[2J"
    with reserved_addresses(2) as members:
        nodes = [
            aioraft.Node(
                id=number,
                members=members,
                cluster=name,
                data_dir=tmp_path / f"{name}{number}",
                state_machine=Adder(),
                config=TEST_CONFIG,
            )
            for number in members
        ]
        async with nodes[0], nodes[1]:
            await nodes[0].propose(b"1")
    said = recover_with_answer(tmp_path / f"{name}1", "a\\x1b[2J\n")
    assert said.returncode == Status.OK, said
    assert "\x1b" not in said.stdout + said.stderr


def test_recover_refuses_a_path_that_is_not_a_data_directory(tmp_path: pathlib.Path) -> None:
    said = command("recover", "--yes", str(tmp_path))
    assert said.returncode == Status.UNREADABLE
    assert "not a node's data directory" in said.stderr
    assert list(tmp_path.iterdir()) == []
    assert command("recover", "--json", str(tmp_path)).returncode == Status.USAGE


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_directory_in_use_is_left_alone(raft_cluster: Any, tmp_path: pathlib.Path) -> None:
    async with raft_cluster(3, Adder, data_dir=tmp_path) as cluster:
        await cluster.leader()
        said = command("recover", "--yes", str(directory(tmp_path, 1)))
        assert said.returncode == Status.UNREADABLE
        assert "a node is running in" in said.stderr
        assert "stop it" in said.stderr
