"""Takes the pictures of the dashboard that README and the documents show."""

from __future__ import annotations

import io
import pathlib
from typing import TYPE_CHECKING

import pytest
from PIL import Image
from playwright.sync_api import expect

from tests.browser.shown_node import TOKEN
from tests.support.processes import DEADLINE_S

if TYPE_CHECKING:
    from tests.browser.dashboards import Cluster, OpenPage

pytest_plugins = ["tests.browser.dashboards"]

DOCS = pathlib.Path(__file__).parents[2] / "docs"
PICTURES = {"dashboard": (1120, "light"), "dashboard-dark": (1120, "dark"), "dashboard-narrow": (390, "light")}
"""Each picture's width in CSS pixels, and its colour scheme."""
PLOT_WAIT_MS = 28_000
"""The time to wait before the leader is killed, and again afterwards. The plots show one minute."""
BYTES_MAX = 500_000


@pytest.mark.timeout(200)
def test_the_pictures(cluster: Cluster, open_page: OpenPage) -> None:
    cluster.sign_up(*(f"{number}@example.org" for number in range(240)), "ann.example.org", "Bob Miller")
    # Open all pages first: opening one takes CPU time from the nodes, and the plots would show that.
    pages = {
        name: open_page(
            cluster.page(1), viewport={"width": width, "height": 800}, color_scheme=scheme, device_scale_factor=2
        )
        for name, (width, scheme) in PICTURES.items()
    }
    page = pages["dashboard"]
    page.wait_for_timeout(PLOT_WAIT_MS)
    leader = cluster.leader()
    cluster.kill(leader)
    cluster.leader()
    cluster.restart(leader)
    page.wait_for_timeout(PLOT_WAIT_MS)
    for name, page in pages.items():
        expect(page.locator("#nodes .health.well")).to_have_count(3, timeout=DEADLINE_S * 1000)
        assert page.evaluate("document.documentElement.scrollWidth") == PICTURES[name][0]
        picture = Image.open(io.BytesIO(page.screenshot(full_page=True))).convert("RGB")
        picture = picture.crop((0, 0, picture.width, picture.height - 2))  # a page's last row may be partial
        picture.quantize(256, dither=Image.Dither.NONE).save(DOCS / f"{name}.png", optimize=True)
    page = pages["dashboard"]
    page.locator("#queues td button").click()
    page.get_by_label("The admin token").fill(TOKEN)
    page.keyboard.press("Enter")
    expect(page.locator("dialog li")).to_have_count(2)
    picture = Image.open(io.BytesIO(page.locator("dialog").screenshot())).convert("RGB")
    picture.quantize(256, dither=Image.Dither.NONE).save(DOCS / "dashboard-failed.png", optimize=True)
    assert sum((DOCS / f"{name}.png").stat().st_size for name in PICTURES) < BYTES_MAX
