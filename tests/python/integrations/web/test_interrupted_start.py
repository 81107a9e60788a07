"""A signal ends a web server that still waits for its cluster."""

from __future__ import annotations

import signal
import subprocess
import sys

import pytest

from tests.support.processes import DEADLINE_S, reserved_addresses

pytestmark = pytest.mark.processes

PROGRAM = """
import asyncio, contextlib, signal, sys
import aioraft, aioraft.aiohttp, aioraft.asgi
server, wait, own_address, absent = sys.argv[1:]
aioraft._web._shutdown._START_GRACE_S = 0.01

def make():
    if wait == "own":
        return aioraft.Node(id=1, members={1: own_address, 2: absent}, data_dir=None, config=aioraft.Config(close_timeout=0))
    if wait == "seeds":
        return aioraft.Node(name="a", seeds=[absent], bootstrap_expect=1, advertise=own_address, data_dir=None)
    return aioraft.connect(absent)

node = make()
start = node.start

async def announced_start():
    if wait != "own":
        print("waits", flush=True)
    await start()

async def ready(_):
    print("waits", flush=True)
    await node.ready()

@contextlib.asynccontextmanager
async def own(app):
    await ready(app)
    yield

node.start = announced_start
if server == "uvicorn":
    import starlette.applications, uvicorn

    def load():
        if wait == "import":
            signal.raise_signal(signal.SIGTERM)
        return starlette.applications.Starlette(lifespan=aioraft.asgi.lifespan(node, own))

    uvicorn.run(load, factory=True, port=0)
else:
    from aiohttp import web
    app = web.Application()
    aioraft.aiohttp.setup(app, node)
    app.on_startup.append(ready)

    async def as_gunicorn_does():
        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, lambda: None)
        await web.AppRunner(app).setup()

    web.run_app(app, host="127.0.0.1", port=0) if server == "run_app" else asyncio.run(as_gunicorn_does())
"""


@pytest.mark.slow
@pytest.mark.once_each("server", "wait")
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize(
    ("server", "wait"),
    [
        ("uvicorn", "client"),
        ("uvicorn", "own"),
        ("uvicorn", "import"),
        ("runner", "seeds"),
        pytest.param("uvicorn", "seeds", marks=pytest.mark.nightly),
        *(pytest.param("run_app", wait, marks=pytest.mark.nightly) for wait in ("client", "seeds", "own")),
    ],
)
def test_a_signal_ends_the_wait_at_the_start(server: str, wait: str, number: signal.Signals) -> None:
    with reserved_addresses(2) as addresses:
        command = [sys.executable, "-c", PROGRAM, server, wait, *addresses.values()]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
            try:
                assert process.stdout is not None
                assert process.stdout.readline() == "waits\n"
                if wait != "import":
                    process.send_signal(number)
                _, errors = process.communicate(timeout=DEADLINE_S)
            finally:
                process.kill()
    assert process.returncode == 0 if server == "run_app" else "a signal stopped" in errors, errors
