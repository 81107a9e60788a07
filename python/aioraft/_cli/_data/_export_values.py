"""`ExportedValues`: decodes the values of an object in the registry, for `aioraft export`."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Iterable
from types import GenericAlias
from typing import Any

from aioraft._binding._codec._values import builtin, decoder_of, encoder, raw
from aioraft.objects._evolution._convert._schema_prefix import Writers, split_prefix
from aioraft.objects._evolution._describe._encoding import dump, load
from aioraft.objects._evolution._registry._registered_object import RegisteredObject

from ._json_lines import Record


class ExportedValues:
    """Decodes the values of one object. Each is exported as it is stored, with all its fields.

    A line that is picked from the file must be imported as in the whole file. So every line has all that its conversion
    needs: its own schema, and the schema history with the renames and defaults. In the file, that history is
    called "shapes", and its digest "lineage".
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
        self._types: dict[Writers, Record] = {}
        """The "types" of a line, by the schema prefix of its value."""

    def decode(self, stored: Any) -> tuple[Any, Record | None]:
        """Return a value as builtin types, and the types of its line if it needs some."""
        if not self._registered.value_tables:
            return stored, self._of_keys if self._needs_types and self._of_keys else None
        writers, data = split_prefix(bytes(stored))
        if self._needs_types and writers not in self._types:
            self._types[writers] = self._describe(writers)
        return builtin(data), self._types.get(writers)

    def _describe(self, writers: Writers) -> Record:
        history, current = self._registered.history, self._registered.current
        return {
            **self._of_keys,
            "value": dump(history.schema(writers), {}),
            "lineage": hashlib.blake2b(encoder()((history.revisions, current)), digest_size=6).hexdigest(),
            "tag": writers,
            "shapes": [base64.b64encode(history.packed).decode(), current],
        }


def _read_pair(row: bytes) -> tuple[Any, Any]:
    key, value = decoder_of(GenericAlias(list, raw()))(row)
    return builtin(key), value
