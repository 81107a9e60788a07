"""Workers send random batches to a `Database`, while a release that rebuilds a table is deployed and rolled back.

Each batch adds its number to a journal. Plain `sqlite3` then runs the batches in that order, and must get the same
results, errors and tables. A read never lacks a batch that was acknowledged or seen before.

Some statements copy from an R-tree or a full-text table without ORDER BY. Plain `sqlite3` may use another order,
but all replicas must use the same.

The simulation interrupts writes at random points, as if they were slow, so the faults also hit their second run.
"""

import contextlib
import json
import sqlite3
from unittest import mock

import aioraft
from aioraft.sqlite import Database, RowCountError, Statement, connect
from aioraft.sqlite._transactions import Transactions
from aioraft.sqlite._virtual_tables import RTREES_DEPEND_ON_CONNECTION
from aioraft.testing import World

from . import Outcomes, config_of, despite_faults

_raise_fault_of_callback = Transactions._raise_fault_of_callback


def _hide_interruption_of_read(transactions):
    """SQLite rolls the transaction back for an interrupted change, but not for an interrupted SELECT."""
    writer = transactions._writer
    if writer.in_transaction and any(error.was_interrupted for error in writer.callback_errors):
        writer.callback_errors.clear()
        writer.errors.clear()
    _raise_fault_of_callback(transactions)


BUGS = {
    "rebuild-cascades": (mock.patch.object(Database, "_aioraft_isolation_of", None), "from plain sqlite3"),
    "interruption-becomes-outcome": (
        mock.patch.object(Transactions, "_raise_fault_of_callback", _hide_interruption_of_read),
        "from plain sqlite3|diverge|a read is stale",
    ),
    "equal-rowid-not-reported": (
        mock.patch("aioraft.sqlite._database._execution.Writes._has_row", return_value=False),
        "from plain sqlite3",
    ),
}
if RTREES_DEPEND_ON_CONNECTION:
    BUGS["rtree-not-reset"] = (
        mock.patch("aioraft.sqlite._database._virtual_table_state.VirtualTableState.prepare"),
        "the copies are equal",
    )

FIRST = {
    "tables": """
        CREATE TABLE journal (number INTEGER);
        CREATE TABLE account (id INTEGER PRIMARY KEY, name TEXT UNIQUE, cents CHECK (cents >= 0));
        CREATE TABLE note (account INTEGER REFERENCES account ON DELETE CASCADE, value);
        CREATE VIRTUAL TABLE place USING rtree(id, x0, x1, y0, y1);
        CREATE VIRTUAL TABLE five USING fts5(text);
        CREATE VIRTUAL TABLE four USING fts4(text);
        CREATE TABLE found (id);
        CREATE TRIGGER clear AFTER INSERT ON note BEGIN
            DELETE FROM place WHERE y0 BETWEEN new.account * 10 AND new.account * 10 + 5;
        END;
    """
}
SECOND = FIRST | {
    "rebuild": """
        INSERT INTO journal VALUES (-1);
        CREATE TABLE new (id INTEGER PRIMARY KEY, name TEXT UNIQUE, cents CHECK (cents >= 0), token);
        INSERT INTO new SELECT *, NULL FROM account;
        DROP TABLE account;
        ALTER TABLE new RENAME TO account;
    """
}
STATEMENTS = [
    "INSERT INTO account (name, cents) VALUES (:name, :n)",
    "INSERT OR IGNORE INTO account (name, cents) VALUES (:name, :n) RETURNING *",
    "INSERT INTO note VALUES (:id, :value)",
    "INSERT INTO note SELECT id, :value FROM account WHERE cents > :n ORDER BY id",
    "UPDATE account SET cents = cents - :n WHERE id = :id RETURNING cents",
    "UPDATE account SET cents = cents + :n WHERE name >= :name",
    "DELETE FROM account WHERE id = :id AND cents < :n",
    "SELECT count(*) AS n, max(value) AS highest FROM note",
]
OF_VIRTUAL_TABLES = [
    *["INSERT INTO place SELECT NULL, value / 99, value / 99 + 1, value % 99, value % 99 + 1 FROM json_each(:points)"]
    * 3,
    *["DELETE FROM place WHERE x0 BETWEEN :n * 2 AND :n * 2 + 15"] * 2,
    "UPDATE place SET y0 = y0 - 1 WHERE x0 BETWEEN :n AND :n + 2",
    "INSERT INTO found SELECT id FROM place WHERE y0 BETWEEN :n AND :n + 5",
    "SELECT count(*) AS n, sum(id) AS ids FROM place WHERE x0 > :n",
    "INSERT INTO five VALUES (:name || ' ' || :n)",
    "INSERT INTO four VALUES (:name || ' ' || :n)",
    "DELETE FROM five WHERE five MATCH :n",
    "DELETE FROM four WHERE four MATCH :n",
    "INSERT INTO found SELECT rowid FROM five WHERE five MATCH :name UNION ALL SELECT docid FROM four(:name)",
]
TABLES = [
    *(Statement(f"SELECT * FROM {name} ORDER BY rowid") for name in ("journal", "account", "note", "five", "four")),
    *(Statement(f"SELECT * FROM {name} ORDER BY id") for name in ("place", "found")),
]


