"""The admin application, over HTTP: the same answers from aiohttp and from an ASGI server."""

from __future__ import annotations

import dataclasses
import importlib.resources
import json
import sys
import time
import types
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from typing import Any

import pytest
from aiohttp import ClientResponse, ClientSession, ClientTimeout

import aioraft
from aioraft._web import _status_history
from aioraft._web._status_history import Recorder
from aioraft.testing import TEST_CONFIG
from tests.support.driver_help import on_every_loop
from tests.support.machines import Kept, Stopping
from tests.support.processes import DEADLINE_S
from tests.support.single_nodes import alone
from tests.support.waiting import until
from tests.support.web_servers import SERVERS

pytestmark = [
    pytest.mark.parametrize("server", SERVERS),
    # uvicorn still uses a deprecated API of websockets.
    pytest.mark.filterwarnings("ignore::DeprecationWarning:websockets"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning:uvicorn"),
]

TOKEN = "a token of the test-geschützt"
DEADLINE = ClientTimeout(total=DEADLINE_S)


def opened(server: str, node: aioraft.Calls[Any], **settings: Any) -> AbstractAsyncContextManager[str]:
    return SERVERS[server](node, open_to="anywhere", **settings)


async def read_events(response: ClientResponse) -> AsyncIterator[dict[str, Any]]:
    async for line in response.content:
        if line.startswith(b"data: "):
            yield json.loads(line.removeprefix(b"data: "))


@on_every_loop
async def test_health_readiness_and_status_are_served(server: str) -> None:
    node = alone()
    async with opened(server, node) as url, ClientSession(timeout=DEADLINE) as session:
        await node.ready()
        for path, text in (("healthz", "alive\n"), ("readyz", "ready\n")):
            async with session.get(url + path) as response:
                assert (response.status, await response.text()) == (200, text)
        async with session.get(url + "status") as response:
            status = await response.json()
        fields = {field.name for field in dataclasses.fields(aioraft.Status)}
        assert set(status) == fields | {
            "cluster",
            "version",
            "trouble",
            "voters",
            "voters_connected",
            "voters_working",
            "failures_tolerated",
        }
        assert (status["role"], status["cluster"], status["trouble"]) == ("leader", "default", None)
        async with session.get(url + "nothing") as response:
            assert response.status == 404
        async with session.head(url + "events") as response:
            assert response.status == 200
        async with session.post(url + "status") as response:
            assert (response.status, response.headers["Allow"]) == (405, "GET, HEAD")


@pytest.mark.asyncio
async def test_a_node_that_has_stopped_for_good_is_not_alive(server: str) -> None:
    node = aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, state_machine=Stopping(), config=TEST_CONFIG)
    async with opened(server, node) as url, ClientSession(timeout=DEADLINE) as session:
        with pytest.raises(aioraft.FatalError):
            await node.propose(b"0")
        async with session.get(f"{url}healthz") as response:
            assert response.status == 503
            assert "no space left" not in await response.text()  # an exception's text may quote a command


@pytest.mark.asyncio
async def test_a_node_without_a_leader_is_alive_and_not_ready_and_says_why(server: str) -> None:
    leaderless = alone({1: "127.0.0.1:7401", 2: "127.0.0.1:1"})
    async with opened(server, leaderless) as url, ClientSession(timeout=DEADLINE) as session:
        async with session.get(url + "healthz") as response:
            assert response.status == 200
        async with session.get(url + "readyz") as response:
            assert response.status == 503
            assert "node 1 knows of no leader: the cluster is not formed yet" in await response.text()
        async with session.get(url + "status") as response:
            assert (await response.json())["trouble"].startswith("node 1 knows of no leader")


@pytest.mark.asyncio
async def test_events_stream_the_state_and_its_updates_and_end_with_the_application(server: str) -> None:
    node = alone()
    async with ClientSession(timeout=DEADLINE) as session:
        async with opened(server, node) as url:
            await node.ready()
            response = await session.get(url + "events")
            assert response.headers["Content-Type"].startswith("text/event-stream")
            events = read_events(response)
            first = await anext(events)
            assert first["node"]["id"] == 1
            await node.propose(b"5")
            async for event in events:
                # An event's status is read afresh, so it can be one event ahead of the recorded leaders.
                newest_leader = [one["leader"] for one in event["leaderships"][-1:]]
                if event["node"]["commit"] > first["node"]["commit"] and newest_leader == [1]:
                    break
            else:
                pytest.fail("the stream ended before it had shown the proposal and the leader")
            assert len(event["samples"]) <= 1
        assert all([event["node"]["id"] == 1 async for event in events])  # the stream ends instead of hanging
        response.close()


