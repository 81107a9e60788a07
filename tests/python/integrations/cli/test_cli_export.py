"""`aioraft export` and `import`: ready-made objects as lines of JSON, and back."""

from __future__ import annotations

import asyncio
import dataclasses
import datetime
import json
import os
import pathlib
import signal
import socket
import subprocess
import sys
from typing import Any

import pytest

import aioraft
from aioraft._binding._log._log import Log
from aioraft._cli import main
from aioraft._cli._command import ExitStatus as Status
from aioraft._cli._data._import import _Line
from aioraft._cli._data._json_lines import records
from aioraft.objects import Counter, Dict, List, Map, Objects, Queue, Set
from aioraft.testing.plugin import RaftCluster
from tests.support.documents import blocks
from tests.support.machines import Kept
from tests.support.processes import DEADLINE_S
from tests.support.typed import Typed


@pytest.fixture
def typed(capsys: pytest.CaptureFixture[str]) -> Typed:
    return Typed(capsys)


NOON = datetime.datetime(2026, 1, 31, 12, tzinfo=datetime.UTC)


class Total(aioraft.Replicated):
    """Has the commands of a Counter, but different fields."""

    total: int = 0
    sum: int = 0

    @aioraft.command
    def add(self, n: int = 1) -> int:
        self.sum += n
        return self.sum

    @aioraft.command
    def set(self, total: int) -> int:
        self.sum = total
        return total


@dataclasses.dataclass(frozen=True)
class Chair:
    """A key of a Map. In JSON it is an object."""

    row: int
    letter: str


def ready_made() -> dict[str, aioraft.Replicated]:
    return {
        "hits": Counter(),
        "prices": Dict[float](),
        "dates": Dict[dict[str, datetime.datetime]](),
        "seats": Map[tuple[int, str], bytes](),
        "kinds": Map[int | float | bool, str](),
        "chairs": Map[Chair, int](),
        "tags": Set[int](),
        "steps": List[dict[int, str]](),
        "jobs": Queue[tuple[str, int]](),
    }


async def content(node: aioraft.Node[Any]) -> list[Any]:
    """Return the content of the objects, read with their declared types."""
    prices, jobs = Dict[float].on(node, "prices"), Queue[tuple[str, int]].on(node, "jobs")
    found: list[Any] = [await Counter.on(node, "hits").value(), await prices.items()]
    found += [await Dict[Any].on(node, "dates").items(), await Map[Any, Any].on(node, "seats").items()]
    kinds, chairs = (Map[Any, Any].on(node, name) for name in ("kinds", "chairs"))
    found += [[await kinds.get(key) for key in (1, 1.0, True)], await chairs.size(), await chairs.get(Chair(1, "b"))]
    found += [await Set[int].on(node, "tags").all(), await List[Any].on(node, "steps").items(), await jobs.size()]
    return found


