"""What `aioraft.sync` must know of servers: WSGI has no events for the start and the end of an application.

A node promises to hand over when its process ends, without any configuration of the server. Where a server has no hook,
that leaves no plainer way than the profiler in `before_unsafe_fork`, and the replaced functions in
`before_each_worker` and `close_with_server`.
"""

from __future__ import annotations

import functools
import importlib
import os
import signal
import sys
import traceback
from collections.abc import Callable
from types import FrameType
from typing import Any, Final

from .._core import end_by_sigterm, is_sigterm_deferred
from ._sigterm import close_all

_raise_signal: Final = signal.raise_signal


def _uwsgi() -> Any:
    """Return the module that uWSGI gives its applications, or None. uWSGI forks and exits without Python's hooks."""
    found = sys.modules.get("uwsgi")
    return found if hasattr(found, "worker_id") else None


def is_master() -> bool:
    """Whether this process is loading the application in order to fork its workers."""
    if (uwsgi := _uwsgi()) is not None:
        return bool(uwsgi.worker_id() == 0 and uwsgi.masterpid() in (0, os.getpid()))
    callers = {frame.f_globals.get("__name__") for frame, _ in traceback.walk_stack(None)}
    return "gunicorn.arbiter" in callers and "gunicorn.workers.base" not in callers


def in_each_worker(function: Callable[[], None]) -> None:
    """In a master: call `function` at the start of each worker."""
    master = os.getpid()
    if _uwsgi() is not None:
        try:
            importlib.import_module("uwsgidecorators").postfork(function)  # its import would replace our hook
        except Exception:  # it is not installed, or there is no master
            _add_uwsgi_hook("post_fork_hook", function)
    elif sys.platform != "win32":
        os.register_at_fork(after_in_child=lambda: function() if os.getppid() == master else None)


def before_each_worker(function: Callable[[], None]) -> None:
    """In gunicorn's master: call `function` before each fork of a worker, but before no other fork.

    The hook `pre_fork` belongs to the user's configuration. A hook of `os.register_at_fork` could not wait for a node
    to close, because the hooks of other libraries may hold locks by then.
    """
    arbiter: Any = getattr(sys.modules.get("gunicorn.arbiter"), "Arbiter", None)
    if not hasattr(arbiter, "spawn_worker"):
        return
    spawn_worker = arbiter.spawn_worker

    @functools.wraps(spawn_worker)
    def prepare_and_spawn(*args: Any, **kwargs: Any) -> Any:
        function()
        return spawn_worker(*args, **kwargs)

    arbiter.spawn_worker = prepare_and_spawn


def before_unsafe_fork(function: Callable[[], None]) -> None:
    """In uWSGI's master: call `function` when the application is loaded, so that it can end its threads.

    uWSGI forks while another thread may hold the GIL, and its workers wait at their exit for threads that they do not
    have. It has no hook before the fork, so this watches for the return from the outermost frame of Python.
    """
    uwsgi = _uwsgi()
    previous = sys.getprofile()

    def watch(frame: FrameType, event: Any, argument: object) -> None:
        if event == "return" and frame.f_back is None:
            sys.setprofile(previous if callable(previous) else None)
            function()
            if callable(previous):
                previous(frame, event, argument)

    if uwsgi is not None and is_master() and (uwsgi.masterpid() or uwsgi.numproc > 1):
        sys.setprofile(watch)


def _add_uwsgi_hook(name: str, function: Callable[[], None]) -> None:
    previous = getattr(_uwsgi(), name, lambda: None)

    def hook() -> None:
        try:
            previous()
        finally:
            function()

    setattr(_uwsgi(), name, hook)


@functools.cache
def close_with_server() -> None:
    """Close all nodes and clients even if a server ends this process without `atexit`.

    After its graceful shutdown, uvicorn removes all handlers of SIGTERM, and raises that signal again. It runs no code
    of the application in between, so only a wrapper of `signal.raise_signal` can detect this.
    """
    if _uwsgi() is not None:
        _add_uwsgi_hook("atexit", close_all)
        return

    @functools.wraps(_raise_signal)
    def raise_signal(number: int, /) -> None:
        if number == signal.SIGTERM and signal.getsignal(number) is signal.SIG_DFL:
            close_all()
            if is_sigterm_deferred():
                end_by_sigterm()
        _raise_signal(number)

    signal.raise_signal = raise_signal
