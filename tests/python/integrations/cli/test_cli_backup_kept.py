"""`aioraft backup` replaces a backup only by a later state of the same cluster, and keeps any other."""

from __future__ import annotations

import asyncio
import json
import pathlib
import shutil

import pytest

import aioraft
from aioraft import _cli, _core
from aioraft._cli._command import ExitStatus as Status
from aioraft.objects import Counter
from aioraft.testing.plugin import RaftCluster
from tests.support.leaders import followers
from tests.support.machines import Kept
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio]


class Nightly:
    """A job that always writes to the same file."""

    def __init__(self, folder: pathlib.Path, capsys: pytest.CaptureFixture[str]) -> None:
        folder.mkdir()
        self.file = folder / "shop"
        self._capsys = capsys

    async def run(self, node: aioraft.Node[int], *options: str, keeps: str | None = None) -> None:
        """Take a backup. With `keeps`, the previous one must be kept for a reason that contains these words."""
        expected = self.files()
        self._capsys.readouterr()
        arguments = ["backup", str(self.file), "--json", "--node", node.address, "--cluster", node.cluster, *options]
        status = await asyncio.to_thread(_cli.main, arguments)
        output, errors = self._capsys.readouterr()
        assert status == Status.OK, errors
        kept = json.loads(output)["kept"]
        if keeps is None:
            assert (kept, errors) == (None, "")
        else:
            assert keeps in errors
            assert kept in errors
            assert kept not in expected
            expected[kept] = expected[str(self.file)]
        expected[str(self.file)] = self.file.read_bytes()
        assert self.files() == expected

    def files(self) -> dict[str, bytes]:
        return {str(path): path.read_bytes() for path in self.file.parent.iterdir()}


@pytest.fixture
def nightly(tmp_path: pathlib.Path, capsys: pytest.CaptureFixture[str]) -> Nightly:
    return Nightly(tmp_path.resolve() / "backups", capsys)


def single(data_dir: pathlib.Path, number: int = 1, cluster: str = "default") -> aioraft.Node[int]:
    members = {number: "127.0.0.1:0"}
    return aioraft.Node(id=number, members=members, data_dir=data_dir, state_machine=Kept(), cluster=cluster)


async def write(node: aioraft.Node[int], count: int) -> None:
    await asyncio.gather(*(node.propose(b"1", timeout=DEADLINE_S) for _ in range(count)))


@pytest.mark.parametrize(("writes", "number"), [(0, 1), (50, 1), (50, 2)], ids=["empty", "further", "another ID"])
async def test_a_service_that_lost_its_disk_destroys_no_backup(
    nightly: Nightly, tmp_path: pathlib.Path, writes: int, number: int
) -> None:
    async with single(tmp_path / "data") as node:
        await write(node, 10)
        await nightly.run(node)
    for life in ("second", "third"):
        async with single(tmp_path / life, number) as node:
            await write(node, writes)
            await nightly.run(node, keeps="another cluster")
            await nightly.run(node)
            await write(node, 1)
            await nightly.run(node)
    assert sorted(path.name for path in nightly.file.parent.iterdir()) == ["shop", "shop.kept-1", "shop.kept-2"]


async def test_backups_replace_each_other_through_restarts_and_changes_of_groups_and_members(
    raft_cluster: RaftCluster, nightly: Nightly, tmp_path: pathlib.Path
) -> None:
    nightly.file.touch()
    async with raft_cluster(3, Kept, data_dir=tmp_path / "data") as cluster:
        hits = [node.groups("hits", Counter) for node in cluster.nodes]
        await (await hits[0].open("north")).state.add(1)
        for node in cluster.nodes:
            await nightly.run(node)
        await hits[0].remove("north")
        await nightly.run(cluster.nodes[0])
        await (await hits[0].open("north")).state.add(1)
        await nightly.run(cluster.nodes[1])
        await hits[0].remove("north")
    async with raft_cluster(3, Kept, data_dir=tmp_path / "data") as cluster:
        leader = await cluster.leader()
        await nightly.run(leader)
        await leader.remove(followers(cluster, leader)[0].id, timeout=DEADLINE_S)
        await nightly.run(leader)


async def test_a_cluster_whose_members_were_all_replaced_is_the_same(nightly: Nightly, tmp_path: pathlib.Path) -> None:
    async with single(tmp_path / "1") as old:
        await nightly.run(old)
        with reserved_addresses(1) as free:
            members = {1: old.address, 2: free[1]}
            async with aioraft.Node(id=2, members=members, data_dir=tmp_path / "2", state_machine=Kept()) as new:
                await old.add_learner(2, new.address, timeout=DEADLINE_S)
                await old.promote(2, timeout=DEADLINE_S)
                await new.remove(1, timeout=DEADLINE_S)
                await nightly.run(new)


async def test_a_lagging_node_destroys_no_newer_backup(raft_cluster: RaftCluster, nightly: Nightly) -> None:
    async with raft_cluster(3, Kept) as cluster:
        leader = await cluster.leader()
        await write(leader, 1)
        await cluster.wait_agreement()
        lagging = followers(cluster, leader)[0]
        cluster.isolate(lagging.id)
        await write(leader, 5)
        await nightly.run(leader)
        await nightly.run(lagging, "--stale", keeps="newer state")
        await nightly.run(leader)


