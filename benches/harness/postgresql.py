"""Runs PostgreSQL in temporary directories: a primary and two standbys, one of which must fsync each commit."""

from __future__ import annotations

import asyncio
import contextlib
import importlib.util
import os
import pathlib
import pwd
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator
from typing import Any

from benches.harness.child import TIMEOUT_S, Child, NoAnswerError, process_cpu_s, program
from benches.harness.contenders import Cluster, Contender

NAME = "PostgreSQL"
SUPERUSER = "bench"
PORT = 5432
"""Only a part of a socket's name: the servers do not listen on TCP."""
PRIMARY, STANDBYS = "primary", ("standby1", "standby2")
PAGE_BYTES = 8192
WAL_SEGMENT_MB = 128
"""A round fits into the first segment. A new server must zero each further one, whereas an old server recycles them."""
SETTINGS = {
    "listen_addresses": "",
    "port": PORT,
    "fsync": "on",
    "synchronous_commit": "on",
    "synchronous_standby_names": f"ANY 1 ({', '.join(STANDBYS)})",
    "shared_buffers": "256MB",
    "wal_buffers": "16MB",
    # Neither a checkpoint nor a vacuum runs during a measurement.
    "max_wal_size": "8GB",
    "checkpoint_timeout": "1h",
    "autovacuum": "off",
    "jit": "off",
    "plan_cache_mode": "force_generic_plan",
    "enable_seqscan": "off",  # the planner would scan the small table of branches, with all its dead rows
    "track_activities": "off",
    "update_process_title": "off",
}


def find_program(name: str) -> pathlib.Path | None:
    """Look beside the `initdb` on PATH, and then where Debian installs its newest server."""
    if initdb := shutil.which("initdb"):
        return pathlib.Path(initdb).resolve().with_name(name)
    installed = pathlib.Path("/usr/lib/postgresql").glob(f"*/bin/{name}")
    return max(installed, key=lambda path: float(path.parents[1].name), default=None)


def missing_dependency() -> str | None:
    if find_program("postgres") is None:
        return "there is no PostgreSQL server: install it (apt install postgresql), or put its bin directory on PATH"
    if importlib.util.find_spec("asyncpg") is None:
        return "there is no asyncpg: run it with `make bench-sql`, which installs it"
    return None


def version() -> str:
    return subprocess.check_output([str(find_program("postgres")), "--version"], text=True).split()[2]


def _server_user() -> dict[str, Any]:
    """Return the options of `Popen` that drop root's privileges, with which PostgreSQL refuses to run."""
    if os.geteuid() != 0:
        return {}
    try:
        user = pwd.getpwnam("postgres")
    except KeyError:
        user = pwd.getpwnam("nobody")
    return {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}


def _chown_to_server(folder: pathlib.Path) -> None:
    if owner := _server_user():
        for path in folder, *folder.rglob("*"):
            os.chown(path, owner["user"], owner["group"], follow_symlinks=False)


@contextlib.contextmanager
def _server_folder(parent: str | pathlib.Path | None = None) -> Iterator[pathlib.Path]:
    """Yield a temporary directory that only the server's user can enter. A socket in it needs no password."""
    with tempfile.TemporaryDirectory(dir=parent, prefix=".bench-") as name:
        folder = pathlib.Path(name).resolve()
        _chown_to_server(folder)
        yield folder


class Server(Child):
    """A postmaster, together with the processes that it forks."""

    def __init__(self, data_dir: pathlib.Path, settings: dict[str, object], log: pathlib.Path) -> None:
        options = [f"--{name}={value}" for name, value in settings.items()]
        command = str(find_program("postgres")), "-D", str(data_dir), *options
        super().__init__(*command, log=log, cwd=data_dir, **_server_user())
        self._pid_file = data_dir / "postmaster.pid"

    async def ready(self) -> None:
        """Wait until the server accepts connections, as pg_ctl does. Raises NoAnswerError."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TIMEOUT_S):
                while self.process.returncode is None:
                    with contextlib.suppress(FileNotFoundError):
                        if self._pid_file.read_text().rstrip().endswith("ready"):
                            return
                    await asyncio.sleep(0.02)
        raise NoAnswerError(f"PostgreSQL has not started; the end of its log: {self._log_tail()}")

    async def kill(self) -> None:
        """Shut down immediately. SIGKILL would leave the backends and the shared memory behind."""
        with contextlib.suppress(ProcessLookupError):
            self.process.send_signal(signal.SIGQUIT)
        await self.process.wait()

    def cpu_s(self) -> float:
        """CPU time of the postmaster and its children. Without autovacuum, none of them ends during a load."""
        total_s = super().cpu_s()
        for process in pathlib.Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):  # an unrelated process has ended meanwhile
                parent = int((process / "stat").read_bytes().rpartition(b")")[2].split()[1])
                if parent == self.process.pid:
                    total_s += process_cpu_s(int(process.name))
        return total_s


def _initdb(data_dir: pathlib.Path) -> None:
    options = f"--username={SUPERUSER}", f"--wal-segsize={WAL_SEGMENT_MB}", "--auth=trust", "--locale=C", "--no-sync"
    command = str(find_program("initdb")), *options, str(data_dir)
    try:
        subprocess.run(command, cwd="/", check=True, capture_output=True, text=True, **_server_user())
    except subprocess.CalledProcessError as error:
        advice = "\nPostgreSQL does not run as root, so other users must be able to reach --dir."
        sys.exit(error.stderr.strip() + (advice if _server_user() else ""))


def _copy_by_pages(source: str, target: str) -> None:
    """Write the file as PostgreSQL would. A reflink or large writes could make its later fsyncs more expensive."""
    with open(source, "rb") as reader, open(target, "wb", buffering=0) as writer:
        shutil.copyfileobj(reader, writer, PAGE_BYTES)


def _new_server(
    name: str, template: pathlib.Path, data: pathlib.Path, sockets: dict[str, str], log: pathlib.Path
) -> Server:
    """Return a server with a copy of `template`. That was shut down cleanly, so it also serves as a base backup."""
    shutil.copytree(template, data, copy_function=_copy_by_pages, dirs_exist_ok=True)
    settings = SETTINGS | {"unix_socket_directories": sockets[name]}
    if name in STANDBYS:
        (data / "standby.signal").touch()
        settings["primary_conninfo"] = f"host='{sockets[PRIMARY]}' port={PORT} user={SUPERUSER} application_name={name}"
    _chown_to_server(data)
    return Server(data, settings, log)


@contextlib.contextmanager
def replicated(directory: str, connections: int) -> Iterator[Contender]:
    """Yield the contender, which keeps its data in `directory`. `initdb` is slow, so it runs once for all rounds."""

    @contextlib.asynccontextmanager
    async def start(folder: pathlib.Path) -> AsyncIterator[Cluster]:
        async with contextlib.AsyncExitStack() as stack:
            # The path of a socket has about 100 bytes at most, so the sockets are not in `directory`.
            sockets = {name: str(stack.enter_context(_server_folder())) for name in (PRIMARY, *STANDBYS)}
            servers = []
            for name in sockets:
                data = stack.enter_context(_server_folder(directory))  # the server's user may not enter `folder`
                server = _new_server(name, template, data, sockets, folder / f"{name}.log")
                servers.append(await stack.enter_async_context(server))
                await server.ready()
            command = *program("postgresql_client"), str(connections), *sockets.values()
            client = await stack.enter_async_context(Child(*command, log=folder / "client.log"))
            await client.expect("ready")
            yield Cluster([client], [*servers, client])

    with _server_folder(directory) as template:
        _initdb(template)
        yield Contender(NAME, start)
