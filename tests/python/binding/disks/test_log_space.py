"""The log gives its disk space back in time, and no write waits for that (rule P4)."""

import asyncio
import subprocess
import sys

import pytest

import aioraft
from aioraft.testing import Cluster
from tests.support import PROGRAMS
from tests.support.processes import DEADLINE_S
from tests.support.programs.purging_node import Stateless
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize("fault", ["hangunlink 0 0 raftlog", "hangfree 0 0 *"], ids=["unlink", "close"])
async def test_writes_continue_while_the_disk_frees_a_file(tmp_path, disks, fault):
    disks.fail("node", fault)
    process = await asyncio.create_subprocess_exec(
        sys.executable, PROGRAMS / "purging_node.py", tmp_path / "node", stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    try:
        assert await asyncio.wait_for(process.stdout.readline(), DEADLINE_S) == b"written\n"
        await until(lambda: disks.was_hit("node"), "the disk to hang")
    finally:
        disks.mend("node")
        await process.communicate(b"\n")
    assert process.returncode == 0
    first_file, *_ = sorted((tmp_path / "node/log").glob("*.raftlog"))
    assert int(first_file.stem) > 1


@pytest.mark.slow
@pytest.mark.virtual(always=True)
async def test_large_commands_do_not_make_the_trail_double_the_log():
    log_bytes, command = 4 << 20, bytes(50_000)
    config = aioraft.Config(log_bytes=log_bytes, snapshot_bytes=log_bytes)
    lengths = []
    async with Cluster(3, Stateless, config=config) as cluster:
        leader = await cluster.leader()
        for _ in range(4 * log_bytes // len(command)):
            await leader.propose(command)
            await asyncio.sleep(config.election_timeout / 10)
            status = leader.status()
            lengths.append((status.last_index - status.first_index) * len(command) / log_bytes)
    assert max(lengths) < 1.1
    assert min(lengths[len(lengths) // 2 :]) > 0.7, "a follower can still catch up from most of the log"
