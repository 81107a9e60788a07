"""`aioraft export` and then `import` give the same state, and `import` writes nothing if any line is wrong."""

from __future__ import annotations

import asyncio
import json
import pathlib
import tarfile
from typing import Any

import pytest

from aioraft._binding._codec._values import decoder, encoder
from aioraft._binding._replica._snapshots import OBJECTS_MAGIC
from aioraft._cli._command import ExitStatus as Status
from aioraft._cli._data._backup_objects import BackupObjects
from aioraft.objects import Counter, Dict, List, Map, Objects, Queue, Set
from aioraft.testing.plugin import RaftCluster
from tests.formats import make_archive
from tests.support.replicas import alone, snapshot
from tests.support.typed import Typed


@pytest.fixture
def typed(capsys: pytest.CaptureFixture[str]) -> Typed:
    return Typed(capsys)


def make() -> Objects:
    typed = {"hits": Counter(), "prices": Dict[float](), "tags": Set[str]()}
    return Objects({**typed, "any": Dict[Any](), "steps": List[Any](), "seats": Map[Any, Any](), "jobs": Queue[Any]()})


def parsed(text: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in text.splitlines()]


@pytest.mark.slow
@pytest.mark.asyncio
async def test_the_time_since_the_last_write_counts(raft_cluster: RaftCluster, typed: Typed) -> None:
    quiet_s = 0.3
    async with raft_cluster(2, make) as cluster:
        leader = await cluster.leader()
        groups = [node.groups("carts", Dict[int]) for node in cluster.nodes]
        await (await groups[0].open("ann")).state.put("bolt", 1, ttl=600)
        await Dict[float].on(leader, "prices").put("bolt", 1, ttl=600)
        await Queue[Any].on(leader, "jobs").put("later", delay=600)
        await cluster.wait_agreement()
        await asyncio.sleep(quiet_s)
        [follower] = (node for node in cluster.nodes if node is not leader)
        [line] = parsed(await typed("export", "--group", "carts/ann", "--node", follower.address))
        await groups[0].remove("ann")
        await asyncio.sleep(quiet_s)
        job, price = parsed(await typed("export", "jobs", "prices", "--node", follower.address))
        assert line["ttl"] <= 600 - quiet_s
        assert max(job["delay"], price["ttl"]) <= 600 - 2 * quiet_s


