"""`Config.log_retention`, and `aioraft backup --base`: the state of any state machine at an earlier moment."""

import asyncio
import dataclasses
import datetime
import json
import logging
import time

import pytest

import aioraft
from aioraft import _cli
from aioraft._cli._command import ExitStatus as Status
from aioraft.objects import Counter
from aioraft.testing import TEST_CONFIG
from examples.durable_sqlite import Accounts
from tests.support.backups import node_of, token_of
from tests.support.machines import Counting, Kept
from tests.support.moments import BEYOND_SMALL_LOG, RETAINING, SMALL_LOG, compact_all, now, restored_node
from tests.support.processes import reserved_addresses
from tests.support.rooms import groups_of, open_on_all
from tests.support.typed import Typed
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio


@pytest.fixture
def typed(capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Typed(capsys)


async def total_in(typed, file):
    await typed("restore", file, f"{file}.data")
    async with restored_node(f"{file}.data", state_machine=Kept()) as node:
        return await node.propose(b"0")


@pytest.mark.slow
@pytest.mark.parametrize("data_dir", ["nodes", None])
async def test_a2_the_state_at_a_time_or_an_index_is_restored(raft_cluster, typed, data_dir, caplog):
    async with raft_cluster(3, Kept, config=RETAINING, data_dir=data_dir) as cluster:
        leader = await cluster.leader()
        at = ("--node", cluster.nodes[0].address)
        await leader.propose(b"1")
        await typed("backup", "base", *at)
        await leader.propose(b"10", key="once")
        with pytest.raises(aioraft.AppliedWithoutResultError):  # the repeat is in the log, and has no effect
            await leader.propose(b"10", key="once")
        index = leader.status().commit
        with pytest.raises(aioraft.ApplyError):
            await leader.propose(b"no number")
        await leader.propose(b"100")
        moment = now()
        await leader.propose(b"1000")
        token, last_index = await token_of(leader), leader.status().commit
        await compact_all(cluster)
        assert leader.status().first_index > index

        assert "build that ran at the target time" in await typed(
            "backup", "by-time", "--base", "base", "--at", moment, *at
        )
        said = json.loads(await typed("backup", "by-index", "--base", "base", "--at-index", str(index), "--json", *at))
        assert said["index"] == index
        assert datetime.datetime.fromisoformat(said["time"]) < datetime.datetime.fromisoformat(moment)
        await typed("backup", "chained", "--base", "by-index", "--at", moment, *at)
        assert await leader.propose(b"0") == 1111

    assert [await total_in(typed, file) for file in ("by-index", "by-time", "chained")] == [11, 111, 111]
    assert "build that ran at the target time" in await typed("restore", "by-time", "again")
    caplog.clear()
    async with restored_node("again", state_machine=Kept()) as node:
        assert await token_of(node) > token
        assert node.status().commit > last_index
        with pytest.raises(aioraft.AppliedWithoutResultError):
            await node.propose(b"10", key="once")
        await typed("backup", "plain", "--node", node.address)
    assert not [it for it in caplog.records if it.levelno >= logging.ERROR]
    assert not json.loads(await typed("restore", "plain", "--check", "--json"))["has_tail"]
    async with restored_node("again", state_machine=(machine := Counting())) as node:
        await node.read_barrier()
        assert (machine.total, machine.applied) == (111, 0)  # only the first start has applied the tail


@pytest.mark.slow
async def test_a3_members_that_join_a_restored_node_have_its_state(raft_cluster, typed):
    async with raft_cluster(1, Kept, config=RETAINING) as cluster:
        node = await cluster.leader()
        await typed("backup", "base", "--node", node.address)
        with pytest.raises(aioraft.ApplyError):
            await node.propose(b"no number")
        await node.propose_many([b"1"] * 500)
        await typed("backup", "moment", "--base", "base", "--at", now(), "--node", node.address)
    await typed("restore", "moment", "1")
    with reserved_addresses(2) as members:
        first, second = node_of(1, members, "1", Kept()), node_of(2, members, "2", Kept())
        async with first, second:
            await first.add_learner(2, members[2])
            assert await second.propose(b"1") == 501
            assert (first.status().difference, second.status().difference) == (None, None)


@pytest.mark.slow
async def test_a1_readers_gain_the_time_and_a_member_that_is_far_behind_gets_a_snapshot(raft_cluster, typed):
    began_ns = time.time_ns()
    async with raft_cluster(3, Counting, config=SMALL_LOG, data_dir="nodes") as cluster:
        leader = await cluster.leader()
        lagging = next(node.id for node in cluster.nodes if node is not leader)
        await leader.propose(b"1")
        position = leader.status().commit
        await typed("backup", "base", "--node", leader.address)
        await cluster.crash(lagging)
        await leader.propose_many([b"%d" % number for number in range(100)])
        await leader.propose_many(BEYOND_SMALL_LOG)
        for node in cluster.nodes:
            if node.id != lagging:
                await node.snapshot()

        read = []
        async for entry in leader.commits(after=position):
            read.append(int(entry.data))
            if len(read) == 100:
                break
        assert read == [*range(100)]
        assert began_ns <= leader.status().retained_since_ns < time.time_ns()
        assert "reaches back to 20" in await typed("status", "--node", leader.address)

        returned = await cluster.restart(lagging)
        await returned.read_barrier()
        assert returned.state_machine.applied < 100
        with pytest.raises(aioraft.Compacted):
            await anext(aiter(returned.commits(after=position)))
        # Its log has a gap, so another member serves.
        await typed("backup", "moment", "--base", "base", "--at", now(), "--node", returned.address)
    assert await total_in(typed, "moment") == 1 + sum(range(100))


@pytest.mark.slow
async def test_a_moment_that_cannot_be_had_is_refused_with_the_times_that_can(raft_cluster, typed, tmp_path):
    async def refusal(node, base, *moment):
        said = await typed("backup", "new", "--base", base, *moment, "--node", node.address, status=Status.REFUSED)
        assert " reaches from 20" in said
        assert not list(tmp_path.glob("new*"))
        return said

    async with raft_cluster(1, Kept, config=dataclasses.replace(TEST_CONFIG, snapshot_trail=0)) as cluster:
        node = await cluster.leader()
        await node.propose(b"1")
        await typed("backup", "other", "--node", node.address)
        await node.propose(b"1")
        await node.snapshot()
        said = await refusal(node, "other", "--at", now())
        assert "does not reach back to the base" in said
        assert "Config.log_retention" in said
        assert node.status().retained_since_ns is None

    await typed("restore", "other", "data")
    async with restored_node("data", state_machine=Kept()) as node:
        await node.propose(b"1")
        before = now()
        await node.propose(b"1")
        await typed("backup", "base", "--node", node.address)
        assert "to another cluster" in await refusal(node, "other", "--at", now())
        assert "use an earlier backup" in await refusal(node, "base", "--at", before)
        assert "use an earlier backup" in await refusal(node, "base", "--at-index", "2")
        assert "is in the future" in await refusal(node, "base", "--at", "2400-01-01T00:00Z")
        assert "the log ends with" in await refusal(node, "base", "--at-index", str(2**47))

    with reserved_addresses(2) as members:
        async with node_of(1, members, "1", Kept()) as node, node_of(2, members, "2", Kept()):
            await node.propose(b"1")
            await typed("backup", "lost", "--node", node.address)
    assert await asyncio.to_thread(_cli.main, ["recover", "1", "--yes"]) == Status.OK
    async with restored_node("1", state_machine=Kept()) as node:
        await node.propose(b"1")
        assert "to another epoch" in await refusal(node, "lost", "--at", now())


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (["--base", "base", "--at", "2026-03-14T14:05"], "has no time zone: write 2026-03-14T14:05:00"),
        (["--base", "base", "--at", "14:05"], "is not a date, a time and a zone"),
        (["--base", "base", "--at", "0001-01-01T00:00Z"], "is not between the years"),
        (["--base", "base", "--at-index", "9" * 20], "is too large"),
        (["--base", "base"], "needs a target"),
        (["--at-index", "5"], "need --base"),
        (["--base", "base", "--at-index", "5", "--stale"], "cannot be combined with --base"),
        (["--base", "./file", "--at-index", "5"], "would replace the base"),
    ],
)
async def test_wrong_options_are_refused_before_a_node_is_asked(options, reason, typed, tmp_path, capsys):
    (tmp_path / "file").touch()
    try:
        status = _cli.main(["backup", "file", *options, "--node", "127.0.0.1:1"])
    except SystemExit as ended:
        status = ended.code
    assert status == Status.USAGE
    assert reason in capsys.readouterr().err


