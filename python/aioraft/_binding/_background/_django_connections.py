"""Cleans up Django's database connections around a handler, as Django does around a request. Otherwise a connection
that the database has dropped would fail every later call.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Generator


def has_databases() -> bool:
    if "django.db" not in sys.modules or not (settings := sys.modules["django.conf"].settings).configured:
        return False
    return any(not it.get("ENGINE", "dummy").endswith("dummy") for it in settings.DATABASES.values())


def _close_old_connections() -> None:
    for connection in sys.modules["django.db"].connections.all() if has_databases() else ():
        if not connection.in_atomic_block:  # such as that of a test
            with contextlib.suppress(Exception):  # it must not fail a handler that has done its work
                connection.queries_log.clear()
                connection.close_if_unusable_or_obsolete()


@contextlib.contextmanager
def clean_up() -> Generator[None]:
    """For the connections of this thread."""
    _close_old_connections()
    try:
        yield
    finally:
        _close_old_connections()


@contextlib.contextmanager
def own_connections() -> Generator[None]:
    """Give the asynchronous queries of this task a thread, and so connections, of their own, as a request has.

    `ThreadSensitiveContext` does so too, but its end waits for the thread, and finished work must not wait.
    """
    asgiref = sys.modules["asgiref.sync"]
    asgiref.SyncToAsync.thread_sensitive_context.set(context := asgiref.ThreadSensitiveContext())
    try:
        yield
    finally:
        if (executor := asgiref.SyncToAsync.context_to_thread_executor.pop(context, None)) is not None:
            with contextlib.suppress(RuntimeError):  # the process ends
                executor.submit(sys.modules["django.db"].connections.close_all)
            executor.shutdown(wait=False)
