"""State machines that keep their state in the folder that their node gives them."""

import contextlib
import json
import os
import pathlib
import sqlite3

import aioraft
from aioraft.sqlite import Database, SQLiteStateMachine, connect
from aioraft.testing import Cluster

DATE_S, DATE = 981173106.5, "2001-02-03 04:05:06"

ACCOUNTS = {
    "accounts": """
        CREATE TABLE account (id INTEGER PRIMARY KEY, name TEXT UNIQUE);
        CREATE TABLE note (account INTEGER REFERENCES account ON DELETE CASCADE)
    """
}


class Ledger(aioraft.StateMachine[int], folder=True):
    """Its file has a line for each command: `[index, term, amount]`."""

    def open_folder(self, folder):
        self.folder, self.file = folder, (folder / "ledger").open("a+b", buffering=0)
        self.file.seek(0)
        self.rows = [json.loads(line) for line in self.file.read().splitlines()]

    def close_folder(self):
        self.file.close()

    def apply(self, entry):
        self.write([[entry.index, entry.term, int(entry.data)]])
        return self.query(b"")

    def write(self, rows):
        self.rows += rows
        self.file.write(b"".join(json.dumps(row).encode() + b"\n" for row in rows))

    def query(self, question):
        return sum(amount for _, _, amount in self.rows)

    def durable_applied(self):
        return tuple(self.rows[-1][:2]) if self.rows else None

    def make_durable(self):
        os.fsync(self.file.fileno())

    def snapshot(self):
        return json.dumps(self.rows).encode()

    def restore(self, data):
        self.file.truncate(0)
        self.rows = []
        self.write(json.loads(data))


class Statements(SQLiteStateMachine[list]):
    """A command is a list of statements, and its result has the rows of the last one. "raise" is a statement too."""

    schema = {  # noqa: RUF012
        1: """
            CREATE TABLE shelf (id INTEGER PRIMARY KEY, name TEXT UNIQUE, made TEXT DEFAULT CURRENT_TIMESTAMP);
            CREATE TABLE item (shelf INTEGER REFERENCES shelf ON DELETE CASCADE, name TEXT, at TEXT);
            CREATE INDEX by_day ON item (date(at, 'unixepoch'));
            CREATE TRIGGER stamp AFTER INSERT ON item BEGIN
                UPDATE item SET at = datetime('now') WHERE rowid = new.rowid;  -- a comment; with a semicolon
            END;
        """
    }

    def apply(self, entry):
        rows = []
        for statement in json.loads(entry.data):
            if statement == "raise":
                raise ValueError("refused")
            rows = self.db.execute(statement).fetchall()
        return rows

    def query(self, question):
        return self.db.execute(question.decode()).fetchall()


def sql(*statements):
    return json.dumps(statements).encode()


def with_versions(*scripts):
    return type("Statements", (Statements,), {"schema": dict(enumerate([Statements.schema[1], *scripts], start=1))})


def configured(configure, **keywords):
    """`configure` is a function of the connection, or statements whose rows are not fetched."""

    def execute(db):
        for statement in configure.split(";"):
            db.execute(statement)

    function = configure if callable(configure) else execute
    return type("Configured", (Statements,), {"configure": lambda _, db: function(db)}, **keywords)


def numbers(count=-1):
    """The beginning of a statement with the table `n`, which is endless by default."""
    return f"WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {count})"


def fill(kilobytes):
    return f"{numbers(kilobytes)} INSERT INTO shelf (made) SELECT printf('%01000d', i) FROM n"


def entries_of(commands, first=1, **options):
    return [aioraft.Entry(index, 1, data, wall_time=DATE_S, **options) for index, data in enumerate(commands, first)]


def run(machine, *statements):
    (outcome,) = machine.apply_batch(entries_of([sql(*statements)]))
    if isinstance(outcome, Exception):
        raise outcome
    return outcome


@contextlib.asynccontextmanager
async def connected(migrations=ACCOUNTS):
    async with Cluster(1, Database) as cluster:
        yield connect(cluster.nodes[0], migrations=migrations)


def on_release(minor):
    """Return a `Database` whose SQLite claims the release 3.`minor`, and whose `abs` adds `minor`."""

    def apply(self, entry):
        self.db.create_function("abs", 1, lambda number: number + minor, deterministic=True)
        return Database.apply(self, entry)

    def database_of(self):
        store = Database._aioraft_database(self)
        store.release = f"3.{minor}.0"
        return store

    kind = type("OnRelease", (Database,), {})
    # `Database` refuses a subclass that defines these.
    kind.apply = apply
    kind._aioraft_database = database_of
    kind.comparable_state = lambda _: None
    return kind


def tamper(folder, script):
    """Change the only database below `folder`, as another program would."""
    (path,) = pathlib.Path(folder).rglob("state.sqlite3")
    with contextlib.closing(sqlite3.connect(path)) as db:
        db.executescript(script)


def overwrite(folder, old, new):
    """Change bytes in the only database below `folder`, as a faulty disk would."""
    for changed in [*folder.rglob("state.sqlite3"), *folder.rglob("state.sqlite3-wal")]:
        with changed.open("r+b") as file:
            content = file.read()
            file.seek(0)
            file.write(content.replace(old, new))


def destroy_page(path, name):
    """Overwrite the root page of a table or index in a closed database."""
    with contextlib.closing(sqlite3.connect(path)) as db:
        db.execute("PRAGMA writable_schema = ON")  # the schema may not load
        [(page,)] = db.execute("SELECT rootpage FROM sqlite_master WHERE name = ?", [name])
        [(page_bytes,)] = db.execute("PRAGMA page_size")
    with path.open("r+b") as file:
        file.seek((page - 1) * page_bytes)
        file.write(b"\xff" * page_bytes)


FUTURE_VIEW = """
    PRAGMA writable_schema = ON;
    INSERT INTO sqlite_master VALUES ('view', 'future', 'future', 0, 'CREATE VIEW future AS FORESEE 1')
"""
"""Adds a view whose syntax no release of SQLite accepts yet."""


def set_writer_release(path, number):
    """Make a closed database claim that the SQLite with this `SQLITE_VERSION_NUMBER` has written it."""
    with path.open("r+b") as file:
        file.seek(96)
        file.write(number.to_bytes(4))


def write_files(folder, texts):
    for name, text in texts.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder
