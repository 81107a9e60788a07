"""Keeps the application's code and settings from deciding the outcome of a write (rule E25)."""

from __future__ import annotations

import contextlib
import sqlite3
from collections.abc import Generator
from typing import Final

from ..._binding._errors import ConfigError, safe_repr
from .._connections import Writer
from .._sql_normalization import first_word, parse_pragma
from ._format import VALUE_TYPES

_TUNING_PRAGMAS: Final = (
    "auto_vacuum",
    "cache_size",
    "mmap_size",
    "page_size",
    "secure_delete",
    "temp_store",
    "wal_autocheckpoint",
)

_ADAPTER_KEYS: Final = frozenset((kind, sqlite3.PrepareProtocol) for kind in VALUE_TYPES)


class AdapterRegistered(ConfigError):
    """The process has an adapter for one of SQLite's own types. This is a local fault, which stops the node."""


def reject_adapters() -> None:
    """Raise `AdapterRegistered` if an adapter would change the parameters of a write.

    `sqlite3` applies an adapter to all connections of the process, and one can be registered at any time.
    """
    if not _ADAPTER_KEYS.isdisjoint(sqlite3.adapters):
        raise AdapterRegistered(
            "sqlite3.register_adapter was called for None, int, float, str or bytes, so this node would store other "
            "values than its peers: remove that call from the process that runs the Database"
        )


@contextlib.contextmanager
def tuning_only(writer: Writer) -> Generator[None]:
    """Surround a subclass's `configure`. Raises `ConfigError` for a callback, or any SQL but the `_TUNING_PRAGMAS`."""
    # During `configure`, the writer passes each statement through its `adapt`, so the check goes in front of that.
    adapt = writer.adapt or str
    callback_count = writer.callback_count

    def check(sql: str) -> str:
        """Reject any statement but a tuning pragma or an empty one, and pass the others on."""
        if first_word(sql) and parse_pragma(sql)[0] not in _TUNING_PRAGMAS:
            raise ConfigError(
                f"configure() runs {safe_repr(sql)}, but a Database takes only these pragmas: "
                f"{', '.join(_TUNING_PRAGMAS)}"
            )
        return adapt(sql)

    writer.adapt = check
    yield
    if writer.callback_count != callback_count:
        raise ConfigError("configure() registers Python code, which a Database does not run: use SQLiteStateMachine")
