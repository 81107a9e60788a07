"""Cleans up Django's database connections around a handler, as Django does around a request. Otherwise a connection
that the database has dropped would fail every later call.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Generator


def has_databases() -> bool:
    """Return whether this process has loaded Django, and configured a real database. This never imports Django."""
    if "django.db" not in sys.modules or not (settings := sys.modules["django.conf"].settings).configured:
        return False
    return any(not database.get("ENGINE", "dummy").endswith("dummy") for database in settings.DATABASES.values())


def _close_old_connections() -> None:
    """Close this thread's broken or expired Django connections, except those in a transaction, and clear their query
    logs.
    """
    for connection in sys.modules["django.db"].connections.all() if has_databases() else ():
        if not connection.in_atomic_block:  # such as that of a test
            with contextlib.suppress(Exception):  # it must not fail a handler that has done its work
                connection.queries_log.clear()
                connection.close_if_unusable_or_obsolete()


@contextlib.contextmanager
def clean_up() -> Generator[None]:
    """Close this thread's broken or expired Django connections before and after the body, which calls a handler."""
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
