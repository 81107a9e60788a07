"""`Loop`: an event loop of a simulated process. It never waits: the `Scheduler` gives it turns."""

from __future__ import annotations

import asyncio
import collections
import contextlib
import contextvars
import functools
import heapq
import math
import random
import socket
import sys
from collections.abc import AsyncGenerator, Callable, Iterator
from typing import Any, Final, NoReturn, Protocol, cast

from ..._binding._errors import RaftError, UsageWarning

NEVER: Final = 1 << 62
THREAD_MAX_S: Final = 0.005
"""How long work waits for its thread."""
_THREAD_SLEEPS_MAX: Final = 10_000
_CLOSE_ATTEMPTS: Final = 100


class LoopContext(Protocol):
    """What a `Loop` needs of the `Scheduler`."""

    now_ns: int
    random: random.Random
    numbers: Iterator[int]
    readers: dict[int, tuple[Loop, asyncio.Handle]]

    def fail(self, check: str, details: str, cause: BaseException | None = None) -> None: ...
    def refuse(self, what: str) -> NoReturn: ...


class _Disposed(BaseException):
    """Ends a coroutine. `close` would leave an inner one that awaits in a `finally` to the garbage collector."""


class _Future(asyncio.Future[Any]):
    """Hashed by number, not by address. So sets of futures, as in `asyncio.wait`, have one order in every run."""

    number: int

    def __hash__(self) -> int:
        return self.number


class _Task(asyncio.Task[Any]):
    def __init__(self, number: int, coroutine: Any, **options: Any) -> None:
        self.number = number
        super().__init__(coroutine, **options)

    def __hash__(self) -> int:
        return self.number