@pytest.mark.slow
@pytest.mark.asyncio
async def test_events_are_in_order_after_the_clock_was_set_back(server: str, monkeypatch: pytest.MonkeyPatch) -> None:
    node = alone()
    async with opened(server, node) as url, ClientSession(timeout=DEADLINE) as session:
        recorder = Recorder.of(node)
        await until(lambda: len(recorder._samples) > 1, "there are samples")
        clock = types.SimpleNamespace(**vars(time) | {"time": lambda: time.time() - 3600})
        monkeypatch.setattr(_status_history, "time", clock)
        await until(lambda: recorder._state["now"] < time.time() - 3000, "the new time is known")
        async with session.get(url + "events") as response:
            event = await anext(read_events(response))
        times = [one["at"] for one in event["samples"]]
        assert times == sorted(times)
        assert max(times[-1], event["leaderships"][-1]["at"]) <= event["now"] + 1


@pytest.mark.slow
@pytest.mark.asyncio
async def test_events_report_a_closed_node_and_a_client_that_lost_its_host(server: str) -> None:
    node = alone()
    async with (
        node,
        opened(server, aioraft.connect(node.address, config=TEST_CONFIG)) as url,
        ClientSession(timeout=DEADLINE) as session,
    ):
        async with session.get(url + "events") as response:
            async for event in read_events(response):
                if event["node"]["leader"] == 1:
                    break
            assert [peer["connected"] for peer in event["node"]["peers"]] == [True]
            recorder = Recorder.of(node)
            await until(lambda: bool(recorder._leaderships), "the leader is noted")
            await node.aclose()
            async for event in read_events(response):
                if event["node"]["leader"] is None:
                    break
            assert event["node"]["trouble"].startswith("no node serves this client: ")
            assert [peer["connected"] for peer in event["node"]["peers"]] == [False]
        await until(lambda: recorder._leaderships[-1]["leader"] is None, "the end of the leader is noted")
        recorder.end()


@pytest.mark.asyncio
async def test_events_list_the_holders_of_locks(server: str) -> None:
    node = alone()
    async with opened(server, node) as url, ClientSession(timeout=DEADLINE) as session, node.lock("invoices"):
        async with session.get(url + "events") as response:
            async for event in read_events(response):
                if event["locks"]:
                    break
        held = event["locks"][0]
        assert (held["kind"], held["name"], held["holder"]) == ("lock", "invoices", 1)


@pytest.mark.asyncio
async def test_prometheus_can_scrape_it(server: str, monkeypatch: pytest.MonkeyPatch) -> None:
    node = alone()
    async with opened(server, node) as url, ClientSession(timeout=DEADLINE) as session:
        await node.ready()
        for accepted in ("text/plain", "application/openmetrics-text; version=1.0.0"):
            async with session.get(url + "metrics", headers={"Accept": accepted}) as response:
                assert response.content_type == accepted.partition(";")[0]
                assert 'aioraft_is_leader{cluster="default",node="1"} 1.0\n' in await response.text()
        monkeypatch.delitem(sys.modules, "aioraft.prometheus")
        monkeypatch.setitem(sys.modules, "prometheus_client.metrics_core", None)  # as if it were not installed
        async with session.get(url + "metrics") as response:
            assert response.status == 501
            assert "pip install 'aioraft[prometheus]'" in await response.text()


@pytest.mark.asyncio
async def test_commands_need_the_token(server: str) -> None:
    right = {"Authorization": f"Bearer {TOKEN}"}
    async with (
        opened(server, alone()) as url,
        ClientSession(timeout=DEADLINE) as session,
        session.post(url + "snapshot", headers=right) as response,
    ):
        assert response.status == 403
        assert "token=" in await response.text()
    node = alone()
    async with opened(server, node, token=TOKEN) as url, ClientSession(timeout=DEADLINE) as session:
        await node.propose(b"5")
        wrong = ("Bearer wrong", f"Bearer {TOKEN.upper()}", TOKEN)
        for given in ({}, *({"Authorization": each} for each in wrong), {"Cookie": f"Bearer={TOKEN}"}):
            async with session.post(url + "snapshot", headers=given) as response:
                assert (response.status, response.headers["WWW-Authenticate"]) == (401, "Bearer")
        async with session.get(url + "snapshot") as response:
            assert (response.status, response.headers["Allow"]) == (405, "POST")
        assert node.status().snapshot_index == 0
        async with session.post(url + "snapshot", headers=right) as response:
            assert await response.json() == {"index": node.status().snapshot_index}
        async with session.post(url + "snapshot", headers={"Authorization": f"bearer {TOKEN}"}) as response:
            assert response.status == 200


