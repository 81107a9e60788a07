"""SIGTERM ends each example cleanly, also as PID 1 of a container, which ignores signals that have no handler."""

from __future__ import annotations

import asyncio
import os
import pathlib
import signal
import subprocess
import sys

import pytest

from tests import ROOT
from tests.support.processes import DEADLINE_S, FAULT

ISOLATED = ("unshare", "--pid", "--net", "--fork", "--mount-proc")
"""Gives a program its own PID and network namespaces: it is PID 1, and all ports are free."""
PRELUDE = """
import fcntl, os, socket, struct, sys
with socket.socket() as any_one:  # loopback is down in a new network
    fcntl.ioctl(any_one, 0x8914, struct.pack("16sh", b"lo", 0x1))  # SIOCSIFFLAGS, IFF_UP
os.execv(sys.executable, [sys.executable, *sys.argv[1:]])
"""
MEMBERS = ("1=127.0.0.1:7401", "2=127.0.0.1:7402", "3=127.0.0.1:7403")
EXAMPLES = [
    (("counter.py", "1"), "data/counter-1"),
    (("durable_sqlite.py", "accounts"), "accounts/raft"),
    (("operated.py", "1", *MEMBERS), "data/1"),
    (("shop.py", "1"), "data/shop-1"),
    *(
        pytest.param(*more, marks=pytest.mark.nightly)
        for more in (
            (("jobs.py", "1", "wash"), "data/jobs-1"),
            (("http_kv.py", "1"), "data/http-kv-1"),
            (("workers.py", "1"), "data/workers-1"),
            (("-m", "uvicorn", "fastapi_flags:app"), "aioraft-data/app"),
            (("demo.py",), ".demo/*/node-1"),
            (("global_timer.py", "--seconds", "60"), "tmp*/1"),
        )
    ),
]
"""Each program that runs until it is stopped, and a directory whose existence shows that it has started."""


def can_isolate() -> bool:
    try:
        return subprocess.run([*ISOLATED, "true"], capture_output=True, check=False).returncode == 0
    except OSError:
        return False


@pytest.mark.slow
@pytest.mark.once_each()
@pytest.mark.asyncio
@pytest.mark.skipif(not can_isolate(), reason="this user may not make namespaces")
@pytest.mark.parametrize(
    ("arguments", "directory"), EXAMPLES, ids=lambda value: value[0] if value[0] != "-m" else value[1]
)
async def test_sigterm_ends_an_example_that_runs_as_pid_1(
    arguments: tuple[str, ...], directory: str, tmp_path: pathlib.Path
) -> None:
    program = arguments if arguments[0] == "-m" else (str(ROOT / "examples" / arguments[0]), *arguments[1:])
    outside_tests = {name: text for name, text in os.environ.items() if not name.startswith(("AIORAFT_", "PYTEST_"))}
    outer = await asyncio.create_subprocess_exec(
        *(*ISOLATED, "--kill-child", sys.executable, "-c", PRELUDE, *program),
        cwd=tmp_path,
        env=outside_tests | {"PYTHONPATH": str(ROOT / "examples"), "TMPDIR": str(tmp_path)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    try:
        async with asyncio.timeout(DEADLINE_S):
            while not any(tmp_path.glob(directory)):
                assert outer.returncode is None, (await outer.communicate())[1].decode()
                await asyncio.sleep(0.01)
            (first,) = pathlib.Path(f"/proc/{outer.pid}/task/{outer.pid}/children").read_text().split()
            os.kill(int(first), signal.SIGTERM)
            _, errors = await outer.communicate()
    finally:
        if outer.returncode is None:
            outer.kill()
    assert outer.returncode == (130 if arguments == ("demo.py",) else 0), errors.decode()
    assert not FAULT.search(errors.decode()), errors.decode()
