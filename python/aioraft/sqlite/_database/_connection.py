"""`Connection`, the application's interface to a `Database`.

It sends each write as a proposal and each read as a query, once the pending migrations have run.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import AsyncIterator, Iterable
from typing import Any, Final, TypedDict, TypeVar, Unpack, overload

from ..._binding._cluster._calls import Calls
from ..._binding._config import DEFAULT_TIMEOUT, Timeout, resolve_timeout
from ..._binding._errors import ApplyError, NodeClosedError
from ..._binding._log._fences import Holding
from ..._binding._log._log import Log
from ..._binding._log._route import before_sending
from ..._binding._runtime._deadline import Deadline
from ..._binding._runtime._failure_backoff import (
    back_off_after_failures,
    has_own_backoff,
    iterator_with_failure_backoff,
    methods_with_failure_backoff,
)
from ..._binding._runtime._tracing import tracing
from ..._binding._runtime._transaction_context import TRANSACTIONS
from ._errors import RowCountError, note_row, sql_error_in
from ._follow import Follower
from ._follow_queries import Selection
from ._format import MARKER_LEVEL, Table, decode_answer, marked
from ._keys import keyed_request
from ._migrations import Plan
from ._migrator import Migrator
from ._requests import RequestBuilder
from ._row_types import convert_rows
from ._values import Parameters, Result, Row, Statement

T = TypeVar("T")

_WORKER_WARNING_S: Final = 10.0

_LACKS_CLUSTER_TIME: Final = ("no such function: cluster_time", "unknown function: cluster_time()")

_log: Final = logging.getLogger("aioraft.sqlite")


class ReadOptions(TypedDict, total=False):
    stale: bool
    timeout: Timeout


@methods_with_failure_backoff
class Connection:
    """Sends SQL to a cluster whose state machine is `Database`. Returned by `connect`.

    All tasks can share one connection. It holds no transaction and does not need to be closed. Each call first runs
    pending migrations, within its own timeout, and raises `MigrationError` if they fail. SQL errors are raised as
    `sqlite3` exceptions, and mean that the call changed nothing.
    """

    def __init__(self, node: Calls[Any], migrations: Plan) -> None:
        """Private: use `connect`."""
        self._node = node
        self._migrations = migrations
        self._migrated_log: Log | None = None
        """The log in which the migrations are known to have run. A worker that is started again has another log,
        perhaps of an empty directory."""
        self._lowest_level = 0
        """The last known level of the oldest member. It is briefly unknown while a worker takes over the node."""

    async def migrate(self, *, timeout: Timeout = DEFAULT_TIMEOUT) -> None:
        """Run the pending migrations now. After a `MigrationError`, this retries without waiting for the backoff.

        `timeout`: seconds; None waits indefinitely. By default the call waits as long as migrations run, including
        those of other processes. It times out after `Config.propose_timeout` without a leader, or without a migration
        in progress. Raises `MigrationError` and `ReadTimeoutError`. Neither a timeout nor a cancellation stops the
        migrations.

        While a `Database` is being added to a cluster, the migrations wait for the members whose build lacks it. With
        the default timeout, the call then logs a warning and returns, provided that they succeed on an empty scratch
        database, so that the deployment can continue. All other calls of this connection still wait for them.
        """
        Migrator.of(self._node, self._migrations).end_backoff()
        # A process that gave up here at its startup would store no backoff, and repeat a failing migration.
        while_progressing = timeout is DEFAULT_TIMEOUT
        default_s = self._node._config.propose_timeout
        warning = asyncio.get_running_loop().call_later(_WORKER_WARNING_S, _warn_of_worker_timeout)
        try:
            await self._wait_for_migrations(timeout, default_s, while_progressing=while_progressing)
        finally:
            warning.cancel()

    async def _wait_for_migrations(
        self, timeout: Timeout, default_s: float | None, *, while_progressing: bool = False
    ) -> float | None:
        """Wait until the pending migrations have run, and return the seconds that are left of `timeout`."""
        log = self._node._log
        deadline = Deadline(resolve_timeout(timeout, default_s))
        # The connections of a node share this migrator. Waiting for it also starts the pending migrations.
        migrator = Migrator.of(self._node, self._migrations)
        if while_progressing and deadline.timeout is not None:
            # This timeout counts only the time in which no migration makes progress.
            have_run = await migrator.wait_while_progressing(deadline.timeout)
        else:
            await migrator.wait(deadline.timeout)
            have_run = True
        if have_run:
            self._migrated_log = log
        return deadline.seconds()

    # Writes

    @has_own_backoff
    async def execute(
        self,
        sql: str,
        parameters: Parameters = (),
        *,
        expect: int | None = None,
        recursive: bool = False,
        key: str | None = None,
        fingerprint: str | bytes | None = None,
        holding: Holding | None = None,
        timeout: Timeout = DEFAULT_TIMEOUT,
    ) -> Result[Row]:
        """Run one statement on every node. See `Statement` and `batch` for the arguments and errors."""
        try:
            request = RequestBuilder(is_write=True).add(sql, [parameters], expect, recursive=recursive)
            return (await self._write(request, key, fingerprint, holding, timeout))[0]
        except Exception:
            # This pauses if calls keep failing at once, so that a retry loop cannot block the event loop.
            await back_off_after_failures()
            raise

    async def executemany(
        self,
        sql: str,
        parameters: Iterable[Parameters],
        *,
        recursive: bool = False,
        key: str | None = None,
        fingerprint: str | bytes | None = None,
        holding: Holding | None = None,
        timeout: Timeout = DEFAULT_TIMEOUT,
    ) -> Result[Row]:
        """Run a statement once for each item of `parameters`, atomically. Otherwise as `execute`.

        If an item fails, the `sqlite3.Error` has a note such as "in row 2 of 3".
        """
        request = RequestBuilder(is_write=True).add(sql, parameters, recursive=recursive)
        return (await self._write(request, key, fingerprint, holding, timeout))[0]

    @has_own_backoff
    async def batch(
        self,
        *statements: Statement,
        key: str | None = None,
        fingerprint: str | bytes | None = None,
        holding: Holding | None = None,
        timeout: Timeout = DEFAULT_TIMEOUT,
    ) -> list[Result[Row]]:
        """Run the statements atomically, as one log entry, and return a result for each.

        Each statement sees the changes of the earlier ones, and no other write comes between them.

        `key`, `fingerprint`, `holding` and `timeout` are as for `Node.propose`. A retry with the same key has the same
        outcome as the first call. It must have the same statements, apart from their layout and comments, and the same
        parameters or `fingerprint`.

        Raises:
        - `sqlite3.Error`, including `RowCountError`: nothing has changed.
        - `NotCommittedError` (`MigrationError`, `ProposalTimeoutError`, `ProposalTooLargeError`), `LockLostError`:
          nothing has changed.
        - `OutcomeUnknownError`: all statements may take effect, or none. Retry only with the same `key`.
        - `KeyReusedError`: nothing has changed, because `key` belongs to another write.
        - `AppliedWithoutResultError`: the batch has run, but this node does not have its result or error. With a `key`,
          `accepted` says whether it has succeeded.
        - `NodeClosedError`, `FatalError`: see their `outcome`.

        Cancellation stops the wait, but not the write.
        """
        try:
            return await self._write(
                RequestBuilder(is_write=True).add_all(statements), key, fingerprint, holding, timeout
            )
        except Exception:
            # This pauses if calls keep failing at once, so that a retry loop cannot block the event loop.
            await back_off_after_failures()
            raise

    async def _write(
        self,
        request: RequestBuilder,
        key: str | None,
        fingerprint: str | bytes | None,
        holding: Holding | None,
        timeout: Timeout,
    ) -> list[Result[Row]]:
        """Propose a write once the migrations have run, and return the result of each statement.

        An SQL error of the node is raised as the `sqlite3` exception that a local database would raise.
        """
        node = self._node
        if (transactions := TRANSACTIONS.get()) is not None:
            await transactions.check_write(node._log.id, "an SQL write", "use batch for an SQL transaction")
        command = request.encode()
        keyed = None if key is None else keyed_request(request.steps, key, fingerprint)
        if self._migrated_log is not node._log:
            # This reports an error of the wait as that of a write which was certainly not committed.
            with before_sending("the write"):
                timeout = await self._wait_for_migrations(timeout, node._config.propose_timeout)
        driver = node._log.route.driver
        if driver is not None:
            self._lowest_level = driver.lowest_level or self._lowest_level
        # A member of an earlier release would ignore the marker, and build another R-tree than the others (rule E29).
        if self._lowest_level >= MARKER_LEVEL:
            command = marked(command)
        try:
            with tracing.tracer.call("propose"):
                answer = await node._log.propose(command, timeout, keyed, holding)
        except ApplyError as error:
            _raise_sql_error(error.__cause__, request)
            raise
        return [
            Result(table.rows and _rows(table, None), table.rowcount, table.lastrowid)
            for table in decode_answer(answer)
        ]

    # Reads

    @overload
    async def fetch(
        self, sql: str, parameters: Parameters = ..., *, row: None = ..., **options: Unpack[ReadOptions]
    ) -> list[Row]: ...
    @overload
    async def fetch(
        self, sql: str, parameters: Parameters = ..., *, row: type[T], **options: Unpack[ReadOptions]
    ) -> list[T]: ...
    @has_own_backoff
    async def fetch(
        self,
        sql: str,
        parameters: Parameters = (),
        *,
        row: Any = None,
        stale: bool = False,
        timeout: Timeout = DEFAULT_TIMEOUT,
    ) -> list[Any]:
        """Return the rows of a query: dicts, or instances of `row`, such as a dataclass, pydantic model or named tuple.

        Fields are matched by column name. A `dict` or `list` field is filled from JSON text.

        The read is linearizable. With `stale`, this node serves a stale read from its local state, even without a
        quorum. A slow query runs in a thread, and is interrupted when it is cancelled, or after `timeout`: in seconds,
        by default `Config.read_timeout`.

        Raises `sqlite3.Error`, `UnreadableValueError` if a row does not match `row`, `MigrationError`,
        `ReadTimeoutError`, `NodeClosedError` and `FatalError`.
        """
        try:
            [table] = await self._read(RequestBuilder(is_write=False).add(sql, [parameters]), stale, timeout)
            return _rows(table, row)
        except Exception:
            await back_off_after_failures()
            raise

    @overload
    async def fetch_one(
        self, sql: str, parameters: Parameters = ..., *, row: None = ..., **options: Unpack[ReadOptions]
    ) -> Row | None: ...
    @overload
    async def fetch_one(
        self, sql: str, parameters: Parameters = ..., *, row: type[T], **options: Unpack[ReadOptions]
    ) -> T | None: ...
    @has_own_backoff
    async def fetch_one(
        self,
        sql: str,
        parameters: Parameters = (),
        *,
        row: Any = None,
        stale: bool = False,
        timeout: Timeout = DEFAULT_TIMEOUT,
    ) -> Any:
        """Like `fetch`, but return the first row, or None. Add `LIMIT 1` to a query that may have many."""
        try:
            [table] = await self._read(RequestBuilder(is_write=False).add(sql, [parameters]), stale, timeout)
            del table.rows[1:]
            return next(iter(_rows(table, row)), None)
        except Exception:
            await back_off_after_failures()
            raise

    @overload
    async def fetch_batch(
        self, *statements: Statement, row: None = ..., **options: Unpack[ReadOptions]
    ) -> list[Result[Row]]: ...
    @overload
    async def fetch_batch(
        self, *statements: Statement, row: type[T], **options: Unpack[ReadOptions]
    ) -> list[Result[T]]: ...
    async def fetch_batch(
        self, *statements: Statement, row: Any = None, stale: bool = False, timeout: Timeout = DEFAULT_TIMEOUT
    ) -> list[Result[Any]]:
        """Like `fetch`, for several queries that all see the same state. For different types, use `Result.rows_as`."""
        tables = await self._read(RequestBuilder(is_write=False).add_all(statements), stale, timeout)
        return [Result(_rows(table, row), table.rowcount, table.lastrowid) for table in tables]

    async def _read(self, request: RequestBuilder, stale: bool, timeout: Timeout) -> list[Table]:
        """Send a read once the migrations have run, and return the columns and rows of each statement.

        An SQL error of the node is raised as the `sqlite3` exception that a local database would raise.
        """
        node = self._node
        query = request.encode()
        if stale:
            query = marked(query)
        if self._migrated_log is not node._log:
            timeout = await self._wait_for_migrations(timeout, node._config.read_timeout)
        try:
            answer = await node.query(query, stale=stale, timeout=timeout)
        except Exception as error:
            _raise_sql_error(error, request)
            raise
        return decode_answer(answer)

    @overload
    def watch(self, sql: str, parameters: Parameters = ..., *, row: None = ...) -> AsyncIterator[list[Row]]: ...
    @overload
    def watch(self, sql: str, parameters: Parameters = ..., *, row: type[T]) -> AsyncIterator[list[T]]: ...
    @iterator_with_failure_backoff
    def watch(self, sql: str, parameters: Parameters = (), *, row: Any = None) -> AsyncIterator[list[Any]]:
        """Iterate over the rows of a query: first the current ones, and then all of them again after each change.

        The query runs again after each batch of writes, to any table. As with `Node.watch`, a slow reader skips to the
        newest result, a wait may be cancelled, and the iteration ends when the node is closed.
        """
        return _Watch(self, RequestBuilder(is_write=False).add(sql, [parameters]), row)

    @overload
    def follow(
        self, table: str, *, after: int = ..., where: str | None = ..., parameters: Parameters = ..., row: None = ...
    ) -> AsyncIterator[Row]: ...
    @overload
    def follow(
        self, table: str, *, after: int = ..., where: str | None = ..., parameters: Parameters = ..., row: type[T]
    ) -> AsyncIterator[T]: ...
    @iterator_with_failure_backoff
    def follow(
        self, table: str, *, after: int = 0, where: str | None = None, parameters: Parameters = (), row: Any = None
    ) -> AsyncIterator[Any]:
        """Iterate over the rows of an append-only table whose ID is above `after`, and then over each new one.

        Each committed row is yielded once, in the order of its ID, which must be an `INTEGER PRIMARY KEY
        AUTOINCREMENT`. `where` is an SQL condition on the row, with placeholders for `parameters`. `row` is as for
        `fetch`.

        The iterator waits through failovers and outages, and ends when the node is closed. A wait may be cancelled.
        Neither that nor an error skips a row. It needs no closing.

        Its steps raise:
        - `MissedMessagesError`: IDs have gone back, as after a restore, so new rows could be skipped.
        - `sqlite3.NotSupportedError`: the table has no such ID.
        - Another `sqlite3.Error`, `UnreadableValueError`, `MigrationError` and `FatalError`, as `fetch` does.
        """
        return Follower(self, Selection.of(table, where, parameters), after, row)


@methods_with_failure_backoff
class _Watch(AsyncIterator[list[Any]]):
    """The iterator that `watch` returns. It is a class, because a cancelled wait or an error would end a generator."""

    def __init__(self, connection: Connection, request: RequestBuilder, row: object) -> None:
        self._connection = connection
        self._request = request
        self._row = row
        self._answers = connection._node.watch(request.encode())

    async def __anext__(self) -> list[Any]:
        """Wait for the migrations, and then for the query's next result. The iteration ends when the node is closed."""
        try:
            if self._connection._migrated_log is not self._connection._node._log:
                await self._connection._wait_for_migrations(None, None)
            answer = await anext(self._answers)
        except NodeClosedError:
            raise StopAsyncIteration from None
        except Exception as error:
            _raise_sql_error(error, self._request)
            raise
        return _rows(decode_answer(answer)[0], self._row)


