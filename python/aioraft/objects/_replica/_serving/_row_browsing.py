"""Shows objects to operators: their sizes, and pages of their rows. Values are shown as they are stored."""

from __future__ import annotations

import contextlib
import functools
from typing import Any, Final, cast

from ...._binding._codec._schemas import schema_of
from ...._binding._codec._values import builtin, decoder, raw
from ...._binding._errors import ConfigError, safe_repr
from ...._binding._wire._inventory_rows import InGroup, ListedJobs, ListedObject
from ..._classes._replicated import ClassSchema, Replicated, class_schema_of, tables_of
from ..._codec._json import to_json
from ..._codec._masking import Mask
from ..._collections._ready_made import List, Map
from ..._evolution._convert._schema_prefix import split_prefix
from ..._evolution._registry._registered_object import RegisteredObject
from ..._queues._jobs import JobStatus
from ..._queues._queue import Queue
from ..._ready_made_bases import key_hint, ready_made_base, value_hint
from ..._tables._table import Table
from ..._topics._topic import Topic
from ..._wire._queries import Browse
from ..._wire._row_pages import Page, Row

_ROWS_MAX: Final = 100
_PAGE_BYTES: Final = 128 * 1024
"""Shared by the values of a page, which are decoded on the event loop."""

_FIELDS: Final = "(fields)"


def describe_object(name: str, target: Replicated, place: InGroup) -> ListedObject:
    """Return an object's line in the list of objects. The time that this takes does not depend on the object's size."""
    class_schema, base = target._schema(), ready_made_base(type(target))
    sizes = [table._size()[1] for table in tables_of(target).values()]
    entries = sum(len(getattr(target, table)) for table in _tables(class_schema).values())
    fields: list[Any] = [getattr(target, field, None) for field in _fields(class_schema)]
    entries += sum(len(value) if value.__class__ in (list, dict, set) else 1 for value in fields)
    return {
        **place,
        "name": name,
        "kind": type(target).__name__,
        "ready_made": base and base.__name__,
        "has_secret_keys": base is Map and _has_secret_keys(class_schema),
        "entries": entries,
        "size_bytes": sum(sizes) if sizes else None,
        "jobs": _count_jobs(target) if base is Queue else None,
    }


@functools.cache
def _has_secret_keys(class_schema: ClassSchema) -> bool:
    return Mask(schema_of(key_hint(class_schema))).has_secrets


def _count_jobs(queue: Replicated) -> ListedJobs:
    counts = class_schema_of(Queue).queries["counts"].function(queue)  # a subclass may have its own of this name
    return cast("ListedJobs", counts._asdict())


def _is_shown(class_schema: ClassSchema, attribute: str) -> bool:
    """The private state of a ready-made class is bookkeeping, apart from its values."""
    is_private = attribute.startswith("_") and not class_schema.is_own(attribute)
    return not is_private or attribute in getattr(class_schema.cls, "_value_tables", ())


@functools.cache
def _tables(class_schema: ClassSchema) -> dict[str, str]:
    """Return the attribute of each table that is shown, by the name under which operators see it."""
    shown = [table for table in class_schema.tables if _is_shown(class_schema, table)]
    return {table if table.lstrip("_") in shown else table.removeprefix("_"): table for table in shown}


@functools.cache
def _fields(class_schema: ClassSchema) -> list[str]:
    return [field for field in class_schema.fields if _is_shown(class_schema, field)]


