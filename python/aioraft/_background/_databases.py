"""Cleans up Django's database connections around a handler, as Django does around a request. Otherwise a connection
that the database has dropped would fail every later call.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Generator

__all__ = ["clean_up", "clean_up_async", "has_databases"]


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


async def clean_up_async() -> None:
    """For those of the thread on which Django runs asynchronous queries. Only before the handler: a wait after it could
    be cancelled, and its finished work would run again.
    """
    await sys.modules["asgiref.sync"].sync_to_async(_close_old_connections)()
