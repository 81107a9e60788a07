"""`ExportedValues`: the values of an object in the registry, for `aioraft export`."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Iterable
from types import GenericAlias
from typing import Any

from aioraft._binding._codec._values import builtin, decoder_of, encoder, raw
from aioraft.objects._evolution._convert._prefix import Writers, split_prefix
from aioraft.objects._evolution._describe._encoding import dump, load
from aioraft.objects._evolution._registry._registered_object import RegisteredObject

from ._content import Record


class ExportedValues:
    """Each value is written as it is stored, with all its fields.

    The first line's types have the "shapes" of their "lineage", with the renames and defaults. If the object has had
    several shapes, every line has its own types, so that a sorted or filtered file is not misread.
    """

    def __init__(self, kind: str, keys: bytes, revisions: Iterable[Any], current: int) -> None:
        """The arguments are those of `RegisteredObject.save`."""
        self._registered = registered = RegisteredObject(kind, encoder()("Any"), revisions, current, None)
        self.target = registered.target
        for table, values in registered.value_tables.items():
            getattr(self.target, table)._set_encoded(values)
        if kind == "Map":
            vars(self.target)["_items"]._read = _read_pair
        self._of_keys: Record = {"key" if kind == "Map" else "value": builtin(keys)} if kind in ("Map", "Set") else {}
        self._needs_types = registered.history.may_have_prefixes or any(
            it.name for it in load(builtin(keys), []).walk()
        )
        self._types: dict[Writers, Record | None] = {}
        """For the further lines with each prefix."""

    def decode(self, stored: Any) -> tuple[Any, Record | None]:
        """Return the value of the next line as builtin types, and the line's types if it needs some."""
        if not self._registered.value_tables:
            is_first, self._needs_types = self._needs_types, False
            return stored, self._of_keys or None if is_first else None
        writers, data = split_prefix(bytes(stored))
        return builtin(data), self._types[writers] if writers in self._types else self._first_types(writers)

    def _first_types(self, writers: Writers) -> Record | None:
        history, current, is_first = self._registered.history, self._registered.current, not self._types
        if not self._needs_types:
            return None
        name = hashlib.blake2b(encoder()((history.revisions, current)), digest_size=6).hexdigest()
        types = {**self._of_keys, "value": dump(history.shape(writers), {}), "lineage": name, "tag": writers}
        self._types[writers] = None if len(history.revisions) == 1 else types
        return {**types, "shapes": [base64.b64encode(history.packed).decode(), current]} if is_first else types


def _read_pair(row: bytes) -> tuple[Any, Any]:
    key, value = decoder_of(GenericAlias(list, raw()))(row)
    return builtin(key), value