@pytest.mark.asyncio
async def test_a_trailing_newline_of_the_token_is_ignored(server: str) -> None:
    async with (
        opened(server, alone(), token=f"{TOKEN}\n") as url,
        ClientSession(timeout=DEADLINE) as session,
        session.post(url + "leader", headers={"Authorization": f"Bearer {TOKEN}"}) as response,
    ):
        assert response.status not in (401, 403, 500)


@pytest.mark.asyncio
async def test_locks_can_be_searched_by_their_note(server: str) -> None:
    node = alone()
    async with (
        opened(server, node) as url,
        ClientSession(timeout=DEADLINE) as session,
        node.lock("invoices", note="Nightly"),
        node.election("boss"),
    ):
        for search, names in (("", ["boss", "invoices"]), ("NIGHT", ["invoices"]), ("%C3%A4%26", [])):
            async with session.get(f"{url}locks?search={search}") as response:
                found = await response.json()
            assert sorted(one["name"] for one in found["locks"]) == names
            assert (found["found"], found["held"], found["more"]) == (len(names), 2, False)


@pytest.mark.asyncio
async def test_groups_are_found_by_kind_and_name(server: str) -> None:
    node = alone()
    rooms, sums = node.groups("rooms", Kept), node.groups("sums", Kept)
    async with opened(server, node) as url, ClientSession(timeout=DEADLINE) as session:
        for groups, name in ((rooms, "lobby"), (rooms, "<b>ä&"), (sums, "lobby")):
            await groups.open(name)
        for _ in range(9):
            await sums["lobby"].propose(b"1")
        for query, names in (
            ("", ["<b>ä&", "lobby", "lobby"]),
            ("?kind=rooms&order=name", ["<b>ä&", "lobby"]),
            ("?search=%C3%A4%26", ["<b>ä&"]),
            ("?search=attic", []),
        ):
            async with session.get(f"{url}groups{query}") as response:
                found = await response.json()
            assert ([it["name"] for it in found["groups"]], found["found"]) == (names, len(names))
        async with session.get(f"{url}groups?order=rate") as response:
            [busiest, *_] = (await response.json())["groups"]
        assert (busiest["kind"], busiest["leader"], busiest["members"]) == ("sums", 1, [1])
        assert busiest["size_bytes"] == busiest["log_bytes"] + busiest["snapshot_bytes"] > 0
        async with session.get(f"{url}groups?order=age") as response:
            assert (response.status, await response.text()) == (
                400,
                "order = 'age': it must be 'name', 'size' or 'rate'\n",
            )
        async with session.get(f"{url}status") as response:
            assert (await response.json())["groups"]["known"] == 3


@pytest.mark.asyncio
async def test_a_browser_can_tell_clients_apart(server: str) -> None:
    """Client ids are above 2^53, where JavaScript rounds numbers."""
    node = alone()
    async with opened(server, node) as url, ClientSession(timeout=DEADLINE) as session:
        await node.ready()
        async with (
            aioraft.connect(node.address, config=TEST_CONFIG) as one,
            aioraft.connect(node.address, config=TEST_CONFIG) as other,
            one.lock("a"),
            other.lock("b"),
        ):
            ids = {"a": str(one.id), "b": str(other.id)}
            async with session.get(f"{url}locks") as response:
                assert {it["name"]: it["holder_text"] for it in (await response.json())["locks"]} == ids
            async with session.get(f"{url}events") as response:
                async for event in read_events(response):
                    if len(event["locks"]) == 2:
                        break
            assert {it["name"]: it["holder_text"] for it in event["locks"]} == ids
            assert {it["name"]: str(it["holder"]) for it in event["locks"]} == ids


