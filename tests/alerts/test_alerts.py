"""The alerts of examples/prometheus fire in a real Prometheus, each for its fault and not before: `make test-alerts`."""

from __future__ import annotations

import contextlib
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests import ROOT
from tests.support.certificates import DAY, Authority
from tests.support.disks import Disks, build_shim, preload
from tests.support.processes import reserved_addresses

DEADLINE_S = 90.0
PROGRAM = pathlib.Path(__file__).with_name("watched_node.py")
RULES = (ROOT / "examples/prometheus/aioraft.yaml").read_text()
RULES = re.sub(r"\[\d+[mh](:?)\]", r"[5s\1]", re.sub(r"for: \w+", "for: 1s", RULES)).replace("> 300", "> 8")
"""The example's rules, with shorter delays before an alert fires."""
CONFIGURATION = """\
global: {scrape_interval: 500ms, scrape_timeout: 400ms, evaluation_interval: 500ms}
rule_files: [rules.yaml]
scrape_configs:
  - job_name: aioraft
    static_configs: [{targets: %s}]
"""


class Prometheus:
    """A client of Prometheus' HTTP API."""

    def __init__(self, address: str) -> None:
        self._url = f"http://{address}/api/v1"

    def get(self, path: str) -> Any:
        with urllib.request.urlopen(f"{self._url}/{path}", timeout=5) as answer:
            return json.load(answer)["data"]

    def firing(self) -> dict[str, dict[str, str]]:
        """Return the labels of each firing alert, by alert name."""
        alerts = self.get("alerts")["alerts"]
        return {alert["labels"]["alertname"]: alert["labels"] for alert in alerts if alert["state"] == "firing"}

    def wait(self, what: str, condition: Callable[[], Any]) -> Any:
        deadline = time.monotonic() + DEADLINE_S
        while time.monotonic() < deadline:
            with contextlib.suppress(OSError):
                if found := condition():
                    return found
            time.sleep(0.2)
        raise AssertionError(f"not within {DEADLINE_S:g} s: {what}; {self.firing()}")


@pytest.fixture
def addresses() -> Iterator[list[str]]:
    with reserved_addresses(7) as reserved:
        yield list(reserved.values())


