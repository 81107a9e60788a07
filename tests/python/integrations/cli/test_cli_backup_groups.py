"""`aioraft backup` and `restore` of a cluster with groups."""

from __future__ import annotations

import asyncio
import json
import pathlib

import pytest

import aioraft
from aioraft._cli._command import ExitStatus
from aioraft._cli._disk._backup import Backup, Restored
from aioraft.objects import Counter
from aioraft.testing.plugin import RaftCluster
from tests.support.backups import node_of, token_of
from tests.support.machines import Adder, Kept
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.rooms import Room, groups_of, open_on_all
from tests.support.typed import Typed
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio


@pytest.fixture
def typed(capsys: pytest.CaptureFixture[str]) -> Typed:
    return Typed(capsys)


async def wait_for_growth(done: list[int]) -> None:
    """Wait until `done` has grown."""
    before = len(done)
    await until(lambda: len(done) > before, "more to be done")


@pytest.mark.slow
async def test_all_groups_are_restored_and_replicated_to_new_members(
    raft_cluster: RaftCluster, typed: Typed, tmp_path: pathlib.Path
) -> None:
    file = str(tmp_path / "backup")
    totals = {str(number): 10 * number for number in range(12)}  # each node leads some of them
    speech = "hello " * 100_000  # too long for a single answer of a node
    async with raft_cluster(3, Kept) as cluster:
        sums, rooms = groups_of(cluster.nodes, "sums", Kept), groups_of(cluster.nodes, "rooms", Room)
        for name, total in totals.items():
            [group, *_] = await open_on_all(sums, name)
            assert await group.propose(b"%d" % total) == total
        [lobby, *_] = await open_on_all(rooms, "lobby")
        assert await lobby.state.say(speech) == 1
        token = await token_of(lobby)
        await rooms[0].open("cellar")
        await rooms[0].remove("cellar")
        former_index = lobby.status().commit
        async with lobby.lock("cleaning"):
            taken = json.loads(await typed("backup", file, "--json", "--node", cluster.nodes[1].address))
        assert set(taken) == set(Backup.__annotations__)
        assert (taken["groups"], taken["groups_without_copy"]) == (13, [])

    restored = json.loads(await typed("restore", file, str(tmp_path / "new-1"), "--json"))
    assert set(restored) == set(Restored.__annotations__)
    assert (restored["groups"], restored["groups_without_copy"]) == (13, [])
    with reserved_addresses(3) as members:
        # Nodes 2 and 3 are new, but have the ids of two founders (initial voters) of the groups. They must join the
        # restored groups as new members, not as founders.
        async with (
            node_of(1, members, tmp_path / "new-1", Kept()) as first,
            node_of(2, members, tmp_path / "new-2", Kept()) as second,
            node_of(3, members, tmp_path / "new-3", Kept()) as third,
        ):
            nodes = [first, second, third]
            sums, rooms = groups_of(nodes, "sums", Kept), groups_of(nodes, "rooms", Room)
            await first.ready(timeout=DEADLINE_S)
            assert (set(sums[0]), set(rooms[0])) == (set(totals), {"lobby"})
            lobby = rooms[0]["lobby"]
            assert await lobby.state.read(timeout=DEADLINE_S) == [speech]
            assert lobby.status().commit > former_index
            assert await token_of(lobby) > token
            async with lobby.lock("cleaning"):  # its former holder is gone
                pass
            for new in (second, third):
                await first.add_learner(new.id, members[new.id], timeout=DEADLINE_S)
                await first.promote(new.id, timeout=DEADLINE_S)
            for of_node in sums:
                for name in totals:
                    totals[name] += 1
                    group = await of_node.open(name, timeout=DEADLINE_S)
                    assert await group.propose(b"1", timeout=DEADLINE_S) == totals[name]
            assert await (await rooms[2].open("lobby")).state.say("goodbye", timeout=DEADLINE_S) == 2
            assert await (await rooms[1].open("cellar")).state.say("anew", timeout=DEADLINE_S) == 1


@pytest.mark.slow
async def test_a_backup_fetches_groups_from_the_members_that_have_them(
    raft_cluster: RaftCluster, typed: Typed, tmp_path: pathlib.Path
) -> None:
    file, totals = str(tmp_path / "backup"), {str(number): 10 * number for number in range(9)}
    async with raft_cluster(3, Kept) as cluster:
        sums = [node.groups("sums", Kept, replicas=1) for node in cluster.nodes]
        for name, total in totals.items():
            assert await (await sums[0].open(name)).propose(b"%d" % total) == total
        taken = json.loads(await typed("backup", file, "--json", "--node", cluster.nodes[1].address))
        assert (taken["groups"], taken["groups_without_copy"]) == (9, [])
    await typed("restore", file, str(tmp_path / "new"))
    with reserved_addresses(1) as members:
        async with node_of(1, members, tmp_path / "new", Kept()) as node:
            restored = node.groups("sums", Kept, replicas=1)
            await node.ready(timeout=DEADLINE_S)
            for name, total in totals.items():
                assert await (await restored.open(name)).propose(b"1", timeout=DEADLINE_S) == total + 1


