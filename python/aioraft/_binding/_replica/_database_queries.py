"""`DatabaseQueries`: interrupts the queries of a database, and finishes slow ones in threads (rules C11, H6).

A thread costs ten times as much as a point read. So every query begins on the event loop. If it takes more than a few
milliseconds there, it is interrupted, and runs again in a thread.

A query gets no cluster time at first. If it raises `ClockNeeded`, it runs again with one, which may take a log entry.

`question` is always the encoded query. A *turn* is one iteration of the event loop. WAL is the database's write-ahead
log.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from ..._core import DriverHandle, QueryCaller
from .._embedded_database import UNFINISHED, ClockNeeded, EmbeddedDatabase, PinnedRead
from .._errors import FatalError, NodeClosedError, ReadTimeoutError
from .._runtime import runtime
from .._runtime._tasks import start_task, until_done
from .._runtime._threads import run_in_thread
from .._shortages import (
    RETRY_S,
    DescriptorShortage,
    ShortageWarning,
    ThreadShortage,
    may_lack_descriptor,
    run_retryable,
)
from .._wire._outcomes import SHORT_ANSWER_BYTES, of_result
from ._database_applier import DatabaseApplier
from ._watch_refresh import Progress

WAITING_MAX: Final = 256
"""How many calls may wait for a thread. Watches do not count: each watched query has one run at most."""

_CALLER_POLL_S: Final = 0.05
"""How often a slow query of a client checks whether that client still waits."""

_OVERRUNS_PER_TURN: Final = 2
"""After this many slow queries, no other begins in the same turn of the loop."""

_SHARED_READ_FROM: Final = 3
"""From this query of a turn on, the queries share one read transaction. Beginning it costs as much as a point read."""

_QUICK_CPU_S: Final = 0.001
_LOOP_RETRIES: Final = 3
"""While no thread is free, a query gets up to this many more attempts on the loop, until one has used that CPU time."""

_SLOW_CPU_S: Final = 0.02
_SLOW_QUERIES_MAX: Final = 1024
"""A query that took this much CPU time goes directly to a thread next time. Its time may be spent in Python code,
which cannot be interrupted on the loop."""

_TIMED_QUERIES_MAX: Final = 1024


def _never() -> bool:
    return False


class QueriedReplica(Progress, Protocol):
    """What the queries need of their `Replica`, whose module imports this one."""

    name: str

    def running_driver(self) -> DriverHandle:
        """Return the replica's Rust side. Raises if it has stopped or is closing."""
        ...

    def started_driver(self) -> DriverHandle:
        """Return the replica's Rust side, even if it has stopped."""
        ...

    def encode_query_error(self, error: Exception, *, is_of_machine: bool) -> bytes:
        """Return the outcome for the exception of a client's query, and log it if it is a bug of the application."""
        ...

    def check_answer(self, size_bytes: int) -> None:
        """Raise `MemoryLimitError` if there is no memory to send a client an answer of this size."""
        ...


class LateAnswer(NamedTuple):
    """The answer to a query that could not finish at once on the event loop."""

    value: object
    applied_index: int
    """The applied index of the state that the query has read. The replica may have applied further entries since."""


