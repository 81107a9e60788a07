"""Who may read the admin application."""

import httpx2
import pytest
from aiohttp import ClientSession

import aioraft.asgi
from tests.support.single_nodes import alone
from tests.support.web_servers import served_by_aiohttp

pytestmark = pytest.mark.asyncio
TOKEN = "t" * 16
FORWARDED = {"X-Forwarded-For": "127.0.0.1"}


async def get(app, path, peer, headers=None):
    """Call the application without a socket."""
    async with httpx2.AsyncClient(transport=httpx2.ASGITransport(app, client=(peer, 1))) as visitor:
        return await visitor.get(f"http://localhost:8000/{path}", headers=headers)


async def test_others_get_only_the_probes_unless_they_have_the_token():
    async with alone() as node, node.lock("ann"):
        app = aioraft.asgi.admin(node, open_to="loopback", token=TOKEN)
        for visitor in [("10.0.0.7", {}), ("", {}), ("::1", FORWARDED), ("::1", {"Host": "shop.example"})]:
            for path in ("", "status", "locks", "groups", "objects", "metrics", "events"):
                assert (await get(app, path, *visitor)).status_code == 403
            assert (await get(app, "readyz", *visitor)).text == "ready\n"
        for visitor in [("127.0.0.1", {}), ("::1", {"Host": "[::1]:80"}), ("", {"Authorization": f"Bearer {TOKEN}"})]:
            assert "ann" in (await get(app, "locks", *visitor)).text
    assert (await get(app, "readyz", "10.0.0.7")).text == "unavailable\n"
    with pytest.raises(aioraft.ConfigError, match="open_to"):
        aioraft.asgi.admin(node, open_to="local")


async def test_aiohttp_tells_local_requests_from_forwarded_ones():
    async with served_by_aiohttp(alone(), open_to="loopback") as url, ClientSession() as session:
        for headers, status in (({}, 200), (FORWARDED, 403)):
            async with session.get(url, headers=headers) as response:
                assert response.status == status


async def test_a_stranger_is_told_how_the_operator_opens_the_dashboard():
    refusal = await get(aioraft.asgi.admin(alone()), "", "127.0.0.1")
    assert refusal.status_code == 403
    assert "dashboard_port=" in refusal.text and "token=" in refusal.text


async def test_only_the_members_pages_may_send_the_token():
    async with alone() as node:
        app = aioraft.asgi.admin(node, token=TOKEN, origins=["https://one.example"])
        async with httpx2.AsyncClient(transport=httpx2.ASGITransport(app)) as browser:
            for origin, allowed in (("https://one.example", "Authorization"), ("https://other.example", None)):
                answer = await browser.options("http://two.example/events", headers={"Origin": origin})
                assert answer.headers.get("Access-Control-Allow-Headers") == allowed


PLACEHOLDERS = ['""', "''", "${STORE_TOKEN}", '"${token:-}"', "$(cat token)", "`cat token`", "$STORE_TOKEN", "%TOKEN%"]
PLACEHOLDERS += ["{{ .Values.token }}", "<a long secret>", "shop-${STORE_TOKEN}", "${STORE_TOKEN} # rotated in May"]


async def test_a_placeholder_is_no_token(caplog):
    async with alone() as node:
        for text in PLACEHOLDERS:
            caplog.clear()
            app = aioraft.asgi.admin(node, token=text)
            assert "placeholder" in caplog.text
            for sent in (text, text.strip("\"'")):
                refusal = await get(app, "locks", "127.0.0.1", {"Authorization": f"Bearer {sent}"})
                assert (refusal.status_code, "placeholder" in refusal.text) == (403, True), text
            assert (await get(app, "healthz", "127.0.0.1")).status_code == 200


@pytest.mark.parametrize(
    ("configured", "accepted"),
    [
        (f'"{TOKEN}"\r\n', [TOKEN, f'"{TOKEN}"']),
        ("$2b$12$k3Jq8sLm2Xv9Rt5Bn7Wz", ["$2b$12$k3Jq8sLm2Xv9Rt5Bn7Wz"]),
        ("$k3Jq8sLm2Xv9Rt5Bn7Wz", ["$k3Jq8sLm2Xv9Rt5Bn7Wz"]),
        ("k3Jq${8s}Lm2%X<v9>Rt5$(B", ["k3Jq${8s}Lm2%X<v9>Rt5$(B"]),
    ],
)
async def test_a_secret_may_have_quotes_and_dollars(configured, accepted):
    app = aioraft.asgi.admin(alone(), token=configured)
    for sent in accepted:
        assert (await get(app, "", "10.0.0.7", {"Authorization": f"Bearer {sent}"})).status_code == 200
    assert (await get(app, "", "10.0.0.7", {"Authorization": f"Bearer {accepted[0]}x"})).status_code == 401
