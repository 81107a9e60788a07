"""What `aioraft.sync` keeps for each process: forked children get their own, and all loops are closed at exit."""

from __future__ import annotations

import atexit
import os
import sys
import threading
from collections.abc import Callable
from typing import Final, Generic, Protocol, TypeVar

# Its `atexit` handler must be registered before ours, so that it runs after the nodes have closed.
from .. import _test_run as _test_run
from .._binding._cluster._state_machine_folder import is_any_folder_open
from .._binding._errors import ConfigError
from .._binding._runtime._os_abstraction import close_inherited_files, runtime
from .._core import notice_fork

T = TypeVar("T")

_EXIT_PRIORITY: Final = 20
"""The priority of our finalizer in multiprocessing. It runs before those of queues (10) and pools (15)."""


class _Thread(Protocol):
    """What the exit needs of a `LoopThread`."""

    is_over: bool

    def close_soon(self) -> object: ...
    def close(self) -> None: ...
    def join(self, timeout: float | None) -> None: ...


class _ProcessState:
    """The state of this process. Each forked child has its own."""

    def __init__(self) -> None:
        self.creation_lock = threading.RLock()  # reentrant, because a signal handler may make a call as well
        self.open_threads: set[_Thread] = set()
        self.is_ending = False
        self.is_terminated = False
        """Whether SIGTERM has arrived, and another thread is about to end the process."""


_states: dict[int, _ProcessState] = {}
"""The state of this process, by its id. A forked child also has its parent's."""


def process_state() -> _ProcessState:
    """Return the state of this process. Forks are detected by the process id: uWSGI's run no handlers of Python."""
    pid = os.getpid()
    state = _states.get(pid)
    if state is None:
        notice_fork()
        close_inherited_files()
        state = _states.setdefault(pid, _ProcessState())  # two threads may get here at once
    return state


def _reset_after_fork() -> None:
    """Forget all states in a forked child.

    It can have the id of an ancestor that has ended, or of its parent in another PID namespace.
    """
    _states.clear()


def is_process_ending() -> bool:
    return process_state().is_ending


def _close_at_exit() -> None:
    """Close all loops at exit. The interpreter does not wait for their threads, which are daemons."""
    process_state().is_ending = True
    for thread in close_all_soon():
        thread.close()
    halt_if_terminated()


def _close_after_children() -> None:
    """Call `_close_at_exit`. First wait for the children of multiprocessing, if they may be unable to take a node over.

    multiprocessing joins its children in an `atexit` handler too, and the order of imports decides which runs first.
    """
    try:
        if is_any_folder_open() and (util := sys.modules.get("multiprocessing.util")) is not None:
            util._exit_function()
    finally:
        _close_at_exit()


def halt_if_terminated() -> None:
    """Stop the main thread, as a signal handler would. It would take the closing for a failure, or for a normal end."""
    if process_state().is_terminated and threading.current_thread() is threading.main_thread():
        threading.Event().wait()


def close_all_soon() -> list[_Thread]:
    threads = list(process_state().open_threads)
    for thread in threads:  # all at the same time
        thread.close_soon()
    return threads


def register_multiprocessing_exit() -> None:
    """Call `_close_at_exit` at the end of a child of multiprocessing, which runs no `atexit` handlers."""
    process = sys.modules.get("multiprocessing.process")
    if process is not None and process.parent_process() is not None:
        from multiprocessing.util import Finalize

        Finalize(None, _join_threads_and_close, exitpriority=_EXIT_PRIORITY)


def _join_threads_and_close() -> None:
    for function in reversed(vars(threading).get("_threading_atexits", ())):
        function()  # ends the threads of executors, as Python does before it joins them
    for thread in threading.enumerate():
        if not thread.daemon and thread is not threading.current_thread():
            thread.join()  # as Python does before it runs `atexit` handlers
    _close_at_exit()


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_reset_after_fork)
atexit.register(_close_after_children)


class KeyedCache(Generic[T]):
    """A cache of one object and its key. It creates a new object when it is asked for another key."""

    def __init__(self) -> None:
        self._cached: tuple[object, T] | None = None

    def of(self, key: object, make: Callable[[], T]) -> T:
        """Return the object for `key`. Calls `make` only once, however many threads ask at the same time."""
        cached = self._cached
        if cached is None or cached[0] is not key:
            with process_state().creation_lock:
                cached = self._cached
                if cached is None or cached[0] is not key:
                    cached = self._cached = key, make()
        return cached[1]

    def of_process(self, make: Callable[[], T]) -> T:
        """Return the object of this process; a forked child has another one than its parent."""
        return self.of(process_state(), make)

    def clear(self) -> None:
        self._cached = None

    def get_for_process(self) -> T | None:
        """Return the object of this process if there is one."""
        return self._cached[1] if self._cached is not None and self._cached[0] is process_state() else None


def check_threads() -> None:
    """Raise `ConfigError` if threads are greenlets. The event loop would then run on the caller's own thread, where
    other code, such as Django's ORM, takes it for an asynchronous program.
    """
    if (name := runtime.green_threads()) is not None:
        raise ConfigError(
            f"aioraft.sync needs real threads, and {name} has replaced them: use workers with threads, such as "
            "gunicorn's gthread"
        )