async def test_a_retention_that_would_keep_too_many_files_open_is_refused():
    assert aioraft.Config(log_retention=datetime.timedelta(days=2)).log_retention == 2 * 86_400
    with pytest.raises(aioraft.ConfigError, match=f"make log_bytes at least {2**35}"):
        aioraft.Config(log_retention=60, log_retention_bytes=2**40)


@pytest.mark.slow
async def test_groups_are_brought_to_the_same_moment(raft_cluster, typed):
    async with raft_cluster(3, objects=lambda: {"total": Counter()}, config=RETAINING, data_dir="nodes") as cluster:
        hits, at = groups_of(cluster.nodes, "hits", Counter), ("--node", cluster.nodes[0].address)

        async def add(name, count):
            return await (await open_on_all(hits, name))[0].state.add(count)

        for name in ("busy", "idle", "removed"):
            await add(name, 1)
        await typed("backup", "base", *at)
        for name in ("busy", "new", "removed"):
            await add(name, 10)
        moment = now()
        for name in ("busy", "new", "too late"):
            await add(name, 100)
        await hits[0].remove("removed")
        await until(lambda: all(node.status().groups.copies == 4 for node in cluster.nodes), "the group's removal")
        await typed("snapshot", "--group", "hits/busy", *at)

        assert "removed since then: hits 'removed'" in await typed(
            "backup", "all", "--base", "base", "--at", moment, *at
        )
        one = ("backup", "one", "--base", "base", "--at", moment, *at, "--group")
        assert "the state of hits/busy after" in await typed(*one, "hits/busy")
        assert "without --group" in await typed(*one, "hits/new", status=Status.REFUSED)

    for file, name, total in [("one", "busy", 11), ("all", "busy", 11), ("all", "new", 10), ("all", "idle", 1)]:
        assert json.loads(await typed("export", "--from", file, "--group", f"hits/{name}"))["value"] == total
    assert "did not exist" in await typed("export", "--from", "all", "--group", "hits/too late", status=Status.REFUSED)
    await typed("restore", "all", "data")
    node = restored_node("data", objects={"total": Counter()})
    restored = node.groups("hits", Counter)
    async with node:
        totals = {it.name: await (await restored.open(it.name)).state.value() for it in await node.list_groups()}
    assert totals == {"busy": 11, "idle": 1, "new": 10}


