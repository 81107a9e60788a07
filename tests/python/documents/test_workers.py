"""examples/workers.py: four web workers that use one node."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import pathlib
import re
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp import ClientError, ClientSession

from tests.support.processes import DEADLINE_S, reserved_ports

pytestmark = pytest.mark.asyncio

EXAMPLES = pathlib.Path(__file__).parents[3] / "examples"
SERVERS = {
    "uvicorn": ["--app-dir", str(EXAMPLES), "workers:app", "--workers", "4", "--port", "{port}"],
    "gunicorn": [
        *("--pythonpath", str(EXAMPLES), "workers:app", "-w", "4", "-k", "uvicorn_worker.UvicornWorker"),
        *("-b", "127.0.0.1:{port}"),
    ],
}
"""The arguments with which the example says to start its workers."""


@contextlib.asynccontextmanager
async def running(
    folder: pathlib.Path, environment: dict[str, str], *arguments: str
) -> AsyncIterator[asyncio.subprocess.Process]:
    process = await asyncio.create_subprocess_exec(
        sys.executable, *arguments, stdout=subprocess.PIPE, cwd=folder, env=os.environ | environment
    )
    try:
        yield process
    finally:
        if process.returncode is None:
            # Gunicorn gets SIGTERM instead of SIGINT. In a terminal, Ctrl-C sends SIGINT to its workers too, but this
            # test signals only the main process.
            process.send_signal(signal.SIGTERM if "gunicorn" in arguments else signal.SIGINT)
        await asyncio.wait_for(process.wait(), DEADLINE_S)


@pytest.mark.slow
@pytest.mark.once_each()
@pytest.mark.parametrize("server", SERVERS)
async def test_no_hit_is_lost_when_a_worker_and_a_node_are_killed(server: str, tmp_path: pathlib.Path) -> None:
    program = str(EXAMPLES / "workers.py")
    async with contextlib.AsyncExitStack() as stack:
        web_port = stack.enter_context(reserved_ports(4))
        environment = {"PORT": str(web_port)}  # the nodes use the following ports
        serve = [part.format(port=web_port) for part in ("-m", server, *SERVERS[server])]
        nodes = [await stack.enter_async_context(running(tmp_path, environment, program, one)) for one in "123"]
        workers = await stack.enter_async_context(running(tmp_path, environment, *serve))
        session = await stack.enter_async_context(ClientSession())
        assert workers.stdout is not None

        async def reporter() -> int:
            """Return the process id of the worker that reports next."""
            assert workers.stdout is not None
            async with asyncio.timeout(DEADLINE_S):
                while True:
                    line = (await workers.stdout.readline()).decode()
                    assert line, "they ended"
                    if found := re.match(r"worker (\d+) reports \d+ hits", line):
                        return int(found[1])

        async def hit() -> dict[str, Any]:
            """Repeat a request until it is answered: a connection may belong to a worker that was just killed."""
            async with asyncio.timeout(DEADLINE_S):
                while True:
                    with contextlib.suppress(ClientError):
                        async with session.post(f"http://127.0.0.1:{web_port}") as response:
                            answer: dict[str, Any] = json.loads(await response.text())
                            return answer
                    await asyncio.sleep(0.01)

        first = await reporter()
        seen = [await hit() for _ in range(20)]
        os.kill(first, signal.SIGKILL)
        seen += [await hit() for _ in range(20)]
        while await reporter() == first:
            pass  # it may have reported several times before it was killed
        nodes[0].kill()
        seen += [await hit() for _ in range(20)]
        totals = [one["hits"] for one in seen]
        assert totals == sorted(set(totals))
        assert totals[-1] in (60, 61), "a hit whose worker was killed may be counted without a response"
