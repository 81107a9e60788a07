"""State machines with `make_durable`: the node keeps no copy of their state (rule D5)."""

from __future__ import annotations

import asyncio
import json
import pathlib
import sys
import threading
from collections.abc import Iterator
from typing import Any

import pytest

import aioraft
from tests.support.processes import reserved_addresses
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

CONFIG = aioraft.Config(election_timeout=0.3, heartbeat_interval=0.03, snapshot_trail=0)
Rows = list[tuple[int, int]]


class Whole(aioraft.StateMachine[int]):
    """Its durable state is the caller's list, with the position of each entry."""

    def __init__(self, rows: Rows) -> None:
        self.rows, self.restores = rows, 0

    def apply(self, entry: aioraft.Entry) -> int:
        self.rows.append((entry.index, entry.term))
        return len(self.rows)

    def durable_applied(self) -> tuple[int, int] | None:
        return self.rows[-1] if self.rows else None

    def snapshot(self) -> bytes:
        return json.dumps(self.rows).encode()

    def restore(self, data: bytes) -> None:
        self.rows[:] = [(index, term) for index, term in json.loads(data)]
        self.restores += 1


class Kept(Whole):
    returned: Any = None

    def make_durable(self) -> Any:
        return self.returned


class Site:
    def __init__(self, folder: pathlib.Path, addresses: dict[int, str]) -> None:
        self.folder, self.addresses = folder, addresses

    def node(self, machine: aioraft.StateMachine[int], number: int = 1, *, of: int = 1) -> aioraft.Node[int]:
        members = {it: self.addresses[it] for it in range(1, of + 1)}
        return aioraft.Node(
            id=number, members=members, data_dir=self.folder / str(number), state_machine=machine, config=CONFIG
        )

    async def fill_two(self) -> tuple[Rows, Rows]:
        first, second = Kept([]), Kept([])
        async with self.node(first, of=2) as one, self.node(second, 2, of=2) as other:
            await one.propose_many([b""] * 3)
            await other.read_barrier()
            await asyncio.gather(one.snapshot(), other.snapshot())
        return first.rows, second.rows

    async def tool(self, *arguments: str, fails: bool = False) -> str:
        command, pipe = [sys.executable, "-m", "aioraft", *arguments], asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(*command, cwd=self.folder, stdout=pipe, stderr=pipe)
        output = b"".join(await process.communicate()).decode()
        assert bool(process.returncode) == fails, output
        return output


@pytest.fixture
def site(tmp_path: pathlib.Path) -> Iterator[Site]:
    with reserved_addresses(2) as addresses:
        yield Site(tmp_path, addresses)


async def test_the_log_stays_until_the_state_is_durable(site: Site) -> None:
    machine, is_synced = Kept([]), threading.Event()
    async with site.node(machine) as node:
        await node.propose(b"")
        begin = node.status().first_index
        for machine.returned in (lambda: 1 / 0, b"state", lambda: (it for it in "never run")):
            with pytest.raises(aioraft.SnapshotError, match="make_durable"):
                await node.snapshot()
        machine.returned = is_synced.wait
        taken = asyncio.ensure_future(node.snapshot())
        for _ in range(10):
            await node.propose(b"")
        assert (taken.done(), node.status().first_index) == (False, begin)
        is_synced.set()
        await taken
        await until(lambda: node.status().first_index > begin, "the compaction")


@pytest.mark.slow
async def test_a_lost_or_older_state_is_refused_until_a_peer_supplies_it(site: Site) -> None:
    first, second = await site.fill_two()
    for machine in (Kept([]), Kept(second[:-1]), Whole([])):
        with pytest.raises(aioraft.FatalError, match="--from"):
            await site.node(machine, 2, of=2).start()
    assert f"must have it up to entry {second[-1][0]}" in await site.tool("inspect", "2")
    await site.tool("replay", "2", "--from", "1")
    mended: Rows = []
    async with site.node(Kept(first), of=2), site.node(Kept(mended), 2, of=2) as node:
        await node.read_barrier()
        assert mended == second


@pytest.mark.slow
async def test_recover_and_a_backup_keep_the_state(site: Site) -> None:
    first, _ = await site.fill_two()
    await site.tool("recover", "1", "--yes")
    for count in (4, 5):
        async with site.node(Kept(first)) as node:
            assert await node.propose(b"") == count
            await node.snapshot()
            await site.tool("backup", f"backup-{count}", "--node", site.addresses[1])
    bookmark = max(site.folder.glob("2/snapshots/*.snapshot"))
    assert "does not contain the state" in await site.tool("restore", str(bookmark), "3", "--id", "1", fails=True)
    (site.folder / "1").rename(site.folder / "lost")
    await site.tool("restore", "backup-4", "1", "--id", "1")
    for restores in (1, 0):
        async with site.node(machine := Kept(first)) as node:
            await node.read_barrier()
            await node.snapshot()
            assert (len(first), machine.restores) == (4, restores)


async def test_the_method_can_be_added_and_removed(site: Site) -> None:
    rows: Rows = []
    for count, machine in enumerate((Whole(rows), Kept(rows), Whole(rows), Whole([])), 1):
        async with site.node(machine) as node:
            assert await node.propose(b"") == count
            await node.snapshot()


async def test_it_needs_the_position_of_the_state(site: Site) -> None:
    kind = type("Forgetful", (Kept,), {"durable_applied": aioraft.StateMachine.durable_applied})
    with pytest.raises(aioraft.ConfigError, match="durable_applied"):
        site.node(kind([]))