@pytest.mark.slow
@pytest.mark.asyncio
async def test_objects_go_from_one_cluster_to_another(
    raft_cluster: RaftCluster, typed: Typed, tmp_path: pathlib.Path
) -> None:
    file = tmp_path / "objects.jsonl"
    async with raft_cluster(1, lambda: Objects(ready_made())) as cluster:
        node = await cluster.leader()
        await Counter.on(node, "hits").add(5)
        prices = Dict[float].on(node, "prices")
        await prices.update({f"bolt {number}": number / 4 for number in range(1200)})
        await prices.put("nut", float("inf"), ttl=3600)
        await Dict[Any].on(node, "dates").put("$first", {"noon": NOON})
        await Map[Any, Any].on(node, "seats").update({(1, "a"): b"\0\xff", (2, "b"): b""})
        for key in (1, 1.0, True):
            await Map[Any, Any].on(node, "kinds").put(key, repr(key))
        await Map[Any, Any].on(node, "chairs").update({Chair(1, "a"): 1, Chair(1, "b"): 2})
        await Set[int].on(node, "tags").update([3, 1, 2])
        await List[Any].on(node, "steps").extend([{1: "one"}, {}, {2: "two"}])
        await List[Any].on(node, "steps").insert(0, {0: "zero"})
        jobs = Queue[tuple[str, int]].on(node, "jobs")
        await jobs.put(("late", 1), delay=3600)
        await jobs.put(("low", 2))
        await jobs.put(("high", 3), priority=9)
        before = await content(node)
        file.write_text(await typed("export", "--node", node.address))
        steps = await typed("export", "steps", "--node", node.address)
        assert [json.loads(line)["kind"] for line in steps.splitlines()] == ["List"] * 4
        assert "no object 'hit': they have 'chairs', 'dates'" in await typed(
            "export", "hit", "--node", node.address, status=Status.REFUSED
        )
    async with raft_cluster(1, lambda: Objects(ready_made())) as cluster:
        node = await cluster.leader()
        assert "imported, into 'chairs', 'dates', 'hits'" in await typed("import", str(file), "--node", node.address)
        assert await content(node) == before
        jobs = Queue[tuple[str, int]].on(node, "jobs")
        assert [(await jobs.get()).item for _ in range(2)] == [("high", 3), ("low", 2)]
        again = [json.loads(line) for line in (await typed("export", "prices", "--node", node.address)).splitlines()]
        (nut,) = [line for line in again if line["key"] == "nut"]
        assert 3500 < nut["ttl"] <= 3600
        twice = await typed("import", str(file), "--node", node.address, status=Status.REFUSED)
        assert "already has 4 items" in twice or "already has 3 items" in twice


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_export_leaves_nothing_behind(tmp_path: pathlib.Path, number: signal.Signals) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        command = [sys.executable, "-m", "aioraft", "export", "--node", address]
        with subprocess.Popen(command, env={**os.environ, "TMPDIR": str(tmp_path)}, stderr=subprocess.PIPE) as export:
            connected, _ = silent.accept()
            with connected:
                assert len(list(tmp_path.iterdir())) == 1
                export.send_signal(number)
                assert export.wait(DEADLINE_S) in (-number, 128 + number)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@pytest.mark.asyncio
async def test_lines_that_cannot_be_imported_are_reported(
    raft_cluster: RaftCluster, typed: Typed, tmp_path: pathlib.Path
) -> None:
    file = tmp_path / "objects.jsonl"

    async def refused(*lines: str, status: Status = Status.USAGE) -> str:
        file.write_text("\n".join(lines))
        return await typed("import", str(file), "--node", node.address, status=status)

    good = '{"object": "prices", "kind": "Dict", "key": "bolt", "value": 0.25}'
    async with raft_cluster(1, lambda: Objects({"prices": Dict[float]()})) as cluster:
        node = await cluster.leader()
        assert "line 2: it is not JSON" in await refused(good, "{")
        assert "line 2: its kind is 'dict'" in await refused(good, good.replace("Dict", "dict"))
        assert "line 2: its kind is []" in await refused(good, good.replace('"Dict"', "[]"))
        assert "line 1: a line of a Dict has object, kind, key, value" in await refused(good.replace("value", "price"))
        assert "line 2: 'prices' is a Map, and was a Dict" in await refused(good, good.replace("Dict", "Map"))
        for key in ('["bolt", 1]', "5", "null"):
            assert "line 2: a key of a Dict must be a string" in await refused(good, good.replace('"bolt"', key))
        for levels in (150, 900 if sys.version_info < (3, 12) else 1200):  # the second is too deep for Python
            deep = good.replace("0.25", "[" * levels + "]" * levels)
            said = await refused(deep, status=Status.REFUSED if levels == 150 else Status.USAGE)
            assert "nested" in said, said
        assert (await Dict[float].on(node, "prices").items()) == {}
        other = await refused(good, good.replace("0.25", '"a lot"'), status=Status.REFUSED)
        assert "Expected `float`, got `str`" in other
        assert "nothing was imported" in other
        assert "no object 'price'" in await refused(good.replace("prices", "price"), status=Status.REFUSED)


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_group_is_exported_through_any_node(raft_cluster: RaftCluster, typed: Typed) -> None:
    async with raft_cluster(3, Kept) as cluster:
        carts = [node.groups("carts", Dict[int], replicas=1) for node in cluster.nodes]
        hits = [node.groups("hits", Counter) for node in cluster.nodes]
        sums = [node.groups("sums", Kept) for node in cluster.nodes]
        for number, name in enumerate(("ann", "bob")):
            await (await carts[0].open(name)).state.put("bolt", number)
        await (await hits[1].open("all")).state.add(7)
        await (await sums[1].open("total")).propose(b"1")
        for node in cluster.nodes:  # each group has a copy on one of them
            for number, name in enumerate(("ann", "bob")):
                written = await typed("export", "--group", f"carts/{name}", "--node", node.address)
                assert json.loads(written) == {"object": "state", "kind": "Dict", "key": "bolt", "value": number}
        asked = ("--node", cluster.nodes[0].address)
        assert json.loads(await typed("export", "state", "--group", "hits/all", *asked))["value"] == 7
        refused = await typed("export", "--group", "carts/eve", *asked, status=Status.REFUSED)
        assert 'the cluster has no group "eve" of "carts": `aioraft groups` lists all' in refused
        refused = await typed("export", "--group", "sums/total", *asked, status=Status.REFUSED)
        assert "sums/total has no replicated objects" in refused


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("error", "said"),
    [
        (aioraft.OutcomeUnknownError("too late"), "too late; the lines up to 2 may have been imported: check before"),
        (aioraft.NotCommittedError("refused"), "refused; the lines up to 1 are imported\n"),
    ],
)
async def test_an_import_that_fails_half_way_reports_its_progress(
    raft_cluster: RaftCluster,
    typed: Typed,
    tmp_path: pathlib.Path,
    monkeypatch: pytest.MonkeyPatch,
    error: aioraft.ProposalError,
    said: str,
) -> None:
    async def fail(_log: Log, call: Any, _timeout: object) -> None:
        *_, given = call
        if given["key"] == "nut":
            raise error

    monkeypatch.setattr(Log, "send", fail)
    file = tmp_path / "prices.jsonl"
    line = '{"object": "prices", "kind": "Dict", "key": "%s", "value": 1, "ttl": 60}\n'
    file.write_text(line % "bolt" + line % "nut")
    async with raft_cluster(1, lambda: Objects({"prices": Dict[int]()})) as cluster:
        node = await cluster.leader()
        status = Status.UNKNOWN if error.outcome is aioraft.Outcome.UNKNOWN else Status.REFUSED
        assert said in await typed("import", str(file), "--node", node.address, status=status)


