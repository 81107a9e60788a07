"""Derived fields in the tables of the application's classes, such as `self.total = sum(self.prices)` in a hook.

Earlier releases ran the hook at each read, and commands rely on that. A read no longer changes a field, so the hook
runs when a command stores the record. It updates only a field that still has the value which it gives to the record's
*origin*: the record before the command, or for a new one, with empty lists and dicts. Any other value is the command's
own, unless the hook is `deterministic`.
"""

from __future__ import annotations

import copy
import functools
import logging
import weakref
from collections.abc import Iterable
from itertools import chain, repeat
from typing import Any, Final

from ..._binding._codec._composite_decoding import native_decoder
from ..._binding._codec._lowering import revealing_encoder
from ..._binding._codec._record_construction import attempt
from ..._binding._codec._schemas import Schema
from ..._binding._codec._type_hints import field_names, hook_of, setter_of, style_of
from ..._binding._codec._values import decoder, writer
from ..._binding._wire._entries import RELEASE_LEVEL
from ..._core import Entry
from ._determinism import have_deterministic_hooks, is_vouched_for
from ._hook_inputs import hooks_read_only_constants

_log: Final = logging.getLogger("aioraft.objects")

_ORIGINS_MAX: Final = 1024
"""A command may read a whole table. The origin of a value that it has read earlier is the row that it replaces."""

_KEPT: Final = (
    "is stored as the command left it, although its hook computes a different value, which previous releases read. To "
    "store the hook's value, put @aioraft.deterministic above this class's hook"
)
_VARIES: Final = (
    "is not updated by its hook, as it was in previous releases: the result may differ between nodes or runs"
)
_UNPROVEN: Final = f"{_VARIES}. If it cannot, declare that with @aioraft.deterministic above the hook"
_GUESSED: Final = "of a new record was updated by its hook, since it had the value for empty lists and dicts"

_derivers: Final = weakref.WeakKeyDictionary[object, dict[Schema, "Deriver"]]()


def deriver_of(schema: Schema, home: object) -> Deriver | None:
    """Return the `Deriver` for a type; None if it has no hooks.

    The tables of one replica share it, since a command may move a record between them.
    """
    return _derivers.setdefault(home, {}).setdefault(schema, Deriver(schema)) if schema.has_hooks else None


class Deriver:
    """Updates the derived fields in the rows of one type, and tracks their origins within an entry."""

    def __init__(self, schema: Schema) -> None:
        self._schema = schema
        self._read = decoder(schema.hint)
        self._write = writer(schema.hint)
        self._read_with_hooks = native_decoder(schema.hint) if schema.is_native else None
        self._entry: Entry | None = None
        self._level = 0
        """The stamp of `_entry`."""
        self._origins: dict[int, tuple[object, bytes | None]] = {}

    def origin(self, entry: Entry, value: object, row: bytes | None) -> bytes | None:
        """Return the row with which `value` was first seen in this entry. Earlier entries must not count: a replica
        that has restored a snapshot does not know them.
        """
        if entry is not self._entry:
            self._entry, self._origins = entry, {}
            self._level = entry._level
        if len(self._origins) > _ORIGINS_MAX:
            del self._origins[next(iter(self._origins))]
        return self._origins.setdefault(id(value), (value, row))[1]

    def refers_to(self, value: object) -> bool:
        """Whether `origin` holds a reference to this object."""
        return id(value) in self._origins

    def derive(self, data: bytes, origin: bytes | None = None, *, is_former: bool = False) -> bytes:
        """Update the derived fields of a row.

        With `is_former`, the row is from an earlier release, and gets all values that release read.
        """
        if attempt(self._is_up_to_date, data):
            return data
        value = attempt(self._read, data)
        old = None if origin is None else attempt(self._read, origin)
        return (self._update(value, old, is_former) and attempt(self._write, value)) or data

    def _is_up_to_date(self, data: bytes) -> bool:
        return self._read_with_hooks is not None and self._write(self._read_with_hooks(data)) == data

    def _update(self, value: Any, old: Any, is_former: bool) -> bool:
        """Update the records in a value, innermost first. Return whether one has changed."""
        cls = value.__class__
        old = old if old.__class__ is cls else None
        changes = sum(self._update(part, origin, is_former) for part, origin in _parts(value, old))
        if style_of(cls) == "model" or (new := _after_hook(value)) is None:
            return changes > 0
        again, before = _after_hook(new), value if is_former else _after_hook(_emptied(value) if old is None else old)
        names = [name for name in field_names(cls) if not _agree(value, new, name)]
        if old is None and not all(_agree(value, before, name) for name in names):
            before = None  # so the record was not made empty
        is_vouched = is_vouched_for(cls)
        for name in names:
            if not _agree(new, again, name):
                _warn_once(cls, name, _VARIES)
            elif not (is_vouched or _is_deterministic(self._schema, not is_former and self._level >= RELEASE_LEVEL)):
                _warn_once(cls, name, _UNPROVEN)
            elif not (is_vouched or _agree(value, before, name)):
                _warn_once(cls, name, _KEPT)
            else:
                if old is None and not (is_former or is_vouched):
                    _warn_once(cls, name, _GUESSED)
                setter_of(cls)(value, name, getattr(new, name))
                changes += 1
        return changes > 0


