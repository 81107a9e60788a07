"""`fork_gate`: keeps our threads out of SQLite while the process forks (rule C13).

SQLite has process-wide locks, such as that of its allocator. A child that inherits a held one deadlocks in its own
`sqlite3`, although its program may never have started a thread. None is held in a progress handler, so a long statement
pauses there, and continues after the fork.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import sys
import threading
import weakref
from collections.abc import Callable, Generator
from typing import Final

_PAUSE_WAIT_S: Final = 0.25
"""How long a fork waits for the threads to pause. Then it interrupts the queries, which run again."""
_FINAL_WAIT_S: Final = 1.0

_FORK_WAIT_S: Final = 5.0
"""How long a thread pauses at most. Another hook of the fork may need a lock that it holds."""

_log: Final = logging.getLogger("aioraft.sqlite")


class ForkGate:
    """Lets a fork wait until the threads that use SQLite have paused. They are *inside* the gate while they use it."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Start with no threads and no forks.

        Also called in a forked child, which has none of its parent's other threads.
        """
        self.has_interrupted = False
        """Whether a fork has ever had to interrupt a query. From then on, queries get a progress handler, in which they
        can pause. It needs the GIL, so until then they have none."""
        self._changed = threading.Condition()
        self._forking_threads: set[int] = set()
        self._inside: dict[int, Callable[[], None] | None] = {}
        """The threads that may be running SQLite's code, each with what interrupts its query."""
        self._loop_threads = weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, int]()
        self._asked_loops = weakref.WeakSet[asyncio.AbstractEventLoop]()
        """The loops whose pause is scheduled or in progress."""
        self._paused_loops: set[asyncio.AbstractEventLoop] = set()

    # For the threads that use SQLite

    def add_running_loop(self) -> None:
        """Register the running loop as a user of SQLite.

        It then pauses between two callbacks when another thread forks, as happens with `aioraft.sync`.
        """
        with self._changed:
            self._loop_threads[asyncio.get_running_loop()] = threading.get_ident()

    @contextlib.contextmanager
    def inside(self, interrupt: Callable[[], None] | None = None) -> Generator[None]:
        """Surround a thread's use of SQLite. Long work should call `pause_if_forking` regularly.

        A fork calls `interrupt` to abort the thread's query, if the thread does not pause in time.
        """
        self._enter(interrupt)
        try:
            yield
        finally:
            self._leave()

    @contextlib.contextmanager
    def outside(self) -> Generator[None]:
        """Surround a wait within `inside`, during which the thread does not use SQLite, so that a fork may proceed."""
        interrupt = self._leave()
        try:
            yield
        finally:
            self._enter(interrupt)

    def is_inside(self) -> bool:
        """Whether the current thread is marked as using SQLite."""
        return threading.get_ident() in self._inside

    def pause_if_forking(self) -> None:
        """If another thread is about to fork and this one is inside, block until that fork is done."""
        if self._forking_threads and self.is_inside():
            interrupt = self._leave()
            self._enter(interrupt)

    def _enter(self, interrupt: Callable[[], None] | None) -> None:
        """Wait for any fork to end, and then mark the current thread as using SQLite."""
        with self._changed:
            self._wait_for_forks()
            self._inside[threading.get_ident()] = interrupt

    def _leave(self) -> Callable[[], None] | None:
        """Mark the current thread as no longer using SQLite, and wake any fork.

        Return the thread's `interrupt` function.
        """
        with self._changed:
            self._changed.notify_all()
            return self._inside.pop(threading.get_ident(), None)

    def _pause_loop(self) -> None:
        """A callback that blocks its event loop until the fork is done, so that the loop is not in SQLite meanwhile."""
        loop = asyncio.get_running_loop()
        with self._changed:
            self._paused_loops.add(loop)
            self._changed.notify_all()
            try:
                self._wait_for_forks()
            finally:
                self._paused_loops.discard(loop)
                self._asked_loops.discard(loop)

    def _wait_for_forks(self) -> None:
        """Block until no thread is forking, for `_FORK_WAIT_S` at most. The caller holds `_changed`."""
        self._changed.wait_for(lambda: not self._forking_threads, _FORK_WAIT_S)

    # For the thread that forks

    def close(self) -> None:
        """Before a fork: keep threads from entering, and wait until no other thread is inside, for a bounded time.

        Threads that do not pause soon have their queries interrupted. If one is still inside then, log a warning.
        """
        with self._changed:
            self._forking_threads.add(threading.get_ident())
            loops = self._ask_loops_to_pause()

            def have_all_paused() -> bool:
                """Whether no other thread is inside, and all loops that were asked have paused."""
                return not self._busy_threads() and self._paused_loops.issuperset(loops)

            if self._changed.wait_for(have_all_paused, _PAUSE_WAIT_S):
                return
            interrupts = [self._inside[thread_id] for thread_id in self._busy_threads()]
        # These take a lock of their database, which a thread may hold when it pauses.
        for interrupt in filter(None, interrupts):
            self.has_interrupted = True
            interrupt()
        with self._changed:
            self._changed.wait_for(have_all_paused, _FINAL_WAIT_S)
            is_unsafe = bool(self._busy_threads())
        if is_unsafe:
            _log.warning(
                "the process forks while a thread is using SQLite and could not pause, so the child may deadlock if it "
                'uses sqlite3: use the "spawn" or "forkserver" start method of multiprocessing'
            )

    def open(self) -> None:
        """After a fork, in the parent: let the paused threads and loops continue."""
        with self._changed:
            self._forking_threads.discard(threading.get_ident())
            self._changed.notify_all()

    def _busy_threads(self) -> set[int]:
        """Return the threads that are inside, other than those that are forking."""
        return self._inside.keys() - self._forking_threads

    def _ask_loops_to_pause(self) -> list[asyncio.AbstractEventLoop]:
        """Schedule a pause on the running loops of other threads, and return the loops that this call has asked.

        A loop that an earlier fork has asked is skipped: it is still paused, or is blocked, perhaps until the children
        end.
        """
        asked: list[asyncio.AbstractEventLoop] = []
        for loop, thread_id in self._loop_threads.items():
            if thread_id in self._forking_threads or loop in self._asked_loops or not loop.is_running():
                continue
            with contextlib.suppress(RuntimeError):  # it has just been closed
                loop.call_soon_threadsafe(self._pause_loop)
                self._asked_loops.add(loop)
                asked.append(loop)
        return asked


fork_gate: Final = ForkGate()

if sys.platform != "win32":
    os.register_at_fork(before=fork_gate.close, after_in_parent=fork_gate.open, after_in_child=fork_gate.reset)
