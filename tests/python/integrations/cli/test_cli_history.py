"""The history that `Config.log_retention` keeps is there, or its loss is loud (rule A4)."""

import asyncio
import bz2
import dataclasses
import gzip
import json
import lzma
import os
import pathlib
import time

import pytest

import aioraft
from aioraft import _cli
from aioraft._cli._command import ExitStatus as Status
from aioraft.prometheus import RaftCollector
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.machines import Kept
from tests.support.moments import BEYOND_SMALL_LOG, RETAINING, SMALL_LOG, compact_all, now, with_notices
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

UNSET = dataclasses.replace(RETAINING, log_retention=None)
SHORTER = "retained log is shorter than Config.log_retention"


class Sink(Kept):
    def apply(self, entry):
        return 0


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def share_of(node):
    (family,) = (it for it in RaftCollector(node).collect() if it.name == "aioraft_history_ratio")
    return family.samples[0].value if family.samples else None


async def has_history(config):
    async with Cluster(1, Kept, config=config, data_dir="nodes") as cluster:
        (node,) = cluster.nodes
        await node.propose(b"1")
        await node.snapshot()
        try:
            await anext(node.commits(after=0))
        except aioraft.Compacted:
            return False
        await until(lambda: node.status().retention_ns, "the retention in the status")
        return True


async def test_a_start_without_the_setting_keeps_the_history_and_zero_ends_it(caplog):
    assert await has_history(RETAINING)
    assert "log_retention" not in caplog.text
    assert await has_history(UNSET)
    assert "log_retention is not set, but an earlier run retained 3600 s of log" in caplog.text
    assert await has_history(RETAINING)
    assert not await has_history(dataclasses.replace(RETAINING, log_retention=0))
    caplog.clear()
    assert not await has_history(UNSET)
    assert "log_retention" not in caplog.text


@pytest.mark.slow
async def test_a_remembered_retention_ends_in_a_node_that_runs_on():
    assert await has_history(dataclasses.replace(RETAINING, log_retention=1))
    async with Cluster(1, Kept, config=UNSET, data_dir="nodes") as cluster:
        (node,) = cluster.nodes
        await until(lambda: node.status().retention_ns, "the remembered retention")
        while node.status().retention_ns:
            await node.propose(b"1")
    assert not await has_history(UNSET)


@pytest.mark.slow
@pytest.mark.parametrize("data_dir", ["nodes", None])
@pytest.mark.parametrize("in_group", [False, True])
async def test_a_limit_that_cuts_the_history_is_logged_once_and_shown(in_group, data_dir, caplog, capsys):
    config = dataclasses.replace(RETAINING, log_retention_bytes=1 << 20, log_bytes=4 << 20)
    async with Cluster(1, Sink, groups={"sinks": Sink}, config=config, data_dir=data_dir) as cluster:
        (node,) = cluster.nodes
        caller = await cluster.groups(1, "sinks").open("a") if in_group else node
        await caller.propose(b"")
        await until(lambda: share_of(node) == 1, "the gauge of a young cluster")
        began_ns = time.time_ns()
        for _ in range(12):
            await caller.propose_many([os.urandom(100_000) for _ in range(10)])
            await caller.snapshot()
        await until(
            lambda: (node.status().retained_since_ns or began_ns) >= began_ns and SHORTER in caplog.text, "the loss"
        )
        (warning,) = [it.message for it in caplog.records if SHORTER in it.message]
        assert "log_retention_bytes" in warning
        await until(lambda: share_of(node) < 0.1, "the gauge")
        status, shown, _ = await with_notices(capsys, "status", "--node", node.address)
        assert status == Status.OK
        assert " s for a log_retention of 60 min" in shown
        await node.ready(timeout=1)


async def until_drain(capsys, node, *, warns):
    """The members report their reach once a second."""
    async with asyncio.timeout(30):
        while True:
            _, shown, _ = await with_notices(capsys, "status", "--json", "--node", node.address)
            status = json.loads(shown)
            if status["history_since_ns"] is not None and bool(status["sole_history_until_ns"]) == warns:
                break
    _, _, notice = await with_notices(capsys, "drain", "--node", node.address, "--timeout", 1)
    await with_notices(capsys, "drain", "--cancel", "--node", node.address)
    assert ("is the last member whose retained log is known to go back" in notice) == warns


@pytest.mark.slow
async def test_drain_warns_of_the_last_member_that_reaches_back(capsys, caplog):
    async with Cluster(2, Kept, config=RETAINING, data_dir="nodes") as cluster:
        first, second = cluster.nodes
        await first.propose(b"1")
        await compact_all(cluster)
        joined_ns = time.time_ns()
        new = await cluster.add()
        await new.propose(b"1")
        await until(lambda: (new.status().retained_since_ns or 0) > joined_ns, "the new member's own reach")
        await until(lambda: share_of(new) == share_of(first) == 1, "the history of the cluster")
        assert SHORTER not in caplog.text
        await until_drain(capsys, first, warns=False)
        await first.remove(second.id)
        await until_drain(capsys, new, warns=False)
        await until_drain(capsys, first, warns=True)
        await first.aclose()
        await until(lambda: share_of(new) < 0.1, "the loss")


