"""A node with a `Database` that measures puts to a table of keys and values, in its own process.

python -m benches.programs.sqlite_key_values KEYS NUMBER ID=HOST:PORT,ID=HOST:PORT,... DATA_DIR
"""

from __future__ import annotations

import asyncio
import sys

import aioraft
import aioraft.sqlite
from benches.harness.load import put_to_keys, run_loads, send
from benches.programs.bench_node import report_leader
from benches.programs.sqlite_node import parse_members

SCHEMA = "CREATE TABLE item (key TEXT PRIMARY KEY, value BLOB)"
PUT = "INSERT INTO item VALUES (?, ?) ON CONFLICT (key) DO UPDATE SET value = excluded.value"


async def main(keys: str, number: str, members: str, data_dir: str) -> None:
    addresses, machine = parse_members(members), aioraft.sqlite.Database()
    async with aioraft.Node(id=int(number), members=addresses, data_dir=data_dir, state_machine=machine) as node:
        reporter = asyncio.create_task(report_leader(node))
        await node.ready()
        db = aioraft.sqlite.connect(node, migrations={"001_item": SCHEMA})
        await db.fetch("SELECT count(*) FROM item", timeout=None)  # waits until the table exists
        send({"ready": True})
        await run_loads({"put": [put_to_keys(lambda key, value: db.execute(PUT, (key, value)), int(keys))]})
        reporter.cancel()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
