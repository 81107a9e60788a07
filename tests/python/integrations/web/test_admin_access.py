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


@pytest.mark.parametrize("stranger", [("10.0.0.7", FORWARDED), ("11.0.0.7", {})])
@pytest.mark.parametrize(("open_to", "warnings"), [(None, 1), ("anywhere", 0)])
async def test_an_unprotected_dashboard_warns_once(stranger, open_to, warnings, caplog):
    app = aioraft.asgi.admin(alone(), open_to=open_to)
    await get(app, "", "10.0.0.7")
    await get(app, "healthz", *stranger)
    assert "every visitor" not in caplog.text
    assert [(await get(app, "", *stranger)).status_code for _ in range(2)] == [200, 200]
    assert caplog.text.count("every visitor") == warnings
