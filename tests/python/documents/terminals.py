"""Runs a document's program in three processes, with the document's command and on free ports."""

from __future__ import annotations

import asyncio
import contextlib
import os
import pathlib
import shlex
import signal
import subprocess
import sys
import weakref
from collections.abc import AsyncIterator

from tests.support.documents import commands
from tests.support.processes import DEADLINE_S, FAULT, reserved_addresses

_INTERRUPTED: weakref.WeakSet[asyncio.subprocess.Process] = weakref.WeakSet()


@contextlib.asynccontextmanager
async def running(
    document: str, program: str, script: str, folder: pathlib.Path
) -> AsyncIterator[list[asyncio.subprocess.Process]]:
    """Run the document's command for nodes 1, 2 and 3."""
    command = next(command for command in commands(document) if command.endswith(f"python {script} 1"))
    async with running_three(command, program, folder) as processes:
        yield processes


def interrupt(process: asyncio.subprocess.Process) -> None:
    """Press Ctrl-C for a process that may just have ended by itself. Does nothing the second time.

    A second Ctrl-C would raise KeyboardInterrupt anywhere in the event loop, and the loop's pending work would be lost.

    `process.send_signal` is not used: it first polls the process, which takes the exit status away from asyncio.
    asyncio then reports 255.
    """
    if process in _INTERRUPTED:
        return
    _INTERRUPTED.add(process)
    with contextlib.suppress(ProcessLookupError):
        os.kill(process.pid, signal.SIGINT)


@contextlib.asynccontextmanager
async def running_three(
    command: str, program: str, folder: pathlib.Path
) -> AsyncIterator[list[asyncio.subprocess.Process]]:
    """Run node 1's command for all three nodes. They must exit cleanly when they are interrupted."""
    script = shlex.split(command)[1]
    with reserved_addresses(3) as members:
        for number, address in members.items():
            given = f'{number}: "127.0.0.1:740{number}"'
            assert given in program
            program = program.replace(given, f'{number}: "{address}"')
        (folder / script).parent.mkdir(exist_ok=True)
        (folder / script).write_text(program)
        processes = [await start(command, number, folder) for number in members]
        try:
            yield processes
        finally:
            for process in processes:
                if process.returncode is None:
                    interrupt(process)
            ends = await asyncio.gather(*(asyncio.wait_for(process.communicate(), DEADLINE_S) for process in processes))
        assert [process.returncode for process in processes] == [0, 0, 0]
        faulty = [errors.decode() for _, errors in ends if FAULT.search(errors.decode())]
        assert not faulty, "\n".join(faulty)


async def start(command: str, number: int, folder: pathlib.Path) -> asyncio.subprocess.Process:
    """Run node 1's command as node `number`."""
    python, script, one = shlex.split(command)
    assert (pathlib.Path(python).name, one) == ("python", "1")
    return await asyncio.create_subprocess_exec(
        sys.executable,
        script,
        str(number),
        cwd=folder,
        env=os.environ | {"PYTHONUNBUFFERED": "1"},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )


async def read(process: asyncio.subprocess.Process, count: int) -> list[str]:
    """Read the next `count` lines of the process's output."""
    assert process.stdout is not None
    lines: list[str] = []
    async with asyncio.timeout(DEADLINE_S):
        while len(lines) < count:
            line = await process.stdout.readline()
            assert line, "it ended"
            lines.append(line.decode().rstrip())
    return lines
