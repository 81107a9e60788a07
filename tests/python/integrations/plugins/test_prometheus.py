"""aioraft.prometheus, and the Grafana dashboard that is made for it."""

from __future__ import annotations

import asyncio
import json
import pathlib
import re
from collections.abc import Iterator
from typing import Any

import prometheus_client
import pytest

import aioraft
from aioraft.prometheus import RaftCollector
from aioraft.testing import Cluster
from tests.support.certificates import DAY, Authority
from tests.support.machines import Adder
from tests.support.metrics import check_query, scrape, series
from tests.support.tls_nodes import nodes
from tests.support.waiting import until

DASHBOARD = pathlib.Path(__file__).parents[4] / "examples/grafana/aioraft.json"


@pytest.mark.slow
@pytest.mark.asyncio
async def test_several_nodes_and_clients_of_one_process_from_another_thread() -> None:
    registry = prometheus_client.CollectorRegistry(auto_describe=True)
    async with Cluster(3, Adder) as cluster:
        leader = await cluster.leader()
        client = cluster.connect()
        registry.register(RaftCollector(*cluster.nodes, client))
        async with client:
            await leader.propose_many([b"1"] * 10)
            await client.propose(b"1")
            # A client's commands are also counted by the node that proposes them.
            await until(
                lambda: sum(it.metrics().proposals.applied for it in cluster.nodes) == 11, "the client's to count"
            )
            figures = await asyncio.to_thread(scrape, registry)
            node = str(leader.id)
            counts = {id: figures["aioraft_proposals_total", id, "applied"] for id in ("1", "2", "3")}
            assert sum(counts.values()) == 11
            assert counts[node] >= 10
            assert figures["aioraft_proposals_total", "client", "applied"] == 1
            assert figures["aioraft_proposal_duration_seconds_count", node, ""] == counts[node]
            assert figures["aioraft_proposal_duration_seconds_bucket", node, "+Inf"] == counts[node]
            assert {node for name, node, _ in figures if name == "aioraft_failures_tolerated"} == {"1", "2", "3"}
            assert figures["aioraft_is_leader", node, ""] == 1
            assert sum(value for (name, _, _), value in figures.items() if name == "aioraft_is_leader") == 1
            assert {node for name, node, _ in figures if name == "aioraft_up"} == {"1", "2", "3", "client"}
        with pytest.raises(ValueError, match="Duplicated"):
            registry.register(RaftCollector(leader))
    figures = await asyncio.to_thread(scrape, registry)
    assert {value for (name, _, _), value in figures.items() if name == "aioraft_up"} == {0}
    assert figures["aioraft_proposals_total", node, "applied"] == counts[node]


def test_an_unstarted_node_has_no_samples() -> None:
    registry = prometheus_client.CollectorRegistry(auto_describe=True)
    members = {1: "127.0.0.1:7400"}
    registry.register(RaftCollector(aioraft.Node(id=1, members=members, data_dir=None, state_machine=Adder())))
    assert scrape(registry) == {}


@pytest.mark.parametrize(
    ("lifetime_days", "used", "warning"), [(1, 0.67, 0), (1, 0.71, 1), (90, 0.67, 0), (90, 0.71, 1)]
)
@pytest.mark.asyncio
async def test_the_certificate_warning_begins_in_the_last_30_percent_of_the_lifetime(
    tmp_path: pathlib.Path, lifetime_days: int, used: float, warning: int
) -> None:
    lifetime = lifetime_days * DAY
    tls = Authority(tmp_path).tls("node", age=used * lifetime, life=(1 - used) * lifetime)
    async with nodes({1: tls}) as (node,):
        await node.ready()
        assert certificate_warnings(node) == [warning]


@pytest.mark.virtual
@pytest.mark.asyncio
async def test_a_node_without_tls_has_no_certificate_warning() -> None:
    async with Cluster(1, Adder) as cluster:
        assert certificate_warnings(await cluster.leader()) == []


def certificate_warnings(node: aioraft.Node[Any]) -> list[float]:
    (family,) = (family for family in RaftCollector(node).collect() if family.name == "aioraft_certificates_warning")
    return [sample.value for sample in family.samples]


def test_names_follow_the_conventions_of_prometheus() -> None:
    for family in RaftCollector().describe():
        assert re.fullmatch(r"aioraft_[a-z]+(_[a-z]+)*", family.name)
        assert family.documentation.endswith(".")
        if family.type == "histogram":
            assert family.name.endswith("_seconds")
        assert not family.name.endswith("_total"), "the library adds it to counters"


# The dashboard


def queries(panels: list[Any]) -> Iterator[tuple[str, str, str]]:
    """The title, the expression and the legend of every query."""
    for panel in panels:
        yield from queries(panel.get("panels", []))
        for target in panel.get("targets", []):
            yield panel["title"], target["expr"], target["legendFormat"]


def test_every_query_of_the_dashboard_uses_existing_series() -> None:
    known, used = series(), set[str]()
    board = json.loads(DASHBOARD.read_text())
    for title, expression, legend in queries(board["panels"]):
        used |= check_query(title, expression, legend)
    for variable in board["templating"]["list"]:
        for name, label in re.findall(r"label_values\((aioraft_\w+).*, (\w+)\)", str(variable.get("query", ""))):
            assert label in known[name]
    unseen = {name.removesuffix("_bucket") for name in known if not name.endswith(("_count", "_sum"))}
    unseen -= {name.removesuffix("_bucket") for name in used}
    assert unseen == {"aioraft_term", "aioraft_applied_index", "aioraft_peer_connected"}, "on no panel"


def test_every_range_of_the_dashboard_holds_several_samples_at_one_scrape_a_minute() -> None:
    """Grafana's `$__rate_interval` is at least four times a query's `interval`, or else one minute by default."""
    targets = [target for panel in json.loads(DASHBOARD.read_text())["panels"] for target in panel.get("targets", [])]
    ranges = {
        (window, target.get("interval")) for target in targets for window in re.findall(r"\[(.*?)\]", target["expr"])
    }
    assert ranges == {("$__rate_interval", "1m"), ("1h", None)}
