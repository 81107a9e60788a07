"""SQLite on the disks of `disk_shim.c`: `python sqlite_disk_programs.py FUNCTION ARGUMENT...` prints the result."""

import asyncio
import os
import pathlib
import sys

import aioraft
from aioraft.testing import Cluster
from tests.support.databases import Statements, entries_of, fill, run, sql, with_versions
from tests.support.disks import Disks
from tests.support.leaders import STEADY

DISKS = Disks(pathlib.Path(os.environ["AIORAFT_TEST_DISKS"]))
UPDATE = "UPDATE shelf SET made = made || 'x' WHERE id IN (SELECT id FROM shelf ORDER BY made LIMIT 9999)"


async def update_with_fault(kind, disk, fault):
    """The table with the exhausted counter has nothing to do with the update."""
    machine = with_versions(UPDATE)()
    machine.open_folder(DISKS.folder / "data")
    run(machine, fill(5000), "CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT)")
    run(machine, "INSERT INTO counted VALUES (9223372036854775807), (1)")
    DISKS.fail(disk, fault)
    try:
        if kind == "migration":
            machine.upgrade(2, *entries_of([b""]))
        else:
            machine.apply_batch(entries_of([sql(UPDATE)]))
    except Exception as error:
        if kind == "command" or machine.is_fault(error):
            return "stopped"
    return "applied" if machine.query(b"SELECT count(*) FROM shelf WHERE made LIKE '%x'") == [(5000,)] else "skipped"


async def serve_with_fault(fault):
    """Writes through a restart, checkpoints, log compaction and the restore of a snapshot."""
    async with Cluster(1, Statements, data_dir=DISKS.folder, config=STEADY) as cluster:
        await cluster.nodes[0].propose(sql(fill(1)))
        await cluster.nodes[0].aclose()
        first = await cluster.restart(1)
        DISKS.fail("node-1", fault)
        try:
            await first.propose_many([sql(fill(500))] * 40, timeout=None)
        except aioraft.FatalError as error:
            return error
        await first.snapshot()
        second = await cluster.add()
        await second.read_barrier()
        DISKS.fail("node-2", fault)
        await second.propose(sql(fill(1)))
        assert (DISKS.folder / "node-1/state-machine/state.sqlite3-wal").stat().st_size < 10e6
        return f"hits: {list(DISKS.folder.glob('*.hits'))}"


if __name__ == "__main__":
    print(asyncio.run(globals()[sys.argv[1]](*sys.argv[2:])))  # noqa: T201