class Loop(asyncio.BaseEventLoop):
    def __init__(self, world: LoopContext, name: str, machine: int, pid: int) -> None:
        self.blocked_until_ns = NEVER  # `set_debug` would schedule a call in a running loop
        super().__init__()
        self.set_debug(False)
        self.name = name
        self.machine = machine
        self.pid = pid
        self.main = self
        """The first loop of its process. Others stand for threads."""
        self.on_stop: Callable[[], None] | None = None
        self.ready: collections.deque[asyncio.Handle] = collections.deque()
        self.blocked_until_ns = 0
        self.signal_handlers: dict[int, asyncio.Handle] = {}
        self.thread_sleeps_s: list[float] | None = None
        """The calls of `time.sleep`, while a function of `run_in_executor` runs."""
        self._world = world
        self._timers: list[tuple[int, int, asyncio.TimerHandle]] = []
        self._unfinished: list[asyncio.Task[Any]] = []

    def due_ns(self) -> int:
        """Return when this loop needs its next turn."""
        if self.ready:
            return self.blocked_until_ns
        timers = self._timers
        while timers and timers[0][2].cancelled():
            heapq.heappop(timers)
        return max(timers[0][0], self.blocked_until_ns) if timers else NEVER

    def take_turn(self) -> None:
        """Run one iteration of the loop: the callbacks that are ready, and the timers that are due."""
        ready = self.ready
        timers = self._timers
        world = self._world
        while timers and timers[0][0] <= world.now_ns:
            ready.append(heapq.heappop(timers)[2])
        asyncio._set_running_loop(self)
        sys.set_asyncgen_hooks(None, self._close_generator)
        for _ in range(len(ready)):
            if self.blocked_until_ns > world.now_ns:
                return
            if not (handle := ready.popleft()).cancelled():
                try:
                    handle._run()
                except SystemExit as error:  # asyncio lets it end the loop
                    world.fail("no process fails", f"a task of {self.name} raised {error!r}", error)

    def kill(self) -> None:
        """Take no more turns. The tasks stay referenced, so that no `finally` of theirs runs while the world does."""
        self.blocked_until_ns = NEVER
        self._unfinished = list(asyncio.all_tasks(self))

    def dispose(self) -> None:
        """Free what a killed process has left, once its world is over."""
        asyncio._set_running_loop(self)
        while self._unfinished:
            coroutine: Any = self._unfinished.pop().get_coro()
            with contextlib.suppress(_Disposed, Exception, BaseExceptionGroup, asyncio.CancelledError, SystemExit):
                for _ in range(_CLOSE_ATTEMPTS):  # each `await` in a `finally` defeats one
                    coroutine.throw(_Disposed())
        self.ready.clear()
        self._timers.clear()
        self.signal_handlers.clear()
        self.close()

    def start_call(self, coroutine: Any) -> asyncio.Task[Any]:
        """Start a task whose exception the caller passes on."""
        return _Task(next(self._world.numbers), coroutine, loop=self)

    def fail_if_bug(self, what: str, error: BaseException) -> None:
        """Fail the test for a failed assertion or a misuse of aioraft, even if the process would survive it."""
        pytest = sys.modules.get("pytest")
        kinds = (AssertionError, pytest.fail.Exception) if pytest else (AssertionError,)
        for leaf in leaf_exceptions(error):
            is_misuse = isinstance(leaf, UsageWarning) or (isinstance(leaf, RaftError) and leaf._is_misuse)
            if is_misuse or isinstance(leaf, kinds):
                check = "aioraft is used correctly" if is_misuse else "every assertion holds"
                self._world.fail(check, f"{what} in {self.name} raised {leaf!r}", leaf)

    def sleep(self, seconds: float) -> None:
        """Stand in for `time.sleep`. On a thread, that only delays the result."""
        if self.thread_sleeps_s is None:
            self._world.refuse("calls time.sleep")
        if len(self.thread_sleeps_s) == _THREAD_SLEEPS_MAX:
            self._world.refuse("polls on a thread")
        self.thread_sleeps_s.append(seconds)

    def _close_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        self.call_soon(lambda: self.create_task(generator.aclose()))

    # asyncio's methods

    def time(self) -> float:
        return self._world.now_ns / 1e9

    def stop(self) -> None:
        """End the loop of a thread as `asyncio.Runner` does, after its remaining tasks."""
        if (on_stop := self.on_stop) is not None:
            tasks = sorted(asyncio.all_tasks(self), key=hash)
            for task in tasks:
                task.cancel()
            asyncio.gather(*tasks, return_exceptions=True).add_done_callback(lambda _: on_stop())

    def is_running(self) -> bool:
        return self.blocked_until_ns != NEVER

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Any = None) -> asyncio.Handle:  # type: ignore[override]
        handle = asyncio.Handle(callback, args, self, context)
        if callback is _check_finished_task:  # at once: the process may be killed before its next turn
            callback(*args)
        else:
            self.ready.append(handle)
        return handle

    call_soon_threadsafe = call_soon  # type: ignore[assignment]

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *args: Any, context: contextvars.Context | None = None
    ) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        heapq.heappush(self._timers, (math.ceil(max(0, min(when * 1e9, NEVER))), next(self._world.numbers), handle))
        return handle

    def create_future(self) -> asyncio.Future[Any]:
        future = _Future(loop=self)
        future.number = next(self._world.numbers)
        return future

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        task = _Task(next(self._world.numbers), coro, loop=self, **options)
        if self.pid:  # the test's own tasks may be expected to fail
            task.add_done_callback(_check_finished_task)
        return task

    def add_reader(self, fd: Any, callback: Callable[..., object], *args: Any) -> None:  # type: ignore[override]
        if not isinstance(fd, int) or fd >= 0:
            self._world.refuse("waits for a file or a socket")
        self._world.readers[fd] = self, asyncio.Handle(callback, args, self)

    def remove_reader(self, fd: Any) -> bool:
        if (reader := self._world.readers.pop(fd, None)) is not None:
            reader[1].cancel()
        return reader is not None

    def add_signal_handler(self, sig: int, callback: Callable[..., object], *args: Any) -> None:  # type: ignore[override]
        self.signal_handlers[sig] = asyncio.Handle(callback, args, self)

    def remove_signal_handler(self, sig: int) -> bool:
        return self.signal_handlers.pop(sig, None) is not None

    async def getaddrinfo(self, host: Any, port: Any, **_: Any) -> Any:
        if not str(host).startswith(("192.0.2.", "127.0.0.")):
            self._world.refuse(f"looks up {host!r} for a socket")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, port))]

    def run_in_executor(self, executor: object, func: Callable[..., object], *args: Any) -> asyncio.Future[Any]:  # type: ignore[override]
        """Run the function in one piece, a little later. As on a thread, it finds no running loop."""
        future = self.create_future()

        def work() -> None:
            sleeps_s = self.thread_sleeps_s = [self._world.random.uniform(0, THREAD_MAX_S)]
            asyncio._set_running_loop(None)
            try:
                finish = functools.partial(future.set_result, func(*args))
            except Exception as error:
                finish = functools.partial(future.set_exception, error)
            finally:
                self.thread_sleeps_s = None
                asyncio._set_running_loop(self)
            self.call_later(sum(sleeps_s), lambda: future.done() or finish())

        self.call_later(self._world.random.uniform(0, THREAD_MAX_S), work, context=contextvars.Context())
        return future

    async def sendfile(self, *_: Any, **__: Any) -> NoReturn:
        raise NotImplementedError  # aiohttp then reads the file itself

    async def subprocess_exec(self, *_: Any, **__: Any) -> NoReturn:
        self._world.refuse("starts a program")

    subprocess_shell = subprocess_exec

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Fail the run for any unhandled exception but a `RaftError` that was never awaited: faults cause those."""
        error = context.get("exception")
        if self.is_running() and error is not None and ("handle" in context or not isinstance(error, RaftError)):
            self._world.fail("no exception goes unhandled", f"{self.name}: {context['message']}: {error!r}", error)


def _check_finished_task(task: Any) -> None:
    if (error := task._exception) is not None:  # `exception()` would mark it as handled
        task.get_loop().fail_if_bug("a task", error)


def leaf_exceptions(error: BaseException) -> list[BaseException]:
    if not isinstance(error, BaseExceptionGroup):
        return [error]
    return [leaf for it in cast("BaseExceptionGroup[BaseException]", error).exceptions for leaf in leaf_exceptions(it)]
