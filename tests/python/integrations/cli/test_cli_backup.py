"""`aioraft backup` and `restore`: one consistent copy of the state, and a new cluster that begins with it."""

from __future__ import annotations

import asyncio
import json
import os
import pathlib
import subprocess
import sys
import zlib

import pytest

import aioraft
from aioraft import _core
from aioraft._cli import main
from aioraft._cli._command import ExitStatus as Status
from aioraft._cli._disk._backup import Backup, Checked, Restored
from aioraft.testing.plugin import RaftCluster
from tests.support.backups import node_of, token_of
from tests.support.command_line import CLUSTER, refusing_address
from tests.support.leaders import followers
from tests.support.machines import Adder, Kept
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.typed import Typed
from tests.support.waiting import until


@pytest.fixture
def typed(capsys: pytest.CaptureFixture[str]) -> Typed:
    return Typed(capsys)


async def write(node: aioraft.Node[int], acknowledged: list[int]) -> None:
    """Add 1 until cancelled, and record each acknowledged total."""
    while True:
        acknowledged.append(await node.propose(b"1"))


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_lost_cluster_is_restored_from_a_backup_taken_under_load(
    raft_cluster: RaftCluster, typed: Typed, tmp_path: pathlib.Path
) -> None:
    file = tmp_path / "backup"
    async with raft_cluster(3, Kept, data_dir=tmp_path / "former") as cluster:
        leader = await cluster.leader()
        token = await token_of(leader)
        follower = followers(cluster, leader)[0]
        acknowledged: list[int] = []
        writing = asyncio.create_task(write(leader, acknowledged))
        await until(lambda: len(acknowledged) > 5, "commands to be applied")
        least = acknowledged[-1]
        taken = json.loads(await typed("backup", str(file), "--json", "--node", follower.address))
        assert set(taken) == set(Backup.__annotations__)
        assert (taken["file"], taken["bytes"]) == (str(file), file.stat().st_size)
        assert follower.status().snapshot_index >= taken["index"]
        writing.cancel()
        await asyncio.wait([writing])
        most = acknowledged[-1] + 1
        client = cluster.connect()
        await client.start()
        former_id, former_index = client.id, leader.status().commit
        members = {node.id: node.address for node in cluster.nodes}

    restored = json.loads(await typed("restore", str(file), str(tmp_path / "new-1"), "--json"))
    assert set(restored) == set(Restored.__annotations__)
    assert (restored["id"], restored["cluster"], restored["former"]) == (1, CLUSTER[1], [1, 2, 3])
    assert restored["index"] == taken["index"]
    assert restored["begin"] > former_index
    machine = Kept()
    async with node_of(1, members, tmp_path / "new-1", machine) as first:
        await first.ready(timeout=20)
        total = machine.total
        assert least <= total <= most
        # A client of the former cluster gets a new session, and fencing tokens are greater than all earlier ones.
        assert await client.propose(b"1") == total + 1
        assert client.id > former_id
        assert await token_of(client) > token
        await client.aclose()

        # A node of the former cluster is refused, and reports why. An empty node joins under the same id.
        async with node_of(3, members, tmp_path / "former/node-3", Kept()) as former:
            await until(
                lambda: "formed separately" in (former.members()[1].trouble or ""), "the former node to be refused"
            )
            assert set(first.members()) == {1}
        second = Kept()
        async with node_of(2, members, tmp_path / "new-2", second) as joining:
            await typed("add", members[2], "--id", "2", "--node", members[1])
            await typed("promote", "2", "--node", members[1])
            assert await joining.propose(b"1") == total + 2
            assert second.total == total + 2


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_stale_backup_needs_no_majority(
    raft_cluster: RaftCluster, typed: Typed, tmp_path: pathlib.Path
) -> None:
    file = tmp_path / "backup"
    async with raft_cluster(3, Kept) as cluster:
        leader = await cluster.leader()
        await leader.propose(b"5")
        await cluster.wait_agreement()
        cluster.isolate(leader.id)
        asked = ("backup", str(file), "--node", leader.address)
        assert "--stale backs up the node's local state" in await typed(
            *asked, "--timeout", "0.5", status=Status.TIMED_OUT
        )
        assert not list(tmp_path.iterdir())
        await typed(*asked, "--stale")
    await typed("restore", str(file), str(tmp_path / "new"))
    with reserved_addresses(1) as members:
        machine = Kept()
        async with node_of(1, members, tmp_path / "new", machine) as node:
            assert await node.propose(b"1") == 6