@pytest.mark.slow
async def test_a_member_without_a_replica_does_not_count_for_the_history_of_a_group(capsys):
    async with Cluster(3, Kept, config=RETAINING, data_dir="nodes") as cluster:
        kinds = [node.groups("sums", Kept, replicas=1) for node in cluster.nodes]
        group = await kinds[0].open("a")
        await group.propose(b"1")
        _, shown, _ = await with_notices(capsys, "groups", "--json", "--node", cluster.nodes[0].address)
        (host,) = (node for node in cluster.nodes if [node.id] == json.loads(shown)["groups"][0]["members"])
        others = [node for node in cluster.nodes if node is not host]
        await with_notices(capsys, "backup", "base", "--node", host.address)
        await until_drain(capsys, others[0], warns=False)
        await until(lambda: share_of(others[0]) == 1, "the history of the cluster")
        _, _, notice = await with_notices(capsys, "drain", "--node", host.address, "--timeout", 1)
        assert "is the last member whose retained log is known to go back" in notice
        await host.aclose()
        await until(lambda: all(share_of(node) < 0.1 for node in others), "the loss")


@pytest.mark.slow
async def test_a_quiet_log_whose_entries_have_expired_lacks_nothing(capsys):
    config = dataclasses.replace(RETAINING, log_retention=2, log_bytes=4 << 20, log_retention_bytes=128 << 20)
    async with Cluster(1, Sink, groups={"sinks": Sink}, config=config, data_dir="nodes") as cluster:
        (node,) = cluster.nodes
        group, at = await cluster.groups(1, "sinks").open("a"), ("--node", node.address)
        await node.propose(b"1")
        await node.snapshot()
        while not node.status().history_since_ns:
            await group.propose(os.urandom(50_000))
            await group.snapshot()
        assert share_of(node) > 0.9
        await with_notices(capsys, "backup", "base", *at)
        await group.propose(b"1")
        assert (await with_notices(capsys, "backup", "x", "--base", "base", "--at", now(), *at))[0] == Status.OK


@pytest.mark.slow
async def test_a_recovery_begins_a_new_history():
    async with Cluster(2, Kept, config=RETAINING, data_dir="nodes") as cluster:
        await cluster.nodes[0].propose(b"1")
        await until(lambda: share_of(cluster.nodes[0]) == 1, "the history")
        for node in cluster.nodes:
            await node.aclose()
        assert await asyncio.to_thread(_cli.main, ["recover", "nodes/node-1", "--yes"]) == Status.OK
        node = await cluster.restart(1)
        await until(lambda: share_of(node) is not None, "the gauge")
        assert share_of(node) < 0.1


@pytest.mark.slow
async def test_a_group_without_a_history_shows_in_the_status_and_leaves_the_own_log(capsys, caplog):
    async with Cluster(3, Kept, groups={"sums": Kept}, config=SMALL_LOG, data_dir="nodes") as cluster:

        async def group_on(number):
            return await cluster.groups(number, "sums").open("a")

        await (await group_on(1)).propose(b"1")
        at = "--node", cluster.nodes[0].address
        await with_notices(capsys, "backup", "base", *at)
        await cluster.nodes[0].propose(b"5")
        moment, moment_ns = now(), time.time_ns()
        for away, others in (1, (2, 3)), (2, (1, 3)), (3, (1, 2)):
            await (await group_on(away)).read_barrier()
            await cluster.nodes[away - 1].aclose()
            groups = [await group_on(number) for number in others]
            await groups[0].propose_many(BEYOND_SMALL_LOG)
            last_index = groups[0].status().last_index
            while min(group.status().first_index for group in groups) <= last_index + 1:
                await groups[0].propose(b"1")
                await asyncio.gather(*(group.snapshot() for group in groups))
            node = await cluster.restart(away)
            await (await group_on(away)).read_barrier()
            await until(lambda: node.status().retained_since_ns > moment_ns, "the status")  # noqa: B023
        assert "a snapshot from another node has replaced a log" in caplog.text
        node = await cluster.restart(1)
        await node.ready()
        assert node.status().retained_since_ns > moment_ns

        arguments = "backup", "moment", "--base", "base", "--at", moment, *at
        status, _, refusal = await with_notices(capsys, *arguments)
        assert (status, "use --no-groups to back up only the main log" in refusal) == (Status.REFUSED, True)
        assert (await with_notices(capsys, *arguments, "--no-groups"))[0] == Status.OK
    assert [it.result for it in aioraft.replay_backup("moment", Kept())] == [5]


@pytest.mark.slow
async def test_a_refusal_names_the_members_that_it_could_not_ask(capsys):
    async with Cluster(1, Kept, config=RETAINING, data_dir="nodes") as cluster:
        (first,) = cluster.nodes
        await with_notices(capsys, "backup", "base", "--node", first.address)
        await first.propose(b"5")
        moment = now()
        await first.propose(b"1")
        await compact_all(cluster)
        new = await cluster.add()
        await new.propose(b"1")
        await first.aclose()
        await until(lambda: not new.status().peers[0].connected, "the end of the connection")
        _, _, refusal = await with_notices(
            capsys, "backup", "x", "--base", "base", "--at", moment, "--node", new.address
        )
        assert "could not query node 1 (it is not connected), which may have retained the log" in refusal


@pytest.mark.parametrize(("module", "tool"), [(gzip, "gzip"), (bz2, "bzip2"), (lzma, "xz")])
async def test_a_compressed_backup_is_named_for_what_it_is(module, tool, capsys):
    async with Cluster(1, Kept, config=TEST_CONFIG) as cluster:
        at = "--node", cluster.nodes[0].address
        await with_notices(capsys, "backup", "plain", *at)
        packed = module.compress(await asyncio.to_thread(pathlib.Path("plain").read_bytes))
        await asyncio.to_thread(pathlib.Path("packed").write_bytes, packed)
        readers = ["restore", "packed", "new"], ["export", "--from", "packed"]
        for arguments in *readers, ["backup", "x", "--base", "packed", "--at", now(), *at]:
            status, _, message = await with_notices(capsys, *arguments)
            assert (status, f"compressed with {tool}: unpack it" in message) == (Status.UNREADABLE, True)
