"""What operators see of groups, and do with them, through a node that has no copy."""

from __future__ import annotations

import asyncio
import json
import pathlib
import re
import sys
from typing import Any, cast

import pytest

import aioraft
from aioraft import _cli
from aioraft._cli._command import ExitStatus as Status
from aioraft._web._list_endpoints import answer_locks, answer_metrics
from aioraft._web._report import lock_holders, report
from aioraft.objects import Dict
from aioraft.testing.plugin import RaftCluster
from tests.support.command_line import CLUSTER, Run, run, said
from tests.support.machines import Adder, Breaking, Kept
from tests.support.rooms import Room, until_connected
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

Capture = pytest.CaptureFixture[str]


async def until_health(*nodes: aioraft.Calls[Any], **wanted: object) -> None:
    def holds(node: aioraft.Calls[Any]) -> bool:
        return all(getattr(node.status().group_health, key, "none") == value for key, value in wanted.items())

    await until(lambda: all(map(holds, nodes)), str(wanted))


async def assert_trouble(node: aioraft.Node[Any], capsys: Capture, text: str, metric: str) -> None:
    assert await asyncio.to_thread(_cli.main, ["status", "--json", "--node", node.address, *CLUSTER]) == 1
    assert text in json.loads(capsys.readouterr().out)["trouble"]
    assert text in report(node)["trouble"]
    assert re.search(
        rf"^{metric}\{{.*\}} 1.0$", cast(bytes, (await answer_metrics(node, "")).body).decode(), re.MULTILINE
    )


@pytest.mark.slow
async def test_the_weakest_group_decides(raft_cluster: RaftCluster, capsys: Capture) -> None:
    async with raft_cluster(5, Adder) as cluster:
        sums = [node.groups("sums", Kept, replicas=3) for node in cluster.nodes]
        await until_connected(cluster.nodes)
        await (await sums[0].open("a")).propose(b"1")  # on nodes 1, 2 and 3
        asked = cluster.nodes[4]
        tool = Run(asked.address, capsys)
        await until_health(*cluster.nodes, failures_tolerated=1, trouble=None)
        await cluster.crash(2)
        await until(lambda: asked.status().failures_tolerated == 0, "the loss is seen")
        await asyncio.gather(asked.read_barrier(), sums[0]["a"].read_barrier())
        await until_health(asked, trouble=None)
        assert "4 of 5 are connected; failures tolerated: 0" in await tool.said("status")
        await cluster.crash(3)
        await asked.read_barrier()
        await until_health(cluster.nodes[0], asked, leaderless=1)
        await assert_trouble(asked, capsys, 'no leader in 1 group ("sums/a")', "aioraft_groups_leaderless")
        remove = ("groups", "--remove", "sums/a")
        assert "--force" in await tool.said(*remove, "--timeout", "0.2", status=Status.UNKNOWN)
        await tool.said(*remove, "--force")
        await until(lambda: asked.status().group_health is None, "the trouble has gone with the group")


async def test_a_failed_state_shows_on_all_nodes_and_clients(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path, capsys: Capture
) -> None:
    async with raft_cluster(3, Adder, data_dir=tmp_path) as cluster:
        sums, *_ = [node.groups("sums", Breaking, replicas=1) for node in cluster.nodes]
        with pytest.raises(aioraft.FatalError):
            await (await sums.open("a\x1b")).propose(b"break")
        await until_health(*cluster.nodes, failed=1)
        await cluster.crash(3)
        asked = await cluster.restart(3)  # it has missed the report
        await asked.read_barrier()
        async with cluster.connect() as client:
            await until_health(asked, client, failed=1, leaderless=0)
        await assert_trouble(asked, capsys, r'"sums/a\u{1b}" on node 1', "aioraft_groups_failed")


