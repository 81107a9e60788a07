"""Finds commands that change a value of a `Table` and do not assign it back, as in `table[key].append(item)`.

A table stores encoded values, so such a change is lost. Finding it takes two more encodings of each value that a
command uses, so only tests pay for it.
"""

from __future__ import annotations

import contextvars
import functools
import gc
from collections.abc import Callable
from typing import Any, Final

from ..._binding._codec._lowering import revealing_encoder
from ..._binding._codec._values import PLAIN
from ..._binding._errors import ConfigError, safe_repr
from .._classes._bound_command import Method
from .._classes._replicated import Replicated, tables_of
from .._tables._table import Table


class LostChange(ConfigError):
    """A command has changed a copy of a table's value, and has neither stored nor returned that copy."""


class _TakenValues:
    """The values that one command has taken from tables, or has put into them."""

    def __init__(self) -> None:
        self.of_rows: dict[tuple[int, object], list[tuple[object, bytes]]] = {}
        """Each with its encoding at that time, by `id(table)` and the key."""
        self.written: list[bytes] = []


_taken: Final = contextvars.ContextVar[_TakenValues | None]("copies", default=None)


def _encoded(value: object) -> bytes:
    try:
        return revealing_encoder()(value)
    except (TypeError, ValueError, OverflowError, RecursionError):  # the node reports this where it matters
        return b""


class _WatchedTable(Table[Any, Any]):
    """A `Table` that records the values which the running command reads and writes."""

    __slots__ = ()

    def __getitem__(self, key: Any) -> Any:
        value: object = super().__getitem__(key)
        if (taken := _taken.get()) is not None and type(value) not in PLAIN:
            taken.of_rows.setdefault((id(self), key), []).append((value, _encoded(value)))
        return value

    def __setitem__(self, key: Any, value: object) -> None:
        super().__setitem__(key, value)
        if (taken := _taken.get()) is not None:
            taken.written.append(data := _encoded(value))
            taken.of_rows[id(self), key] = [(value, data)]  # the earlier copies are outdated


def find_lost_changes(method: Method, call: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a command of the application, so that it raises `LostChange`."""
    is_custom = not method.signature.function.__module__.startswith("aioraft.")
    return functools.partial(_run, call, method.target, method.signature.what) if is_custom else call


def _run(call: Callable[..., Any], target: Replicated, what: str, *arguments: Any) -> Any:
    """Run a command. Raise `LostChange` if it has changed a table's value, and neither stored nor returned it."""
    class_schema, taken = target._schema(), _TakenValues()
    tables = tables_of(target)
    # The object and its helpers hold these tables, so no wrapper can take their place. A hook in `Table` would slow
    # down every read outside of tests.
    for table in tables.values():
        table.__class__ = _WatchedTable
    token = _taken.set(taken)
    try:
        result = call(*arguments)
    finally:
        _taken.reset(token)
    names = {id(table): name for name, table in tables.items()}
    for (table_id, key), values in taken.of_rows.items():
        for value, before in values:
            if table_id not in names or key not in tables[names[table_id]] or (now := _encoded(value)) == before:
                continue
            kept = [result, *(getattr(target, name) for name in class_schema.fields)]
            if not any(now in data for data in taken.written) and not _contains(kept, value):
                row = f"self.{names[table_id]}[{safe_repr(key)}]"
                raise LostChange(
                    f"{what} has changed a copy of {row}, and the table does not have that change: assign the value "
                    f"back, as in `value = {row}; ...; {row} = value`. If the table is to stay as it is, change a "
                    "copy.deepcopy() of the value"
                )
    return result


def _contains(roots: list[object], value: object) -> bool:
    """Whether `value` itself is among `roots`, or in them."""
    seen = set[int]()
    while roots:
        part = roots.pop()
        if part is value:
            return True
        if id(part) not in seen and not callable(part):  # classes and functions lead to the whole program
            seen.add(id(part))
            roots += gc.get_referents(part)
    return False
