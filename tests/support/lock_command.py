"""Runs `aioraft lock` and `aioraft elect` as processes that a test can signal."""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import AsyncIterator

import aioraft
from tests.support.command_line import CLUSTER
from tests.support.processes import DEADLINE_S


@contextlib.asynccontextmanager
async def running(
    *arguments: str, program: tuple[str, ...] = ("-m", "aioraft")
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run the command `aioraft` in a subprocess, while the nodes run in this process."""
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        *(*program, *arguments),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    try:
        async with asyncio.timeout(DEADLINE_S):
            yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()


async def run(*arguments: str) -> tuple[int | None, str, str]:
    async with running(*arguments) as process:
        said, complained = await process.communicate()
        return process.returncode, said.decode(), complained.decode()


def under(node: aioraft.Node[int], *command: str, verb: str = "lock", options: tuple[str, ...] = ()) -> list[str]:
    return [verb, "backup", "--node", node.address, *CLUSTER, *options, "--", *command]


ONE_THREAD = """
import signal, sys
from aioraft._cli._lock_commands._locked_command import LockedCommand
LockedCommand(sys.argv[1:], 0.5).begin({"AIORAFT_LOCK": "backup"})
signal.pause()
"""
"""Runs a command as `aioraft lock` does, but without a client's threads: Linux may send the parent-death signal once
for each thread.
"""
