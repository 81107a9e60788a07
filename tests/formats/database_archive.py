"""Writes `database-1`: version 1 of the encoding of `aioraft.sqlite.Database`.

    python -m tests.formats.database_archive

It has a data directory, and a point-in-time backup whose tail has every kind of command, parameter and outcome.
"""

import asyncio
import contextlib
import datetime
import sqlite3

import aioraft
from aioraft import _cli
from aioraft.sqlite import Database, MigrationError, Statement, connect
from tests.formats.sqlite_archive import write_archive

MIGRATIONS = {
    "tables": """
        CREATE TABLE item (id INTEGER PRIMARY KEY, value UNIQUE, at DEFAULT CURRENT_TIMESTAMP);
        CREATE TABLE tag (item REFERENCES item ON DELETE CASCADE);
        INSERT INTO item (value) VALUES ('first'); INSERT INTO tag VALUES (1);
    """,
    "rebuild": """
        CREATE TABLE new (id INTEGER PRIMARY KEY, value UNIQUE, at NOT NULL DEFAULT CURRENT_TIMESTAMP);
        INSERT INTO new SELECT * FROM item; DROP TABLE item; ALTER TABLE new RENAME TO item;
    """,
}
RECURSIVE = "WITH n (i) AS (SELECT 2 UNION SELECT i + 1 FROM n WHERE i < 3) INSERT INTO tag SELECT i FROM n"
STATEMENTS = [
    Statement("INSERT INTO item (value) VALUES (:value) RETURNING *", {"value": "named"}, expect=1),
    Statement("INSERT INTO item (value) VALUES ('first')"),
    Statement("DELETE FROM tag", expect=0),
    Statement(RECURSIVE),
    Statement(RECURSIVE, recursive=True),
    Statement("SELECT length(zeroblob(16777216)) AS n"),
    Statement("SELECT length(zeroblob(16777217)) AS n"),
    Statement("DROP TABLE item"),
]


def node(data_dir):
    config = aioraft.Config(log_retention=3600)
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=data_dir, state_machine=Database, config=config)


async def rows_of(db):
    return repr(await db.fetch("SELECT * FROM item LEFT JOIN tag ON tag.item = id ORDER BY id"))


def outcomes_in(backup):
    with aioraft.replay_backup(backup, Database()) as replay:
        return [step.error.kind if step.error else step.result.hex() for step in replay]


async def fill(home):
    async with node(home / "data") as running:

        async def back_up(*arguments):
            assert await asyncio.to_thread(_cli.main, ["backup", *map(str, arguments), "--node", running.address]) == 0

        await back_up(home / "base")
        db = connect(running, migrations=MIGRATIONS)
        await db.executemany("INSERT INTO item (value) VALUES (?)", zip([None, -(2**63), 0.5, "ä\0", b"\xff"]), key="k")
        for statement in STATEMENTS:
            with contextlib.suppress(sqlite3.Error):
                await db.batch(Statement("INSERT INTO tag VALUES (1)"), statement)
        with contextlib.suppress(MigrationError):
            await connect(running, migrations={"failing": "CREATE UNIQUE INDEX one ON tag (item)"}).migrate()
        await back_up(home / "backup", "--base", home / "base", "--at", datetime.datetime.now(datetime.UTC).isoformat())
        return {"rows": await rows_of(db), "outcomes": outcomes_in(home / "backup")}


if __name__ == "__main__":
    write_archive("database-1", fill)