@pytest.mark.asyncio
async def test_routes_for_members_and_leader_run_valid_requests_and_refuse_others(server: str) -> None:
    node = alone()
    async with opened(server, node, token=TOKEN) as url, ClientSession(timeout=DEADLINE) as session:
        await node.ready()

        async def ask(path: str, body: Any) -> tuple[int, Any]:
            async with session.post(url + path, json=body, headers={"Authorization": f"Bearer {TOKEN}"}) as response:
                text = await response.text()
                return response.status, json.loads(text) if response.content_type == "application/json" else text

        address = "127.0.0.1:7409"
        added = {"add": 2, "address": address, "metadata": {"zone": "a"}}
        status, answer = await ask("members", {"changes": [added]})
        assert (status, answer["ids"], answer["members"]) == (200, [2], [1, 2])
        assert node.members()[2].metadata == {"zone": "a"}
        for wrong in ({"promote": 2, "remove": 2}, {"add": 3}, {"add": "3", "address": address}, 7):
            status, answer = await ask("members", {"changes": [wrong]})
            assert (status, answer.count("\n")) == (400, 1), answer
        status, answer = await ask("leader", {"to": 2})
        assert (status, answer["outcome"]) == (409, None)
        assert "node 2" in answer["error"]
        assert (await ask("leader", {"too": 2}))[0] == 400
        assert (await ask("leader", ["x" * 70_000]))[0] == 400
        assert (await ask("leader", {"\ud800": 2}))[0] == 400  # a lone surrogate
        assert (await ask("members", {"changes": [{"remove": 2}]}))[0] == 200
        assert await ask("leader", {"to": 1}) == (200, {"leader": 1})


@pytest.mark.asyncio
async def test_a_deeply_nested_json_body_is_refused(server: str) -> None:
    node = alone()
    async with opened(server, node, token=TOKEN) as url, ClientSession(timeout=DEADLINE) as session:
        await node.ready()
        headers = {"Authorization": f"Bearer {TOKEN}"}
        async with session.post(url + "members", data=b"[" * 60_000, headers=headers) as response:
            assert (response.status, (await response.text()).count("\n")) == (400, 1)


@pytest.mark.asyncio
async def test_cors_allows_only_the_origins_of_members_and_configured_ones(server: str) -> None:
    node = alone()
    async with (
        opened(server, node, origins=["https://raft.example.org"]) as url,
        ClientSession(timeout=DEADLINE) as session,
    ):
        await node.update_member(1, metadata={"http": "http://127.0.0.1:8001/", "admin": "http://10.0.0.1:9400/raft"})

        async def allowed(origin: str) -> str | None:
            async with session.get(url + "status", headers={"Origin": origin}) as response:
                assert "Origin" in response.headers["Vary"]
                return response.headers.get("Access-Control-Allow-Origin")

        own = ("http://10.0.0.1:9400", "http://127.0.0.1:8001", "http://localhost:8001", "https://raft.example.org")
        for page in own:
            assert await allowed(page) == page
        for page in ("http://127.0.0.1:8002", "https://evil.example.org", "null"):
            assert await allowed(page) is None
        async with session.get(url) as response:
            policy = response.headers["Content-Security-Policy"]
            assert policy.endswith(f"connect-src 'self' {own[0]} {own[1]} {own[3]}")
        # Browsers ignore IPv6 addresses in a policy.
        await node.update_member(1, metadata={"http": "http://[0:0::1]:8001", "admin": "http://10.0.0.1:9400/raft"})
        for page in ("http://[::1]:8001", "http://localhost:8001"):
            assert await allowed(page) == page
        async with session.get(url) as response:
            policy = response.headers["Content-Security-Policy"]
            assert policy.endswith(f"connect-src 'self' http: {own[0]} {own[3]}")


@pytest.mark.asyncio
async def test_the_dashboard_and_its_files_are_served(server: str) -> None:
    async with opened(server, alone()) as url, ClientSession(timeout=DEADLINE) as session:
        async with session.get(url.removesuffix("/")) as response:
            assert (response.status, str(response.url)) == (200, url)
            page = await response.text()
        assert 'data-mount="/raft/"' in page
        assert all(f'"{file}"' in page for file in ("dashboard.js", "dashboard.css", "icon.svg"))
        files = {file.name for file in (importlib.resources.files("aioraft._web") / "page").iterdir()}
        for file in files - {"dashboard.html"}:  # the page's scripts import each other
            async with session.get(url + file) as response:
                assert response.status == 200, file
