"""`aioraft groups`, and `status`, `locks` and `transfer` for groups."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Iterable
from typing import Any

import pytest

import aioraft
from aioraft import _cli, _core
from aioraft._binding._wire._admin import AdminError
from aioraft._binding._wire._status import GroupInfo, GroupRow
from aioraft._cli._command import ExitStatus as Status
from aioraft.testing.plugin import RaftCluster
from tests.support.beside import for_ever
from tests.support.command_line import as_json, complaint, said
from tests.support.leaders import STEADY
from tests.support.machines import Adder, Breaking, Kept, Stopping
from tests.support.rooms import Room, groups_of, open_on_all
from tests.support.waiting import all_connected, until


async def wait_for_leaders(groups: Iterable[aioraft.Group[Any]]) -> None:
    """Wait until all these copies know the leader of their group. A copy is one node's replica of a group."""
    found = list(groups)
    await until(lambda: all(copy.status().leader is not None for copy in found), "all groups have leaders")


@pytest.mark.slow
@pytest.mark.asyncio
async def test_groups_are_listed_with_what_a_node_knows_of_them(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=STEADY) as cluster:
        rooms, sums = groups_of(cluster.nodes, "rooms", Room), groups_of(cluster.nodes, "sums", Kept)
        lobby, cellar = await open_on_all(rooms, "lobby"), await open_on_all(rooms, "cellar")
        total = await open_on_all(sums, "a\x1b[2Jb\nc")
        await wait_for_leaders([*lobby, *cellar, *total])
        for _ in range(50):
            await cellar[0].state.say("x" * 100)
        await total[0].propose(b"7" + b" " * 20_000)
        await cellar[1].read_barrier()
        await total[1].read_barrier()
        node = cluster.nodes[1]
        found = await as_json("groups", "--node", node.address)
        assert [(it["kind"], it["name"]) for it in found["groups"]] == [
            ("rooms", "cellar"),
            ("rooms", "lobby"),
            ("sums", "a\x1b[2Jb\nc"),
        ]
        assert set(found["groups"][0]) == {*GroupInfo.__dataclass_fields__}
        assert (found["found"], found["troubles"]) == (3, [])
        here: list[aioraft.Group[Any]] = [cellar[1], lobby[1], total[1]]
        for row, copy in zip(found["groups"], here, strict=True):
            assert (row["leader"], row["members"], row["node"]) == (copy.status().leader, [1, 2, 3], node.id)
            assert row["has_failed"] is False
        busy, idle, large = found["groups"]
        assert 5_000 < busy["log_bytes"] < 15_000
        assert idle["log_bytes"] < 5_000
        assert 20_000 < large["log_bytes"] < 25_000
        assert busy["commands_per_s"] > 2 > idle["commands_per_s"]

        async def names(*arguments: str) -> list[str]:
            listed = await as_json("groups", "--node", node.address, *arguments)
            return [it["name"] for it in listed["groups"]]

        assert (await names("--sort", "size"))[0] == "a\x1b[2Jb\nc"
        assert (await names("--sort", "rate"))[0] == "cellar"
        assert await names("--kind", "rooms") == ["cellar", "lobby"]
        assert await names("--name", "ell") == ["cellar"]
        assert await names("--kind", "room") == []
        table = await said("groups", "--node", node.address, "--sort", "rate", "--limit", "2")
        titles, first, _, more = table.splitlines()
        assert titles.split() == ["kind", "name", "leader", "members", "size", "commands/s"]
        assert re.fullmatch(r"rooms +cellar +[123] +1,2,3 +\d+\.\d KiB +\d+\.\d", first)
        assert more == "and 1 more"
        assert "a\\x1b[2Jb\\nc" in await said("groups", "--node", node.address, "--kind", "sums")
        assert await said("groups", "--node", node.address, "--kind", "x") == "there is no such group\n"