@pytest.mark.slow
@pytest.mark.asyncio
async def test_failed_items_limits_and_the_deepest_values_come_back(
    raft_cluster: RaftCluster, typed: Typed, tmp_path: pathlib.Path
) -> None:
    file = tmp_path / "objects.jsonl"
    async with raft_cluster(1, make) as cluster:
        [node] = cluster.nodes
        values, jobs = Dict[Any].on(node, "any"), Queue[Any].on(node, "jobs")
        deepest: Any = 1
        with pytest.raises(TypeError, match="nested"):
            while True:
                Dict[Any].put.encode("any", "deep", {1: deepest})
                deepest = {1: deepest}
        await values.put("deep", deepest)
        await values.put("flat", 1)
        for value in (1, deepest):
            await List[Any].on(node, "steps").append(value)
            await Map[Any, Any].on(node, "seats").put(value == 1, value)
        await jobs.set_limits(attempts=2)
        for item, attempts in (("hopeless", 2), ("tried", 1), (deepest, 0), ("new", 0)):
            await jobs.put(item, priority=attempts)
            for _ in range(attempts):
                await jobs.give_back((await jobs.get()).lease)
        await jobs.set_limits(maxsize=1)
        file.write_text(await typed("export", "--node", node.address))
    async with raft_cluster(1, make) as cluster:
        [node] = cluster.nodes
        jobs = Queue[Any].on(node, "jobs")
        await typed("import", str(file), "--node", node.address)
        assert await typed("export", "--node", node.address) == file.read_text()
        assert await Dict[Any].on(node, "any").get("deep") == deepest
        await jobs.give_back((await jobs.get()).lease)
        assert await jobs.failed() == ["hopeless", "tried"]


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_wrong_line_is_named_before_anything_is_written_or_created(
    raft_cluster: RaftCluster, typed: Typed, tmp_path: pathlib.Path
) -> None:
    file = tmp_path / "objects.jsonl"
    price = {"object": "prices", "kind": "Dict", "key": "bolt", "value": 1}
    job = {"object": "jobs", "kind": "Queue", "value": 1}
    wrong_lines: dict[Status, list[dict[str, Any]]] = {
        Status.USAGE: [
            *(price | {"ttl": ttl} for ttl in (0, -1, "5", {"$float": "inf"})),
            *(job | more for more in ({"delay": -1}, {"attempts": -1}, {"failed": 1}, {"format": 5}, {"limits": 1})),
            *(job | {"types": types} for types in (1, {}, {"value": [1]})),
            {"object": "hits", "kind": "Counter", "value": 2**63},
        ],
        Status.REFUSED: [
            *(price | {"key": "nut", "value": value} for value in (2**64, "dear", "\ud800", "x" * 9_000_000)),
            price | {"object": "nowhere"},
            job | {"priority": 1.5},
            {"object": "tags", "kind": "Set", "value": 1},
        ],
    }
    async with raft_cluster(1, make) as cluster:
        [node] = cluster.nodes
        carts, asked = node.groups("carts", Dict[float]), ("import", str(file), "--node", node.address)
        for status, lines in wrong_lines.items():
            for wrong in lines:
                file.write_text("\n".join(map(json.dumps, [price | {"ttl": 60}, price, wrong, price])))
                assert "line 3: " in await typed(*asked, status=status)
        assert await Dict[float].on(node, "prices").size() == 0
        file.write_text("\n".join(map(json.dumps, [price, price | {"value": "dear"}])))
        assert "line 2: " in await typed(*asked, "--group", "carts/ann", status=Status.REFUSED)
        await node.read_barrier()
        assert (list(carts), await node.list_groups()) == ([], [])


@pytest.mark.parametrize("archive", sorted(make_archive.HERE.glob("export-*.tar.gz")), ids=lambda it: it.name)
@pytest.mark.asyncio
async def test_an_export_of_each_format_is_imported(
    archive: pathlib.Path, raft_cluster: RaftCluster, typed: Typed, tmp_path: pathlib.Path
) -> None:
    with tarfile.open(archive) as tar:
        tar.extractall(tmp_path, filter="data")
    async with raft_cluster(1, lambda: Objects(make_archive.exported_objects())) as cluster:
        [node] = cluster.nodes
        await typed("import", str(tmp_path / "export.jsonl"), "--node", node.address)
        found = parsed(await typed("export", "--node", node.address))
    expected = parsed((tmp_path / "export.jsonl").read_text())
    for line, expected_line in zip(found, expected, strict=True):
        for key in line.keys() & {"ttl", "delay"}:
            assert line.pop(key) == pytest.approx(expected_line.pop(key), abs=300)
        assert line == expected_line


@pytest.mark.parametrize("kind", [Dict[int], Queue[int]])
def test_the_objects_of_nodes_of_the_first_release_are_exported(kind: Any) -> None:
    first, *rest = snapshot(alone(kind).machines[0])
    header = decoder(Any)(first.removeprefix(OBJECTS_MAGIC))
    commands = {
        "Dict": "put:3 compare_and_set:4 delete:1 compare_and_delete:2 pop:1 setdefault:3 update:2 clear:0",
        "Queue": "renew:2 done:1 retry_failed:0 pop_failed:0 clear:0 set_limits:2",
    }[kind.__name__]
    versions = {name: {1: int(count)} for name, count in (it.split(":") for it in commands.split())}
    if kind.__name__ == "Queue":
        versions |= {"put": {1: 2, 2: 3}, "take": {1: 1, 2: 1}, "give_back": {1: 1, 2: 3}}
    header["nodes"] = {1: {"it": versions}}
    assert list(BackupObjects(iter([OBJECTS_MAGIC + encoder()(header), *rest]), None, 0).targets) == ["it"]
