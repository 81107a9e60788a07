"""The dashboard's "State machine" panel, and how it shows a stalled member."""

from __future__ import annotations

import json
import pathlib
import re
import urllib.request
from typing import TYPE_CHECKING

import pytest
from playwright.sync_api import expect

from tests.support.processes import DEADLINE_S

if TYPE_CHECKING:
    from tests.browser.dashboards import Cluster, OpenPage

pytest_plugins = ["tests.browser.dashboards"]

DEADLINE_MS = DEADLINE_S * 1000
HEALTHY = "Healthy: 3 of 3 voters"


@pytest.fixture
def program() -> pathlib.Path:
    return pathlib.Path(__file__).with_name("machine_node.py")


def propose(cluster: Cluster, number: int, command: bytes) -> None:
    urllib.request.urlopen(f"{cluster.urls[number]}/commands", command, timeout=DEADLINE_S).close()


def test_the_panel_shows_a_deployment_exceptions_and_a_failing_schedule(
    cluster: Cluster, open_page: OpenPage, tmp_path: pathlib.Path
) -> None:
    page = open_page(cluster.page(1))
    headline, panel = page.locator(".headline"), page.locator("#machine")
    versions, folders, exceptions, last = (panel.locator(f"td:nth-child({column})") for column in range(2, 6))
    expect(headline).to_have_text(HEALTHY, timeout=DEADLINE_MS)
    expect(folders).to_contain_text(["KiB"] * 3, timeout=DEADLINE_MS)
    expect(panel).to_be_visible()
    expect(exceptions).to_have_text(["0"] * 3)

    cluster.kill(3)
    cluster.restart(3, "next")
    expect(headline).to_have_text("3 of 3 voters, and a deployment is incomplete", timeout=DEADLINE_MS)
    expect(versions).to_have_text(["1", "1", "2"])
    expect(panel.locator("h2")).to_contain_text("version 1")

    propose(cluster, 1, b"fail with a private payload")
    expect(headline).to_have_text("3 of 3 voters, and a command has failed", timeout=DEADLINE_MS)
    expect(exceptions).to_have_text(["1"] * 3, timeout=DEADLINE_MS)
    expect(last).to_contain_text(["KeyError at entry"] * 3)

    (tmp_path / "break-schedule").touch()
    propose(cluster, 1, b"note")
    expect(headline).to_have_text("3 of 3 voters, and the schedule is failing", timeout=DEADLINE_MS)
    expect(page.locator("#schedule")).to_contain_text("RuntimeError")
    assert "private payload" not in page.content()
    for width in (1120, 800, 390):
        page.set_viewport_size({"width": width, "height": 800})
        page.wait_for_function(f"() => document.documentElement.scrollWidth === {width}", timeout=DEADLINE_MS)

    (tmp_path / "break-schedule").unlink()
    expect(page.locator("#schedule")).to_be_empty(timeout=DEADLINE_MS)


def test_the_page_of_a_stalled_leader_says_what_it_is_running(
    cluster: Cluster, open_page: OpenPage, tmp_path: pathlib.Path
) -> None:
    stalled = cluster.leader()
    page = open_page(cluster.page(stalled))
    expect(page.locator("#nodes .health")).to_have_text(["healthy"] * 3, timeout=DEADLINE_MS)

    (tmp_path / f"stall-{stalled}").touch()
    propose(cluster, stalled % 3 + 1, b"note")
    headline = page.locator("#verdict .bad .headline")
    expect(headline).to_have_text(f"2 of 3 voters, and node {stalled} is stalled", timeout=DEADLINE_MS)
    running = re.compile(r"stalled in entry \d+")
    expect(page.locator(".detail")).to_contain_text(running)
    expect(page.locator("#nodes .health").nth(stalled - 1)).to_contain_text(running)

    (tmp_path / f"stall-{stalled}").unlink()
    expect(page.locator(".headline")).to_have_text(HEALTHY, timeout=DEADLINE_MS)


REPLAY_STATE = """
globalThis.EventSource = class {
  constructor(url) {
    if (url === "events") setInterval(() => this.onmessage({ data: JSON.stringify(state) }), 100);
  }
  close() {}
};
"""
"""A script that replaces the event streams: the page's own node sends the global `state`, and the others nothing."""


def test_names_stay_text_and_the_panel_needs_a_state_machine(cluster: Cluster, open_page: OpenPage) -> None:
    url = cluster.page(cluster.leader())
    with urllib.request.urlopen(f"{url}events", timeout=DEADLINE_S) as events:
        states = (json.loads(line.removeprefix(b"data: ")) for line in events if line.startswith(b"data: "))
        state = next(state for state in states if state["node"].get("machine") and state["node"]["leader"])
    text = 'entry 7 of group "carts/<i>eve</i>"'
    state["node"]["machine"].update(last_exception=text, schedule_trouble=text)
    state["node"]["machine"]["migrations"] = {"latest": text, "running": text}
    state["node"]["peers"][0].update(connected=True, impairment="stalled", stall=text)
    page = open_page("about:blank")
    page.add_init_script(f"globalThis.state = {json.dumps(state)};{REPLAY_STATE}")
    page.goto(url)
    for selector in (".detail", "#nodes", "#schedule", "#machine table", "#latest-migration", "#pending-migration"):
        expect(page.locator(selector)).to_contain_text(text, timeout=DEADLINE_MS)
    expect(page.locator("#machine")).to_be_visible()
    for width in (1120, 800, 390):
        page.set_viewport_size({"width": width, "height": 800})
        assert page.locator("#nodes .health.bad").first.evaluate("cell => cell.scrollWidth <= cell.clientWidth")

    page.evaluate("delete state.node.machine")
    expect(page.locator("#machine")).to_be_hidden()
