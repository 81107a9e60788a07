"""A WSGI application that uses its SQLite state machine at import. `tests.support.preloaded_sites` serves it."""

import json
import logging
import os
import random
import sqlite3

import aioraft.sync
from aioraft.sqlite import Database, SQLiteStateMachine, connect

ROWS = ",".join(["(0, zeroblob(900))"] * 400)
SCHEMA = f"CREATE TABLE item (id INTEGER PRIMARY KEY, n, padding); INSERT INTO item (n, padding) VALUES {ROWS}"
UPDATE = "UPDATE item SET n = n + 1 WHERE id = ?"
TOTALS = "SELECT count(DISTINCT id) AS rows, sum(n) AS updates FROM item"

instances = []


class Items(SQLiteStateMachine[None]):
    schema = {1: SCHEMA}  # noqa: RUF012

    def __init__(self):
        instances.append(self)

    def apply(self, entry):
        self.db.execute(UPDATE, [int(entry.data)])

    def query(self, question):
        return dict(zip(("rows", "updates"), self.db.execute(TOTALS).fetchone(), strict=True))


def add(updates):
    for id in random.choices(range(1, 401), k=updates):
        if machine is Database:
            db.execute(UPDATE, [id], timeout=60)
        else:
            node.propose(b"%d" % id, timeout=60)
    return db.fetch_one(TOTALS, timeout=60) if machine is Database else node.query(b"", timeout=60)


def application(request, start_response):
    path = request["PATH_INFO"]
    answer = [lock.name for lock in node.locks()] if path == "/locks" else add(int(path.removeprefix("/add/")))
    start_response("200 OK", [])
    return [json.dumps(answer).encode()]


logging.basicConfig(level="INFO")
machine = {"Database": Database, "Items": Items}[os.environ.get("MACHINE", "Database")]
node = aioraft.sync.Node.from_env(state_machine=machine, data_dir="data")
if machine is Database:
    db = connect(node, migrations={"1": SCHEMA})
    db.migrate()
else:
    add(0)
    instances[-1].query(b"")  # opens a connection for this thread
if "HOLDS_LOCK" in os.environ:
    (lock := node.lock("scheduler", ttl=60)).__enter__()
if "READS_FILE" in os.environ:
    (own := sqlite3.connect("file:data/state-machine/state.sqlite3?mode=ro", uri=True)).execute(TOTALS).fetchall()
