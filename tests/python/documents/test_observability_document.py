"""The monitoring and troubleshooting pages: their programs work, and the names and messages in their tables exist."""

from __future__ import annotations

import asyncio
import re
import urllib.request
from typing import Any

import prometheus_client
import pytest
import yaml

from aioraft.testing import Cluster
from tests import ROOT
from tests.support.documents import blocks, text_of
from tests.support.machines import Adder
from tests.support.metrics import check_query, series
from tests.support.processes import reserved_addresses

DOCUMENT = "docs/operations/monitoring.md"
TROUBLESHOOTING = "docs/operations/troubleshooting.md"
WATCH, SHOW, _, _ = blocks(DOCUMENT, "python")  # test_logging.py runs the others


def run(program: str) -> dict[str, Any]:
    shown: dict[str, Any] = {"__name__": __name__}
    exec(compile(program, DOCUMENT, "exec", dont_inherit=True), shown)
    return shown


@pytest.mark.asyncio
async def test_watching_a_node(capsys: pytest.CaptureFixture[str]) -> None:
    async with Cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        await node.ready()
        watching = asyncio.create_task(run(WATCH)["watch"](node, 0.2))
        await asyncio.sleep(0)  # let `watch` take its first sample
        await node.propose(b"1")
        said = ""
        while not said:
            await asyncio.sleep(0.01)
            said = capsys.readouterr().out
        assert re.search(r"\d+ proposals/s, 99 % within 0\.\d+ s", said)
        watching.cancel()


@pytest.mark.asyncio
async def test_exporting_metrics_to_prometheus(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(prometheus_client, "REGISTRY", prometheus_client.CollectorRegistry(auto_describe=True))
    servers: list[Any] = []

    def start(port: int) -> None:
        servers.append(prometheus_client.exposition.start_http_server(port, registry=prometheus_client.REGISTRY))

    monkeypatch.setattr(prometheus_client, "start_http_server", start)
    async with Cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        await node.propose(b"1")
        with reserved_addresses(1) as addresses:
            port = int(addresses[1].rsplit(":", 1)[1])
            run(SHOW)["show"](node, port=port)
        page = await asyncio.to_thread(lambda: urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics").read())
        assert b'aioraft_proposals_total{cluster="aioraft.testing",node="1",outcome="applied"} 1.0' in page
    for server, thread in servers:
        server.shutdown()
        server.server_close()
        thread.join()


def test_every_alert_uses_series_that_exist() -> None:
    (group,) = yaml.safe_load((ROOT / "examples/prometheus/aioraft.yaml").read_text())["groups"]
    assert len(group["rules"]) >= 8
    for rule in group["rules"]:
        check_query(rule["alert"], rule["expr"], "")


@pytest.mark.asyncio
async def test_every_series_and_every_limit_has_its_row() -> None:
    table = text_of(f"{DOCUMENT}#prometheus-metrics")
    documented = {name.partition("{")[0] for name in re.findall(r"`(aioraft_\w+(?:\{[\w,]+\})?)`", table)}
    known = {name for name in series() if not name.endswith(("_count", "_sum"))}
    assert documented == {name.removesuffix("_bucket") for name in known}
    rows = "".join(re.findall(r"^\| (`.*?) \|", text_of("docs/reference/guarantees.md#limits"), re.MULTILINE))
    async with Cluster(1, Adder) as cluster:
        assert set(re.findall(r"`(\w+)`", rows)) == set(cluster.nodes[0].metrics().limits)


def test_troubleshooting_covers_exactly_the_provided_alerts() -> None:
    (group,) = yaml.safe_load((ROOT / "examples/prometheus/aioraft.yaml").read_text())["groups"]
    documented = set(re.findall(r"`(Raft\w+)`", text_of(TROUBLESHOOTING)))
    assert documented == {rule["alert"] for rule in group["rules"]}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("document", "quote"), [(f"{DOCUMENT}#investigating-an-incident", "`"), (TROUBLESHOOTING, '"')]
)
def test_quoted_messages_exist_in_the_source(document: str, quote: str) -> None:
    paths = [*ROOT.glob("src/**/*.rs"), *ROOT.glob("python/**/*.py")]
    source = "".join(path.read_text(encoding="utf-8") for path in paths)
    # Join string literals that span lines: Rust uses a backslash, and Python uses adjacent literals.
    source = re.sub(r'\\\n\s*|"\n\s*f?"', "", source)

    first_cells = re.findall(r"^\| (.*?) \|", text_of(document), re.MULTILINE)
    fragments = re.findall(f"{quote}(.+?){quote}", "\n".join(first_cells))
    assert len(fragments) >= 8
    missing = [fragment for fragment in fragments if re.sub(r"node \d", "node {peer}", fragment) not in source]
    assert not missing