@pytest.mark.slow
async def test_locks_clients_and_rates_of_groups_are_shown(raft_cluster: RaftCluster, capsys: Capture) -> None:
    async with raft_cluster(3, Adder) as cluster, cluster.connect() as client:
        rooms, *_ = [node.groups("rooms", Room, replicas=2) for node in cluster.nodes]
        await until_connected(cluster.nodes)
        own, remote = await rooms.open("a"), await client.groups("rooms", Room).open("a")  # on nodes 1 and 2
        asked = cluster.nodes[2]
        tool = Run(asked.address, capsys)
        async with asked.lock("door"), remote.lock("door"):
            await own.read_barrier()
            assert [it["group"] for it in json.loads(await tool.said("locks", "--json"))["locks"]] == [None, "rooms/a"]
            assert re.search(r"rooms/a +lock +door +a client", await tool.said("locks", "oo"))
            assert re.search(r"rooms/a +[12] +127\.0\.0\.1:\d+ .* lock door", await tool.said("clients"))
            before, calls = cluster.nodes[0].metrics().proposals.applied, 0
            while len(await lock_holders(asked)) < 2 or getattr(asked.status().group_health, "commits_per_s", 0) < 9:
                calls = await own.state.say("x")
            assert cluster.nodes[0].metrics().proposals.applied >= before + calls
            for node in cluster.nodes:
                assert json.loads(cast(bytes, (await answer_locks(node, "rooms/a")).body))["found"] == 1
        await until_health(asked, commits_per_s=0)
        assert await lock_holders(asked) == []


@pytest.mark.slow
async def test_clients_without_a_session_in_their_group_are_listed(raft_cluster: RaftCluster, capsys: Capture) -> None:
    async with (
        raft_cluster(1, Adder) as cluster,
        cluster.connect(session_ttl=5) as one,
        cluster.connect(session_ttl=5) as two,
    ):
        cluster.nodes[0].groups("rooms", Room)
        rooms = [await client.groups("rooms", Room).open("a") for client in (one, two)]
        tool, ids = Run(cluster.nodes[0].address, capsys), [1]
        while any(ids):
            await asyncio.gather(*(room.state.read() for room in rooms))
            ids = [it["id"] for it in json.loads(await tool.said("clients", "--json"))["clients"] if it["group"]]
        assert ids == [0, 0]


@pytest.mark.slow
async def test_keys_and_locks_of_a_group_from_a_shell(raft_cluster: RaftCluster, capsys: Capture) -> None:
    async with raft_cluster(2, Adder) as cluster:
        carts, _ = [node.groups("carts", Dict[str], replicas=1) for node in cluster.nodes]
        address, ann = cluster.nodes[1].address, ("--group", "carts/ann")
        tool = Run(address, capsys)
        assert "there is no group" in await tool.said("get", "bolt", *ann, status=Status.REFUSED)
        await tool.said("put", "bolt", "5", *ann)
        assert await carts["ann"].state.get("bolt") == "5"
        assert await tool.said("get", "bolt", *ann) == "5\n"
        command = (sys.executable, "-m", "aioraft", "watch", *ann, "--node", address, *CLUSTER)
        watch = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
        try:
            assert watch.stdout is not None
            async with carts["ann"].lock("door"):
                lock = ("lock", "door", *ann, "--node", address, *CLUSTER, "--timeout", "0", "--", "true")
                assert (await run(*lock, cluster=())).returncode == Status.TIMED_OUT
            assert await watch.stdout.readline() == b"bolt = 5\n"
            await tool.said("delete", "bolt", *ann)
            assert await watch.stdout.readline() == b"bolt is gone\n"
        finally:
            watch.kill()
            await watch.wait()
        assert "is removed" in await tool.said("groups", "--remove", "carts/ann")
        assert "no such group" in await tool.said("groups", "--remove", "carts/ann", status=Status.REFUSED)
        assert "--remove" in await tool.said("groups", "--force", status=Status.USAGE)


@pytest.mark.nightly
async def test_top_shows_the_rate_and_the_trouble_of_groups(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(2, Adder) as cluster:
        sums, _ = [node.groups("sums", Breaking, replicas=1) for node in cluster.nodes]
        with pytest.raises(aioraft.FatalError):
            await (await sums.open("broken")).propose(b"break")
        busy = await sums.open("busy")
        top = asyncio.create_task(said("top", "--node", cluster.nodes[1].address, status=Status.PROBLEM_FOUND))
        while not top.done():
            await busy.propose(b"1")
        assert re.search(r'(?s)\n[1-9]\d* commits/s.*groups: 2, with \d+ commits/s.*"sums/broken"', top.result())
