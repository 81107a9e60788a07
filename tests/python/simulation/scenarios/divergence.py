"""SQLite replicas with different page sizes compare their rows under faults, and raise no alarm. Then another program
changes, deletes and adds a row on one node. Every node names that table, and only that node is quarantined, until the
row is corrected.
"""

import asyncio
import contextlib
import itertools
import pathlib
import random
import sqlite3
from unittest import mock

import aioraft
from aioraft.sqlite import SQLiteStateMachine
from aioraft.sqlite._row_scans import RowScanner
from aioraft.testing import World

from . import config_of, despite_faults


def begin_without_pin(scanner, start, budget_bytes, begin=RowScanner.begin):
    begin(scanner, start, budget_bytes)
    scanner._db.rollback()


BUGS = {
    "state-not-pinned": (mock.patch.object(RowScanner, "begin", begin_without_pin), "a false alarm"),
}

FAULTS = [
    ("UPDATE {table} SET value = -1 WHERE id = {id}", "UPDATE {table} SET value = 0 WHERE id = {id}"),
    ("DELETE FROM {table} WHERE id = {id}", "INSERT INTO {table} VALUES ({id}, 0)"),
    ("INSERT INTO {table} VALUES ({id} + 1, 0)", "DELETE FROM {table} WHERE id = {id} + 1"),
]
"""Each with its correction. The IDs are multiples of 4, which no command changes."""


class Shop(SQLiteStateMachine[None]):
    schema = {  # noqa: RUF012
        1: """
            CREATE TABLE plain (id INTEGER PRIMARY KEY, value);
            CREATE TABLE keyed (id, value, PRIMARY KEY (id DESC)) WITHOUT ROWID;
            CREATE VIRTUAL TABLE search USING fts5(body);
            WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 2 FROM n LIMIT 400)
            INSERT INTO plain SELECT i, 0 FROM n;
            INSERT INTO keyed SELECT * FROM plain;
        """
    }

    def __init__(self, page_bytes):
        self.page_bytes = page_bytes

    def configure(self, db):
        db.execute(f"PRAGMA page_size = {self.page_bytes}")

    def apply(self, entry):
        for table in "plain", "keyed":
            self.db.execute(f"UPDATE {table} SET value = value + 0.1 WHERE id = ?", [int(entry.data) * 4 + 2])
        self.db.execute("REPLACE INTO search (rowid, body) VALUES (?, ?)", [int(entry.data) % 9, f"at {entry.index}"])


def run(seed):
    chance, has_planted = random.Random(seed), False

    async def main(process):
        machine = Shop(512 << process.machine.number)
        async with aioraft.Node(**process.settings, state_machine=machine, config=config_of(seed)) as node:
            async for _ in process.rounds(0.1):
                with despite_faults():
                    await node.propose(b"%d" % process.random.randrange(200), timeout=3)
                    assert has_planted or not node.status().difference, f"a false alarm: {node.status().difference}"

    async def change(victim, statement, expected):
        with contextlib.closing(sqlite3.connect(pathlib.Path(victim.data_dir, "state-machine", "state.sqlite3"))) as db:
            db.executescript(statement)
        writer = next(machine for machine in machines() if machine is not victim)
        for _ in range(12):
            await writer.call(lambda node: node.propose(b"0"))
            await asyncio.sleep(5)
        quarantined = [machine for machine in machines() if machine.node.status().machine.readiness_trouble]
        assert quarantined == ([victim] if expected else []), f"{quarantined} are quarantined after {statement}"
        for one, other in itertools.permutations(machines(), 2):
            shown = one.node.status().difference or ""
            if expected and victim in (one, other):
                assert f"{expected} differs on node {other.node.id}," in shown, f"{statement} is not reported: {shown}"
            else:
                assert f"on node {other.node.id}," not in shown, f"equality is not reported after {statement}: {shown}"

    def machines():
        return [machine for machine in world.machines if machine.node is not None]

    async def planted_rows_are_found():
        nonlocal has_planted
        has_planted = True
        for fault, correction in FAULTS:
            row = {"table": chance.choice(["plain", "keyed"]), "id": 4 * chance.randrange(200)}
            victim = chance.choice(machines())
            await change(victim, fault.format(**row), f"table {row['table']!r}")
            await change(victim, correction.format(**row), None)

    world = World(seed, main=main)
    with mock.patch("aioraft._binding._replica._checks._row_scan_schedule.BUDGET_MAX_BYTES", 20_000):
        return world.run(seconds=80, check=planted_rows_are_found)
