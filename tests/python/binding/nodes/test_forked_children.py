"""Children that are forked from a node's process, and live longer than the node."""

from __future__ import annotations

import asyncio
import contextlib
import os
import pathlib
import signal
import subprocess
import sys
from collections.abc import AsyncIterator

import pytest

import aioraft
from aioraft.testing import TEST_CONFIG
from tests.support import PROGRAMS
from tests.support.machines import Adder
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.processes]


def node(address: str, folder: pathlib.Path) -> aioraft.Node[int]:
    return aioraft.Node(
        id=1,
        members={1: address},
        data_dir=folder / "data",
        state_machine=Adder(),
        client_socket=folder / "clients",
        config=TEST_CONFIG,
    )


def has_ended(pid: int) -> bool:
    """`wait` does not work for a grandchild, and some builds of Python lack `os.pidfd_open`."""
    try:
        return ") Z " in pathlib.Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return True


@contextlib.asynccontextmanager
async def node_with_forked_child(
    address: str, folder: pathlib.Path, how: str, end: str
) -> AsyncIterator[tuple[asyncio.subprocess.Process, int]]:
    """Run a node whose process forks. Yield the process and the child's pid, and kill both at the end.

    `how` is "by Python" for `os.fork`, or "beside Python" for libc's `fork`, which skips Python's at-fork hooks.
    """
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, str(PROGRAMS / "forking_node.py"), address, str(folder / "data"), str(folder / "clients")),
        *(how, end),
        stdout=subprocess.PIPE,
    )
    child = 0
    try:
        assert process.stdout is not None
        child = int(await asyncio.wait_for(process.stdout.readline(), DEADLINE_S))
        if end == "close":
            assert await asyncio.wait_for(process.stdout.readline(), DEADLINE_S) == b"closed\n"
        yield process, child
    finally:
        if child:
            os.kill(child, signal.SIGKILL)
            await until(lambda: has_ended(child), "the child to end")
        if process.returncode is None:
            process.kill()
        await process.communicate()  # the forked child also had the pipe open


async def test_a_killed_node_restarts_while_its_forked_child_still_runs(tmp_path: pathlib.Path) -> None:
    with reserved_addresses(1) as members:
        async with node_with_forked_child(members[1], tmp_path, "by Python", "wait") as (process, child):
            kept = {os.readlink(f"/proc/{child}/fd/{number}") for number in os.listdir(f"/proc/{child}/fd")}
            assert not [name for name in kept if name.startswith(str(tmp_path))], "files of the node"
            process.kill()
            await process.wait()
            async with node(members[1], tmp_path) as again:
                assert await again.propose(b"1", timeout=DEADLINE_S) == 3
            os.kill(child, 0)  # raises if the child has ended


@pytest.mark.parametrize("how", ["by Python", "beside Python"])
async def test_a_closed_node_restarts_while_its_forked_child_still_runs(how: str, tmp_path: pathlib.Path) -> None:
    with reserved_addresses(1) as members:
        async with node_with_forked_child(members[1], tmp_path, how, "close") as (_, child):
            async with node(members[1], tmp_path) as again:
                assert await again.propose(b"1", timeout=DEADLINE_S) == 3
            os.kill(child, 0)


@pytest.mark.slow
async def test_the_error_names_the_process_that_keeps_address_and_directory(tmp_path: pathlib.Path) -> None:
    with reserved_addresses(2) as members:
        async with node_with_forked_child(members[1], tmp_path, "beside Python", "wait") as (process, child):
            process.kill()
            await process.wait()
            for address, what in ((members[1], "cannot be bound"), (members[2], "is used by another node")):
                with pytest.raises(aioraft.ConfigError, match=what) as refused:
                    await node(address, tmp_path).start()
                assert f"process {child} (" in str(refused.value)
                assert "the others connect to it" in str(refused.value)
        async with node(members[1], tmp_path) as again:
            assert await again.propose(b"1", timeout=DEADLINE_S) == 3
