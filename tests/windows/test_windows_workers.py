"""`Node.from_env` and `aioraft.sync` on Windows: the named pipe, web servers, and Ctrl-C."""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import os
import pathlib
import re
import struct
import sys

import pytest

import aioraft
from aioraft._binding._cluster._default_directory import default_directory
from aioraft._binding._cluster._workers._socket import socket_path
from aioraft.objects import Counter, Dict
from tests.support.certificates import Authority
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.waiting import until
from tests.windows.consoles import console, fetch, wait_until

WAITING = """
import time, aioraft.sync
from aioraft.objects import Counter

node = aioraft.sync.Node.from_env(objects={"hits": Counter()})
try:
    with node.lock("first", ttl=600):
        print("hits:", node.object(Counter, "hits").add())
        with node.lock("second", timeout=None):
            time.sleep(600)
except KeyboardInterrupt:
    print("interrupted")
"""

FLASK = """
import os, flask, aioraft.sync
from aioraft.objects import Replicated, query

class Host(Replicated):
    @query
    def pid(self) -> int:
        return os.getpid()

host = aioraft.sync.Node.from_env(objects={"host": Host()}).object(Host, "host")
host.pid()
app = flask.Flask(__name__)
app.get("/")(lambda: str(host.pid() == os.getpid()))
"""

FASTAPI = """
import fastapi, aioraft, aioraft.asgi
from aioraft.objects import Counter

hits = Counter()
app = fastapi.FastAPI(lifespan=aioraft.asgi.lifespan(aioraft.Node.from_env(objects={"hits": hits})))

@app.post("/")
async def hit() -> int:
    return await hits.add()
"""


@pytest.mark.asyncio
async def test_a_worker_takes_over_a_killed_node_with_tls(monkeypatch: pytest.MonkeyPatch) -> None:
    tls = Authority(pathlib.Path()).tls("node", role="node")
    for name in ("cert", "key", "ca"):
        monkeypatch.setenv(f"AIORAFT_SERVE_TLS_{name.upper()}", str(getattr(tls, name)))
    hits = Counter()
    with console(sys.executable, "-c", WAITING) as first:
        first.wait_for("hits: 1")
        async with aioraft.Node.from_env(objects={"hits": hits}) as worker:
            assert worker._node is None
            calls = [asyncio.ensure_future(hits.add()) for _ in range(200)]
            await asyncio.sleep(0)
            first.kill()
            assert sorted(await asyncio.gather(*calls)) == list(range(2, 202))
            await until(lambda: worker._node is not None, "the takeover")
            assert await hits.add() == 202


@pytest.mark.asyncio
async def test_many_workers_connect_at_once_and_send_more_than_a_pipe_holds() -> None:
    dicts, value = [Dict[bytes]() for _ in range(12)], os.urandom(300_000)
    async with contextlib.AsyncExitStack() as stack:
        await asyncio.gather(*(stack.enter_async_context(aioraft.Node.from_env(objects={"it": it})) for it in dicts))
        await asyncio.gather(*(it.put("key", value) for it in dicts))
        assert set(await asyncio.gather(*(it.get("key") for it in dicts))) == {value}


@pytest.mark.asyncio
async def test_ctrl_c_interrupts_a_blocking_call_and_locks_are_released() -> None:
    async with aioraft.Node.from_env(objects={"hits": Counter()}) as worker, worker.lock("second"):
        with console(sys.executable, "-c", WAITING) as waiting:
            await asyncio.to_thread(waiting.wait_for, "hits: 1")
            assert await asyncio.to_thread(waiting.interrupt) == 0
            assert "interrupted" in waiting.output
        async with worker.lock("first", timeout=DEADLINE_S):
            pass


def test_the_reloader_of_flask_leaves_the_node_to_its_child() -> None:
    pathlib.Path("app.py").write_text(FLASK)
    with (
        reserved_addresses(1) as web,
        console(sys.executable, "-m", "flask", "run", "--debug", "--port", web[1].rpartition(":")[2]) as server,
    ):
        try:
            server.wait_for("Debugger is active")
            wait_until(lambda: fetch(web[1]) == "True")
        finally:
            # Werkzeug closes its socket under its own thread, which may print a traceback.
            server.interrupt(fault=re.compile(r"site-packages\\aioraft|panicked"))


def test_uvicorn_closes_the_node_at_ctrl_c() -> None:
    pathlib.Path("app.py").write_text(FASTAPI)
    for hits in ("1", "2"):
        with (
            reserved_addresses(1) as web,
            console(sys.executable, "-m", "uvicorn", "app:app", "--port", web[1].rpartition(":")[2]) as server,
        ):
            server.wait_for("Uvicorn running")
            assert fetch(web[1], "POST") == hits
            assert server.interrupt() == 0
            assert "Application shutdown complete" in server.output


@pytest.mark.asyncio
async def test_a_data_directory_on_a_missing_drive_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    drive = next(root for letter in "QRSTUVW" if not os.path.exists(root := f"{letter}:/"))
    monkeypatch.setenv("AIORAFT_SERVE_NODE_DATA_DIR", f"{drive}data")
    with pytest.raises(aioraft.ConfigError, match="specify a writable directory"):
        await aioraft.Node.from_env().start()


def test_unix_sockets_are_refused() -> None:
    with pytest.raises(aioraft.ConfigError, match="Windows"):
        aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir="data", objects={}, client_socket="app.sock")
    with pytest.raises(aioraft.ConfigError, match="Windows"):
        aioraft.connect("unix:app.sock")


if sys.platform == "win32":
    import _winapi

    @pytest.mark.asyncio
    async def test_neither_a_node_nor_a_client_uses_the_pipe_of_another_owner() -> None:
        if not ctypes.windll.shell32.IsUserAnAdmin():
            pytest.skip("only an administrator can give a pipe another owner")
        path, descriptor = socket_path(default_directory()), ctypes.c_void_p()
        parse = ctypes.windll.advapi32.ConvertStringSecurityDescriptorToSecurityDescriptorW
        assert parse("O:BAD:(A;;GA;;;WD)", 1, ctypes.byref(descriptor), None)  # the administrators', and open to all
        attributes = ctypes.create_string_buffer(struct.pack("PPP", 24, descriptor.value, 0))
        with contextlib.ExitStack() as stack:
            for _ in range(100):  # one for each attempt of the client
                pipe = _winapi.CreateNamedPipe(path, 3, 8, 255, 4096, 4096, 0, ctypes.addressof(attributes))
                stack.callback(_winapi.CloseHandle, pipe)
            with pytest.raises(aioraft.ConfigError, match="another user"):
                await aioraft.Node.from_env().start()
            with pytest.raises(aioraft.RaftError, match="another user"):
                await aioraft.connect(f"unix:{path}", timeout=2).start()