@pytest.mark.timeout(300)
def test_each_alert_fires_for_its_fault(tmp_path: pathlib.Path, addresses: list[str]) -> None:
    binary = os.environ.get("PROMETHEUS") or shutil.which("prometheus")
    assert binary is not None, "there is no prometheus on PATH: say where it is with PROMETHEUS="
    authority = Authority(tmp_path)
    members, metrics_addresses, server = dict(enumerate(addresses[:3], 1)), addresses[3:6], addresses[6]
    (tmp_path / "rules.yaml").write_text(RULES)
    (tmp_path / "prometheus.yaml").write_text(CONFIGURATION % json.dumps(metrics_addresses))
    env = os.environ | preload(build_shim(tmp_path), tmp_path)
    with contextlib.ExitStack() as stack:

        def start(*arguments: str, env: dict[str, str] | None = None) -> subprocess.Popen[str]:
            process = stack.enter_context(subprocess.Popen(arguments, stdin=subprocess.PIPE, text=True, env=env))
            stack.callback(process.kill)
            return process

        def start_node(number: int) -> subprocess.Popen[str]:
            authority.tls(str(number), life=DAY, age=DAY / 2)  # short-lived, and not yet due
            port = metrics_addresses[number - 1].rpartition(":")[2]
            return start(sys.executable, str(PROGRAM), str(number), json.dumps(members), port, str(tmp_path), env=env)

        def inject(node: subprocess.Popen[str], fault: str) -> None:
            assert node.stdin is not None
            node.stdin.write(f"{fault}\n")
            node.stdin.flush()

        nodes = {number: start_node(number) for number in members}
        start(
            binary,
            f"--config.file={tmp_path}/prometheus.yaml",
            f"--storage.tsdb.path={tmp_path}/tsdb",
            f"--web.listen-address={server}",
            "--log.level=error",
        )
        prometheus = Prometheus(server)

        def all_voters_connected() -> bool:
            found = prometheus.get("query?query=sum(aioraft_voters%7Bstate=%22connected%22%7D)")["result"]
            return [one["value"][1] for one in found] == ["9"]

        prometheus.wait("all nodes to be well", all_voters_connected)
        time.sleep(10)  # long enough for any alert to fire
        not_yet_fired = {
            "RaftJobsHaveFailed",
            "RaftBacklogGrows",
            "RaftTimerHasStopped",
            "RaftNodeIsLost",
            "RaftNodeStandsStill",
            "RaftMemberIsStalled",
            "RaftNoNodeAnswers",
            "RaftScheduleFails",
            "RaftCommandsFail",
            "RaftStateDiffers",
            "RaftGroupHasFailed",
            "RaftGroupHasNoLeader",
            "RaftDiskFillsUp",
            "RaftMemoryFillsUp",
            "RaftHistoryIsShort",
            "RaftCertificateExpires",
        }
        assert not not_yet_fired & prometheus.firing().keys()

        def expect_alert(name: str, **labels: str) -> None:
            found = prometheus.wait(name, lambda: prometheus.firing().get(name))
            assert labels.items() <= found.items()
            not_yet_fired.remove(name)
            assert not not_yet_fired & prometheus.firing().keys()

        inject(nodes[1], "fail a command")
        expect_alert("RaftCommandsFail", cluster="alerts")
        for node in nodes.values():
            inject(node, "break the schedule")
        expect_alert("RaftScheduleFails", cluster="alerts")
        inject(nodes[1], "fail a job")
        expect_alert("RaftJobsHaveFailed", object="bills")
        inject(nodes[1], "stop the worker")
        expect_alert("RaftBacklogGrows", object="mails")
        inject(nodes[1], "stop the timer")
        expect_alert("RaftTimerHasStopped", timer="report")
        for number in 1, 2:
            inject(nodes[number], "lose the history")
        time.sleep(5)  # long enough for the reports, and for it to fire
        assert "RaftHistoryIsShort" not in prometheus.firing()
        inject(nodes[3], "lose the history")
        expect_alert("RaftHistoryIsShort", cluster="alerts")
        inject(nodes[1], "break a group")
        expect_alert("RaftGroupHasFailed", cluster="alerts")
        inject(nodes[1], "fill the disk")
        expect_alert("RaftDiskFillsUp", node="1")
        inject(nodes[1], "fill the memory")
        expect_alert("RaftMemoryFillsUp", node="1")
        authority.tls("2", life=DAY / 4, age=DAY)
        expect_alert("RaftCertificateExpires", node="2")
        inject(nodes[2], "stand still")
        expect_alert("RaftNodeStandsStill", node="2")
        expect_alert("RaftMemberIsStalled", member="2")
        assert not {"RaftNodeStandsStill", "RaftMemberDoesNotCount"} & prometheus.firing().keys()
        nodes[2].kill()
        nodes[2].wait()
        not_yet_fired.remove("RaftGroupHasNoLeader")  # both fire at once
        expect_alert("RaftNodeIsLost", peer="2")
        prometheus.wait("its group to be missed", lambda: "RaftGroupHasNoLeader" in prometheus.firing())
        inject(nodes[3], "differ")
        expect_alert("RaftStateDiffers", cluster="alerts")
        Disks(tmp_path).fail("data-3", "hang 0 0 *")
        prometheus.wait("the hang", lambda: prometheus.firing().get("RaftMemberDoesNotCount", {}).get("member") == "3")
        assert prometheus.firing()["RaftMemberDoesNotCount"]["reason"] == "hung disk"
        for number in 1, 3:
            nodes[number].send_signal(signal.SIGSTOP)  # scrapes time out, as with a blocked event loop
        expect_alert("RaftNoNodeAnswers", cluster="alerts")
        assert not not_yet_fired