@pytest.mark.slow
@pytest.mark.asyncio
async def test_the_snapshot_of_a_node_includes_its_groups(raft_cluster: RaftCluster) -> None:
    class Failing(Kept):
        def snapshot(self) -> bytes:
            raise ValueError("told to fail")

    async with raft_cluster(2, Kept, config=STEADY) as cluster:
        node = cluster.nodes[0]
        await open_on_all(groups_of(cluster.nodes, "sums", Kept), "one")
        one = node.groups("others", Kept)
        await one.open("two")
        text = await said("snapshot", "--node", node.address)
        assert re.fullmatch(r"a snapshot of entry \d+ is on the node's disk, and those of 2 groups\n", text)
        assert one["two"].status().snapshot_index > 1
        await node.groups("failing", Failing).open("three")
        refused = await complaint("snapshot", "--node", node.address, status=Status.REFUSED)
        assert "of 2 groups; there is no snapshot of the group failing/three: " in refused
        assert "told to fail" in refused


@pytest.mark.asyncio
async def test_a_snapshot_of_a_group_counts_in_its_size_and_shortens_its_log(raft_cluster: RaftCluster) -> None:
    config = aioraft.Config(snapshot_trail=0)
    async with raft_cluster(1, Adder, config=config) as cluster:
        [node] = cluster.nodes
        total = await node.groups("sums", Kept).open("total")
        await total.propose(b"7" + b" " * 20_000)
        [before] = await node.list_groups("sums")
        assert (before.log_bytes or 0) > 20_000
        assert before.snapshot_bytes == 0
        taken = await as_json("snapshot", "--node", node.address, "--group", "sums/total")
        await until(lambda: taken == {"index": total.status().snapshot_index}, "the status shows it")
        assert node.status().snapshot_index == 0
        [after] = await node.list_groups("sums")
        assert (after.log_bytes or 0) < 1_000
        assert after.snapshot_bytes == total.status().snapshot_bytes > 0
        assert after.size_bytes == (after.log_bytes or 0) + after.snapshot_bytes


