"""The dashboard in headless Chromium, over real processes: `make test-browser`."""

from __future__ import annotations

import contextlib
import re
import urllib.parse
import urllib.request
from typing import TYPE_CHECKING, Any

import pytest
from playwright.sync_api import expect

import aioraft.sync
from aioraft import _cli
from tests.support.processes import DEADLINE_S

if TYPE_CHECKING:
    from tests.browser.dashboards import Cluster, OpenPage

pytest_plugins = ["tests.browser.dashboards"]

UPDATE_DEADLINE_MS = 2_000
"""The page must show a change within this time."""
DEADLINE_MS = DEADLINE_S * 1000
HEALTHY = "#nodes .health.well"
NAMES = {1: "orders-a", 2: "orders-b", 3: "orders-c"}
"""The node names that `shown_node.py` sets."""
BACKGROUND_COLOUR = "getComputedStyle(document.documentElement).backgroundColor"


def test_the_page_shows_a_killed_leader_within_two_seconds_and_outlives_its_own_node(
    cluster: Cluster, open_page: OpenPage
) -> None:
    first = cluster.leader()
    own, last = (number for number in (1, 2, 3) if number != first)
    page = open_page("about:blank")
    hosts: set[str | None] = set()
    page.on("request", lambda request: hosts.add(urllib.parse.urlsplit(request.url).hostname))
    page.goto(cluster.page(own))
    headline, detail = page.locator(".headline"), page.locator(".detail")
    expect(headline).to_have_text("Healthy: 3 of 3 voters", timeout=DEADLINE_MS)
    expect(detail).to_contain_text(f"{NAMES[first]} (node {first}) leads since", timeout=DEADLINE_MS)
    assert page.title() == "Healthy: 3 of 3 voters · orders"
    assert page.locator("#icon").get_attribute("href") == "icon-well.svg"
    expect(page.locator(HEALTHY)).to_have_count(3, timeout=DEADLINE_MS)

    cluster.kill(first)
    expect(headline).not_to_have_text("Healthy: 3 of 3 voters", timeout=UPDATE_DEADLINE_MS)
    expect(page.locator("#nodes .health.bad").first).to_be_visible(timeout=UPDATE_DEADLINE_MS)

    second = cluster.leader()
    expect(headline).to_have_text("2 of 3 voters: one more failure stops writes", timeout=DEADLINE_MS)
    expect(detail).to_contain_text(f"{NAMES[second]} (node {second}) leads", timeout=DEADLINE_MS)
    expect(page.locator("#leaderships tbody tr").first).to_contain_text(NAMES[second])
    expect(page.locator("#icon")).to_have_attribute("href", "icon-late.svg")

    cluster.kill(own)  # the node that served the page
    served = f"{NAMES[own]} (node {own}), which served this page, has not responded"
    expect(detail).to_contain_text(served, timeout=UPDATE_DEADLINE_MS)
    expect(headline).to_have_text("No writes: 1 of 3 voters up", timeout=DEADLINE_MS)
    expect(page.locator("#icon")).to_have_attribute("href", "icon-bad.svg")

    # A page opened now is served by a node without a quorum. It shows the same state, and the earlier leaders.
    late = open_page(cluster.page(last))
    expect(late.locator(".headline")).to_have_text("No writes: 1 of 3 voters up", timeout=DEADLINE_MS)
    expect(late.locator("#leaderships tbody tr")).to_have_count(2)
    expect(late.locator("#members tbody tr")).to_have_count(3)

    cluster.kill(last)
    expect(headline).to_have_text("No node is responding", timeout=UPDATE_DEADLINE_MS)
    assert hosts == {"127.0.0.1"}


@pytest.mark.parametrize("hosts", [{1: "127.0.0.1", 2: "[::1]", 3: "[::1]"}])
def test_the_page_reads_from_nodes_with_ipv6_addresses(cluster: Cluster, open_page: OpenPage) -> None:
    page = open_page(cluster.page(1))
    expect(page.locator("footer")).to_contain_text("orders-b (node 2) and orders-c (node 3)", timeout=DEADLINE_MS)


def test_the_page_shows_locks_rate_and_latency(cluster: Cluster, open_page: OpenPage) -> None:
    page = open_page(cluster.page(1))
    expect(page.locator(HEALTHY)).to_have_count(3, timeout=DEADLINE_MS)
    expect(page.locator("#locks tbody tr")).to_have_count(2, timeout=DEADLINE_MS)
    expect(page.locator("#locks tbody tr").first).to_contain_text("scheduler")
    expect(page.locator("#rate b")).to_contain_text("/s", timeout=DEADLINE_MS)
    for figure in page.locator("#latency b").all():
        expect(figure).to_contain_text("ms", timeout=DEADLINE_MS)