def _warn_of_worker_timeout() -> None:
    """Warn under gunicorn that a long `migrate` at startup may get this worker killed."""
    if "gunicorn.arbiter" in sys.modules:
        _log.warning(
            "migrate() is still waiting. If it runs at a worker's startup, gunicorn kills that worker after --timeout, "
            "and the migration begins again: raise that timeout, or remove the call and let /readyz run the migration"
        )


def _rows(table: Table, kind: object) -> list[Any]:
    """Return the rows as dicts if `kind` is None, and otherwise as instances of it."""
    rows = [dict(zip(table.columns, values)) for values in table.rows]  # noqa: B905 - the keyword is slow
    return rows if kind is None else convert_rows(rows, kind)


def _raise_sql_error(raised: BaseException | None, request: RequestBuilder) -> None:
    """If `raised` is a node's SQL error, raise it as a `sqlite3.Error`, with notes on the failed statement and row."""
    failure = sql_error_in(raised)
    if failure is None:
        return
    error = failure.for_caller()
    if failure.text.lower().endswith(_LACKS_CLUSTER_TIME):
        error.add_note("cluster_time() works once all members run a release after 0.6.0: see `aioraft status`")
    if failure.position is not None and len(request.steps) > 1 and not isinstance(error, RowCountError):
        error.add_note(f"in statement {failure.position + 1} of {len(request.steps)}")
    # A retry with an idempotency key gets the first call's error, which may concern another request.
    if failure.row_position is not None and len(request.steps) == 1:
        row_count = len(request.steps[0].bindings)
        if failure.row_position < row_count:
            note_row(error, failure.row_position, row_count)
    raise error from None