@pytest.mark.asyncio
async def test_a_failed_backup_or_restore_reports_why_and_leaves_existing_files_in_place(
    raft_cluster: RaftCluster, typed: Typed, tmp_path: pathlib.Path
) -> None:
    letter, folder = tmp_path / "letter", tmp_path / "folder"
    letter.write_text("Dear Ann")
    folder.mkdir()
    async with raft_cluster(1, Adder) as cluster:
        node = await cluster.leader()
        for file, reason in (
            (letter, "holds something other"),
            (folder, "is a directory"),
            (tmp_path / "a/b", "make it"),
        ):
            asked = ("backup", str(file), "--node", node.address)
            assert reason in await typed(*asked, status=Status.UNREADABLE)
        asked = ("backup", str(tmp_path / "new"), "--node", node.address)
        assert "has no snapshot()" in await typed(*asked, status=Status.REFUSED)
    with refusing_address() as address:
        await typed("backup", str(tmp_path / "new"), "--node", address, status=Status.UNREACHABLE)
    new = await typed("restore", str(letter), str(tmp_path / "data"), status=Status.UNREADABLE)
    assert "is not a complete backup" in new
    assert sorted(it.name for it in tmp_path.iterdir()) == ["folder", "letter"]


@pytest.mark.asyncio
async def test_restore_refuses_a_directory_that_has_data(
    raft_cluster: RaftCluster, typed: Typed, tmp_path: pathlib.Path
) -> None:
    file = tmp_path / "backup"
    async with raft_cluster(1, Kept, data_dir=tmp_path) as cluster:
        node = await cluster.leader()
        await typed("backup", str(file), "--node", node.address)
        refused = await typed("restore", str(file), str(tmp_path / "node-1"), status=Status.REFUSED)
        assert "into an empty or a new directory" in refused
        assert await node.propose(b"1") == 1


@pytest.mark.asyncio
async def test_a_backup_without_other_groups_does_not_report_one_as_removed(
    raft_cluster: RaftCluster, typed: Typed, tmp_path: pathlib.Path
) -> None:
    file = str(tmp_path / "backup")
    async with raft_cluster(1, Kept) as cluster:
        node = await cluster.leader()
        await node.propose(b"1")
        await typed("backup", file, "--node", node.address)
    with pytest.raises(aioraft.ConfigError, match="did not exist at the time of the backup"):
        _core.BackupReader(file).read(("shops", "north"))


async def piped(folder: pathlib.Path, *arguments: str, given: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    """Run `aioraft` in `folder`, which also gets its temporary files."""
    command, variables = [sys.executable, "-m", "aioraft", *arguments], os.environ | {"TMPDIR": str(folder)}
    return await asyncio.to_thread(
        subprocess.run, command, input=given, capture_output=True, cwd=folder, env=variables, timeout=DEADLINE_S
    )


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_backup_goes_through_pipes_and_is_checked(
    raft_cluster: RaftCluster, capsys: pytest.CaptureFixture[str], tmp_path: pathlib.Path
) -> None:
    async with raft_cluster(1, Kept) as cluster:
        await cluster.nodes[0].propose(b"5")
        taken = await piped(tmp_path, "backup", "-", "--json", "--node", cluster.nodes[0].address, *CLUSTER)
    assert json.loads(taken.stderr)["checksum"] == f"{zlib.crc32(taken.stdout):08x}"
    restored = await piped(tmp_path, "restore", "-", "--id", "1", "new", given=taken.stdout)
    assert (restored.returncode, f"--cluster {CLUSTER[1]}" in restored.stderr.decode()) == (0, True)
    cut_off = await piped(tmp_path, "restore", "--check", "/dev/stdin", given=taken.stdout[:-1])
    assert (cut_off.returncode, b"/dev/stdin is not a complete backup" in cut_off.stderr) == (Status.UNREADABLE, True)
    assert [it.name for it in tmp_path.iterdir()] == ["new"]
    assert _core.inspect(str(tmp_path / "new"))["damage"] == []

    file = tmp_path / "backup"
    file.write_bytes(taken.stdout)
    assert main(["restore", "--check", str(file), "--json"]) == Status.OK
    checked = json.loads(capsys.readouterr().out)
    assert (set(checked), checked["cluster"]) == (set(Checked.__annotations__), CLUSTER[1])
    for position in range(len(taken.stdout)):
        file.write_bytes(taken.stdout[:position] + bytes([taken.stdout[position] ^ 1]) + taken.stdout[position + 1 :])
        with pytest.raises(aioraft.RaftError):
            _core.check_backup(str(file))
    assert main(["restore", str(file)]) == main(["restore", "--check", str(file), "dir"]) == Status.USAGE