@functools.lru_cache(1024)
def _is_deterministic(schema: Schema, is_stamped: bool) -> bool:
    """Whether the hooks of a type may update fields. Entries without the release's stamp accept fewer (rule R2)."""
    if not schema.is_native or any(it.is_set for it in schema.walk()):
        return False
    classes = [part.cls for part in schema.walk() if part.style is not None or part.kind == "enum"]
    return have_deterministic_hooks(classes) or (is_stamped and hooks_read_only_constants(classes))


@functools.lru_cache(1024)
def _warn_once(cls: Any, name: str, problem: str) -> None:
    _log.warning(
        "%s.%s %s. If it is a derived field, make it a property, or set it in each command", cls.__name__, name, problem
    )


def _parts(value: Any, old: Any) -> Iterable[tuple[Any, Any]]:
    """Pair the parts of a value with their origins. A new part has None."""
    cls = value.__class__
    encode = revealing_encoder()
    if cls is dict:
        return [(item, old.get(key) if old else None) for key, item in value.items()]
    if style_of(cls) is not None:
        return [(getattr(value, name, None), getattr(old, name, None)) for name in field_names(cls)]
    if cls not in (list, tuple):
        return ()
    # Items may have moved. An unchanged one is its own origin, and the others are paired in their order.
    earlier: Any = old or ()
    unchanged = {*map(encode, value)} & {*map(encode, earlier)}
    origins = chain((element for element in earlier if encode(element) not in unchanged), repeat(None))
    return [(element, element if encode(element) in unchanged else next(origins)) for element in value]


def _emptied(record: Any) -> Any:
    """Return the origin of a new record, as in `table.get(key) or Cart([])`."""
    empty = copy.copy(record)
    for name in field_names(record.__class__):
        if (kind := getattr(record, name).__class__) in (list, dict):
            setter_of(record.__class__)(empty, name, kind())
    return empty


def _after_hook(record: Any) -> Any:
    """Return a copy on which the hook has run; None if there is no hook, or if it raises."""
    if (hook := hook_of(record.__class__)) is None:
        return None

    def run(result: Any) -> Any:
        for name in field_names(record.__class__):  # other attributes, such as a lock, may have no deep copy
            setter_of(record.__class__)(result, name, copy.deepcopy(getattr(record, name)))
        hook(result)
        return result

    return attempt(run, copy.copy(record))


def _agree(record: Any, other: Any, name: str) -> bool:
    """Whether two records have equal values, or equal encodings, in the field `name`."""
    one = getattr(record, name, None)
    two = getattr(other, name, None)
    encode = revealing_encoder()
    return other is not None and bool(one == two or attempt(encode, one) == attempt(encode, two))