@pytest.mark.slow
async def test_a_durable_state_machine_gets_the_state_of_the_moment(typed, tmp_path, request):
    def open_accounts(name):
        accounts = Accounts(tmp_path / name)
        request.addfinalizer(accounts.db.close)
        return accounts

    async with restored_node("live", state_machine=open_accounts("live.db")) as node:
        await node.propose(b'["ann", 1]')
        await typed("backup", "base", "--node", node.address)
        await node.propose_many([b'["ann", 10]'] * 300)
        moment = now()
        await node.propose(b'["ann", -3001]')
        await node.snapshot()
        await typed("backup", "moment", "--base", "base", "--at", moment, "--node", node.address)
    await typed("restore", "moment", "data")
    for _ in range(2):
        async with restored_node("data", state_machine=open_accounts("new.db")) as node:
            assert await node.propose(b'["ann", 0]') == 3001


async def test_a_build_that_cannot_apply_the_tail_does_not_start_and_loses_nothing(raft_cluster, typed):
    class Other(Kept):
        def apply(self, entry):
            raise OSError("a file is missing")

    async with raft_cluster(1, Kept, config=RETAINING) as cluster:
        node = await cluster.leader()
        await typed("backup", "base", "--node", node.address)
        await node.propose(b"7")
        await typed("backup", "moment", "--base", "base", "--at", now(), "--node", node.address)
    await typed("restore", "moment", "data")
    with pytest.raises(aioraft.FatalError, match="the build that ran at the backup's point in time"):
        async with restored_node("data", state_machine=Other()):
            pass
    async with restored_node("data", state_machine=Kept()) as node:
        assert await node.propose(b"0") == 7