def test_locks_and_clients_are_found_among_many(cluster: Cluster, open_page: OpenPage) -> None:
    page = open_page(cluster.page(1))
    expect(page.locator("#locks tbody tr")).to_have_count(2, timeout=DEADLINE_MS)
    expect(page.locator("#locks-total")).to_have_text("2")
    with (
        aioraft.sync.connect(list(cluster.members.values()), cluster="orders") as client,
        contextlib.ExitStack() as held,
    ):
        for number in range(120):  # more locks than the event stream lists
            held.enter_context(client.lock(f"many/{number:03}", note="stock-taking"))
        expect(page.locator("#locks-total")).to_have_text("122", timeout=DEADLINE_MS)
        expect(page.locator("#locks tbody tr")).to_have_count(100, timeout=DEADLINE_MS)
        page.locator("#search").fill("many/119")
        expect(page.locator("#locks-total")).to_have_text("1 of 122", timeout=DEADLINE_MS)
        expect(page.locator("#locks tbody tr")).to_contain_text("many/119")
        expect(page.locator("#clients tbody tr")).to_contain_text("stock-taking")
        page.locator("#search").fill("STOCK")
        expect(page.locator("#locks-total")).to_have_text("120 of 122", timeout=DEADLINE_MS)
        expect(page.locator("#clients-total")).to_have_text("1 known to the cluster")


def test_groups_are_listed_once_there_are_some(cluster: Cluster, open_page: OpenPage) -> None:
    page = open_page(cluster.page(1))
    expect(page.locator(HEALTHY)).to_have_count(3, timeout=DEADLINE_MS)
    expect(page.locator("#groups")).to_be_hidden()
    for name in ("ann", "bob", "<b>eve", *["bob"] * 30):
        order = urllib.request.Request(f"{cluster.urls[1]}/carts/{urllib.parse.quote(name)}", method="POST")
        with urllib.request.urlopen(order, timeout=DEADLINE_S) as answer:
            assert answer.status == 200
    rows = page.locator("#groups tbody tr")
    expect(page.locator("#groups .total")).to_have_text("3", timeout=DEADLINE_MS)
    expect(rows.first).to_contain_text("bob", timeout=DEADLINE_MS)  # the busiest
    for row in rows.all():  # each group has one replica, which is its leader
        expect(row).to_contain_text("orders-", timeout=DEADLINE_MS)
    page.locator("#groups").get_by_text("By name").click()
    expect(rows.first).to_contain_text("<b>eve", timeout=DEADLINE_MS)
    page.get_by_label("Find a group").fill("nn")
    expect(rows).to_have_count(1, timeout=DEADLINE_MS)
    expect(rows).to_contain_text("ann")


def test_hidden_tabs_free_their_connections(cluster: Cluster, open_page: OpenPage) -> None:
    """A browser opens at most six connections to one address, and each event stream occupies one."""
    first = open_page(cluster.page(1))
    for _ in range(7):
        expect(first.locator(HEALTHY)).to_have_count(3, timeout=DEADLINE_MS)
        first.evaluate(HIDE_TAB)
        tab = first.context.new_page()
        tab.goto(cluster.page(1), timeout=DEADLINE_MS)
        last, first = first, tab
    expect(first.locator(HEALTHY)).to_have_count(3, timeout=DEADLINE_MS)
    cluster.kill(2)
    cluster.kill(3)
    # A hidden tab still updates its title.
    expect(last).to_have_title(re.compile("^No writes"), timeout=DEADLINE_MS)


HIDE_TAB = """() => {
  Object.defineProperty(document, "hidden", { get: () => true });
  document.dispatchEvent(new Event("visibilitychange"));
}"""


def test_an_old_latency_is_not_shown_as_a_new_one(cluster: Cluster, open_page: OpenPage) -> None:
    page = open_page(cluster.page(1))
    expect(page.locator("#latency b").first).to_contain_text("ms", timeout=DEADLINE_MS)
    cluster.kill(2)
    cluster.kill(3)
    expect(page.locator("#latency b").first).to_have_text("\N{EN DASH}", timeout=DEADLINE_MS)


def test_a_pending_membership_change_is_shown(cluster: Cluster, open_page: OpenPage) -> None:
    page = open_page(cluster.page(1))
    expect(page.locator(HEALTHY)).to_have_count(3, timeout=DEADLINE_MS)
    expect(page.locator("#changes")).to_have_text("")
    node = ",".join(cluster.members.values())
    status = _cli.main(["add", "127.0.0.1:1", "--id", "4", "--node", node, "--cluster", "orders"])
    assert status == 0
    expect(page.locator("#changes")).to_have_text(
        "In progress: node 4 was added, and has not joined", timeout=DEADLINE_MS
    )