@pytest.mark.slow
@pytest.mark.asyncio
async def test_status_counts_the_groups(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=STEADY) as cluster:
        assert "groups" not in await said("status", "--node", cluster.nodes[0].address)
        assert await said("groups", "--node", cluster.nodes[0].address) == "there are no groups\n"
        rooms = groups_of(cluster.nodes, "rooms", Room)
        copies = [copy for name in "abcde" for copy in await open_on_all(rooms, name)]
        await wait_for_leaders(copies)

        def counted(key: str) -> list[int]:
            return [getattr(node.status().groups, key) for node in cluster.nodes]

        await until(lambda: (sum(counted("led")), sum(counted("leaderless"))) == (5, 0), "each group has one leader")
        assert counted("known") == counted("copies") == [5, 5, 5]
        assert copies[0].status().groups is None
        node = cluster.nodes[0]
        table = await said("status", "--node", node.address)
        assert re.search(r"groups +5; this node leads [0-5]\n", table)
        assert (await as_json("status", "--node", node.address))["groups"]["known"] == 5
        await rooms[0].remove("a")
        await until(lambda: counted("known") == counted("copies") == [4, 4, 4], "the removed group is not counted")
        await until(lambda: sum(counted("led")) == 4, "nor its leader")
        await node.aclose()
        assert node.status().groups == aioraft.GroupCounts(known=4, copies=4, led=0, leaderless=4, failed=0)


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_state_that_has_failed_is_reported_with_its_group(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        [node] = cluster.nodes
        sums = node.groups("sums", Breaking)
        total, _ = await sums.open("total"), await sums.open("other")
        with pytest.raises(
            aioraft.FatalError,
            match=r"this node's replica of group 'total' of 'sums' has stopped: remove the cause and start the node again",
        ) as stopped:
            await total.propose(b"break")
        assert "this node has stopped" not in str(stopped.value)
        await until(lambda: getattr(node.status().groups, "failed", 0) == 1, "the failure is counted")
        assert [(it.name, it.has_failed) for it in await node.list_groups()] == [("other", False), ("total", True)]
        shown = await said("status", "--node", node.address, status=Status.PROBLEM_FOUND)
        assert "the state of 1 has failed on this node" in shown
        assert re.search(r"total .* has failed on node 1: see its log", await said("groups", "--node", node.address))


@pytest.mark.slow
@pytest.mark.asyncio
async def test_locks_of_a_group_are_listed_and_released(raft_cluster: RaftCluster) -> None:
    ttl = 2.0

    async def hold(copy: aioraft.Group[Any], entered: asyncio.Event) -> None:
        with pytest.raises(aioraft.LockLostError):
            async with copy.lock("mail", ttl=ttl):
                entered.set()
                await for_ever()

    async with raft_cluster(3, Adder, config=STEADY) as cluster, cluster.connect() as client:
        lobby = await open_on_all(groups_of(cluster.nodes, "rooms", Room), "lobby/a")
        one, other, _ = cluster.nodes
        asked = ("locks", "--node", other.address)
        in_lobby = (*asked, "--group", "rooms/lobby/a")
        async with one.lock("mail", ttl=1000):
            for holder in (lobby[0], await client.groups("rooms", Room).open("lobby/a")):
                assert await said(*in_lobby) == "no lock is held\n"
                entered = asyncio.Event()
                holding = asyncio.create_task(hold(holder, entered))
                await entered.wait()
                while not [it for it in await lobby[1].locks() if (it.held_s or 0.0) >= ttl]:
                    assert not holding.done(), "the lock was lost before its release"
                    await asyncio.sleep(0.05)  # until the lock has been held for its ttl
                    await lobby[1].read_barrier()
                listed = await as_json(*in_lobby)
                assert [it["name"] for it in listed["locks"]] == ["mail"]
                assert (listed["locks"][0]["holder"] == one.id) == (holder is lobby[0])
                assert "lock 'mail' is released" in await said(*in_lobby, "--release", "mail")
                await holding
                await lobby[1].read_barrier()
            await other.read_barrier()
            assert len((await as_json(*asked))["locks"]) == 1  # the lock "mail" outside any group is still held
        refused = await complaint(*asked, "--group", "rooms/attic", status=Status.REFUSED)
        assert 'knows of no group "attic" of "rooms": `aioraft groups` lists all' in refused


@pytest.mark.slow
@pytest.mark.asyncio
async def test_groups_on_other_nodes_are_shown_with_the_data_of_those_nodes(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=STEADY) as cluster:
        await all_connected(cluster)
        sums = [node.groups("sums", Kept, replicas=1) for node in cluster.nodes]
        for name in "abc":  # one on each node
            await (await sums[0].open(name)).propose(b"1")
        node = cluster.nodes[0]
        await node.read_barrier()
        own = await node.list_groups()
        assert sorted(it.members for it in own) == [(1,), (2,), (3,)]
        assert [it.leader for it in own] == [1 if it.members == (1,) else None for it in own]
        found = await as_json("groups", "--node", node.address)
        assert [[it["leader"]] for it in found["groups"]] == [it["members"] for it in found["groups"]]
        assert all(it["log_bytes"] for it in found["groups"])
        await until(lambda: getattr(node.status().groups, "led", 0) == 1, "the node leads its only copy")
        assert node.status().groups == aioraft.GroupCounts(known=3, copies=1, led=1, leaderless=0, failed=0)
        for name in "abc":  # a node without a copy redirects to one that has it
            assert await said("locks", "--node", node.address, "--group", f"sums/{name}") == "no lock is held\n"


@pytest.mark.slow
@pytest.mark.asyncio
async def test_the_leader_of_a_group_is_transferred(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder, config=STEADY) as cluster:
        first = (await cluster.leader()).id
        lobby = await open_on_all(groups_of(cluster.nodes, "rooms", Room), "lobby")
        await wait_for_leaders(lobby)
        leader = lobby[0].status().leader
        to, asked = (node for node in cluster.nodes if node.id != leader)
        transfer = ("transfer", str(to.id), "--node", asked.address, "--group", "rooms/lobby")
        assert await said(*transfer) == f"node {to.id} leads group 'lobby' of 'rooms'\n"
        assert lobby[to.id - 1].status().role == "leader"
        assert (await cluster.leader()).id == first


# Without nodes


class Nodes:
    """A fake `AdminClient` for three nodes, each of which has different copies."""

    rows: dict[str, list[GroupRow] | AdminError]

    def __init__(self, address: str, *, cluster: str, tls: None) -> None:
        self._address = address

    def groups(self, kind: str, name: str, timeout: float) -> list[GroupRow]:
        found = self.rows[self._address]
        if isinstance(found, AdminError):
            raise found
        return found

    def status(self, timeout: float) -> dict[str, Any]:
        return {"id": int(self._address[-1])}

    def members(self, timeout: float) -> dict[str, Any]:
        return {
            "members": [{"id": number, "address": f"a:{number}", "connected": number != 4} for number in range(1, 5)]
        }


def test_other_nodes_are_asked_for_groups_without_a_copy_here(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def copy(leader: int) -> tuple[int, int, int, float, bool]:
        return leader, 10, 20, 1.5, False

    monkeypatch.setattr(_core, "AdminClient", Nodes)
    old = AdminError("node 3 runs aioraft 0.0.9, which does not know this request: upgrade it", "unsupported")
    Nodes.rows = {
        "a:1": [
            (5, "rooms", "here", [1, 2], copy(1)),
            (6, "rooms", "there", [1, 2], None),
            (7, "rooms", "away", [1, 2], None),
        ],
        "a:2": [
            (5, "rooms", "here", [1, 2], copy(9)),
            (6, "rooms", "there", [1, 2], copy(2)),
            (8, "rooms", "new", [1, 2], copy(2)),
        ],
        "a:3": old,
    }
    assert _cli.main(["groups", "--node", "a:1", "--json"]) == Status.OK
    found = json.loads(capsys.readouterr().out)
    assert [(it["name"], it["node"], it["leader"]) for it in found["groups"]] == [
        ("away", None, None),
        ("here", 1, 1),
        ("there", 2, 2),
    ]
    assert found["troubles"] == [f"node 3 did not report its groups: {old}"]
    assert _cli.main(["groups", "--node", "a:1", "--sort", "size"]) == Status.OK
    lines = capsys.readouterr().out.splitlines()
    assert lines[3].split() == ["rooms", "away", "-", "1,2", "-", "-"]
    assert _cli.main(["groups", "--node", "a:3"]) == Status.REFUSED
    assert "node 3 runs aioraft 0.0.9, which does not know this request: upgrade it" in capsys.readouterr().err


@pytest.mark.parametrize("group", ["lobby", "/lobby", "rooms/", ""])
def test_a_group_is_a_kind_and_a_name(group: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        _cli.main(["locks", "--node", "a:1", "--group", group])
    assert ended.value.code == Status.USAGE
    assert f"{group!r} is not KIND/NAME" in capsys.readouterr().err


@pytest.mark.parametrize("typed", [("groups", "--kind"), ("groups", "--name"), ("transfer", "--group")], ids=" ".join)
def test_an_argument_that_is_not_utf8_is_refused(typed: tuple[str, str], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        _cli.main([*typed, "a/\udcff", "--node", "a:1"])  # how Python decodes an argument with the byte 0xff
    assert ended.value.code == Status.USAGE
    assert "is not UTF-8" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.asyncio
async def test_tools_and_clients_learn_why_a_state_has_failed(raft_cluster: RaftCluster, tmp_path: Any) -> None:
    async with raft_cluster(1, Kept) as cluster, cluster.connect() as client:
        [node] = cluster.nodes
        total = await node.groups("sums", Stopping).open("total")
        from_afar = await client.groups("sums", Kept).open("total")
        with pytest.raises(aioraft.FatalError):
            await total.propose(b"0")
        await until(lambda: getattr(node.status().groups, "failed", 0) == 1, "the failure is counted")
        cause = "its state has failed on node 1 (apply raised OSError)"
        for command in (["snapshot"], ["backup", str(tmp_path / "backup")]):
            assert cause in await complaint(*command, "--node", node.address, status=Status.REFUSED)
        with pytest.raises(aioraft.ReadTimeoutError, match=re.escape(cause)):
            await from_afar.read_barrier(timeout=0.5)
