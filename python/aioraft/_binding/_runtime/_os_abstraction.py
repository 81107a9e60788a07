"""`runtime`: the clocks, randomness, threads and files of this process, behind one object that a simulation can
replace.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import contextvars
import os
import random
import socket
import sys
import threading
import time
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

from .._shortages import RETRY_S, ShortageWarning, ThreadShortage
from .._system import files, server_detection, signals
from . import _lease_clock
from ._fork_imports import abandon_imports, finish_imports
from ._freezegun import running_loop, unfrozen

T = TypeVar("T")

_open_files: Final[dict[int, int]] = {}
"""The files of `own_file`, each with the process that has opened it."""


class Runtime(threading.local):
    """The real process. A simulation sets attributes of the same names, which only its own thread sees.

    The methods `note_*` and `given_*` do nothing here. They are hooks for `aioraft.testing`.
    """

    monotonic: staticmethod[[], float] = staticmethod(unfrozen(time, "monotonic"))
    # Windows counts processor time in steps of 15.6 ms, so elapsed time stands in for it.
    work_time: staticmethod[[], float] = staticmethod(
        unfrozen(time, "perf_counter" if sys.platform == "win32" else "thread_time")
    )
    steady_ns = staticmethod(_lease_clock.steady_ns)
    """Reads the clock of leases, which advances while the host sleeps, and which NTP does not slew."""
    running_loop = staticmethod(running_loop)
    lock_file = staticmethod(files.lock)
    random: random.Random = random.SystemRandom()  # leaves the application's seeded sequence alone
    has_threads = has_sockets = has_real_clock = True
    """A simulation turns these off: its threads run on the event loop, and its network and time are virtual."""
    _host: Final = socket.gethostname()

    def steady(self) -> float:
        """Return the clock of leases, in seconds."""
        return self.steady_ns() / 1e9

    def wall_ns(self) -> int:
        """Return the wall-clock time, in nanoseconds since 1970."""
        return time.time_ns()

    def pid(self) -> int:
        """Return the ID of this process. A simulation gives each of its processes its own."""
        return os.getpid()

    def program(self) -> object:
        """Return a key for the current simulated process, since those share their modules; None in a real process.

        Unlike `pid`, it stays the same in a forked child.
        """
        return None

    def parents(self) -> list[int]:
        """Return the IDs of the processes that may have started this one: its parent, and on Windows two more
        ancestors.
        """
        return server_detection.parents()

    def serves(self) -> bool:
        """Whether this process is a server: it accepts connections, and is no interactive shell, such as a notebook's
        kernel.
        """
        return not hasattr(sys, "ps1") and server_detection.listens()

    def is_under_test(self) -> bool:
        """Whether pytest runs a test in this process, or Django's test runner, which gives its mail an outbox."""
        is_pytest = "pytest" in sys.modules and "PYTEST_CURRENT_TEST" in os.environ
        return is_pytest or hasattr(sys.modules.get("django.core.mail"), "outbox")

    def exit(self, status: int) -> None:
        """End this process at once, from any thread."""
        os._exit(status)

    def host(self) -> str:
        """Return the name of this host, as it was when aioraft was imported."""
        return self._host

    def environment(self) -> Mapping[str, str]:
        """Return the environment variables. A simulation gives each of its processes its own."""
        return os.environ

    def open_file(self, path: str, flags: int, mode: int) -> int:
        """Open a file for a lock that must end with this process, and return its descriptor.

        Forked children close it.
        """
        return self.own_file(os.open(path, flags, mode))

    def own_file(self, file: int) -> int:
        """Register a file descriptor that forked children must close, and return it."""
        _open_files[file] = os.getpid()
        return file

    def unlock_file(self, file: int) -> None:
        """Release the lock on a file of `own_file`. Does nothing in a forked child, which has closed its descriptor."""
        if file in _open_files:
            files.unlock(file)

    def close_file(self, file: int) -> None:
        """Close a file of `own_file`, and unregister it."""
        _open_files.pop(file, None)
        os.close(file)

    async def to_thread(self, function: Callable[..., T], *args: object) -> T:
        """Call `function` in a new thread, and return its result, as `asyncio.to_thread` does, but without an executor.

        Executors refuse work once the main thread has returned, although other threads may run on for days.
        """
        context = contextvars.copy_context()
        return await call_on_thread("aioraft-call", lambda: context.run(function, *args), is_daemon=False)

    async def resolve(self, host: str, port: int, flags: int = 0) -> list[Any]:
        """Look up the TCP addresses of a host in a thread, and return them as `socket.getaddrinfo` does."""
        return await self.to_thread(socket.getaddrinfo, host, port, 0, socket.SOCK_STREAM, 0, flags)

    def start_thread(self, name: str, function: Callable[..., object], *args: object) -> threading.Thread | None:
        """Call `function` in a new daemon thread, for which the interpreter need not wait. Raises `ThreadShortage`.

        Return that thread; a simulation has none.
        """
        thread = threading.Thread(target=_run_thread, args=(function, *args), name=name, daemon=True)
        _start(thread)
        return thread

    def start_loop(self, name: str, on_end: Callable[[], None]) -> asyncio.AbstractEventLoop:
        """Return a loop that runs on a new thread until its `stop`. `on_end` is called there, once it is closed."""
        # The default loop of Windows lacks `add_reader`, and would take over the signals of the main thread.
        make = asyncio.SelectorEventLoop if sys.platform == "win32" else asyncio.new_event_loop
        runner = asyncio.Runner(debug=False, loop_factory=make)
        loop = runner.get_loop()

        def run() -> None:
            """The body of the thread: run the loop until it is stopped, close it, and call `on_end`."""
            try:
                with runner:
                    # `running_loop` gives the loop the real clock, so that its timers keep running under freezegun.
                    loop.call_soon(running_loop)
                    loop.run_forever()
            finally:
                on_end()

        try:
            self.start_thread(name, run)
        except RuntimeError:  # the thread has not started
            loop.close()
            raise
        return loop

    def green_threads(self) -> str | None:
        """Return the library that has replaced threads by greenlets, if one has. These cannot each run a loop."""
        gevent = sys.modules.get("gevent.monkey")
        eventlet = sys.modules.get("eventlet.patcher")
        if gevent is not None and gevent.is_module_patched("threading"):
            return "gevent"
        return "eventlet" if eventlet is not None and eventlet.is_monkey_patched("thread") else None

    def pause_thread(self, seconds: float) -> None:
        """Block the current thread for this time, which releases the GIL."""
        time.sleep(seconds)

    def note_failure(self, what: str, error: BaseException) -> None:
        """A hook for tests: the application's code, which `what` names, has raised an exception that
        reaches no caller.
        """

    def note_ended_task(self, name: str, error: BaseException | None) -> None:
        """A hook for tests: one of a web application's `tasks` has ended, and the application continues without it."""

    def note_state_folder(self, folder: object) -> None:
        """A hook for tests: a state machine is about to open this `StateFolder`."""

    def note_durable_state(self) -> None:
        """A hook for tests: this process's state machine has completed `make_durable`."""

    def given_memory(self) -> tuple[int, int] | None:
        """A hook for tests: return a simulated memory limit and usage in bytes.

        None lets the operating system decide.
        """
        return None

    def given_socket(self, node: object) -> socket.socket | None:
        """A hook for tests: return the socket on which a starting `Node` is to listen.

        None lets it bind its address.
        """
        return None


