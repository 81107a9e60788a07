"""A SIGTERM within a second of the first signal is ignored, because systemd and a parent process both send one."""

import signal
import subprocess
import sys

import pytest

from aioraft._binding._system import signals
from tests.support.processes import DEADLINE_S

pytestmark = [pytest.mark.skipif(sys.platform == "win32", reason="needs SIGTERM"), pytest.mark.processes]

# Each program signals itself, so that the duplicate is in time on a busy machine too.
HEAD = """
import asyncio, contextlib, os, signal, sys, time
import aioraft

node = aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None)

async def send_signals():
    for _ in range(2):
        signal.raise_signal(signal.SIGTERM)
        await asyncio.sleep(0.05)
    await asyncio.sleep(1)
    print("survived", flush=True)
    signal.raise_signal(signal.SIGTERM)
    await asyncio.sleep(600)
"""

UNDER_AIOHTTP = """
from aiohttp import web
import aioraft.aiohttp

app = web.Application()
aioraft.aiohttp.setup(app, node, linger=60)
tasks = []
web.run_app(app, host="127.0.0.1", port=0, print=lambda _: tasks.append(asyncio.create_task(send_signals())))
"""

UNDER_UVICORN = """
import starlette.applications, uvicorn
import aioraft.asgi

async def when_serving():
    while not server.started:
        await asyncio.sleep(0.01)
    await send_signals()

async def main():
    task = asyncio.create_task(when_serving())
    await server.serve()

app = starlette.applications.Starlette(lifespan=aioraft.asgi.lifespan(node, linger=60))
server = uvicorn.Server(uvicorn.Config(app, port=0, log_level="warning"))
asyncio.run(main())
"""

DURING_STARTUP = """
import aioraft.asgi
aioraft._web._shutdown._START_GRACE_S = 600

@contextlib.asynccontextmanager
async def own(app):
    await send_signals()
    yield

async def main():
    with contextlib.suppress(aioraft.NodeClosedError):
        async with aioraft.asgi.lifespan(node, own)(None):
            pass

signal.signal(signal.SIGTERM, lambda *_: None)
asyncio.run(main())
"""

IN_AIORAFT_SERVE = """
from aioraft._cli._server._node import _first_signal

async def main():
    _first_signal()
    await send_signals()

asyncio.run(main())
"""

WITHOUT_A_HANDLER = """
import aioraft.sync
aioraft.sync._sigterm._CLOSE_S = 600
aioraft.sync._sigterm.close_all = lambda: time.sleep(600)
aioraft.sync._sigterm.close_at_sigterm()
asyncio.run(send_signals())
"""

WHILE_REMOVING_TEMPORARY_FILES = """
from aioraft._cli._temp_files_and_progress import signals_as_exceptions

with signals_as_exceptions():
    try:
        signal.raise_signal(signal.SIGTERM)
    finally:
        signal.raise_signal(signal.SIGTERM)
        print("survived", flush=True)
"""

PROGRAMS = {
    "aiohttp": UNDER_AIOHTTP,
    "uvicorn": UNDER_UVICORN,
    "startup": DURING_STARTUP,
    "serve": IN_AIORAFT_SERVE,
    "sync": WITHOUT_A_HANDLER,
    "export": WHILE_REMOVING_TEMPORARY_FILES,
}


def run(program):
    command = [sys.executable, "-c", HEAD + program]
    return subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S)


@pytest.mark.slow
@pytest.mark.parametrize("name", PROGRAMS)
def test_a_duplicate_is_ignored_and_a_later_sigterm_ends_the_process(name):
    done = run(PROGRAMS[name])
    assert done.stdout == "survived\n", done.stderr
    assert done.returncode in (0, -signal.SIGTERM, 128 + signal.SIGTERM), done.stderr


@pytest.mark.slow
def test_the_earliest_fallback_for_a_blocked_loop_is_no_duplicate():
    program = """
import aioraft.asgi
node = aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, config=aioraft.Config(close_timeout=0))

async def main():
    async with aioraft.asgi.lifespan(node)(None):
        signal.raise_signal(signal.SIGTERM)
        time.sleep(600)

signal.signal(signal.SIGTERM, lambda *_: os._exit(7))
asyncio.run(main())
"""
    assert run(program).returncode == 7


def test_a_sigterm_can_repeat_a_ctrl_c_but_a_second_ctrl_c_always_counts():
    duplicates = signals.DuplicateFilter()
    numbers = signal.SIGINT, signal.SIGTERM, signal.SIGINT
    assert [duplicates.is_duplicate(number) for number in numbers] == [False, True, False]