async def test_a_directory_from_the_past_destroys_no_newer_group(nightly: Nightly, tmp_path: pathlib.Path) -> None:
    async with single(tmp_path / "data") as node:
        await (await node.groups("hits", Counter).open("north")).state.add(1)
    shutil.copytree(tmp_path / "data", tmp_path / "past")
    async with single(tmp_path / "data") as node:
        north = await node.groups("hits", Counter).open("north")
        await asyncio.gather(*(north.state.add(1) for _ in range(20)))
        await nightly.run(node)
    shutil.rmtree(tmp_path / "data")
    (tmp_path / "past").rename(tmp_path / "data")
    async with single(tmp_path / "data") as node:
        await node.groups("hits", Counter).open("north")
        await write(node, 50)
        await nightly.run(node, keeps="newer state")


async def test_a_directory_from_the_past_is_noticed_by_its_term(nightly: Nightly, tmp_path: pathlib.Path) -> None:
    async with single(tmp_path / "data") as node:
        await write(node, 1)
    shutil.copytree(tmp_path / "data", tmp_path / "past")
    for _ in range(2):  # each start begins a term
        async with single(tmp_path / "data") as node:
            await nightly.run(node)
    shutil.rmtree(tmp_path / "data")
    (tmp_path / "past").rename(tmp_path / "data")
    async with single(tmp_path / "data") as node:
        await write(node, 50)
        await nightly.run(node, keeps="newer state")


async def test_a_backup_without_a_group_destroys_none_with_it(raft_cluster: RaftCluster, nightly: Nightly) -> None:
    async with raft_cluster(3, Kept) as cluster:
        hits = [node.groups("hits", Counter, replicas=1) for node in cluster.nodes]
        await (await hits[0].open("north")).state.add(1)
        await nightly.run(cluster.nodes[0])
        admin = _core.AdminClient(cluster.nodes[0].address, cluster=cluster.nodes[0].cluster)
        [(_, _, _, [host], _)] = await asyncio.to_thread(admin.groups, "", "", DEADLINE_S)
        survivor = next(node for node in cluster.nodes if node.id != host)
        await nightly.run(survivor)
        await cluster.crash(host)
        await nightly.run(survivor, "--stale", keeps="has a group")


async def test_the_last_backup_before_a_restore_is_kept(nightly: Nightly, tmp_path: pathlib.Path) -> None:
    async with single(tmp_path / "data") as node:
        await write(node, 1)
        await nightly.run(node)
    assert _cli.main(["restore", str(nightly.file), str(tmp_path / "restored")]) == Status.OK
    async with single(tmp_path / "restored") as node:
        await nightly.run(node, keeps="another cluster")
        await nightly.run(node)


async def test_the_last_backup_before_a_recovery_is_kept(
    raft_cluster: RaftCluster, nightly: Nightly, tmp_path: pathlib.Path
) -> None:
    async with raft_cluster(3, Kept, data_dir=tmp_path) as cluster:
        first = cluster.nodes[0]
        await write(first, 1)
        await nightly.run(first)
        await until(lambda: all(peer.connected for peer in first.status().peers), "node 1 to connect")
    assert _cli.main(["recover", str(tmp_path / "node-1"), "--yes"]) == Status.OK
    async with single(tmp_path / "node-1", cluster=first.cluster) as node:
        await write(node, 20)
        await nightly.run(node, keeps="a recovery")
        await nightly.run(node)


async def test_a_damaged_backup_is_kept(nightly: Nightly, tmp_path: pathlib.Path) -> None:
    async with single(tmp_path / "data") as node:
        await nightly.run(node)
        nightly.file.write_bytes(nightly.file.read_bytes()[:-1])
        await nightly.run(node, keeps="cannot be read")


async def test_the_previous_backup_is_replaced_only_after_it_was_kept(nightly: Nightly, tmp_path: pathlib.Path) -> None:
    nightly.file = nightly.file.with_name("x" * (255 - len(".part")))  # too long a name for ".kept-1"
    async with single(tmp_path / "data") as node:
        await nightly.run(node)
    before = nightly.files()
    async with single(tmp_path / "empty") as node:
        status = await asyncio.to_thread(_cli.main, ["backup", str(nightly.file), "--node", node.address])
    assert (status, nightly.files()) == (Status.UNREADABLE, before)


async def test_a_point_in_time_backup_replaces_a_newer_one(nightly: Nightly, tmp_path: pathlib.Path) -> None:
    async with single(tmp_path / "data") as node:
        await write(node, 1)
        await nightly.run(node)
        base = str(shutil.copy(nightly.file, tmp_path / "base"))
        await write(node, 1)
        index = await node.read_barrier()
        await write(node, 5)
        await nightly.run(node)
        await nightly.run(node, "--base", base, "--at-index", str(index))
        await nightly.run(node)