@pytest.mark.slow
@pytest.mark.asyncio
async def test_the_state_of_a_group_is_imported_into_another_group(
    raft_cluster: RaftCluster, typed: Typed, tmp_path: pathlib.Path
) -> None:
    async with raft_cluster(1, Kept) as cluster:
        node = cluster.nodes[0]
        carts, sums = node.groups("carts", Dict[int]), node.groups("sums", Kept)
        await (await carts.open("ann")).state.update({"bolt": 1, "nut": 2})
        await sums.open("total")
        file, asked = tmp_path / "ann.jsonl", ("--node", node.address)
        file.write_text(await typed("export", "--group", "carts/ann", *asked))
        assert await typed("import", str(file), "--group", "carts/bob", *asked) == "2 lines imported, into carts/bob\n"
        assert await (await carts.open("bob")).state.items() == {"bolt": 1, "nut": 2}
        refused = await typed("import", str(file), "--group", "sums/total", *asked, status=Status.REFUSED)
        assert "nothing was imported" in refused
        with file.open("a") as more:
            more.write('{"object": "hits", "kind": "Counter", "value": 7}\n')
        refused = await typed("import", str(file), "--group", "carts/bob", *asked, status=Status.REFUSED)
        assert "no object 'hits'" in refused


@pytest.mark.asyncio
async def test_export_names_objects_that_are_not_ready_made(
    raft_cluster: RaftCluster, typed: Typed, capsys: pytest.CaptureFixture[str]
) -> None:
    async with raft_cluster(1, lambda: Objects({"hits": Counter(), "sum": Total()})) as cluster:
        node = await cluster.leader()
        await Counter.on(node, "hits").add(5)
        await Total.on(node, "sum").add(5)
        ended = await asyncio.to_thread(main, ["export", "--node", node.address, "--cluster", "aioraft.testing"])
        written, errors = capsys.readouterr()
        assert ended == Status.REFUSED
        assert json.loads(written) == {"object": "hits", "kind": "Counter", "value": 5}
        assert "'sum' cannot be exported" in errors
        assert "all others are written" in errors
    async with raft_cluster(1, Kept) as cluster:
        node = await cluster.leader()
        await node.propose(b"1")
        assert "no replicated objects" in await typed("export", "--node", node.address, status=Status.REFUSED)


def test_the_lines_in_the_documentation_are_read() -> None:
    (text,) = blocks("docs/reference/cli.md", "json")
    lines = [_Line(number, record) for number, record in records(text.encode())]
    assert [(line.kind, line.decoded["value"]) for line in lines] == [("Dict", 0.25), ("Map", b"hi")]
