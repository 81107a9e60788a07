"""The same code under several web servers, and on three machines as docs/guide/production.md sets them up."""

from __future__ import annotations

import asyncio
import contextlib
import os
import pathlib
import re
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator

import pytest
from aiohttp import ClientConnectionError, ClientConnectorError, ClientPayloadError, request

from tests import ROOT
from tests.support.certificates import Authority
from tests.support.documents import blocks
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

LOGGING = "import logging\nlogging.basicConfig(level='INFO')\n"
FLAGS = (ROOT / "examples/fastapi_flags.py").read_text()
FLASK = """
import flask

import aioraft.flask
import aioraft.sync
from aioraft.objects import Counter

OBJECTS = {"hits": Counter()}
node = aioraft.sync.Node.from_env(objects=OBJECTS)
hits = node.object(Counter, "hits")

app = flask.Flask(__name__)
aioraft.flask.answer_errors(app)


@app.post("/")
def hit() -> str:
    return str(hits.add())
"""
VARIABLES, UNIT = blocks("docs/guide/production.md", "ini")
UVICORN = "uvicorn app:app --port {port}"
GUNICORN = "gunicorn app:app -b 127.0.0.1:{port}"


class Server:
    def __init__(self, process: subprocess.Popen[bytes], address: str, dashboard: str, log: pathlib.Path) -> None:
        self.process, self.address, self.dashboard, self.log = process, address, dashboard, log

    def hosts(self) -> list[int]:
        """Return the processes that have run the node."""
        return [int(it) for it in re.findall(r"process (\d+) runs node", self.log.read_text())]

    async def end_host(self, how: signal.Signals, pid: int | None = None) -> None:
        """Send a signal, by default to the node's process, and wait until another one runs the node."""
        before = self.hosts()
        os.kill(pid or before[-1], how)
        await until(lambda: self.hosts() != before, "a takeover")

    async def call(self, method: str, path: str = "/") -> str:
        """Send a request once the server listens."""
        async with asyncio.timeout(DEADLINE_S):
            while True:
                with contextlib.suppress(ClientConnectorError):
                    async with request(method, f"http://{self.address}{path}") as response:
                        assert response.status == 200, await response.text()
                        return await response.text()
                assert self.process.poll() is None
                await asyncio.sleep(0.05)


@contextlib.contextmanager
def serving(folder: pathlib.Path, code: str, command: str, **variables: str) -> Iterator[Server]:
    folder.mkdir(exist_ok=True)
    log = folder / "log"
    with reserved_addresses(2) as addresses, log.open("wb") as output:
        port, dashboard_port = (address.rpartition(":")[2] for address in addresses.values())
        (folder / "app.py").write_text(code.replace("port=9400", f"port={dashboard_port}") + LOGGING)
        process = subprocess.Popen(
            [sys.executable, "-m", *command.format(port=port).split()],
            cwd=folder,
            env=os.environ | {"HOME": str(folder)} | {key: it.replace("{port}", port) for key, it in variables.items()},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=output,
            start_new_session=True,
        )
        try:
            yield Server(process, addresses[1], addresses[2], log)
            process.terminate()
            process.wait(DEADLINE_S)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            sys.stderr.write(log.read_text())
    assert "Traceback" not in log.read_text()


