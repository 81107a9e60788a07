"""Follows "A Database migration hangs" of docs/operations/recovery.md, with real processes."""

import asyncio
import contextlib
import json
import re
import shutil
import sys
from asyncio.subprocess import PIPE

import pytest

from aioraft import _cli, _core
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.typed import Typed
from tests.support.waiting import until

pytestmark = [pytest.mark.processes, pytest.mark.slow, pytest.mark.asyncio]

PROGRAM = """
import asyncio, json, sys
import aioraft, aioraft.sqlite

number, members, folder, migrations = json.loads(sys.argv[1])

async def main():
    node = aioraft.Node(id=number, members=dict(members), data_dir=folder, state_machine=aioraft.sqlite.Database)
    async with node:
        db = aioraft.sqlite.connect(node, migrations=migrations)

        async def serve():
            await node.wait_for_leader()
            await db.migrate()
            await node.read_barrier(timeout=None)  # a write that arrives within a snapshot has no result
            await db.execute("UPDATE t SET n = n")
            print((await db.fetch_one("SELECT sum(n) AS total FROM t"))["total"], flush=True)

        serving = asyncio.create_task(serve())
        await asyncio.to_thread(sys.stdin.read)
        if not serving.cancel():
            serving.result()

asyncio.run(main())
"""

PREVIOUS = {"table": "CREATE TABLE t (n); INSERT INTO t VALUES " + ",".join(["(1)"] * 400)}
CROSS_JOIN = {"count": "UPDATE t SET n = (SELECT count(*) FROM t a, t b, t c, t d, t e)"}
NEXT_BUILDS = {
    "previous": (PREVIOUS, 400),
    "fixed": (PREVIOUS | {"count": "UPDATE t SET n = 2"}, 800),
    # The same SQL has the same idempotency key, which the skipped entry has used up.
    "prepared": (PREVIOUS | {"shrink": "DELETE FROM t WHERE rowid > 2"} | CROSS_JOIN, 64),
}
"""Each build's migrations, and the total that it must read."""


@contextlib.asynccontextmanager
async def running(program, members, folder, migrations):
    """Run a process for each member. At the end, the first is killed, and the others shut down gracefully."""
    processes = []
    try:
        for number in members:
            settings = json.dumps([number, list(members.items()), str(folder / str(number)), migrations])
            command = sys.executable, str(program), settings
            processes.append(await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE))
        async with asyncio.timeout(DEADLINE_S):
            yield processes
            processes[0].kill()
            for process in processes:
                process.stdin.close()
            assert [await process.wait() for process in processes][1:] == [0, 0]
    finally:
        for process in processes:
            if process.returncode is None:
                process.kill()
            await process.communicate()


def has_recorded_stall(data_dir):
    return any(replay["stop"] for replay in _core.inspect(data_dir)["replays"])


async def test_a_fixed_or_previous_build_serves_after_an_endless_migration_is_skipped(tmp_path, capsys):
    async def status_with(text, count):
        while True:
            exit_status = await asyncio.to_thread(_cli.main, ["status", "--node", members[1]])
            output = capsys.readouterr().out
            if output.count(text) == count:
                return exit_status, output
            await asyncio.sleep(0.2)

    typed = Typed(capsys)
    program = tmp_path / "server.py"
    program.write_text(PROGRAM)
    with reserved_addresses(3) as members:
        data_dirs = [str(tmp_path / "bad" / str(number)) for number in members]
        async with running(program, members, tmp_path / "bad", PREVIOUS | CROSS_JOIN):
            exit_status, output = await status_with('is stalled in migration "count"', 3)
            [index] = set(re.findall(r'"count" at entry (\d+)', output))
            assert exit_status == 0, "a migration may only be slow"
            assert f"'count' is running at entry {index}" in output
            assert output.count("recovery.md#a-database-migration-hangs") == 1
            assert "py-spy" not in output
            await until(lambda: all(map(has_recorded_stall, data_dirs)), "the records of the stall")

        for data_dir in data_dirs:
            assert f"stalled at entry {index} " in await typed("inspect", data_dir)
        await typed("replay", *data_dirs, "--skip", index, "--force")

        for build, (migrations, total) in NEXT_BUILDS.items():
            shutil.copytree(tmp_path / "bad", tmp_path / build, ignore=shutil.ignore_patterns("*.sock", "LOCATION"))
            async with running(program, members, tmp_path / build, migrations) as processes:
                assert [int(await process.stdout.readline()) for process in processes] == [total] * 3
                exit_status, _ = await status_with(f"the latest is {list(migrations)[-1]!r}", 1)
                assert exit_status == 0
