"""`Migrator`: runs the migrations that the cluster lacks, before a build's first call (rule E26).

Several processes may start at once. They propose each attempt with the same idempotency key, so it runs only once.
After a failure, there are two backoffs: this process's own, and the cluster's, which `_migration_backoff` stores.

The first migration of a newly added `Database` is *deferred* while a member runs a build without it (rule D8). A dry
run then decides whether this build is ready, so that the deployment can reach that member.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import copy
import hashlib
import logging
import math
import sqlite3
from typing import Any, Final

from ..._binding._background._handler_loops import retry_delay_s
from ..._binding._cluster._calls import Calls
from ..._binding._cluster._public_errors import public_text
from ..._binding._errors import (
    AppliedWithoutResultError,
    ApplyError,
    NotCommittedError,
    Outcome,
    OutcomeUnknownError,
    ProposalTimeoutError,
    RaftError,
    ReadTimeoutError,
)
from ..._binding._runtime import runtime
from ..._binding._runtime._futures import ignore_failure
from ..._binding._runtime._tasks import start_task
from ..._binding._runtime._transaction_context import independent_calls
from ._errors import MigrationError, SQLError, sql_error_in
from ._format import MARKER_LEVEL, marked
from ._migration_backoff import read_backoff, store_backoff
from ._migration_dry_run import dry_run
from ._migration_history import has_rows, read_applied, reject_imported
from ._migration_timeout import MigrationTimeout
from ._migrations import PROGRAM_REMEDY, Migration, Plan, RejectedMigrationsError

_RECHECK_S: Final = 1.0
"""How long a failure is reported without checking whether another process has run the migration."""

_BACKOFF_MAX_S: Final = 60.0

_PROBE_S: Final = 0.5
"""How long a readiness probe waits for the migrations."""

_MEMBERS_POLL_S: Final = 0.1

_OVERTAKING_S: Final = 1.0
"""How long another process that is running the migrations may take to propose its next one."""

_log: Final = logging.getLogger("aioraft.sqlite")


class Migrator:
    """Shared by all connections with the same migrations, for one start of a node or client."""

    def __init__(self, node: Calls[Any], plan: Plan) -> None:
        self._node = node
        self._plan = plan
        self._task: asyncio.Task[None] | None = None
        """The task that runs the migrations. It has no deadline: otherwise a migration that fails after the callers'
        timeouts would be retried without end."""
        self._running: Migration | None = None
        self.is_deferred = False
        """Whether the migrations have passed a dry run, and the task has yet to run them in the cluster."""
        self._attempts = collections.Counter[str]()
        """How often this process has proposed each migration, by name. The number is part of the idempotency key."""
        self._known_index: int | None = None
        """An attempt up to this index is outdated, because the cause of its failure may have been removed."""
        self._failure: MigrationError | None = None
        self._failure_count = 0
        self._has_warned = False
        self._is_forced = False
        """Whether the next attempt ignores the cluster's backoff."""
        self._recheck_at_s = -math.inf
        """When the result of a finished task expires."""
        self._retry_at_s = -math.inf
        """When this process's own backoff ends."""

    @classmethod
    def of(cls, node: Calls[Any], plan: Plan) -> Migrator:
        """Return the migrator for this plan and the node's current log, and create it if necessary."""
        # This dict lasts as long as the log, so a node or client that is started again gets a new migrator.
        attachments = node._log.attachments
        migrator = attachments.get((cls, plan))
        if not isinstance(migrator, Migrator):
            migrator = attachments[cls, plan] = cls(node, plan)
        return migrator

    @property
    def is_running(self) -> bool:
        return self._running is not None

    def end_backoff(self) -> None:
        """Let the next attempt begin at once.

        It ignores the cluster's backoff only if this process has seen a failure. Otherwise a process that restarts in
        a loop would run a slow migration again and again.
        """
        self._is_forced = self._failure is not None
        self._recheck_at_s = self._retry_at_s = -math.inf
        if self._running is None:
            self._known_index = None

    async def wait(self, seconds: float | None) -> None:
        """Wait until all migrations have run.

        Raises `MigrationError`, `ReadTimeoutError`, and `ConfigError` if the nodes have no `Database`.
        """
        task = self._current_task()
        if not task.done():
            await asyncio.wait([task], timeout=seconds)
        self._raise_unless_succeeded(task, seconds)

    async def wait_while_progressing(self, seconds: float) -> bool:
        """Like `wait`, but time out only after `seconds` without a leader, or without a migration in progress.

        Return whether the migrations have run. If they are deferred, that is no error: a program that waits for them at
        its startup would keep the deployment from reaching the members for which they wait.
        """
        task = self._current_task()
        timeout = MigrationTimeout(seconds)
        attempts_before = self._attempts.total()
        while not task.done() and not timeout.has_expired:
            await asyncio.wait([task], timeout=timeout.poll_s)
            if not task.done():
                attempt_count = self._attempts.total() - attempts_before
                timeout.update(self._node.status(), attempt_count, is_proposing=self.is_running)
        if self.is_deferred and (obstacle := self._member_obstacle()) is not None:
            _log.warning("the migrations have passed a dry run, and will run later, because %s", obstacle)
            return False
        self._raise_unless_succeeded(task, seconds)
        return True

    def _member_obstacle(self) -> str | None:
        """Return for which members the first command of the `Database` waits; None if it does not, or for a leader."""
        obstacle = self._node._log.running_driver().first_command_obstacle
        return obstacle if obstacle is not None and self._node.status().leader else None

    def _current_task(self) -> asyncio.Task[None]:
        """Return the task that runs the migrations. Start one if there is none, or if its failure has expired."""
        # This raises if the node or client is not running.
        self._node._log.running_driver()
        task = self._task
        if task is None:
            self._warn_of_skipped_programs()
        if task is None or (task.done() and runtime.monotonic() >= self._recheck_at_s):
            with independent_calls():
                task = self._task = start_task(self._migrate(), name="aioraft: migrations")
            ignore_failure(task)
        return task

    def _raise_unless_succeeded(self, task: asyncio.Task[None], seconds: float | None) -> None:
        """After a wait of `seconds`: raise `ReadTimeoutError` if the task is still running, or a copy of its error.

        The caller has not sent its own request yet, so the error must never say that its outcome is unknown.
        """
        if not task.done():
            what = "the check of the migrations" if self._running is None else f"migration {self._running.name!r}"
            cause = "it continues"
            if not self._node.status().leader:
                cause = f"there is no leader{self._node._log.id.home.describe_node_failure()}"
            if self._node._log.route.is_open and (obstacle := self._member_obstacle()) is not None:
                what = "the migrations"
                cause = obstacle
            raise ReadTimeoutError(f"{what} did not finish within {seconds:g} s: {cause}")
        error = task.exception()
        if error is not None:
            own_error = copy.copy(error)  # so that each caller has its own traceback
            if isinstance(own_error, RaftError) and own_error.outcome is Outcome.UNKNOWN:
                own_error.outcome = Outcome.NOT_COMMITTED  # of the caller's own request
            raise own_error from error.__cause__

    async def why_not_ready(self) -> str | None:
        """Return why a readiness probe must fail; None once the migrations have run, or are deferred.

        A probe starts them as a call does, so that a deployment with a failing migration stops at its first host.
        """
        if self.is_deferred:
            return None
        try:
            await self.wait(_PROBE_S)
        except MigrationError as error:
            if error.__cause__ is None:
                return str(error)
            return f"migration {error.name!r} has failed: see the log of aioraft.sqlite"  # the cause may quote data
        except RaftError as error:
            return None if self.is_deferred else public_text(error)
        return None

    async def _migrate(self) -> None:
        """Run the pending migrations in order, until all have run or one has failed."""
        self._recheck_at_s = -math.inf
        try:
            # The stale read lets a restarted process serve other stale reads without a quorum.
            applied = await read_applied(self._node, stale=True)
            if not self._plan.is_complete(applied):
                applied = await read_applied(self._node)
            await self._run_pending(applied)
        except MigrationError as error:
            if str(error) != str(self._failure):
                _log.error("this process cannot use the database: %r", str(error))
            self._failure = error
            self._recheck_at_s = runtime.monotonic() + _RECHECK_S
            raise
        finally:
            self.is_deferred = False
        self._recheck_at_s = math.inf
        self._warn_of_defects()

    async def _run_pending(self, applied: dict[str, str]) -> None:
        """Run the migrations that are not in `applied`. The database is *new* if it has no rows before the first."""
        plan = self._plan
        is_new = False
        if not plan.is_complete(applied):
            await reject_imported(self._node, plan, applied)
            is_new = plan.depends_on_rows(applied) and not await has_rows(self._node)
        while (migration := plan.first_pending(applied)) is not None:
            if is_new:
                await self._run_on_new_database(migration, applied)
            else:
                await self._run_on_rows(migration, applied)
            applied = await read_applied(self._node)

    async def _run_on_new_database(self, migration: Migration, applied: dict[str, str]) -> None:
        """Make an attempt. If it fails, try the former command: a history that has run on 0.6.0 cannot be edited."""
        if not applied:
            await self._wait_for_members()  # its dry run has a fallback of its own
        try:
            await (self._run(migration) if applied else self._run_first(migration))
        except MigrationError as error:
            if migration.former_command is None:
                raise
            with contextlib.suppress(MigrationError):
                await self._run(migration._replace(command=migration.former_command))
            if migration.name not in await read_applied(self._node):
                raise
            _log.warning(
                "%r. This database was empty, so the migration has now run with foreign keys off, and without "
                "cascades. If that is intended, begin it with PRAGMA foreign_keys=OFF",
                str(error),
            )

    async def _run_on_rows(self, migration: Migration, applied: dict[str, str]) -> None:
        """Make an attempt, unless a program would be skipped."""
        try:
            self._plan.reject_programs(applied)
            await (self._run(migration) if applied else self._run_first(migration))
        except MigrationError as error:
            is_due_to_rows = isinstance(error, RejectedMigrationsError) or migration.former_command is not None
            if not is_due_to_rows or self._failure is not None:
                raise
            # The rows may come from the first migrations of another process, which knows that the database is new.
            await asyncio.sleep(_OVERTAKING_S)
            if await read_applied(self._node) == applied:
                raise

    async def _run_first(self, migration: Migration) -> None:
        """Make an attempt at the first migration, which may be the first command of a newly added `Database`."""

        async def watch_members() -> None:
            """The leader may hold the command for a member that this node has yet to connect to."""
            while True:
                await asyncio.sleep(_MEMBERS_POLL_S)
                await self._wait_for_members()

        await self._wait_for_members()
        watching = start_task(watch_members())
        ignore_failure(watching)
        try:
            await self._run(migration)
        finally:
            watching.cancel()

    async def _wait_for_members(self) -> None:
        """Wait while the first command of the `Database` would be held. Raises `MigrationError` from the dry run."""
        while self._node._log.running_driver().first_command_obstacle is not None:
            if not self.is_deferred:
                await self._dry_run()
                self.is_deferred = True
            await asyncio.sleep(_MEMBERS_POLL_S)

    async def _dry_run(self) -> None:
        """Run all migrations on an empty scratch database. A failure has the same backoff as in the cluster."""
        if self._failure is not None and runtime.monotonic() < self._retry_at_s:
            raise self._failure.with_traceback(None)
        failed = await dry_run(self._plan.migrations, self._node._aioraft_data_dir)
        if failed is not None:
            migration, failure = failed
            raise self._back_off(migration.name, failure) from failure.for_caller()

    def _warn_of_skipped_programs(self) -> None:
        """Log each program that does not run. This precedes the migrations, because one may fail for that reason."""
        for path in self._plan.skipped_programs:
            _log.warning(
                "%r in the migration directory is skipped, because it is not plain SQL: %s", path, PROGRAM_REMEDY
            )

    def _warn_of_defects(self) -> None:
        """Log once each problem of the migrations that this database is past, but a new one would reject."""
        if self._has_warned:
            return
        self._has_warned = True
        for defect in self._plan.defects:
            _log.warning(
                "%s. Check this database's schema and rows. It keeps working, but a new one would reject these "
                "migrations: see docs/reference/database.md#migration-directories",
                defect.problem,
            )

    async def _run(self, migration: Migration) -> None:
        """Make the next attempt. Its idempotency key merges it with those of all other processes."""
        name = migration.name
        if self._failure is not None and self._failure.name == name and runtime.monotonic() < self._retry_at_s:
            raise self._failure.with_traceback(None)
        known_index = self._known_index
        if known_index is None:
            known_index = self._known_index = await self._node.read_barrier(timeout=None)
        command_digest = hashlib.sha256(migration.command).hexdigest()
        if not self._is_forced:
            last_error = await read_backoff(self._node, command_digest)
            if last_error is not None:
                message = f"migration {name!r} has failed, and its next attempt waits for a backoff: {last_error}"
                raise MigrationError(message, name) from sqlite3.DatabaseError(last_error)
        key = f"aioraft migration {command_digest} {self._attempts[name]}"
        may_mark = self._node._log.running_driver().lowest_level >= MARKER_LEVEL
        command = marked(migration.command) if may_mark else migration.command
        self._attempts[name] += 1
        self._running = migration
        try:
            # The fingerprint makes the marked and the unmarked command the same request.
            await self._node.propose(command, key=key, fingerprint=command_digest, timeout=None)
            _log.info("migration %r is applied", name)
        except (AppliedWithoutResultError, OutcomeUnknownError, ProposalTimeoutError):
            pass  # the next read shows whether it has run
        except NotCommittedError as error:  # as in a read-only client
            raise MigrationError(
                f"migration {name!r} has not run, and this process cannot run it: {error}", name
            ) from None
        except ApplyError as error:
            failure = sql_error_in(error.__cause__) or SQLError("DatabaseError", str(error))
            await store_backoff(self._node, command_digest, failure)
            # An older failure is only the cached outcome of an earlier attempt with this key. The caller then tries
            # again, with the next key.
            if error.index > known_index:
                self._known_index = error.index
                self._is_forced = False
                raise self._back_off(name, failure) from failure.for_caller()
        finally:
            self._running = None

    def _back_off(self, name: str, failure: SQLError) -> MigrationError:
        """Begin this process's backoff, which grows with each failure, and return the error to raise."""
        self._failure_count += 1
        self._retry_at_s = runtime.monotonic() + retry_delay_s(self._failure_count, _RECHECK_S, _BACKOFF_MAX_S)
        where = "" if failure.position is None else f" at statement {failure.position + 1}"
        return MigrationError(f"migration {name!r} has failed{where}, and has changed nothing: {failure.text}", name)
