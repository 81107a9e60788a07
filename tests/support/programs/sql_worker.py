"""A worker of a service on `Database`. Usage: `python sql_worker.py RELEASE`, with the variables of `from_env`.

It inserts rows until its input ends, and prints each one that was acknowledged. Release 2 adds a column with a UUID.
"""

import asyncio
import contextlib
import itertools
import json
import os
import sys
import uuid

import aioraft
from aioraft.sqlite import Database, connect

MIGRATIONS = [("001", "CREATE TABLE sale (name, at DEFAULT CURRENT_TIMESTAMP)"), ("002", "ALTER TABLE sale ADD token")]


async def main(release):
    input_ended = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
    async with aioraft.Node.from_env(state_machine=Database) as node:
        db = connect(node, migrations=dict(MIGRATIONS[:release]))
        for number in itertools.takewhile(lambda _: not input_ended.done(), itertools.count()):
            name, token = f"{os.getpid()}/{number}", None
            with contextlib.suppress(aioraft.AppliedWithoutResultError):
                if release == 1:
                    await db.execute("INSERT INTO sale (name) VALUES (?)", [name], timeout=None)
                else:
                    token = uuid.uuid4()
                    await db.execute("INSERT INTO sale (name, token) VALUES (?, ?)", [name, token], timeout=None)
            os.write(1, json.dumps([name, token and str(token)]).encode() + b"\n")


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1])))