class DatabaseQueries:
    """Runs the queries of one replica's database: `begin` tries one on the loop, and `finish` completes it
    in a thread.
    """

    def __init__(self, replica: QueriedReplica, applier: DatabaseApplier, database: EmbeddedDatabase) -> None:
        self.has_threads = database.query_threads > 0
        self._replica = replica
        self._applier = applier
        self._database = database
        self._free_threads = asyncio.Semaphore(database.query_threads)
        self._running: set[asyncio.Future[object]] = set()
        self._unfinished_calls = 0
        self._client_tasks: set[asyncio.Task[None]] = set()
        self._slow_queries: dict[int, None] = {}
        """The hashes of the queries that were slow in their last run, oldest first."""
        self._clock = applier.clock
        self._timed_queries: dict[int, bool] = {}
        """Whether each query that was left `UNFINISHED` for lack of a time is a stale read, by its hash."""
        self._queries_in_turn = 0
        self._overruns_in_turn = 0
        self._next_turn = asyncio.Lock()
        self._shortage_warning = ShortageWarning("a slow query")

    def close(self) -> None:
        """Wake the callers of all running queries, because the node has ended. They must not wait for the threads,
        which may be running Python code that cannot be interrupted.
        """
        self._clock.close()
        for run in self._running:
            if not run.done():
                with contextlib.suppress(RuntimeError):  # the loop is closed
                    run.set_result(UNFINISHED)

    # On the event loop

    def begin(self, question: bytes, has_given_up: Callable[[], bool] = _never, now_s: float | None = None) -> object:
        """Run a query on the event loop, and return its answer.

        Return `UNFINISHED` if it must wait for the cluster time, or is slow: then call `finish`. Without threads, a
        slow query goes on instead, and raises `ReadTimeoutError` once the caller `has_given_up`.
        """
        try:
            if self.has_threads:
                return self._try_on_loop(question, now_s) if self._overruns_in_turn < _OVERRUNS_PER_TURN else UNFINISHED
            if (answer := self._database.query_until(question, has_given_up, now_s)) is UNFINISHED:
                raise self._deadline_error()
        except ClockNeeded as needed:
            return self._defer_for_clock(question, needed)
        return answer

    def begin_to_completion(self, question: bytes, query: Callable[[bytes], object]) -> object:
        """Like `begin`, for a local caller and without threads: call the state machine's `query` directly."""
        try:
            return query(question)
        except ClockNeeded as needed:
            return self._defer_for_clock(question, needed)

    def _defer_for_clock(self, question: bytes, needed: ClockNeeded) -> object:
        """Return `UNFINISHED`, and save `finish` another attempt without the cluster time."""
        if len(self._timed_queries) >= _TIMED_QUERIES_MAX:
            self._timed_queries.clear()
        self._timed_queries[hash(question)] = needed.is_stale
        return UNFINISHED

    def _try_on_loop(self, question: bytes, now_s: float | None) -> object:
        """Run a query on the event loop for a few milliseconds.

        Return its answer, or `UNFINISHED` if it needs a thread.
        """
        if hash(question) in self._slow_queries:
            return UNFINISHED
        # A simulation declares half of the queries slow at random, so that it covers both paths.
        if not runtime.has_threads and runtime.random.getrandbits(1):  # a simulated query takes no time
            return UNFINISHED
        try:
            if self._database.can_share_reads:
                self._queries_in_turn += 1
                if self._queries_in_turn <= _SHARED_READ_FROM:
                    self._prepare_shared_read()
            answer = self._database.query_until(question, _always_stop, now_s)
        except Exception as error:
            # SQLite may have failed to open a file only because the process is out of file descriptors.
            if not may_lack_descriptor(error):
                raise
            answer = UNFINISHED  # `finish` can wait
        if answer is UNFINISHED:
            self._overruns_in_turn += 1
            asyncio.get_running_loop().call_soon(setattr, self, "_overruns_in_turn", 0)
        return answer

    def _prepare_shared_read(self) -> None:
        """Let the queries of a busy turn share one read transaction: the first schedules its end, and a later one
        begins it.
        """
        if self._queries_in_turn == 1:
            asyncio.get_running_loop().call_soon(self._end_shared_read)
        # A read that is open at the end of a checkpoint keeps the WAL from being reset.
        if self._queries_in_turn == _SHARED_READ_FROM and self._applier.checkpoint is None:
            self._database.share_read()

    def _end_shared_read(self) -> None:
        """End the read transaction that the last turn's queries have shared, if any, and reset their count."""
        self._queries_in_turn = 0
        self._database.end_shared_read()

    # In a thread

    async def finish(self, question: bytes, seconds: float | None, has_given_up: Callable[[], bool] = _never) -> object:
        """Complete a query that `begin` has left `UNFINISHED`, and return its answer. Raises `ReadTimeoutError` after
        `seconds`, or if too many queries wait for a thread.
        """
        limit = asyncio.timeout(seconds)
        try:
            async with limit:
                answer = await self._run_without_clock(question, is_call=True)
                if isinstance(answer, ClockNeeded):
                    if answer.is_stale:
                        self._clock.schedule_tick(self._replica.running_driver())
                    else:
                        await self._clock.wait_until_current(self._replica.running_driver())
                    answer = await self._run_with_clock(question, has_given_up, is_call=True)
                return answer.value
        except TimeoutError:
            if not limit.expired():
                raise
            raise self._deadline_error() from None

    async def finish_watched(self, question: bytes, has_given_up: Callable[[], bool], *, is_first: bool) -> LateAnswer:
        """Like `finish`, for a watched query. It has no timeout, and does not count toward `WAITING_MAX`.

        Only its first run waits for a tick of the clock. Otherwise each node's tick could cause one on the others.
        """
        answer = await self._run_without_clock(question, is_call=False)
        if isinstance(answer, ClockNeeded):
            if is_first:
                await self._clock.wait_until_current(self._replica.running_driver())
            answer = await self._run_with_clock(question, has_given_up, is_call=False)
            self._clock.schedule_tick(self._replica.running_driver())
        return answer

    async def _run_without_clock(self, question: bytes, *, is_call: bool) -> LateAnswer | ClockNeeded:
        """Complete a query, unless it needs the cluster time."""
        is_stale = self._timed_queries.get(hash(question))
        if is_stale is not None or not self.has_threads:  # without threads, only the clock leaves a query unfinished
            return ClockNeeded(bool(is_stale))
        try:
            return await self._run(question, is_call=is_call, has_clock=False)
        except ClockNeeded as needed:
            return needed

    async def _run_with_clock(self, question: bytes, has_given_up: Callable[[], bool], *, is_call: bool) -> LateAnswer:
        """Run a query with the cluster time: on the event loop, and in a thread if it is slow."""
        await self._replica.wait_until_fully_applied()
        driver = self._replica.running_driver()
        value = self.begin(question, has_given_up, self._clock.now_s(driver))
        if value is UNFINISHED:
            return await self._run(question, is_call=is_call, has_clock=True)
        return LateAnswer(value, driver.applied)

    def _time_of_state(self, has_clock: bool) -> float | None:
        """Return the time for a query that begins now. An earlier one could be before the writes that it sees."""
        return self._clock.now_s(self._replica.running_driver()) if has_clock else None

    async def _run(self, question: bytes, *, is_call: bool, has_clock: bool) -> LateAnswer:
        """Complete a query in a thread; if none is free, first try it on the loop again.

        `is_call` is False for a watched query, which is never rejected because too many wait.
        """
        if self._free_threads.locked():
            answer = await self._retry_on_loop(question, has_clock)
            if answer.value is not UNFINISHED:
                return answer
        if is_call and self._unfinished_calls >= self._database.query_threads + WAITING_MAX:
            raise ReadTimeoutError(
                f"{WAITING_MAX} slow queries are already waiting for a thread on {self._replica.name}: try again "
                "later, or increase query_threads"
            )
        self._unfinished_calls += is_call
        try:
            return await self._run_despite_shortages(question, has_clock)
        finally:
            self._unfinished_calls -= is_call

    async def _retry_on_loop(self, question: bytes, has_clock: bool) -> LateAnswer:
        """Try a query on the loop a few more times, in later turns. The value is `UNFINISHED` if it really is slow.

        A point read must not queue behind reports because it followed one, or because the process was preempted.
        """
        async with self._next_turn:
            attempts_left = _LOOP_RETRIES
            while True:
                await asyncio.sleep(0)
                await self._replica.wait_until_fully_applied()
                index = self._replica.running_driver().applied
                began = runtime.work_time()
                value = self._try_on_loop(question, self._time_of_state(has_clock))
                attempts_left = attempts_left - 1
                if value is not UNFINISHED or not attempts_left or runtime.work_time() - began > _QUICK_CPU_S:
                    return LateAnswer(value, index)

    async def _run_despite_shortages(self, question: bytes, has_clock: bool) -> LateAnswer:
        """Run a query in a thread, and retry for as long as the process is out of threads or file descriptors."""
        while True:
            try:
                answer = await self._run_until_finished(question, has_clock)
            except (ThreadShortage, DescriptorShortage) as shortage:
                self._shortage_warning.log(shortage)
            else:
                self._shortage_warning.reset()
                return answer
            await asyncio.sleep(RETRY_S)

    async def _run_until_finished(self, question: bytes, has_clock: bool) -> LateAnswer:
        """Run a query in a thread, and again on the newer state whenever the database interrupts it.

        A restore, the WAL's limit or a fork can interrupt all reads. Another read may have filled the WAL, so only the
        second interruption for that reason raises `ReadTimeoutError`.
        """
        is_first_overflow = True
        while True:
            read, index, run = await self._start_in_thread(question, has_clock)
            try:
                await until_done(run)
            finally:
                # This stops the thread's query if the wait was cancelled. After a finished query it does nothing.
                read.interrupt()
            if (value := run.result()) is not UNFINISHED:
                return LateAnswer(value, index)
            if read.has_outgrown_wal and not is_first_overflow:
                raise ReadTimeoutError(
                    f"{self._replica.name} interrupted the query twice, because its WAL reached its limit meanwhile: "
                    "split the query, or run it while there are fewer writes"
                )
            is_first_overflow &= not read.has_outgrown_wal

    async def _start_in_thread(
        self, question: bytes, has_clock: bool
    ) -> tuple[PinnedRead, int, asyncio.Future[object]]:
        """Wait for a free thread, pin the current state, and start the query on it.

        Return the pinned read, the applied index of its state, and the future of the thread.
        """
        await self._free_threads.acquire()
        with contextlib.ExitStack() as on_error:
            on_error.callback(self._free_threads.release)
            await self._replica.wait_until_fully_applied()
            # A read that begins during a checkpoint keeps the WAL from being reset.
            if self._applier.checkpoint is not None:
                await until_done(self._applier.checkpoint)
                await self._replica.wait_until_fully_applied()
            index = self._replica.running_driver().applied
            # `pin` begins a read transaction. `run_retryable` raises `DescriptorShortage` if no file can be opened.
            read = run_retryable(functools.partial(self._database.pin, self._time_of_state(has_clock)))
            on_error.callback(read.release)
            cpu_s: list[float] = []
            run = run_in_thread("aioraft-query", functools.partial(_run_timed, read, question, cpu_s))
            on_error.pop_all()
        self._running.add(run)
        run.add_done_callback(functools.partial(self._on_thread_ended, hash(question), cpu_s))
        return read, index, run

    def _on_thread_ended(self, query_hash: int, cpu_s: list[float], run: asyncio.Future[object]) -> None:
        """Free the thread's slot, and remember whether its query was slow, so that the next run can skip the loop."""
        self._running.remove(run)
        self._free_threads.release()
        self._slow_queries.pop(query_hash, None)
        if sum(cpu_s) >= _SLOW_CPU_S:
            self._slow_queries[query_hash] = None
            if len(self._slow_queries) > _SLOW_QUERIES_MAX:
                del self._slow_queries[next(iter(self._slow_queries))]

    def _deadline_error(self) -> ReadTimeoutError:
        """Return the error for a query that was interrupted because its caller's deadline has passed."""
        return ReadTimeoutError(
            f"the query did not finish on {self._replica.name} by its deadline, and was interrupted: make it faster, "
            "or give it a longer timeout"
        )

    # For clients

    def begin_for_client(self, question: bytes, caller: QueryCaller) -> object:
        """Run a client's query, and return its answer. Return `UNFINISHED` if the outcome is sent to the client
        separately: after a timeout, or when a thread has completed the query.
        """
        try:
            answer = self.begin(question, caller.has_given_up)
        except ReadTimeoutError as error:
            self._replica.started_driver().time_out_query(caller.token, str(error))
            return UNFINISHED
        if answer is UNFINISHED:
            task = start_task(self._finish_for_client(question, caller))
            self._client_tasks.add(task)
            task.add_done_callback(self._client_tasks.remove)
        return answer

    async def _finish_for_client(self, question: bytes, caller: QueryCaller) -> None:
        """Complete a client's slow query in a thread, and send the client its answer or error.

        Stop if the client gives up.
        """
        query = start_task(self.finish(question, None, caller.has_given_up))
        try:
            while not query.done():
                if caller.has_given_up():
                    raise self._deadline_error()
                await asyncio.wait([query], timeout=_CALLER_POLL_S)
            # `of_result` encodes the answer. A long one stays in memory until the client has read it, so it must fit.
            if len(answer := of_result(query.result())) > SHORT_ANSWER_BYTES:
                self._replica.check_answer(len(answer))
        except (NodeClosedError, FatalError):
            return  # the client retries the query at its next node
        except ReadTimeoutError as error:
            self._replica.started_driver().time_out_query(caller.token, str(error))
            return
        except Exception as error:
            answer = self._replica.encode_query_error(error, is_of_machine=True)
        finally:
            query.cancel()
        self._replica.started_driver().answer_wait(caller.token, answer)


def _always_stop() -> bool:
    """Serve as the `must_stop` of a query on the loop, which is then interrupted at the database's first check."""
    return True


def _run_timed(read: PinnedRead, question: bytes, cpu_s: list[float]) -> object:
    """Run a query in the current thread, and append the CPU time that it took to `cpu_s`, even if it raises."""
    began = runtime.work_time()
    try:
        return read.run(question)
    finally:
        cpu_s.append(runtime.work_time() - began)
