"""examples/webhooks.py delivers each request once and in order, and keeps what it cannot deliver."""

import importlib.util
import json

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer, TestClient, TestServer

from aioraft.testing import advance
from tests import ROOT


@pytest.mark.asyncio
async def test_webhooks(tmp_path, monkeypatch):
    received, refused = [], {"a:1"}

    async def endpoint(request):
        if (key := request.headers["Idempotency-Key"]) not in refused:
            received.append((key, await request.text()))
        return web.Response(status=500 if key in refused else 200)

    async with RawTestServer(endpoint) as server:
        monkeypatch.setenv("ENDPOINTS", json.dumps(dict.fromkeys("ab", str(server.make_url("/")))))
        monkeypatch.setenv("AIORAFT_SERVE_NODE_DATA_DIR", str(tmp_path))
        # `runpy` would give it no loader. Python 3.15 warns of that when it logs the traceback of a failed delivery.
        spec = importlib.util.spec_from_file_location("webhooks", ROOT / "examples/webhooks.py")
        service = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(service)
        async with TestClient(TestServer(service.app), raise_for_status=True) as client:
            for name, key in ("a1", "a2", "a2", "b1"):
                await client.post(f"/endpoints/{name}", data=key, headers={"Idempotency-Key": key})
            await service.hooks.result("b:1")
            assert await (await client.get("/hooks/a:2")).json() == {"state": "waiting", "attempts": 0}
            while not (dead := await (await client.get("/dead-letters/0")).json()):
                await advance(service.node, 600)
            assert [(it["id"], "500" in it["error"]) for it in dead] == [("a:1", True)]
            refused.clear()
            await client.post("/hooks/a:1/retry")
            await service.hooks.result("a:1")
    assert received == [("b:1", "1"), ("a:2", "2"), ("a:1", "1")]
