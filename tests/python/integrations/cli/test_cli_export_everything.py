"""An export of everything has all groups, which `aioraft import` reads back. If it lacks data, it fails."""

from __future__ import annotations

import asyncio
import json
import pathlib

import pytest

import aioraft
from aioraft import _cli
from aioraft._cli._command import ExitStatus as Status
from aioraft.objects import Counter, Dict, List, Objects
from aioraft.testing.plugin import RaftCluster
from tests.support.machines import Kept
from tests.support.typed import Typed

pytestmark = pytest.mark.asyncio


@pytest.fixture
def typed(capsys: pytest.CaptureFixture[str]) -> Typed:
    return Typed(capsys)


def main_log() -> Objects:
    return Objects({"hits": Counter()})


def shop() -> Objects:
    return Objects({"hits": Dict[int](), "orders": List[str]()})


async def incomplete(capsys: pytest.CaptureFixture[str], *arguments: str) -> tuple[list[str], str]:
    """Run an export that must fail. Return the objects that it has written, and its error."""
    capsys.readouterr()
    status = await asyncio.to_thread(_cli.main, ["export", *arguments, "--cluster", "aioraft.testing"])
    output, errors = capsys.readouterr()
    assert status == Status.REFUSED
    return [json.loads(line)["object"] for line in output.splitlines()], errors


@pytest.mark.slow
async def test_all_groups_are_exported_and_imported(
    raft_cluster: RaftCluster, typed: Typed, tmp_path: pathlib.Path
) -> None:
    file = tmp_path / "export"
    backup = str(tmp_path / "backup")
    async with raft_cluster(3, main_log) as cluster:
        node = await cluster.leader()
        [carts, *_] = [member.groups("carts/eu", Dict[int], replicas=1) for member in cluster.nodes]
        [shops, *_] = [member.groups("shops", shop) for member in cluster.nodes]
        await Counter.on(node, "hits").add(5)
        for number, name in enumerate(("ann", "bob/2")):
            await (await carts.open(name)).state.put("bolt", number)
        north = (await shops.open("north")).objects
        await north["hits"].put("home", 7)
        await north["orders"].append("nuts")
        file.write_text(await typed("export", "--node", node.address))
        await typed("backup", backup, "--node", node.address)
        assert json.loads(await typed("export", "hits", "--node", node.address))["value"] == 5
    assert await typed("export", "--from", backup) == file.read_text()
    groups = [json.loads(line).get("group") for line in file.read_text().splitlines()]
    assert groups == [None, ["carts/eu", "ann"], ["carts/eu", "bob/2"], ["shops", "north"], ["shops", "north"]]

    async with raft_cluster(1, main_log) as cluster:
        node = await cluster.leader()
        node.groups("carts/eu", Dict[int])
        node.groups("shops", shop)
        at = ("--node", node.address)
        assert await typed("import", str(file), *at) == "5 lines imported, into 'hits', 3 groups\n"
        assert await typed("export", *at) == file.read_text()
        assert "empty it first; nothing was imported" in await typed("import", str(file), *at, status=Status.REFUSED)
        assert "omit --group" in await typed("import", str(file), "--group", "shops/x", *at, status=Status.USAGE)


@pytest.mark.slow
async def test_a_wrong_line_of_the_last_group_imports_nothing(
    raft_cluster: RaftCluster, typed: Typed, tmp_path: pathlib.Path
) -> None:
    file = tmp_path / "export"
    item = {"object": "state", "kind": "Dict", "format": 4, "key": "bolt"}
    good = [{"object": "hits", "kind": "Counter", "value": 5}, item | {"group": ["carts", "ann"], "value": 1}]
    async with raft_cluster(1, main_log) as cluster:
        node = await cluster.leader()
        carts = node.groups("carts", Dict[int])
        for wrong, status in (
            ({"group": ["carts", "bob"], "value": "one"}, Status.REFUSED),
            ({"group": "carts/bob", "value": 1}, Status.USAGE),
        ):
            file.write_text("\n".join(map(json.dumps, [*good, item | wrong])))
            assert "line 3" in await typed("import", str(file), "--node", node.address, status=status)
        assert await Counter.on(node, "hits").value() == 0
        assert set(carts) == set()


async def test_a_group_with_a_state_machine_fails_the_export(
    raft_cluster: RaftCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    async with raft_cluster(1, main_log) as cluster:
        node = await cluster.leader()
        await (await node.groups("sums", Kept).open("total")).propose(b"1")
        written, errors = await incomplete(capsys, "--node", node.address)
        assert written == ["hits"]
        assert "in group sums 'total', the data of a state machine" in errors


@pytest.mark.slow
async def test_a_state_machine_beside_the_objects_fails_the_export(
    typed: Typed, capsys: pytest.CaptureFixture[str], tmp_path: pathlib.Path
) -> None:
    base = str(tmp_path / "base")
    moment = str(tmp_path / "moment")
    async with aioraft.Node(
        id=1,
        members={1: "127.0.0.1:0"},
        data_dir=tmp_path / "data",
        cluster="aioraft.testing",
        state_machine=Kept(),
        objects={"hits": Counter()},
    ) as node:
        at = ("--node", node.address)
        await node.propose(b"1")
        await node.objects["hits"].add(1)
        await typed("backup", base, *at)
        await node.objects["hits"].add(1)
        await typed("backup", moment, "--base", base, "--at-index", str(await node.read_barrier()), *at)
        for source in (at, ("--from", base), ("--from", moment)):
            written, errors = await incomplete(capsys, *source)
            assert written == ["hits"]
            assert "`aioraft backup` saves it" in errors
            await typed("export", "hits", *source)
            await typed("export", "--prefix", "eu/", *source)


@pytest.mark.slow
async def test_a_backup_that_lacks_a_group_fails_the_export(
    raft_cluster: RaftCluster, typed: Typed, capsys: pytest.CaptureFixture[str], tmp_path: pathlib.Path
) -> None:
    base = str(tmp_path / "base")
    moment = str(tmp_path / "moment")
    async with raft_cluster(1, main_log) as cluster:
        node = await cluster.leader()
        await (await node.groups("carts", Dict[int]).open("ann")).state.put("bolt", 1)
        await typed("backup", base, "--node", node.address)
        await Counter.on(node, "hits").add(5)
        target = ("--base", base, "--at-index", str(await node.read_barrier()))
        await typed("backup", moment, *target, "--no-groups", "--node", node.address)
    written, errors = await incomplete(capsys, "--from", moment)
    assert written == ["hits"]
    assert "lacks these groups: carts 'ann'" in errors