@pytest.mark.slow
async def test_a_backup_is_restorable_when_groups_are_created_removed_and_written_during_it(
    raft_cluster: RaftCluster, typed: Typed, tmp_path: pathlib.Path
) -> None:
    async def write(group: aioraft.Group[Counter], done: list[int]) -> None:
        while True:
            done.append(await group.state.add(1))

    async def come_and_go(rooms: aioraft.Groups[Room], done: list[int]) -> None:
        while True:
            done.append(await (await rooms.open(str(len(done) % 7))).state.say("hello"))
            await rooms.remove(str((len(done) + 3) % 7))

    async with raft_cluster(3, Kept) as cluster:
        counters, rooms = groups_of(cluster.nodes, "counters", Counter), groups_of(cluster.nodes, "rooms", Room)
        opened = [await counters[number % 3].open(str(number)) for number in range(9)]
        done: list[list[int]] = [[] for _ in opened]
        gone: list[int] = []
        working = [asyncio.create_task(write(*it)) for it in zip(opened, done, strict=True)]
        working.append(asyncio.create_task(come_and_go(rooms[0], gone)))
        for number in range(4):
            before = [it[-1] if it else 0 for it in done]
            file = str(tmp_path / str(number))
            await typed("backup", file, "--node", cluster.nodes[number % 3].address)
            most = [it[-1] + 1 if it else 1 for it in done]
            restored = json.loads(await typed("restore", file, str(tmp_path / f"new-{number}"), "--json"))
            assert restored["groups_without_copy"] == []
            with reserved_addresses(1) as members:
                async with node_of(1, members, tmp_path / f"new-{number}", Kept()) as node:
                    found = node.groups("counters", Counter)
                    await node.ready(timeout=DEADLINE_S)
                    for it, least, greatest in zip(opened, before, most, strict=True):
                        assert least <= await found[it.name].state.value(timeout=DEADLINE_S) <= greatest
                    others = node.groups("rooms", Room)
                    for name in others:
                        await others[name].state.say("there", timeout=DEADLINE_S)
            await wait_for_growth(gone)
        for task in working:
            task.cancel()
        await asyncio.wait(working)


@pytest.mark.slow
async def test_a_group_that_no_program_uses_fails_the_backup_or_is_omitted_with_stale(
    raft_cluster: RaftCluster, typed: Typed, tmp_path: pathlib.Path
) -> None:
    file = str(tmp_path / "backup")
    async with raft_cluster(3, Kept, data_dir=tmp_path / "former") as cluster:
        sums, rooms = groups_of(cluster.nodes, "sums", Kept), groups_of(cluster.nodes, "rooms", Room)
        for opened in (await open_on_all(sums, "one"), await open_on_all(rooms, "lobby")):
            await opened[0].read_barrier()
        await (await sums[0].open("one")).propose(b"7")
    async with raft_cluster(3, Kept, data_dir=tmp_path / "former") as cluster:
        *_, last = groups_of(cluster.nodes[1:], "sums", Kept)
        await last.open("one")
        asked = ("backup", file, "--node", cluster.nodes[0].address)
        refused = await typed(*asked, status=ExitStatus.REFUSED)
        assert 'rooms "lobby" cannot be saved: no program uses it on node' in refused
        assert "--stale" in refused
        assert not pathlib.Path(file).exists()
        said = await typed(*asked, "--stale")
        assert "and 1 group:" in said
        assert "it omits these groups, which no node could save: rooms 'lobby'" in said
    said = await typed("restore", file, str(tmp_path / "new"))
    assert "these groups are lost, because the backup does not contain them: rooms 'lobby'" in said
    with reserved_addresses(1) as members:
        async with node_of(1, members, tmp_path / "new", Kept()) as node:
            sums, rooms = groups_of([node], "sums", Kept), groups_of([node], "rooms", Room)
            await node.ready(timeout=DEADLINE_S)
            assert await sums[0]["one"].propose(b"1", timeout=DEADLINE_S) == 8
            assert await (await rooms[0].open("lobby")).state.say("anew") == 1


async def test_the_error_names_a_group_without_snapshots(
    raft_cluster: RaftCluster, typed: Typed, tmp_path: pathlib.Path
) -> None:
    async with raft_cluster(1, Kept) as cluster:
        [node] = cluster.nodes
        await node.groups("plain", Adder).open("one")
        refused = await typed("backup", str(tmp_path / "b"), "--node", node.address, status=ExitStatus.REFUSED)
        assert 'plain "one" cannot be saved: the state machine has no snapshot()' in refused


async def test_damage_is_noticed_before_anything_is_written(
    raft_cluster: RaftCluster, typed: Typed, tmp_path: pathlib.Path
) -> None:
    files = [tmp_path / "one", tmp_path / "two"]
    async with raft_cluster(1, Kept) as cluster:
        [node] = cluster.nodes
        sums = node.groups("sums", Kept)
        for file in files:
            await (await sums.open("total")).propose(b"1")
            await typed("backup", str(file), "--node", node.address)
    one, two = (file.read_bytes() for file in files)
    half = len(one) // 2
    changed = one[:half] + bytes([one[half] ^ 1]) + one[half + 1 :]
    for damaged in (one[:half], one[:-1], one[:half] + two[half:], one + b"\0", changed):
        files[0].write_bytes(damaged)
        said = await typed("restore", str(files[0]), str(tmp_path / "new"), status=ExitStatus.UNREADABLE)
        assert "is not a complete backup" in said
        assert not (tmp_path / "new").exists()
