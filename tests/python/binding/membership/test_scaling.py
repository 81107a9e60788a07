"""Real processes come and go under load, without an operator. A call that fails ends its process with status 1."""

from __future__ import annotations

import asyncio
import contextlib
import json
import pathlib
import signal
import sys
import tempfile
from collections.abc import AsyncIterator
from typing import Any

import pytest

import aioraft
from aioraft.objects import Dict
from tests.support import PROGRAMS
from tests.support.processes import make_random, reserved_addresses
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.nightly, pytest.mark.processes]


class Fleet:
    def __init__(self, addresses: list[str], folder: pathlib.Path) -> None:
        self.addresses, self.folder = addresses, folder
        self.running: dict[int, asyncio.subprocess.Process] = {}
        self.readers: list[asyncio.Task[None]] = []
        self.acknowledged: list[dict[str, Any]] = []
        self.last: dict[int, dict[str, Any]] = {}

    async def start(self, *numbers: int) -> None:
        """Start processes on empty disks, and wait until each writes."""
        for number in numbers:
            settings = {"name": str(number), "seeds": self.addresses, "advertise": self.addresses[number]}
            policy = {"voters": 3, "zone": "abc"[number % 3], "forget_after": 6}
            text = json.dumps({**settings, **policy, "data_dir": tempfile.mkdtemp(dir=self.folder)})
            self.running[number] = await asyncio.create_subprocess_exec(
                sys.executable, PROGRAMS / "scaled_node.py", text, stdout=asyncio.subprocess.PIPE
            )
            self.readers.append(asyncio.create_task(self._read(number)))
        self.last.clear()
        await until(lambda: self.last.keys() >= self.running.keys(), "all write")

    async def _read(self, number: int) -> None:
        lines = self.running[number].stdout
        assert lines is not None
        async for line in lines:
            self.last[number] = json.loads(line)
            self.acknowledged.append(self.last[number])

    async def end(self, *numbers: int, kill: bool = False) -> None:
        ended = [self.running.pop(number) for number in numbers]
        for process in ended:
            (process.kill if kill else process.terminate)()
        assert [await process.wait() for process in ended] == [-9 if kill else 0] * len(ended)

    def voters(self) -> list[int]:
        return [int(name) for name, votes in self.acknowledged[-1]["members"].items() if votes and name]

    async def settle(self) -> None:
        """Wait until just the running processes are members, and three of them vote, in all zones that are left."""
        await self.start()
        await until(
            lambda: (
                self.acknowledged[-1]["size"] == len(self.running)
                and len(self.voters()) == 3
                and {it % 3 for it in self.voters()} == {it % 3 for it in self.running}
            ),
            "the cluster follows its policy",
        )


@contextlib.asynccontextmanager
async def checked_fleet(folder: pathlib.Path) -> AsyncIterator[Fleet]:
    with reserved_addresses(9) as addresses:
        fleet = Fleet(list(addresses.values()), folder)
        try:
            await fleet.start(0, 1, 2)
            yield fleet
            await fleet.settle()
            written, keys = list(fleet.acknowledged), Dict[int]()
            async with aioraft.connect([fleet.addresses[it] for it in fleet.running], objects={"keys": keys}):
                assert {it["key"] for it in written} <= set(await keys.keys())
            for counts in zip(*(it["counts"] for it in written), strict=True):
                assert len(set(counts)) == len(counts), "a group that loses a write gives its count again"
        finally:
            await fleet.end(*(it for it, process in fleet.running.items() if process.returncode is None), kill=True)
            await asyncio.gather(*fleet.readers)


@pytest.mark.parametrize("order", ["all voters at once", "at random"])
async def test_three_grow_to_nine_and_shrink_to_three(tmp_path: pathlib.Path, order: str) -> None:
    random = make_random()
    async with checked_fleet(tmp_path) as fleet:
        await fleet.start(*range(3, 9))
        await fleet.settle()
        if order == "all voters at once":
            await fleet.end(*fleet.voters(), *random.sample(sorted(fleet.running.keys() - fleet.voters()), 3))
        while surplus := len(fleet.running) - 3:
            await fleet.end(*random.sample(sorted(fleet.running), random.randint(1, min(3, surplus))))


async def test_all_are_replaced_on_empty_disks(tmp_path: pathlib.Path) -> None:
    async with checked_fleet(tmp_path) as fleet:
        for number in range(3):  # under the same names, the old one first
            await fleet.end(number)
            await fleet.start(number)
        for number in range(3):  # under other names, the new one first
            await fleet.start(number + 3)
            await fleet.end(number)


async def test_a_zone_is_lost_and_comes_back(tmp_path: pathlib.Path) -> None:
    async with checked_fleet(tmp_path) as fleet:
        await fleet.start(3, 4, 5)
        await fleet.end(0, 3, kill=True)
        await fleet.settle()
        await fleet.start(6)


async def test_a_process_that_is_suspended_until_it_is_forgotten_joins_anew(tmp_path: pathlib.Path) -> None:
    async with checked_fleet(tmp_path) as fleet:
        await fleet.start(3)  # a voter is forgotten only if it has a replacement
        for _ in range(2):
            await fleet.settle()
            fleet.running[0].send_signal(signal.SIGSTOP)
            await until(lambda: fleet.acknowledged[-1]["size"] == 3, "it is forgotten")
            fleet.running[0].send_signal(signal.SIGCONT)
            await until(lambda: fleet.last[1]["size"] == 4, "it has joined")
    assert len(list(tmp_path.glob("*/forgotten-*"))) == 2
