"""Runs the `aioraft` command, usually against nodes in the test's process, and checks its exit status."""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from aioraft import _cli
from aioraft._cli._command import ExitStatus as Status


def command(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-m", "aioraft", *arguments], capture_output=True, text=True, timeout=60)


CLUSTER = ("--cluster", "aioraft.testing")


async def run(*arguments: str, cluster: tuple[str, ...] = CLUSTER) -> subprocess.CompletedProcess[str]:
    """Run a command in a subprocess, without blocking the nodes that run in this process."""
    return await asyncio.to_thread(command, *arguments, *cluster)


async def said(*arguments: str, status: Status = Status.OK) -> str:
    done = await run(*arguments)
    assert (done.returncode, done.stderr) == (status, ""), done
    return done.stdout


async def as_json(*arguments: str, status: Status = Status.OK) -> Any:
    return json.loads(await said(*arguments, "--json", status=status))


async def complaint(*arguments: str, status: Status, cluster: tuple[str, ...] = CLUSTER) -> str:
    """Run a command that must fail with `status`, and return its one-line error message."""
    done = await run(*arguments, cluster=cluster)
    assert (done.returncode, done.stdout) == (status, ""), done
    assert done.stderr.startswith(f"aioraft {arguments[0]}: ")
    assert done.stderr.count("\n") == 1
    return done.stderr


@contextlib.contextmanager
def refusing_address() -> Iterator[str]:
    """Yield an address that refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


class Run:
    """Runs commands in this process, which is faster than starting an interpreter for each."""

    def __init__(self, address: str, capsys: pytest.CaptureFixture[str]) -> None:
        self._asked = ("--node", address, *CLUSTER)
        self._capsys = capsys

    async def said(self, *arguments: str, status: Status = Status.OK) -> str:
        """Return a command's standard output, or its standard error if it is expected to fail."""
        ended = await asyncio.to_thread(_cli.main, [*arguments, *self._asked])
        printed, complained = self._capsys.readouterr()
        assert (ended, not complained) == (status, status is Status.OK), complained
        return complained or printed
