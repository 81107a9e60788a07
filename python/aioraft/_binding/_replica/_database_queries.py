"""`DatabaseQueries`: interrupts the queries of a database, and finishes slow ones in threads (rules C11, H6).

A thread costs ten times as much as a point read. So every query begins on the event loop. If it takes more than a few
milliseconds there, it is interrupted, and runs again in a thread.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from ..._core import DriverHandle, QueryCaller
from .._database import UNFINISHED, EmbeddedDatabase, PinnedRead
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
    run_repeatable,
)
from .._wire._outcomes import SHORT_ANSWER_BYTES, of_error, of_result
from ._database_machine import DatabaseMachine
from ._watch_refresh import Progress

WAITING_MAX: Final = 256
"""How many calls may wait for a thread. Watches do not count: each question has one run at most."""

_CALLER_POLL_S: Final = 0.05

_OVERRUNS_PER_TURN: Final = 2
"""After this many slow queries, no other begins in the same turn of the loop."""

_SHARED_READ_FROM: Final = 3
"""From this query of a turn on, the queries share one read transaction. Beginning it costs as much as a point read."""

_QUICK_CPU_S: Final = 0.001
_LOOP_RETRIES: Final = 3
"""While no thread is free, a query gets up to this many more attempts on the loop, until one has used that CPU time."""

_SLOW_CPU_S: Final = 0.02
_SLOW_QUESTIONS_MAX: Final = 1024
"""A question that took this much CPU time goes directly to a thread next time. Its time may be spent in Python code,
which cannot be interrupted on the loop."""


class Host(Progress, Protocol):
    """What the queries need of their `Replica`, whose module imports this one."""

    name: str

    def running_driver(self) -> DriverHandle: ...
    def started_driver(self) -> DriverHandle: ...
    def check_answer(self, size_bytes: int) -> None: ...


class LateAnswer(NamedTuple):
    value: object
    applied_index: int
    """The index of the state from which it comes. The replica may have applied further entries since."""


class DatabaseQueries:
    def __init__(self, host: Host, applier: DatabaseMachine, database: EmbeddedDatabase) -> None:
        self.has_threads = database.query_threads > 0
        self._host, self._applier, self._database = host, applier, database
        self._free_threads = asyncio.Semaphore(database.query_threads)
        self._running: set[asyncio.Future[object]] = set()
        self._unfinished_calls = 0
        self._client_tasks: set[asyncio.Task[None]] = set()
        self._slow_questions: dict[int, None] = {}
        """Their hashes, oldest first."""
        self._queries_in_turn = 0
        self._overruns_in_turn = 0
        self._next_turn = asyncio.Lock()
        self._shortage_warning = ShortageWarning("a slow query")

    def close(self) -> None:
        """The node has ended. Its callers do not wait for threads, which may be running Python code."""
        for run in self._running:
            if not run.done():
                with contextlib.suppress(RuntimeError):  # the loop is closed
                    run.set_result(UNFINISHED)

    # On the event loop

    def begin(self, question: bytes, has_given_up: Callable[[], bool] = lambda: False) -> object:
        """Return the answer. With threads, return `UNFINISHED` for a slow query: pass that to `finish`.

        Without threads, raise `ReadTimeoutError` once the caller `has_given_up`.
        """
        if self.has_threads:
            return self._try_on_loop(question) if self._overruns_in_turn < _OVERRUNS_PER_TURN else UNFINISHED
        if (answer := self._database.query_until(question, has_given_up)) is UNFINISHED:
            raise self._deadline_error()
        return answer

    def _try_on_loop(self, question: bytes) -> object:
        if hash(question) in self._slow_questions:
            return UNFINISHED
        if not runtime.has_threads and runtime.random.getrandbits(1):  # a simulated query takes no time
            return UNFINISHED
        try:
            if self._database.can_share_reads:
                self._queries_in_turn += 1
                if self._queries_in_turn <= _SHARED_READ_FROM:
                    self._prepare_shared_read()
            answer = self._database.query_until(question, _always)
        except Exception as error:
            if not may_lack_descriptor(error):
                raise
            answer = UNFINISHED  # `finish` can wait
        if answer is UNFINISHED:
            self._overruns_in_turn += 1
            asyncio.get_running_loop().call_soon(setattr, self, "_overruns_in_turn", 0)
        return answer

    def _prepare_shared_read(self) -> None:
        if self._queries_in_turn == 1:
            asyncio.get_running_loop().call_soon(self._end_shared_read)
        # A read that is open at the end of a checkpoint keeps the WAL from being reset.
        if self._queries_in_turn == _SHARED_READ_FROM and self._applier.checkpoint is None:
            self._database.share_read()

    def _end_shared_read(self) -> None:
        self._queries_in_turn = 0
        self._database.end_shared_read()

    # In a thread

    async def finish(self, question: bytes, seconds: float | None) -> object:
        """Return the answer to a call's query. Raises `ReadTimeoutError` after `seconds`, or if too many wait."""
        limit = asyncio.timeout(seconds)
        try:
            async with limit:
                return (await self._run(question, is_call=True)).value
        except TimeoutError:
            if not limit.expired():
                raise
            raise self._deadline_error() from None

    async def finish_watched(self, question: bytes) -> LateAnswer:
        return await self._run(question, is_call=False)

    async def _run(self, question: bytes, *, is_call: bool) -> LateAnswer:
        if self._free_threads.locked() and (answer := await self._retry_on_loop(question)).value is not UNFINISHED:
            return answer
        if is_call and self._unfinished_calls >= self._database.query_threads + WAITING_MAX:
            raise ReadTimeoutError(
                f"{WAITING_MAX} slow queries are already waiting for a thread on {self._host.name}: try again later, "
                "or increase query_threads"
            )
        self._unfinished_calls += is_call
        try:
            return await self._outwait_shortage(question)
        finally:
            self._unfinished_calls -= is_call

    async def _retry_on_loop(self, question: bytes) -> LateAnswer:
        """A point read must not queue behind reports because it followed one, or because the process was preempted."""
        async with self._next_turn:
            attempts_left = _LOOP_RETRIES
            while True:
                await asyncio.sleep(0)
                await self._host.entry_ended()
                index, began = self._host.running_driver().applied, runtime.work_time()
                value, attempts_left = self._try_on_loop(question), attempts_left - 1
                if value is not UNFINISHED or not attempts_left or runtime.work_time() - began > _QUICK_CPU_S:
                    return LateAnswer(value, index)

    async def _outwait_shortage(self, question: bytes) -> LateAnswer:
        while True:
            try:
                answer = await self._run_until_finished(question)
            except (ThreadShortage, DescriptorShortage) as shortage:
                self._shortage_warning.log(shortage)
            else:
                self._shortage_warning.reset()
                return answer
            await asyncio.sleep(RETRY_S)

    async def _run_until_finished(self, question: bytes) -> LateAnswer:
        """A restore, the WAL's limit or a fork can interrupt all reads. They begin again on the newer state."""
        may_be_blameless = True
        while True:
            read, index, run = await self._start(question)
            try:
                await until_done(run)
            finally:
                read.interrupt()
            if (value := run.result()) is not UNFINISHED:
                return LateAnswer(value, index)
            if read.has_outgrown_wal and not may_be_blameless:
                raise ReadTimeoutError(
                    f"{self._host.name} interrupted the query twice, because its WAL reached its limit meanwhile: "
                    "split the query, or run it while there are fewer writes"
                )
            may_be_blameless &= not read.has_outgrown_wal

    async def _start(self, question: bytes) -> tuple[PinnedRead, int, asyncio.Future[object]]:
        await self._free_threads.acquire()
        with contextlib.ExitStack() as on_error:
            on_error.callback(self._free_threads.release)
            await self._host.entry_ended()
            # A read that begins during a checkpoint keeps the WAL from being reset.
            if self._applier.checkpoint is not None:
                await until_done(self._applier.checkpoint)
                await self._host.entry_ended()
            index = self._host.running_driver().applied
            read = run_repeatable(self._database.pin)
            on_error.callback(read.release)
            cpu_s: list[float] = []
            run = run_in_thread("aioraft-query", functools.partial(_run_timed, read, question, cpu_s))
            on_error.pop_all()
        self._running.add(run)
        run.add_done_callback(functools.partial(self._on_thread_ended, hash(question), cpu_s))
        return read, index, run

    def _on_thread_ended(self, question_hash: int, cpu_s: list[float], run: asyncio.Future[object]) -> None:
        self._running.remove(run)
        self._free_threads.release()
        self._slow_questions.pop(question_hash, None)
        if sum(cpu_s) >= _SLOW_CPU_S:
            self._slow_questions[question_hash] = None
            if len(self._slow_questions) > _SLOW_QUESTIONS_MAX:
                del self._slow_questions[next(iter(self._slow_questions))]

    def _deadline_error(self) -> ReadTimeoutError:
        return ReadTimeoutError(
            f"the query did not finish on {self._host.name} by its deadline, and was interrupted: make it faster, or "
            "give it a longer timeout"
        )

    # For clients

    def begin_for_client(self, question: bytes, caller: QueryCaller) -> object:
        """Return the answer, or `UNFINISHED` if the client gets its outcome separately."""
        try:
            answer = self.begin(question, caller.has_given_up)
        except ReadTimeoutError as error:
            self._host.started_driver().time_out_query(caller.token, str(error))
            return UNFINISHED
        if answer is UNFINISHED:
            self._client_tasks.add(task := start_task(self._finish_for_client(question, caller)))
            task.add_done_callback(self._client_tasks.remove)
        return answer

    async def _finish_for_client(self, question: bytes, caller: QueryCaller) -> None:
        query = start_task(self.finish(question, None))
        try:
            while not query.done():
                if caller.has_given_up():
                    raise self._deadline_error()
                await asyncio.wait([query], timeout=_CALLER_POLL_S)
            if len(answer := of_result(query.result())) > SHORT_ANSWER_BYTES:
                self._host.check_answer(len(answer))
        except (NodeClosedError, FatalError):
            return  # the client repeats the query at its next node
        except ReadTimeoutError as error:
            self._host.started_driver().time_out_query(caller.token, str(error))
            return
        except Exception as error:
            answer = of_error(error)
        finally:
            query.cancel()
        self._host.started_driver().answer_wait(caller.token, answer)


def _always() -> bool:
    return True


def _run_timed(read: PinnedRead, question: bytes, cpu_s: list[float]) -> object:
    began = runtime.work_time()
    try:
        return read.run(question)
    finally:
        cpu_s.append(runtime.work_time() - began)