def random_statement(rng, migrations):
    ordinary = STATEMENTS + ["UPDATE account SET token = :value WHERE id = :id"] * ("rebuild" in migrations)
    sql = rng.choice(rng.choice([ordinary, OF_VIRTUAL_TABLES]))
    value = rng.choice([None, rng.random(), rng.randbytes(3), "ä'\0;", -(2**63)])
    parameters = {"id": rng.randint(1, 6), "name": rng.choice("abcdef"), "n": rng.randrange(50), "value": value}
    if ":points" in sql:
        parameters["points"] = json.dumps(rng.choices(range(99**2), k=60))
    return Statement(sql, parameters, expect=rng.choice([None, None, None, 1]) if sql in ordinary else None)


def run_plainly(db, batch):
    """Return the results, or the error's class and text. The caller ends the transaction."""
    db.execute("BEGIN")
    results = []
    try:
        for position, statement in enumerate(batch):
            cursor = db.execute(statement.sql, statement.parameters)
            rows = list(map(dict, cursor))
            count = len(rows) if cursor.description else cursor.rowcount
            if statement.expect not in (None, count):
                raise RowCountError(position, statement.expect, count)
            results.append((rows, count, cursor.lastrowid if count and statement.sql.startswith("INSERT") else None))
    except sqlite3.Error as error:
        return type(error), str(error)
    return results


def compare(db, order, batches, results, errors):
    """An error must occur in some state from the start of its call on."""
    db.executescript(f"PRAGMA foreign_keys = ON; {FIRST['tables']}")
    for applied, number in enumerate([*order, None]):
        for failed, (applied_before, error) in list(errors.items()):
            if applied >= applied_before and run_plainly(db, batches[failed]) == error:
                del errors[failed]
            db.rollback()
        if number == -1:
            db.executescript(f"PRAGMA foreign_keys = OFF; {SECOND['rebuild']} PRAGMA foreign_keys = ON")
        elif number is not None:
            expected = run_plainly(db, batches[number])
            assert results.get(number, list(expected)) == expected, f"{batches[number]} differs from plain sqlite3"
            db.commit()
    assert not errors, f"these errors differ from plain sqlite3: {errors}"


def run(seed):
    outcomes, batches, results, errors, known = Outcomes(), [], {}, {}, {0}

    async def write(db, statements):
        number, applied_before = len(batches), max(known)
        batches.append([Statement("INSERT INTO journal VALUES (?)", [number]), *statements])
        with outcomes.of(number):
            try:
                got = await db.batch(*batches[number], key=f"batch/{number}", timeout=3)
            except sqlite3.Error as error:
                errors[number] = applied_before, (type(error), str(error))
                raise aioraft.NotCommittedError("it has changed nothing") from None
            results[number] = [(result.rows, result.rowcount, result.lastrowid) for result in got]
            known.add(got[0].lastrowid)

    async def read(db):
        with despite_faults():
            before = max(known)
            known.add(count := (await db.fetch_one("SELECT count(*) AS n FROM journal", timeout=1))["n"])
            assert count >= before, "a read is stale"

    def build(migrations):
        async def main(process):
            rng = process.random
            async with aioraft.Node.from_env(state_machine=Database, config=config_of(seed)) as node:
                db = connect(node, migrations=migrations)
                async for _ in process.rounds(0.5):
                    await write(db, [random_statement(rng, migrations) for _ in range(rng.randint(1, 3))])
                    if rng.random() < 0.3:
                        await read(db)

        main.__name__ = f"with_{len(migrations)}_migrations"
        return main

    async def equals_plain_sqlite3(node):
        tables = [result.rows for result in await connect(node, migrations=SECOND).fetch_batch(*TABLES)]
        outcomes.check(order := [row["number"] for row in tables[0]])
        with contextlib.closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
            db.row_factory = sqlite3.Row
            compare(db, order, batches, results, errors)
            assert tables == [rows for rows, *_ in run_plainly(db, TABLES)], "the tables differ from plain sqlite3"

    world = World(seed, workers=2, main=build(FIRST))
    # With the usual limit, every node would interrupt each write to the R-tree, and so disconnect it at the same entries.
    with mock.patch("aioraft.sqlite._slow_write_offload._SIMULATED_OPCODES_MAX", 600 if seed % 2 else 20_000):
        return world.run(seconds=60, deploy=[build(SECOND), build(FIRST), build(SECOND)], check=equals_plain_sqlite3)
