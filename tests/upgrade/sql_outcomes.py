"""A program that either release can run. It prints what its release makes of generated SQL, one line for each text.

Its arguments are the name of a function below, a random seed, and the number of texts.
"""

import contextlib
import pathlib
import random
import sys
import tempfile

import msgspec

import aioraft
import aioraft.sqlite
from tests.upgrade.generated_sql import READS, SCHEMA, WRITES, generate

DATE_S = 981173106.5
TEXTS_PER_DATABASE = 100


class UndoneError(Exception):
    """Carries the rows of a command that is rolled back."""


class Scripts(aioraft.sqlite.SQLiteStateMachine):
    """Undoes each command. Otherwise a table could keep the highest rowid, and get random ones afterwards."""

    schema = {1: SCHEMA}  # noqa: RUF012

    def apply(self, entry):
        sql = entry.data.decode(errors="surrogatepass")
        if ";" in sql:
            self.db.executescript(sql)
            raise UndoneError
        raise UndoneError(self.db.execute(sql).fetchall())


@contextlib.contextmanager
def opened(kind):
    with tempfile.TemporaryDirectory() as folder:
        machine = kind()
        machine.open_folder(pathlib.Path(folder))
        try:
            yield machine
        finally:
            machine.close_folder()


def apply(machine, command):
    [outcome] = machine.apply_batch([aioraft.Entry(2, 1, command, wall_time=DATE_S)])
    return outcome


def request(sql):
    """Encode a command or query of `Database`. No caller checks it, so the node has to."""
    bindings = {"a": 1, "A": 2} if any(prefix in sql for prefix in ":@$#") else [3] * sql.count("?")
    sendable = sql.encode(errors="replace").decode()
    return b"SQL\x01\x00" + msgspec.msgpack.encode([[[sendable, [bindings]]]])


@contextlib.contextmanager
def opened_database():
    with opened(aioraft.sqlite.Database) as database:
        for statement in SCHEMA.split(";\n"):
            assert isinstance(apply(database, request(statement)), bytes)
        yield database


def schema_digests(generator, count):
    from aioraft.sqlite._machine import sql_digest  # a public call would need a node for each text

    for _ in range(count):
        sql = generate(generator, WRITES)
        yield sql, sql_digest(sql)


def migrations(generator, count):
    from aioraft.sqlite._database._migrations import load_migrations

    for _ in range(count):
        sql = generate(generator, WRITES)
        try:
            loaded = load_migrations({"one": sql})
        except aioraft.ConfigError as error:
            yield sql, error
        else:
            [migration] = loaded.migrations
            yield sql, (migration.digest, getattr(migration, "former_command", None) or migration.command)


def state_machine_commands(generator, count):
    with opened(Scripts) as machine:
        for _ in range(count):
            sql = generate(generator, WRITES)
            yield sql, apply(machine, sql.encode(errors="surrogatepass"))


def database_writes(generator, count):
    for _ in range(count // TEXTS_PER_DATABASE):
        with opened_database() as database:
            for _ in range(TEXTS_PER_DATABASE):
                sql = generate(generator, WRITES)
                yield sql, apply(database, request(sql))
            yield "the state", database.comparable_state()


def database_reads(generator, count):
    with opened_database() as database:
        for _ in range(count):
            sql = generate(generator, READS)
            try:
                yield sql, database.query(request(sql))
            except Exception as error:
                yield sql, error


if __name__ == "__main__":
    subject, seed, text_count = sys.argv[1:]
    for text, result in globals()[subject](random.Random(int(seed)), int(text_count)):
        sys.stdout.write(f"{text!a} -> {result!a}\n")
