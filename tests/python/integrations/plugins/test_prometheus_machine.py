"""The metrics about the application's state machine, and about stalled members."""

from __future__ import annotations

import asyncio
import contextlib
import pathlib
import re
from typing import Any

import prometheus_client
import pytest
from aiohttp import test_utils

import aioraft
import aioraft.aiohttp
from aioraft._web._report import report, why_not_ready
from aioraft.objects import Counter
from aioraft.prometheus import RaftCollector
from aioraft.sqlite import SQLiteStateMachine
from aioraft.testing import Cluster
from tests.support.metrics import scrape
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio


class NotANumberError(Exception):
    pass


class Prices(aioraft.StateMachine[int], raises=NotANumberError):
    """A command is an index into a list. Text raises a declared exception, and a large number an undeclared one."""

    is_schedule_broken = False

    def apply(self, entry: aioraft.Entry) -> int:
        if not entry.data.isdigit():
            raise NotANumberError
        return [5, 7][int(entry.data)]

    def scheduled_command(self) -> None:
        if self.is_schedule_broken:
            raise RuntimeError("a bug")


class NewPrices(Prices, version=2):
    pass


class Database(SQLiteStateMachine[None]):
    schema = {1: "CREATE TABLE book (title TEXT)"}  # noqa: RUF012

    def apply(self, entry: aioraft.Entry) -> None:
        raise KeyError(entry.data)


def samples(node: aioraft.Calls[Any], prefix: str = "aioraft_machine_") -> dict[str, float]:
    """Return the samples whose names have `prefix`, by the rest of the name and their own label values."""
    registry = prometheus_client.CollectorRegistry()
    registry.register(RaftCollector(node))
    return {
        f"{name.removeprefix(prefix)} {labels}".strip(): value
        for (name, _, labels), value in scrape(registry).items()
        if name.startswith(prefix)
    }


def machine(node: aioraft.Calls[Any]) -> aioraft.MachineStatus:
    status = node.status().machine
    assert status is not None
    return status


@pytest.mark.virtual
async def test_versions_and_undeclared_exceptions() -> None:
    builds = iter([Prices, Prices, NewPrices])
    async with Cluster(3, lambda: next(builds)()) as cluster, cluster.connect() as client:
        leader = await cluster.leader()
        await until(lambda: None not in (leader.status().machine, client.status().machine), "the first report")
        healthy = {
            "version": 1,
            "known_version 1": 1,
            "known_version 2": 1,
            "known_version 3": 2,
            "undeclared_exceptions_total": 0,
            "has_recent_exception": 0,
            "schedule_failing": 0,
        }
        assert samples(leader) == healthy
        for command in (b"declared", b"9"):
            with pytest.raises(aioraft.ApplyError):
                await leader.propose(command)
        await until(lambda: machine(leader).has_recent_exception, "the exception to be reported")
        assert samples(leader) == healthy | {"undeclared_exceptions_total": 1, "has_recent_exception": 1}
        assert samples(client) == {}
        assert await why_not_ready(leader) is None


@pytest.mark.virtual
async def test_a_node_with_only_objects_has_no_machine_series() -> None:
    async with Cluster(1, objects=lambda: {"hits": Counter()}) as cluster:
        node = await cluster.leader()
        await asyncio.sleep(2)  # longer than the interval of the reports
        assert samples(node) == {}


@pytest.mark.slow
@pytest.mark.virtual
async def test_a_follower_exports_the_failing_schedule_of_its_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    async with Cluster(2, Prices) as cluster:
        leader = await cluster.leader()
        (follower,) = (node for node in cluster.nodes if node is not leader)
        await until(lambda: follower.status().machine is not None, "the first report")
        monkeypatch.setattr(Prices, "is_schedule_broken", True)
        await leader.propose(b"0")
        await until(lambda: machine(follower).schedule_trouble is not None, "the schedule to fail")
        assert samples(follower)["schedule_failing"] == 1
        monkeypatch.setattr(Prices, "is_schedule_broken", False)
        await until(lambda: machine(follower).schedule_trouble is None, "the schedule to recover")
        assert samples(follower)["schedule_failing"] == 0


@pytest.mark.slow
@pytest.mark.virtual
@pytest.mark.parametrize("role", ["follower", "learner"])
async def test_the_other_members_report_a_stall_and_stay_ready(role: str) -> None:
    async with Cluster(3, Prices) as cluster:
        leader = await cluster.leader()
        stalled = await cluster.add() if role == "learner" else cluster.nodes[leader.id % 3]
        await stalled.ready()
        others = [node for node in cluster.nodes if node is not stalled]
        with cluster.pause_loop(stalled.id):
            await leader.propose(b"0")
            await until(lambda: all(any(peer.stall for peer in node.status().peers) for node in others), "the stall")
            for node in others:
                assert samples(node, "aioraft_member_impaired") == {f"{stalled.id},stalled": 1}
                assert f"node {stalled.id} is stalled in " in report(node)["trouble"]
                assert await why_not_ready(node) is None
        await until(lambda: not any(peer.impairment for peer in leader.status().peers), "the recovery")
        assert samples(leader, "aioraft_member_impaired") == {}
        assert report(leader)["trouble"] is None


@pytest.mark.slow
async def test_a_worker_shows_the_machine_of_its_node(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    async with contextlib.AsyncExitStack() as stack:
        servers = []
        for _ in ("the worker that runs the node", "another worker"):
            worker = aioraft.Node.from_env(state_machine=Database)
            server = test_utils.TestServer(aioraft.aiohttp.admin(worker, open_to="anywhere"))
            await stack.enter_async_context(worker)
            servers.append(await stack.enter_async_context(test_utils.TestClient(server)))
        with pytest.raises(aioraft.ApplyError):
            await worker.propose(b"a private payload")
        await until(lambda: worker.status().machine is not None, "the first report")
        await until(lambda: machine(worker).has_recent_exception and bool(machine(worker).folder_bytes), "the figures")

        for http in servers:
            metrics = await (await http.get("/metrics")).text()
            assert re.findall(r'undeclared_exceptions_total{.*node="(.*)"} (.*)', metrics) == [("1", "1.0")]
            (folder_bytes,) = re.findall(r"aioraft_machine_folder_bytes{.*} (.*)", metrics)
            assert float(folder_bytes) > 0
            status = await (await http.get("/status")).text()
            assert "KeyError at entry" in status
            assert "private payload" not in status + metrics
