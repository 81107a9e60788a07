"""`aioraft inspect` of directories with groups."""

from __future__ import annotations

import os
import pathlib
import re
import subprocess
import sys
from typing import Any

import pytest

import aioraft
from aioraft._cli._command import ExitStatus as Status
from aioraft._cli._disk._data_dir import Report
from aioraft.testing.plugin import RaftCluster
from tests.support.command_line import command
from tests.support.inspections import flip, keys_in, keys_of, looked
from tests.support.machines import Kept
from tests.support.rooms import Room

pytestmark = [pytest.mark.asyncio, pytest.mark.usefixtures("no_timed_checkpoints")]


def only_dir(home: pathlib.Path) -> pathlib.Path:
    """Return the only data directory under `home`."""
    (data_dir,) = (path.parent for path in home.rglob("FORMAT"))
    return data_dir


def shown(data_dir: pathlib.Path, *arguments: str, status: Status = Status.OK) -> str:
    done = command("inspect", str(data_dir), *arguments)
    assert done.returncode == status, done
    return done.stdout or done.stderr


def by_name(report: Any) -> dict[str, Any]:
    return {f"{it['kind']}/{it['name']}": it for it in report["groups"]}


@pytest.mark.slow
async def test_groups_are_listed_and_one_can_be_shown(raft_cluster: RaftCluster, tmp_path: pathlib.Path) -> None:
    async with raft_cluster(1, Kept, config=aioraft.Config(close_timeout=0), data_dir=tmp_path) as cluster:
        [node] = cluster.nodes
        sums, rooms = node.groups("sums", Kept), node.groups("rooms", Room)
        total, lobby = await sums.open("total"), await rooms.open("lobby")
        gone = await rooms.open("gone")
        for _ in range(5):
            await total.propose(b"1")
        snapshot = await total.snapshot()
        await total.propose(b"1")
        await lobby.state.say("hello")
        await gone.state.say("goodbye")
        await rooms.remove("gone")
        await node.propose(b"1")  # this write also persists the commit index of the removal
    data_dir = only_dir(tmp_path)
    report = looked(data_dir)
    groups = by_name(report)
    assert (set(groups), report["group"], report["damage"]) == ({"sums/total", "rooms/lobby"}, None, [])
    assert (groups["sums/total"]["snapshot_index"], groups["rooms/lobby"]["snapshot_index"]) == (snapshot, None)
    assert keys_in(report) <= set(keys_of(Report))
    text = shown(data_dir)
    assert re.search(r"groups +group +entries +committed +snapshot\n", text)
    assert re.search(rf"\n +sums/total +\d+ +\d+ +{snapshot}\n", text)
    assert re.search(r"\n +rooms/lobby +\d+ +\d+ +-\n", text)
    assert re.search(r"B in 1 file of groups\n", text)

    of_one = looked(data_dir, "--group", "sums/total")
    assert of_one["group"] == groups["sums/total"]
    assert of_one["node"] == report["node"]
    assert of_one["log"]["last_index"] == groups["sums/total"]["last_index"]
    assert of_one["log"]["entries"]["application"] >= 1
    assert of_one["membership"]["committed"]["voters"] == [1]
    assert [it["index"] for it in of_one["snapshots"]] == [snapshot]
    assert keys_in(of_one) <= set(keys_of(Report))
    text = shown(data_dir, "--group", "sums/total")
    assert re.search(r"\ngroup +sums/total, created by entry \d+\n", text)
    assert re.search(rf"\nsnapshots +index .*\n +{snapshot} ", text)

    refused = shown(data_dir, "--group", "sums/totl", status=Status.REFUSED)
    assert refused == f"aioraft inspect: {data_dir} has no group 'sums/totl': did you mean sums/total?\n"
    refused = shown(data_dir, "--group", "x/y", status=Status.REFUSED)
    assert refused.endswith(f" has no group 'x/y': `aioraft inspect --json {data_dir}` lists all\n")


