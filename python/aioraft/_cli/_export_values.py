"""`ExportedValues`: the values of an object in the catalog, for `aioraft export`."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Iterable
from typing import Any

from aioraft._codec._conversion import builtin
from aioraft._codec._lineage import Tag, split
from aioraft._codec._shapes import dump
from aioraft._codec._values import encoder
from aioraft._replica._held import Held

from ._content import Record

__all__ = ["ExportedValues"]


class ExportedValues:
    """Each value is written as it is stored, with all its fields.

    If the object has had several shapes, every line has its own types, so that a sorted or filtered file is not
    misread. Those name their "lineage", whose "shapes" are in the first line: they have the renames and defaults.
    """

    def __init__(self, kind: str, keys: bytes, links: Iterable[Any], current: int) -> None:
        """The arguments are those of `Held.save`."""
        self._held = held = Held(kind, encoder()("Any"), links, current, None)
        self.target = held.target
        for table, values in held.tables.items():
            getattr(self.target, table)._keep(values)
        self._of_keys: Record = {"key": builtin(keys)} if kind == "Map" else {}
        self._types: dict[Tag, Record | None] = {}
        """For the further lines with each tag."""

    def decode(self, stored: Any) -> tuple[Any, Record | None]:
        """Return the value of the next line as builtin types, and the line's types if it needs some."""
        if not self._held.tables:
            return stored, None
        tag, data = split(bytes(stored))
        return builtin(data), self._types[tag] if tag in self._types else self._first_types(tag)

    def _first_types(self, tag: Tag) -> Record | None:
        lineage, current, is_first = self._held.lineage, self._held.current, not self._types
        types = {**self._of_keys, "value": dump(lineage.shape(tag), {})}
        if len(lineage.links) == 1 or not lineage.has_names:
            self._types[tag] = None
            return types if lineage.has_names else None
        name = hashlib.blake2b(encoder()((lineage.links, current)), digest_size=6).hexdigest()
        types = self._types[tag] = {**types, "lineage": name, "tag": tag}
        return {**types, "shapes": [base64.b64encode(lineage.packed).decode(), current]} if is_first else types
