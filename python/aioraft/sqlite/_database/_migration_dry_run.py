"""`dry_run`: tries migrations on an empty scratch database, while the cluster cannot run them yet (rule D8).

A `Database` that was just added to a cluster is empty too. So a deployment with a broken migration stops at its first
machine, as it does once the migrations run for real.
"""

from __future__ import annotations

import pathlib
import sqlite3
import tempfile
from collections.abc import Sequence

from ... import Entry
from ..._binding._embedded_database import SlowWrite
from ..._binding._errors import RaftError
from ..._binding._runtime import runtime
from ..._binding._runtime._sqlite_fork_gate import fork_gate
from ._errors import SQLError, sql_error_in
from ._machine import Database
from ._migrations import Migration


async def dry_run(migrations: Sequence[Migration], data_dir: str | None) -> tuple[Migration, SQLError] | None:
    """Run the migrations in a thread, and return the first that fails, with its error; None if all succeed.

    The scratch database is in the system's temporary directory. Without one, as in a read-only container, it is in
    `data_dir`. Raises `RaftError` if it cannot be created or written. A cancellation interrupts the thread.
    """
    scratch = _ScratchDatabase(migrations)
    try:
        return await runtime.to_thread(scratch.run, data_dir)
    except (OSError, sqlite3.Error) as error:
        raise RaftError(f"the migrations cannot be tried on a scratch database: {error}") from error
    finally:
        scratch.interrupt()


class _ScratchDatabase:
    """Applies migrations as a node does: each as a slow write, which can be interrupted and lets the process fork."""

    def __init__(self, migrations: Sequence[Migration]) -> None:
        self._migrations = migrations
        self._write: SlowWrite | None = None
        self._is_interrupted = False

    def interrupt(self) -> None:
        """End `run` early. Any thread may call this."""
        self._is_interrupted = True
        if (write := self._write) is not None:
            write.interrupt()

    def run(self, data_dir: str | None) -> tuple[Migration, SQLError] | None:
        """Create the database, apply the migrations up to the first failure, and delete it."""
        try:
            parent: str | None = tempfile.gettempdir()
        except FileNotFoundError:
            parent = data_dir
        machine = Database()
        with tempfile.TemporaryDirectory(prefix="aioraft-", dir=parent) as folder:
            with fork_gate.inside():
                machine.open_folder(pathlib.Path(folder))
            try:
                return self._apply_all(machine)
            finally:
                with fork_gate.inside():
                    machine.close_folder()

    def _apply_all(self, machine: Database) -> tuple[Migration, SQLError] | None:
        for index, migration in enumerate(self._migrations, 1):
            failure = self._apply(machine, index, migration.command)
            if failure is None:
                continue
            # As in the cluster, a new database falls back to the former command.
            if migration.former_command is None or self._apply(machine, index, migration.former_command) is not None:
                return migration, failure
        return None

    def _apply(self, machine: Database, index: int, command: bytes) -> SQLError | None:
        """Apply one command, and return its error, if any."""
        database = machine._aioraft_database()
        entry = Entry(index, 1, command, wall_time=runtime.wall_ns() / 1e9)
        write = self._write = database.begin_slow_write(entry)
        if self._is_interrupted:
            write.interrupt()
        write.run(write.allow_commit)
        if isinstance(outcome := database.finish_slow_write(), Exception):
            return sql_error_in(outcome) or SQLError("DatabaseError", str(outcome))
        return None