runtime: Final = Runtime()


async def call_on_thread(name: str, function: Callable[[], T], *, is_daemon: bool) -> T:
    """Call `function` on a new thread, and return its result. The thread continues if this call is cancelled.

    While no thread can be started, this waits.
    """
    outcome = concurrent.futures.Future[T]()
    outcome.set_running_or_notify_cancel()

    def run() -> None:
        """The body of the thread: pass the function's result or exception to the future."""
        try:
            outcome.set_result(function())
        except BaseException as error:
            outcome.set_exception(error)

    await start_when_possible(name, run, is_daemon=is_daemon)
    return await asyncio.wrap_future(outcome, loop=running_loop())


def _start(thread: threading.Thread) -> None:
    """Start a thread. Raises `ThreadShortage` if the system refuses, or a plain RuntimeError while the interpreter
    exits.
    """
    try:
        thread.start()
    except RuntimeError as error:
        if "can't start new thread" not in str(error):
            raise
        raise ThreadShortage("no thread can be started: raise the limit on threads (TasksMax, ulimit -u)") from error


async def start_when_possible(name: str, function: Callable[[], object], *, is_daemon: bool) -> None:
    """Run `function` in a new thread, retrying for as long as the system refuses one. Otherwise this never suspends."""
    warning = ShortageWarning(f"the thread {name}")
    while True:
        try:
            _start(threading.Thread(target=function, name=name, daemon=is_daemon))
            return
        except ThreadShortage as shortage:
            warning.log(shortage)
        await asyncio.sleep(RETRY_S)


def _run_thread(function: Callable[..., object], *args: object) -> None:
    """The body of a daemon thread: block SIGTERM in it, and call `function`.

    A program may block SIGTERM for a critical step, as Celery's children do while they hold the lock of their pool's
    queue. The kernel would then deliver it to a thread of ours, and end the process within that step.
    """
    if runtime.green_threads() is None:  # a greenlet shares the signal mask of the program's own thread
        signals.block_sigterm()
    function(*args)


def close_inherited_files() -> None:
    """In a forked child: close the files of `own_file`, whose locks it would otherwise keep after its parent was
    killed.
    """
    # uWSGI's forks run no hooks, so `aioraft.sync` calls this later too. By then the child may have opened files of its
    # own, and two threads may get here at once: only the one that removes an entry closes that file.
    for file, opener in _open_files.copy().items():
        if opener != os.getpid() and _open_files.pop(file, None) is not None:
            with contextlib.suppress(OSError):
                os.close(file)


if sys.platform != "win32":
    os.register_at_fork(after_in_child=close_inherited_files)
    os.register_at_fork(before=finish_imports, after_in_child=abandon_imports)