@pytest.mark.slow
async def test_many_groups_are_counted_by_kind(raft_cluster: RaftCluster, tmp_path: pathlib.Path) -> None:
    async with raft_cluster(1, Kept, data_dir=tmp_path) as cluster:
        [node] = cluster.nodes
        assert not re.search("^groups ", shown(only_dir(tmp_path)), re.MULTILINE)
        sums, rooms = node.groups("sums", Kept), node.groups("rooms", Room)
        for number in range(30):
            await (await sums.open(str(number))).propose(b"1")
        await rooms.open("lobby")
    text = shown(only_dir(tmp_path))
    assert re.search(r"groups +kind +groups +copies here +entries\n +rooms +1 +1 +\d+\n +sums +30 +30 +\d+\n", text)
    assert len(text.splitlines()) < 30
    assert looked(only_dir(tmp_path), "--group", "sums/29")["log"]["entries"]["application"] == 1


@pytest.mark.slow
async def test_a_killed_nodes_groups_are_listed(tmp_path: pathlib.Path) -> None:
    """After a kill, the commit index on the disk may be below the entry that created a group. The group is listed."""
    program = f"""
import asyncio, os, aioraft
from aioraft.objects import Counter
async def main():
    async with aioraft.Node(id=1, members={{1: "127.0.0.1:0"}}, data_dir={str(tmp_path / "data")!r}) as node:
        carts = node.groups("carts", Counter)
        for name in "abc":
            await (await carts.open(name)).state.add(5)
        os.kill(os.getpid(), 9)
asyncio.run(main())
"""
    assert subprocess.run([sys.executable, "-c", program], timeout=60).returncode == -9
    report = looked(tmp_path / "data")
    assert (set(by_name(report)), report["damage"]) == ({"carts/a", "carts/b", "carts/c"}, [])
    assert looked(tmp_path / "data", "--group", "carts/c")["log"]["entries"]["application"] == 2  # one declares it


async def test_a_damaged_directory_shows_the_group_names_that_are_readable(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    async with raft_cluster(
        1, Kept, config=aioraft.Config(snapshot_trail=0, close_timeout=0), data_dir=tmp_path
    ) as cluster:
        [node] = cluster.nodes
        sums = node.groups("sums", Kept)
        await (await sums.open("early")).propose(b"1")
        await node.propose(b"1")
        await node.snapshot()
        late = await sums.open("late")
        await late.propose(b"1")
        await late.snapshot()
    data_dir = only_dir(tmp_path)
    first, of_late = sorted((data_dir / "snapshots").iterdir())
    flip(of_late, 20)
    report = looked(data_dir, status=Status.PROBLEM_FOUND)
    assert set(by_name(report)) == {"sums/early", "sums/late"}
    assert report["damage"][0] in [it["problem"] for it in report["snapshots"]]
    assert looked(data_dir, "--group", "sums/early", status=Status.PROBLEM_FOUND)["log"]["entries"]["application"] == 1

    flip(first, 20)
    report = looked(data_dir, status=Status.PROBLEM_FOUND)
    early, late_ = report["groups"]
    assert (early["kind"], early["name"], late_["name"]) == (None, None, "late")
    assert re.search(rf"\n +number {early['id']} +\d+ ", shown(data_dir, status=Status.PROBLEM_FOUND))
    refused = shown(data_dir, "--group", "sums/early", status=Status.REFUSED)
    assert "damage hides the names of 1" in refused

    os.truncate(max((data_dir / "log").glob("*.raftlog")), 100)
    assert "damage" in shown(data_dir, status=Status.PROBLEM_FOUND)


@pytest.mark.slow
async def test_a_group_on_another_node_is_shown_as_having_no_copy_here(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    async with raft_cluster(2, Kept, data_dir=tmp_path) as cluster:
        sums = [node.groups("sums", Kept, replicas=1) for node in cluster.nodes]
        for name in ("a", "b"):
            await (await sums[0].open(name)).propose(b"1")
        await cluster.wait_agreement()
    count = 0
    for data_dir in [path.parent for path in tmp_path.rglob("FORMAT")]:
        groups = by_name(looked(data_dir))
        assert set(groups) == {"sums/a", "sums/b"}
        # If a group's replica has moved to another node, its log stays here. So select only the groups without a log.
        for lacking in [name for name, it in groups.items() if it["last_index"] is None]:
            count += 1
            assert re.search(rf"\n +{lacking} .*no local replica\n", f"\n{shown(data_dir)}".replace("groups ", "\n  "))
            assert looked(data_dir, "--group", lacking)["log"] is None
            assert "no local replica" in shown(data_dir, "--group", lacking)
    assert count > 0