def test_a_failover_causes_no_layout_shift(cluster: Cluster, open_page: OpenPage) -> None:
    page = open_page(cluster.page(1))
    expect(page.locator("#locks tbody tr")).to_have_count(2, timeout=DEADLINE_MS)
    # The locks of a killed node leave the table, which shifts the layout. So choose a leader that holds no lock.
    held = page.locator("#locks tbody").inner_text()
    leader = next(number for number, name in NAMES.items() if name not in held)
    node = ",".join(cluster.members.values())
    assert _cli.main(["transfer", str(leader), "--node", node, "--cluster", "orders"]) == 0
    page.add_init_script(
        "shifts = [];"
        "new PerformanceObserver((seen) => shifts.push(...seen.getEntries().map((one) => ["
        "  one.value, ...one.sources.map(({ node }) => node?.id || node?.className || node?.nodeName)])))"
        ".observe({ type: 'layout-shift', buffered: true });"
    )
    page.goto(cluster.page(leader % 3 + 1))
    expect(page.locator(HEALTHY)).to_have_count(3, timeout=DEADLINE_MS)
    cluster.kill(leader)
    expect(page.locator(".detail")).to_contain_text(f"(node {cluster.leader()}) leads", timeout=DEADLINE_MS)
    page.wait_for_timeout(1_000)  # wait for late layout shifts
    shifts: list[Any] = page.evaluate("shifts")
    assert shifts == []


def test_colours_follow_the_system_unless_chosen(cluster: Cluster, open_page: OpenPage) -> None:
    page = open_page(cluster.page(1), color_scheme="dark")
    dark = page.evaluate(BACKGROUND_COLOUR)
    page.emulate_media(color_scheme="light")
    assert page.evaluate(BACKGROUND_COLOUR) != dark
    page.keyboard.press("Tab")
    page.keyboard.press("ArrowRight")
    page.keyboard.press("ArrowRight")  # automatic, light, dark
    assert page.evaluate(BACKGROUND_COLOUR) == dark
    page.reload()
    page.wait_for_function(f"{BACKGROUND_COLOUR} === '{dark}'", timeout=DEADLINE_MS)


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_every_text_has_enough_contrast(cluster: Cluster, open_page: OpenPage, scheme: str) -> None:
    """WCAG 2.2, AA: a contrast of 4.5 to 1 for all text, also when the page shows a failure."""
    page = open_page(cluster.page(1), color_scheme=scheme)
    expect(page.locator(HEALTHY)).to_have_count(3, timeout=DEADLINE_MS)
    assert page.evaluate(LOW_CONTRAST_TEXTS) == []
    cluster.kill(2)
    cluster.kill(3)
    expect(page.locator("#verdict .bad .headline")).to_contain_text("No writes", timeout=DEADLINE_MS)
    assert page.evaluate(LOW_CONTRAST_TEXTS) == []


LOW_CONTRAST_TEXTS = """() => {
  const canvas = document.createElement("canvas").getContext("2d", { willReadFrequently: true });
  const luminance = (colour) => {
    canvas.fillStyle = colour;
    canvas.fillRect(0, 0, 1, 1);
    const [red, green, blue] = [...canvas.getImageData(0, 0, 1, 1).data].map((value) => {
      const part = value / 255;
      return part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4;
    });
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
  };
  const behind = (element) => {
    for (let one = element; one; one = one.parentElement) {
      const { backgroundColor } = getComputedStyle(one);
      if (!/, 0\\)$|^transparent$/.test(backgroundColor)) return backgroundColor;
    }
  };
  const found = new Set();
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  while (walker.nextNode()) {
    const element = walker.currentNode.parentElement;
    if (!walker.currentNode.data.trim() || !element.getClientRects().length) continue;
    const style = getComputedStyle(element);
    const ink = element.namespaceURI.endsWith("svg") ? style.fill : style.color;
    const [light, dark] = [luminance(ink), luminance(behind(element))].sort((one, other) => other - one);
    const contrast = (light + 0.05) / (dark + 0.05);
    if (contrast < 4.5) found.add(`${contrast.toFixed(2)}: ${walker.currentNode.data.trim()}`);
  }
  return [...found];
}"""
"""A script that returns the texts with too little contrast to their background."""


CUT_OFF_NUMBERS = """async () => {
  const { fill } = await import("./tables.js");
  const index = "1,895,123,456,789", term = "31,012,345";
  fill(document.querySelector("#nodes"), [["orders-a", "follower", "healthy", "12,345,678", index, index, term]]);
  fill(document.querySelector("#leaderships"), [["12:00:00", "orders-a", "59\u00a0min\u00a059\u00a0s", term]]);
  const cells = [...document.querySelectorAll("#nodes td.number, #leaderships td.number")];
  const isWrapped = (cell) => {
    const range = document.createRange();
    range.selectNodeContents(cell);
    return range.getClientRects().length > 1;
  };
  const isCut = (cell) => cell.scrollWidth > cell.clientWidth || (innerWidth > 1000 && isWrapped(cell));
  return [cells.length, cells.filter(isCut).map((cell) => cell.textContent)];
}"""


def test_long_numbers_are_shown_whole(cluster: Cluster, open_page: OpenPage) -> None:
    """A restored cluster has such indexes and terms."""
    for width in (1120, 800, 390):
        page = open_page(cluster.page(1), viewport={"width": width, "height": 800})
        expect(page.locator(HEALTHY)).to_have_count(3, timeout=DEADLINE_MS)
        assert page.evaluate(CUT_OFF_NUMBERS) == [6, []], width
