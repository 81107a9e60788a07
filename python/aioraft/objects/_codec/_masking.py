"""`Mask` removes the secrets from values that are shown to operators.

A stored schema does not distinguish `SecretBytes` from `bytes`, nor a subclass of `SecretStr` from a URL. And a field
may have been stored under another name before it became a secret. A value that might be a secret is hidden.
"""

from __future__ import annotations

import re
import urllib.parse
from collections.abc import Iterable, Sequence
from typing import Any, Final, cast

from ..._binding._codec._schemas import TAG, UNSET_KEY, VALUE_KEY, Schema, is_labelled

_HIDDEN: Final = "**********"
_START_CHARS: Final = 16


class Mask:
    def __init__(self, declared: Schema | None, stored: Sequence[Schema] = ()) -> None:
        """`declared` is this build's type, if it has one. `stored` are all that the values have had, oldest first."""
        self._roots = [*stored, *([] if declared is None else [declared])]
        self._declared = set(() if declared is None else declared.walk())
        self._current = set(self._roots[-1].walk())
        self.has_secrets = any(
            _is_secret(it) or (declared is None and _may_be_secret(it)) for root in self._roots for it in root.walk()
        )
        self._found: list[object] = []

    def value(self, value: Any, *, needs_migration: bool = False) -> Any:
        """Return a value of builtin types without its secrets. A migration may move any part into a secret."""
        self._found.clear()
        return self._hide(value) if needs_migration and self.has_secrets else self._mask(value, self._roots)

    def text(self, text: str) -> str:
        """Return a text, such as an error, without the secrets of the last `value`, as far as they are recognised.

        A word that still has the start of one is hidden whole: the secret may be truncated there, or escaped in a URL.
        """
        secrets = sorted(set(_spellings(self._found)) - {""}, key=lambda secret_text: (-len(secret_text), secret_text))
        for secret in secrets:
            text = text.replace(secret, _HIDDEN)
        return "".join(
            _HIDDEN
            if any(secret_text[:_START_CHARS] in urllib.parse.unquote(word) for secret_text in secrets)
            else word
            for word in re.split(r"(\s+)", text)
        )

    def _hide(self, value: object) -> str:
        self._found.append(value)
        return _HIDDEN

    def _mask(self, value: Any, candidates: list[Schema]) -> Any:
        schemas = list(dict.fromkeys(member for it in candidates for member in it.members))
        if value is None:
            return None
        if any(map(_is_secret, schemas)) or (self.has_secrets and self._current.isdisjoint(schemas)):
            return self._hide(value)
        if self._declared.isdisjoint(schemas) and any(map(_may_be_secret, schemas)):
            return self._hide(value)
        if is_labelled(value) and any(it.labels for it in candidates):
            return self._mask(value[VALUE_KEY], schemas)
        if isinstance(value, list | tuple):
            items = enumerate(cast("Sequence[Any]", value))
            return tuple(
                self._mask(item, [part for it in schemas for part in _item_schemas(it, at)]) for at, item in items
            )
        return self._mask_map(cast("dict[object, Any]", value), schemas) if isinstance(value, dict) else value

    def _mask_map(self, value: dict[Any, Any], schemas: list[Schema]) -> Any:
        keys = [schema.parts["0"] for schema in schemas if schema.kind == "dict"]
        if keys and any(self._mask(key, keys) != key for key in value):
            return self._hide([*value.items()])
        is_record = any(schema.kind == "record" for schema in schemas)
        return {
            key: self._mask(item, [part for schema in schemas for part in _entry_schemas(schema, key)])
            for key, item in value.items()
            if not (is_record and key == UNSET_KEY)
        }


def _is_secret(schema: Schema) -> bool:
    return schema.scalar.is_secret if schema.scalar is not None else "Secret" in schema.traits.get("parsed_as", "")


def _may_be_secret(stored: Schema) -> bool:
    return stored.kind in ("bytes", "text")


def _item_schemas(schema: Schema, position: int) -> list[Schema]:
    """Return the schema of an item of an array, if `schema` has one. A record stands for its own tag."""
    if schema.kind in ("tuple", "row"):
        return [*([schema] if "tag" in schema.detail else []), *schema.parts.values()][position : position + 1]
    if schema.kind == "Any":
        return [schema]
    return [schema.parts["0"]] if schema.kind == "list" else []


def _entry_schemas(schema: Schema, key: Any) -> list[Schema]:
    """Return the schema of a map's value under `key`, if `schema` has one. A record stands for its own tag."""
    if schema.kind == "record":
        if key in schema.parts:
            return [schema.parts[key]]
        return [schema] if key == schema.detail.get("tag", [TAG])[0] else []
    if schema.kind == "Any":
        return [schema]
    return [schema.parts["1"]] if schema.kind == "dict" else []


def _spellings(value: object) -> Iterable[str]:
    """Return the forms in which the strings and bytes in a value may appear in a text: plain, and escaped."""
    match value:
        case str():
            return value, repr(value)[1:-1]
        case bytes():
            return value.decode(errors="replace"), repr(value)[2:-1]
        case dict():
            return _spellings([*cast("dict[object, Any]", value).values()])
        case list() | tuple():
            return [text for item in cast("Sequence[Any]", value) for text in _spellings(item)]
        case _:
            return ()
