"""Finds the row of a `Map`'s key that has several *spellings*: equal values with different encodings.

Examples are `Decimal("1.5")` and `Decimal("1.50")`, and an IPv4-mapped address, whose text depends on Python's release.
From the release's gate on, a new row of such a key is stored under its *canonical* encoding, which all spellings share.
An *old row* stays under the spelling that it was written with, so earlier releases may have left equal keys in several.

The canonical encodings are stored, so they must never change.
"""

from __future__ import annotations

import copy
import datetime
import decimal
import ipaddress
from collections.abc import Callable, Iterable
from typing import Any, Final

from ..._binding._codec._schemas import Schema
from ..._binding._codec._type_hints import field_names, setter_of, style_of
from ..._binding._codec._values import decoder
from ..._core import Rows
from .._classes._replicated import Replicated
from .._tables._table import Table

_CANONICAL: Final = "\xc1canonical"
"""Ends the key of a row under a canonical encoding. No encoding continues another, so no old row has the same key."""

_IPV6_CLASSES: Final = (ipaddress.IPv6Address, ipaddress.IPv6Network)


class EqualKeys:
    """The index of one `Map`'s old rows by their canonical encodings.

    It is not replicated, and never forgets a row: a row counts only if the table has it. So it also serves the drafts
    and the past states of transactions, and gives the same answers on a replica that has restored a snapshot.
    """

    def __init__(self, owner: Replicated, hint: Any, write: Callable[[object], bytes]) -> None:
        """`hint` is the type of the keys, and `write` encodes one."""
        self._owner = owner
        self._read = decoder(hint)
        self._write = write
        self._old_rows = Rows()
        """Has a key for each old row: the canonical row key, followed by its own."""

    def row_key(self, items: Table[str, Any], key: object, encoded: str) -> str:
        """Return under which key `items` has `key`, or would get it. `encoded` is the encoding of its own spelling."""
        if encoded in items or (canonical := canonical_row_key(key, self._write)) is None:
            return encoded
        if canonical in items:
            return canonical
        home = self._owner._home
        if not home._aioraft_has_release_rules:
            if not home._aioraft_is_frozen:  # a command, which may add an old row
                self._old_rows.put(canonical + encoded, b"")
            return encoded
        indexed = self._old_rows.sorted_keys(canonical, None, len(self._old_rows), None, False)
        old_rows: list[str] = [both.removeprefix(canonical) for both in indexed]
        return next((old_row for old_row in old_rows if old_row in items), canonical)

    def note_restored(self, row_key: str) -> None:
        """Add a row of a snapshot to the index, if it is an old one."""
        if is_canonical(row_key):
            return
        try:
            canonical = canonical_row_key(self._read(row_key.encode("latin-1")), self._write)
        except ValueError:  # this build lacks its member of an enum, so it has no equal key either
            return
        if canonical is not None:
            self._old_rows.put(canonical + row_key, b"")


def has_several_spellings(keys: Schema) -> bool:
    """Whether a type has keys with several spellings."""
    for part in keys.walk():
        classes = () if part.scalar is None else part.scalar.classes
        if part.kind in ("Decimal", "float", "time") or any(issubclass(cls, _IPV6_CLASSES) for cls in classes):
            return True
    return False


def is_canonical(row_key: str) -> bool:
    return row_key.endswith(_CANONICAL)


def canonical_row_key(key: object, write: Callable[[object], bytes]) -> str | None:
    """Return the row key that all spellings of a key share; None if it has only one."""
    canonical = canonical_form(key)
    return None if canonical is None else write(canonical).decode("latin-1") + _CANONICAL


def canonical_form(key: Any) -> Any:
    """Return what is encoded in the place of any spelling of a key; None if it has only one."""
    kind = key.__class__
    if kind is float:
        return 0.0 if key == 0 else None
    if issubclass(kind, decimal.Decimal):
        return _decimal_text(key) if key.is_finite() else None
    if issubclass(kind, _IPV6_CLASSES):
        return _mapped_address_text(key)
    if kind is datetime.time and (offset := key.utcoffset()) is not None:
        local = datetime.datetime.combine(datetime.date.min, key, None) - datetime.datetime.min
        return str((local - offset) // datetime.timedelta.resolution)
    if issubclass(kind, (tuple, list)):
        items = _with_canonical_forms(key)
        return None if items is None else getattr(key, "_make", tuple)(items)
    if style_of(kind) is not None:
        return _canonical_record(key)
    return None


def _with_canonical_forms(parts: Iterable[Any]) -> list[Any] | None:
    """Return the parts of a key, each in its canonical form. None if all have only one spelling."""
    pairs = [(part, canonical_form(part)) for part in parts]
    if all(form is None for _, form in pairs):
        return None
    return [part if form is None else form for part, form in pairs]


def _canonical_record(record: Any) -> Any:
    names = field_names(record.__class__)
    values = _with_canonical_forms(getattr(record, name, None) for name in names)
    if values is None:
        return None
    canonical = copy.copy(record)
    for name, value in zip(names, values, strict=True):
        setter_of(record.__class__)(canonical, name, value)
    return canonical


def _decimal_text(number: decimal.Decimal) -> str:
    """Return a finite number without trailing zeros. `normalize` would round it by the thread's context."""
    is_negative, digits, exponent = number.as_tuple()
    significant = "".join(map(str, digits)).rstrip("0")
    if not significant:
        return "0"
    return f"{'-' * is_negative}{significant}e{int(exponent) + len(digits) - len(significant)}"


def _mapped_address_text(value: ipaddress.IPv6Address | ipaddress.IPv6Network) -> str | None:
    """Return an IPv4-mapped address, interface or network with its address as a number; None for any other."""
    address = value.network_address if isinstance(value, ipaddress.IPv6Network) else value
    if address.ipv4_mapped is None:
        return None
    _, _, prefix_length = str(value).partition("/")
    return f"{int(address):x}%{address.scope_id or ''}/{prefix_length}"
