"""A rolling restart of processes that share 1,024 shards. `-rP` shows how long shards did not run."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import pathlib
import sys
import time

import pytest

import aioraft
from aioraft.testing import Cluster
from tests.support.machines import Adder
from tests.support.programs import sharing_process
from tests.support.thorough import rounds

pytestmark = pytest.mark.processes

SHARDS = 1024


@pytest.mark.slow
@pytest.mark.asyncio
async def test_l6_no_shard_runs_twice_and_a_restart_moves_only_its_own_part(tmp_path: pathlib.Path) -> None:
    async def start() -> asyncio.subprocess.Process:
        arguments = sharing_process.__file__, node.address, node.cluster, str(SHARDS)
        with (tmp_path / "events").open("ab") as events:
            process = await asyncio.create_subprocess_exec(
                sys.executable, *arguments, stdin=asyncio.subprocess.PIPE, stdout=events
            )
        stack.push_async_callback(stop, process)
        return process

    async def stop(process: asyncio.subprocess.Process) -> None:
        assert process.stdin is not None
        process.stdin.close()
        assert await process.wait() == 0

    count, moves = rounds(3, nightly=20), list[int]()
    async with (
        Cluster(3, Adder, config=aioraft.Config(), data_dir=tmp_path) as cluster,
        contextlib.AsyncExitStack() as stack,
    ):
        node = await cluster.leader()
        processes = [await start() for _ in range(count)]
        before, began = await cluster.wait_shared("s", count, timeout=60), time.monotonic()
        for process in processes:
            await stop(process)
            await cluster.wait_shared("s", count - 1, timeout=60)
            await start()
            after = await cluster.wait_shared("s", count, timeout=60)
            moves.append(sum(before[number] != after[number] for number in after))
            before = after
        ended = time.monotonic()
    assert max(moves) <= SHARDS / count + 2
    lines = map(str.split, (tmp_path / "events").read_text().splitlines())
    events = sorted((int(number), float(at), int(change)) for at, number, change in lines)
    assert set(itertools.accumulate(change for *_, change in events)) == {0, 1}
    gaps = [b[1] - a[1] for a, b in itertools.pairwise(events) if a[0] == b[0] and a[2] < 0 and began < a[1] < ended]
    sys.stdout.write(f"a restart moved {min(moves)} to {max(moves)} shards; one paused for {max(gaps):.2f} s at most\n")