@contextlib.asynccontextmanager
async def load(send: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
    """Send requests before, during and after the body."""
    count, is_over = 0, False

    async def repeat() -> None:
        nonlocal count
        while not is_over:
            await send()
            count += 1

    async with asyncio.TaskGroup() as tasks:
        for _ in range(4):
            tasks.create_task(repeat())
        await until(lambda: count > 20, "requests")
        yield
        count = 0
        await until(lambda: count > 20, "further requests")
        is_over = True


@pytest.mark.slow
async def test_flags_in_one_process(tmp_path: pathlib.Path) -> None:
    with serving(tmp_path, FLAGS, UVICORN) as server:
        await server.call("PUT", "/flags/new?on=true")
        assert await server.call("GET", "/flags/new") == "true"
        assert await server.call("GET", "/raft/healthz") == "alive\n"
        async with request("GET", f"http://{server.dashboard}/") as response:
            assert "<title>aioraft</title>" in await response.text()


@pytest.mark.nightly
@pytest.mark.parametrize("command", [UVICORN, f"{GUNICORN} --preload -k uvicorn_worker.UvicornWorker"])
async def test_flags_with_four_workers(command: str, tmp_path: pathlib.Path) -> None:
    written: list[str] = []

    async def put() -> None:
        path = f"/flags/{os.urandom(8).hex()}"
        # A killed worker drops its own requests, and so does an ending uvicorn with those that it has not read yet.
        with contextlib.suppress(ClientConnectionError, ClientPayloadError):
            await server.call("PUT", f"{path}?on=true")
            written.append(path)

    with serving(tmp_path, FLAGS, f"{command} --workers 4") as server:
        await until(lambda: server.log.read_text().count("startup complete") == 4, "four workers")
        assert len(server.hosts()) == 1
        for how in (signal.SIGTERM, signal.SIGKILL):
            async with load(put):
                await server.end_host(how)
        assert {await server.call("GET", path) for path in written} == {"true"}
        await until(lambda: server.log.read_text().count("startup complete") == 6, "two new workers")


@contextlib.contextmanager
def three_machines(folder: pathlib.Path, code: str, command: str) -> Iterator[list[Server]]:
    authority = Authority(folder)
    with reserved_addresses(3) as addresses, contextlib.ExitStack() as stack:
        servers = []
        for number, address in addresses.items():
            tls = authority.tls(f"app-{number}")
            own = {"NAME": f"app-{number}", "SEEDS": ",".join(addresses.values()), "DATA_DIR": "data"}
            own |= {"ADVERTISE": address, "LISTEN": address, "CLOSE_TIMEOUT": "0.5"}
            own |= {"NODE_CERT": str(tls.cert), "NODE_KEY": str(tls.key), "NODE_CA": str(tls.ca)}
            variables = dict(it.split("=") for it in VARIABLES.split()) | {f"AIORAFT_{it}": own[it] for it in own}
            servers.append(stack.enter_context(serving(folder / str(number), code, command, **variables)))
        yield servers


@pytest.mark.slow
async def test_flags_on_three_machines(tmp_path: pathlib.Path) -> None:
    (options,) = re.findall(r"--workers 2 (.*)", UNIT)
    with three_machines(tmp_path, FLAGS, f"{UVICORN} {options}") as (first, second, third):
        await first.call("PUT", "/flags/new?on=true")
        assert [await it.call("GET", "/flags/new") for it in (second, third)] == ["true", "true"]
        first.process.terminate()
        first.process.wait(DEADLINE_S)
        await second.call("PUT", "/flags/new?on=false")
        assert await third.call("GET", "/flags/new") == "false"


@pytest.mark.nightly
@pytest.mark.parametrize("option", ["", "--preload"])
async def test_machines_without_requests_vote(option: str, tmp_path: pathlib.Path) -> None:
    with three_machines(tmp_path, FLASK, f"{GUNICORN} -w 2 {option}") as servers:
        await until(lambda: all(it.hosts() for it in servers), "three nodes")
        for total, server in enumerate(servers, 1):
            assert server.process.pid not in server.hosts()
            await server.end_host(signal.SIGTERM)
            assert await server.call("POST") == str(total)


@pytest.mark.nightly
@pytest.mark.parametrize("option", ["", "--preload"])
async def test_no_request_fails_while_gunicorn_recycles_and_reloads(option: str, tmp_path: pathlib.Path) -> None:
    totals: list[int] = []

    async def hit() -> None:
        totals.append(int(await server.call("POST")))

    with serving(tmp_path, FLASK, f"{GUNICORN} -w 4 --max-requests 50 --max-requests-jitter 50 {option}") as server:
        async with load(hit):
            await until(lambda: len(server.hosts()) > 5, "recycled workers")
            await server.end_host(signal.SIGHUP, server.process.pid)
    assert sorted(totals) == list(range(1, len(totals) + 1))


@pytest.mark.nightly
@pytest.mark.parametrize("at_import", ["", "hits.value()\n"])
async def test_the_node_runs_the_code_that_flask_has_reloaded(at_import: str, tmp_path: pathlib.Path) -> None:
    with serving(tmp_path, FLASK + at_import, "flask run --debug --port {port}") as server:
        assert await server.call("POST") == "1"
        await until(lambda: "Debugger PIN" in server.log.read_text(), "the reloader")
        edited = FLASK.replace("Counter()}", 'Counter(), "new": Counter()}')
        edited = edited.replace("hits.add()", '[hits.add(), node.object(Counter, "new").add()]')
        (tmp_path / "app.py").write_text(edited + at_import)
        await until(lambda: server.log.read_text().count("Restarting with") == 2, "the reload")
        assert await server.call("POST") == "[2, 1]"


@pytest.mark.nightly
async def test_the_child_of_a_killed_worker_does_not_keep_the_node(tmp_path: pathlib.Path) -> None:
    forking = "import os, signal\nhits.value()\nif not os.fork():\n    signal.pause()\n"
    with serving(tmp_path, LOGGING + FLASK + forking, GUNICORN) as server:
        assert await server.call("POST") == "1"
        await server.end_host(signal.SIGKILL)
        assert await server.call("POST") == "2"


@pytest.mark.nightly
async def test_the_node_apart(tmp_path: pathlib.Path) -> None:
    with reserved_addresses(1) as addresses:
        settings = {"NODE_MEMBERS": f"1={addresses[1]}", "NODE_DATA_DIR": "data", "HTTP_LISTEN": "127.0.0.1:{port}"}
        variables = {f"AIORAFT_SERVE_{key}": text for key, text in settings.items()}
        code = FLAGS + "OBJECTS = {'flags': flags}\n"
        with (
            serving(tmp_path / "node", code, "aioraft serve --id 1 --objects app:OBJECTS", **variables),
            serving(tmp_path / "web", code, UVICORN, AIORAFT_CONNECT=addresses[1]) as server,
        ):
            await server.call("PUT", "/flags/new?on=true")
            assert await server.call("GET", "/flags/new") == "true"
            assert not server.hosts()


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("reference", "word"),
    [("app", "MODULE:NAME"), ("ap:X", "'ap'"), ("app:X", "'X'"), ("app:app", "a dict"), ("app:TAKEN", "'keys'")],
)
async def test_wrong_objects_are_refused(reference: str, word: str, tmp_path: pathlib.Path) -> None:
    code = FLASK + "TAKEN = {'hits': Counter(), 'keys': Counter()}\n"
    with serving(tmp_path, code, f"aioraft serve --id 1 --objects {reference}") as server:
        assert server.process.wait(DEADLINE_S) == 2
        assert word in server.log.read_text()
