"""A web server that gets SIGTERM first reports that it is not ready, then transfers leadership, and then closes."""

from __future__ import annotations

import asyncio
import contextlib
import json
import pathlib
import signal
import subprocess
import sys
from typing import Any

import pytest
from aiohttp import ClientError, ClientPayloadError, ClientSession, ClientTimeout, web

import aioraft
import aioraft.aiohttp
import aioraft.asgi
from aioraft._web import _aiohttp_proxy
from aioraft.testing import TEST_CONFIG
from tests.support import PROGRAMS
from tests.support.leaders import STEADY
from tests.support.machines import Adder
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.waiting import until
from tests.support.web_servers import running

pytestmark = pytest.mark.processes

PROGRAM = PROGRAMS / "leaving_node.py"


@pytest.mark.slow
@pytest.mark.once_each("server")
@pytest.mark.asyncio
@pytest.mark.parametrize("kind", ["asyncio", "uvloop"])
@pytest.mark.parametrize("server", ["aiohttp", "uvicorn"])
async def test_a_leader_hands_over_while_requests_are_answered(server: str, kind: str, tmp_path: pathlib.Path) -> None:
    async with contextlib.AsyncExitStack() as stack:
        members = stack.enter_context(reserved_addresses(3))
        others = [
            aioraft.Node(id=number, members=members, data_dir=None, state_machine=Adder(), config=STEADY)
            for number in (2, 3)
        ]
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, str(PROGRAM), server, kind, "1", json.dumps(members), str(tmp_path)),
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        stack.callback(kill, process)
        for node in others:
            await stack.enter_async_context(node)
        session = await stack.enter_async_context(ClientSession(timeout=ClientTimeout(total=DEADLINE_S)))
        async with asyncio.timeout(DEADLINE_S):
            assert process.stdout is not None
            url = f"http://127.0.0.1:{int(await process.stdout.readline())}/raft"
            leader = (await others[0].wait_for_leader()).leader
            if leader != 1:
                await others[(leader or 2) - 2].transfer_leader(1)
            events = await session.get(f"{url}/events")  # an open stream must not block the shutdown

            process.send_signal(signal.SIGTERM)
            seen: list[tuple[int, str]] = []
            with contextlib.suppress(ClientError):
                while True:
                    seen.append(await readiness_and_role(session, url))
            assert any(node.status().role == "leader" for node in others), (
                "another node must lead before the listener closes"
            )
            assert await process.wait() in (0, -signal.SIGTERM)  # uvicorn re-raises the signal
            assert process.stderr is not None
            assert await process.stderr.read() == b""
            events.close()
        ready = [status for status, _ in seen]
        assert ready == sorted(ready)
        assert (503, "leader") in seen, "the node must report 503 while it is still the leader"


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_proxied_response_is_aborted_when_the_leader_freezes(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_aiohttp_proxy, "_SILENCE_S", 1.0)
    async with contextlib.AsyncExitStack() as stack:
        members = stack.enter_context(reserved_addresses(3))
        others = [
            aioraft.Node(id=number, members=members, data_dir=None, state_machine=Adder(), config=TEST_CONFIG)
            for number in (2, 3)
        ]
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, str(PROGRAM), "aiohttp", "asyncio", "1", json.dumps(members), str(tmp_path), "quick"),
            stdout=subprocess.PIPE,
        )
        stack.push_async_callback(kill_and_wait, process)

        @aioraft.aiohttp.on_leader(proxy=True)
        async def here(_: web.Request) -> web.Response:
            return web.Response(text="led here")

        app = web.Application()
        app.router.add_get("/raft/events", here)  # the leader's process serves this path as an endless stream
        aioraft.aiohttp.setup(app, others[0])
        url = await stack.enter_async_context(running(app))
        await stack.enter_async_context(others[1])
        session = await stack.enter_async_context(ClientSession(timeout=ClientTimeout(total=DEADLINE_S)))
        assert process.stdout is not None
        leading = {"http": f"http://127.0.0.1:{int(await process.stdout.readline())}"}
        if (leader := (await others[0].wait_for_leader()).leader) != 1:
            await others[(leader or 2) - 2].transfer_leader(1)
        await others[0].update_member(1, metadata=leading)
        async with session.get(f"{url}/raft/events") as response:
            assert await response.content.readline()
            process.send_signal(signal.SIGSTOP)
            with pytest.raises(ClientPayloadError):
                await response.read()
        async with session.get(f"{url}/raft/events") as response:
            assert response.status in (200, 307, 503), "another node must be the leader, or an election under way"


@pytest.mark.asyncio
async def test_a_service_starts_when_its_former_process_has_left_the_port(
    tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture
) -> None:
    app: Any = None
    with reserved_addresses(1) as members:
        former, new = (
            aioraft.Node(id=1, members=members, data_dir=tmp_path, state_machine=Adder(), config=TEST_CONFIG)
            for _ in range(2)
        )
        async with contextlib.AsyncExitStack() as stack:
            async with aioraft.asgi.lifespan(former, answers_errors=False)(app):
                assert await former.propose(b"5") == 5
                lifespan = aioraft.asgi.lifespan(new, answers_errors=False)(app)
                starting = asyncio.create_task(stack.enter_async_context(lifespan))
                await until(lambda: "is waiting up to 25 s for its port" in caplog.text, "the port is in use")
            async with asyncio.timeout(DEADLINE_S):
                await starting
            assert await new.propose(b"1") == 6


def kill(process: asyncio.subprocess.Process) -> None:
    if process.returncode is None:
        process.kill()


async def kill_and_wait(process: asyncio.subprocess.Process) -> None:
    kill(process)
    await process.wait()


async def readiness_and_role(session: ClientSession, url: str) -> tuple[int, str]:
    """Return the HTTP status of /readyz, and the node's role just afterwards."""
    async with session.get(f"{url}/readyz") as response:
        status = response.status
    async with session.get(f"{url}/status") as response:
        figures: dict[str, Any] = await response.json()
    return status, figures["role"]
