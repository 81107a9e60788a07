"""Tests that clocks really drift in the chaos run, in Python and in Rust, and that its checks detect too much drift."""

from __future__ import annotations

import asyncio
import contextlib
import os
import pathlib
import random
import subprocess
import sys
from collections.abc import AsyncIterator

import pytest

from tests.chaos import clocks
from tests.chaos.holders import check_holders
from tests.chaos.network import Network, prepare
from tests.support.processes import QUICK_ELECTIONS, Processes, reserved_addresses

TOO_SLOW = 0.9
"""The fraction of time that the clock loses. By the holder's clock, a lease of one second then lasts for ten."""
SLEWED = 0.6
"""More than any NTP client slows a clock. If leases used the slowed clock, one of 1 s would last for 2.5 s."""


class Holders(Processes):
    program = pathlib.Path(__file__).with_name("clock_node.py")


@pytest.fixture(autouse=True)
def _each_process_has_a_host(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LD_PRELOAD", prepare(tmp_path))


@pytest.fixture(autouse=True)
def _clocks_can_be_changed(tmp_path: pathlib.Path) -> None:
    environment = {**os.environ, clocks.VARIABLE: clocks.prepare(tmp_path)}
    command = [sys.executable, "-c", "from tests.chaos import clocks; clocks.drift(ahead=True)"]
    stderr = subprocess.run(command, env=environment, check=True, capture_output=True, text=True, timeout=60).stderr
    if stderr:
        pytest.skip(stderr.strip())


@contextlib.asynccontextmanager
async def holders(folder: pathlib.Path, count: int) -> AsyncIterator[tuple[Holders, Network]]:
    with reserved_addresses(count) as listening:
        network = Network(listening, random.Random(1))
        processes = Holders(folder, await network.start(), 1, QUICK_ELECTIONS | {"listen": listening})
        try:
            await processes.start()
            yield processes, network
        finally:
            running = processes.running
            for process in running:
                process.send_kill()
            await asyncio.gather(*(process.ended() for process in running))
            await network.close()


@pytest.mark.asyncio
async def test_a_slow_clock_is_slow_for_python_and_for_the_core(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(clocks.VARIABLE, clocks.prepare(tmp_path, TOO_SLOW))
    async with holders(tmp_path, 1) as (processes, _):
        (node,) = processes.all
        earliest, *starts, latest_start = await node.ask("clocks")
        await asyncio.sleep(0.2)
        earliest_end, *ends, latest = await node.ask("clocks")
        for start, end in zip(starts, ends, strict=True):
            assert 0.05 * (earliest_end - latest_start) < end - start < 0.2 * (latest - earliest)


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("fraction", "slewed", "is_found"), [(clocks.DRIFT, False, False), (TOO_SLOW, False, True), (SLEWED, True, False)]
)
async def test_two_holders_overlap_if_a_clock_is_slower_than_locks_tolerate(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, fraction: float, slewed: bool, is_found: bool
) -> None:
    monkeypatch.setenv(clocks.VARIABLE, clocks.prepare(tmp_path, fraction, slewed=slewed))
    notes = tmp_path / "notes"
    notes.mkdir()
    async with holders(tmp_path, 3) as (processes, network), contextlib.AsyncExitStack() as cut:
        slow, other, _ = processes.all
        await slow.ask("hold", notes=str(notes))
        for link in network.links:
            if slow.number in link:
                cut.enter_context(network.links[link].blocked())
        await other.ask("hold", notes=str(notes))
        await slow.ask("work")
    _, problems = check_holders(notes, 0)
    assert [problem[:28] for problem in problems] == ["1.1 worked under 'one' with "] * is_found
