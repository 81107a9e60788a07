"""The dashboard for a visitor without the token, and with it."""

from playwright.sync_api import expect

from tests.browser.shown_node import TOKEN
from tests.support.processes import DEADLINE_S

pytest_plugins = ["tests.browser.dashboards"]

SOON = {"timeout": DEADLINE_S * 1000}


def enter(page, token):
    page.get_by_label("The dashboard's token").fill(token)
    page.keyboard.press("Enter")


def test_the_token_opens_the_dashboard_of_all_members(cluster, open_page, tmp_path):
    cluster.sign_up("ann@example.org")
    expect(open_page(f"{cluster.urls[1]}/closed/").locator("body")).to_contain_text("dashboard_port=9400")

    page = open_page(f"{cluster.urls[1]}/locked/")
    enter(page, "wröng €")
    expect(page.get_by_role("alert")).to_have_text("Invalid token.", **SOON)
    assert "orders" not in page.content()
    page.screenshot(path=tmp_path / "locked.png")

    enter(page, TOKEN)
    expect(page.locator("#sign-in")).to_be_hidden(**SOON)
    expect(page.locator(".headline")).to_have_text("Healthy: 3 of 3 voters", **SOON)
    page.locator("#search").fill("sched")
    expect(page.locator("#locks tbody tr")).to_contain_text(["scheduler"], **SOON)
    page.get_by_role("button", name="customers").click()
    expect(page.locator("dialog li")).to_contain_text(["ann@example.org"], **SOON)

    cluster.kill(1)  # the node that served the page
    expect(page.locator(".headline")).to_have_text("2 of 3 voters: one more failure stops writes", **SOON)
    assert TOKEN not in page.evaluate("JSON.stringify([localStorage, sessionStorage, document.cookie, location])")
