"""The application's data in the dashboard. Screenshots are left in each test's folder."""

import pytest
from playwright.sync_api import expect

from tests.browser.shown_node import TOKEN
from tests.support.processes import DEADLINE_S

pytest_plugins = ["tests.browser.dashboards"]

MARKUP = "<img src=x onerror=alert(1)>" + "w" * 80
SOON = {"timeout": DEADLINE_S * 1000}


def enter(page, token):
    page.get_by_label("The admin token").fill(token)
    page.keyboard.press("Enter")


def assert_fits(page, picture):
    page.screenshot(path=picture, full_page=not page.locator("dialog").is_visible())
    for element in ("html", "dialog"):
        assert page.locator(element).evaluate("it => it.scrollWidth <= it.clientWidth")


@pytest.mark.parametrize("width", [1120, 360])
def test_reading_values_and_retrying_a_job(cluster, open_page, tmp_path, width):
    cluster.sign_up(*(f"c{number:02}@example.org" for number in range(30)), MARKUP, "long@" + "x" * 10_000)
    page = open_page(cluster.page(1), viewport={"width": width, "height": 740})
    dialog, rows = page.locator("dialog"), page.locator("dialog li")
    expect(page.locator("#objects tbody tr").first).to_contain_text("customersDict32", **SOON)
    expect(page.locator("#timers .well")).to_contain_text("waits on", **SOON)
    page.get_by_role("button", name="customers").click()
    enter(page, "wröng €")
    expect(dialog).to_contain_text("Invalid token", **SOON)
    expect(rows).to_have_count(0)
    enter(page, TOKEN)
    expect(rows).to_have_count(25, **SOON)
    for shown in (MARKUP, str(2**60 + 30), '"password": "**********"'):
        expect(rows.first).to_contain_text(shown)
    expect(dialog.locator("img")).to_have_count(0)
    assert_fits(page, tmp_path / "values.png")
    dialog.get_by_text("Next").click()
    expect(rows).to_have_count(7, **SOON)
    dialog.get_by_text("Show the value").click()
    expect(rows.last).to_contain_text("x" * 10_000, **SOON)
    dialog.get_by_text("Previous").click()
    expect(rows).to_have_count(25, **SOON)
    page.get_by_label("Key prefix").fill("c1")
    expect(rows).to_have_count(10, **SOON)
    dialog.get_by_text("Close").click()

    expect(page.locator("#verdict .headline")).to_have_text("3 of 3 voters, and 1 job has failed", **SOON)
    page.locator("#queues td button").click()
    expect(dialog.locator(".error")).to_contain_text(f"{MARKUP} is no address", **SOON)
    assert_fits(page, tmp_path / "failed.png")
    cluster.sign_up("postmaster@example.org")
    dialog.get_by_text("Retry").click()
    expect(dialog).to_contain_text("is back in the queue", **SOON)
    expect(page.locator("#queues tbody td")).to_have_text(["mails", *"0000\N{EN DASH}"], **SOON)
    expect(page.locator("#verdict .headline")).to_have_text("Healthy: 3 of 3 voters", **SOON)
    assert TOKEN not in page.evaluate("JSON.stringify([localStorage, sessionStorage, document.cookie, location])")


def test_a_deployment_and_its_rollback(cluster, open_page, tmp_path):
    cluster.sign_up("ann")
    page = open_page(cluster.page(3))
    expect(page.locator("#objects tbody tr")).to_have_count(3, **SOON)
    expect(page.locator("#objects td button")).to_have_count(0)  # this node shows no values
    expect(page.locator("#builds")).to_be_hidden()
    cluster.kill(2)
    cluster.restart(2, "next")
    members = ["orders-a (node 1) and orders-c (node 3)", "orders-b (node 2)"]
    expect(page.locator("#builds td:nth-child(2)")).to_have_text(members, **SOON)
    expect(page.locator("#waiting")).to_contain_text("audit.begin at orders-b", **SOON)
    expect(page.locator("#waiting")).to_contain_text("node 1 and node 3")
    for width in (1120, 360):
        page.set_viewport_size({"width": width, "height": 740})
        page.wait_for_function("() => document.documentElement.scrollWidth === innerWidth")
        assert_fits(page, tmp_path / f"{width}.png")
    cluster.kill(2)
    cluster.restart(2)
    cluster.kill(3)  # the page goes on without its own node
    for section in ("#builds", "#waiting"):
        expect(page.locator(section)).to_be_hidden(**SOON)