def browse(target: Replicated, registered: RegisteredObject | None, asked: Browse) -> Page:
    """Return the requested page of an object's rows. Raises `ConfigError`."""
    tables = _tables(class_schema := target._schema())
    parts = [*tables, *([_FIELDS] if _fields(class_schema) or not tables else [])]
    if (part := asked.part or parts[0]) not in parts:
        raise ConfigError(f"{asked.target!r} has no part {safe_repr(part)}: it has {', '.join(map(repr, parts))}")
    if not 1 <= asked.limit <= _ROWS_MAX:
        raise ConfigError(f"limit = {asked.limit}: a page has 1 to {_ROWS_MAX} rows")
    source = _FieldRows(target) if part == _FIELDS else _TableRows(target, registered, tables[part])
    if asked.prefix and not source.is_sorted:
        raise ConfigError(f"the keys of {asked.target!r} are not strings: omit the prefix")
    found = source.find(asked.prefix, asked.start, asked.limit + 1)
    rows = [source.row(start, key, _PAGE_BYTES // asked.limit) for start, key in found[: asked.limit]]
    following = found[-1][0] if len(found) > asked.limit else None
    return Page(part=part, parts=parts, is_sorted=source.is_sorted, rows=rows, next=following)


def _row(start: str, key: Any, data: bytes, mask: Mask, most_bytes: int, *, needs_migration: bool = False) -> Row:
    row = Row(start=start, key=to_json(key), size_bytes=len(data))
    if len(data) <= most_bytes:
        with contextlib.suppress(TypeError, ValueError, RecursionError):  # one such value must not hide its page
            row["value"] = to_json(mask.value(builtin(data), needs_migration=needs_migration))
    return row


class _FieldRows:
    """Shows the plain fields of an object as rows."""

    is_sorted = True

    def __init__(self, target: Replicated) -> None:
        self._target = target

    def find(self, prefix: str, start: str, limit: int) -> list[tuple[str, Any]]:
        fields = sorted(_fields(self._target._schema()))
        return [(field, field) for field in fields if field >= start and field.startswith(prefix)][:limit]

    def row(self, start: str, key: str, most_bytes: int) -> Row:
        class_schema = self._target._schema()
        data = class_schema.writers[key](getattr(self._target, key))
        return _row(start, key, data, Mask(schema_of(class_schema.hints[key])), most_bytes)


class _TableRows:
    """Shows the rows of one table of an object, with their secrets masked."""

    def __init__(self, target: Replicated, registered: RegisteredObject | None, name: str) -> None:
        class_schema, has_values = target._schema(), name in getattr(target, "_value_tables", ())
        self._target = target
        self._table: Table[Any, Any] = getattr(target, name)
        self._base = ready_made_base(class_schema.cls) if has_values else None
        self._registered = registered if has_values else None
        hint = value_hint(class_schema) if has_values else class_schema.tables[name]
        self._has_pairs = hint != class_schema.tables[name]
        declared = (
            schema_of(hint) if self._registered is None or self._registered.local_declaration is not None else None
        )
        self._mask = Mask(declared, () if self._registered is None else self._registered.history.schemas)
        self.is_sorted = class_schema.keys[name] is str and self._base is not Map
        """A `Map` stores its rows by their encoded keys, which may be secret."""

    def find(self, prefix: str, start: str, limit: int) -> list[tuple[str, Any]]:
        """Return the `Row.start` and the key of each row. No other rows are visited."""
        if self.is_sorted:
            first = [start] if start in self._table and start.startswith(prefix) else []
            return [(key, key) for key in first + self._table._sorted_keys(prefix, start, limit - len(first))]
        if start and not (start.isdecimal() and len(start) < 19):
            raise ConfigError(f"start = {safe_repr(start)}: it must be the `next` of a page")
        found, cursor = list[tuple[str, Any]](), int(start or 0)
        while len(found) < limit and (page := self._table._rows.page(cursor, 1))[0]:
            found.append((str(cursor), page[0][0]))
            cursor = page[1]
        return found

    def row(self, start: str, key: Any, most_bytes: int) -> Row:
        data, needs_migration = self._table._find(key) or b"", False
        if self._has_pairs:
            first, data = map(bytes, decoder(cast("Any", list)[raw()])(data))
            if self._base is Map:
                key = Mask(schema_of(key_hint(self._target._schema()))).value(builtin(first))
            elif self._base is Topic:
                key = f"{key} {builtin(first)[0]}".rstrip()  # the position and the subject
        if self._base is List:
            key -= next(iter(self._table))
        if self._registered is not None:
            writers, data = split_prefix(data)
            revisions = self._registered.history.revisions
            most_migrations = max(revision.migration_count for revision in (*revisions, self._registered.host_revision))
            needs_migration = revisions[writers[0]].migration_count != most_migrations
        row = _row(start, key, data, self._mask, most_bytes, needs_migration=needs_migration)
        if self._base is Queue:
            self._add_job(row, cast("Queue[Any]", self._target)._status_of_job(key))
        return row

    def _add_job(self, row: Row, job: JobStatus) -> None:
        row["key"] = job.id
        if job.state == "failed":
            # The secrets of an item are known once it is decoded.
            is_safe = "value" in row or not self._mask.has_secrets
            row["error"] = self._mask.text(job.error) if job.error and is_safe else None
            row["attempts"], row["failed_at"] = job.attempts, job.ended_at.timestamp() if job.ended_at else None
