"""`Mask`: takes the secrets out of values that are shown to operators.

A stored shape does not tell `SecretBytes` from `bytes`, nor a subclass of `SecretStr` from a URL. And a field may have
been stored under another name before it became a secret. What cannot be told is hidden.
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
            _is_secret(it) or (declared is None and _is_doubtful(it)) for root in self._roots for it in root.walk()
        )
        self._found: list[object] = []

    def value(self, value: Any, *, needs_migration: bool = False) -> Any:
        """Return a value of builtin types without its secrets. A migration may move any part into a secret."""
        self._found.clear()
        return self._hide(value) if needs_migration and self.has_secrets else self._mask(value, self._roots)

    def text(self, text: str) -> str:
        """Return a text, such as an error, without the secrets of the last `value`, as far as they are recognised.

        A word that still has the start of one is hidden whole: the secret may be cut off there, or escaped in a URL.
        """
        secrets = sorted(set(_spellings(self._found)) - {""}, key=lambda it: (-len(it), it))
        for secret in secrets:
            text = text.replace(secret, _HIDDEN)
        return "".join(
            _HIDDEN if any(it[:_START_CHARS] in urllib.parse.unquote(word) for it in secrets) else word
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
        if self._declared.isdisjoint(schemas) and any(map(_is_doubtful, schemas)):
            return self._hide(value)
        if is_labelled(value) and any(it.labels for it in candidates):
            return self._mask(value[VALUE_KEY], schemas)
        if isinstance(value, list | tuple):
            items = enumerate(cast("Sequence[Any]", value))
            return tuple(self._mask(item, [part for it in schemas for part in _at(it, at)]) for at, item in items)
        return self._mask_map(cast("dict[object, Any]", value), schemas) if isinstance(value, dict) else value

    def _mask_map(self, value: dict[Any, Any], schemas: list[Schema]) -> Any:
        keys = [it.parts["0"] for it in schemas if it.kind == "dict"]
        if keys and any(self._mask(key, keys) != key for key in value):
            return self._hide([*value.items()])
        is_record = any(it.kind == "record" for it in schemas)
        return {
            key: self._mask(item, [part for it in schemas for part in _under(it, key)])
            for key, item in value.items()
            if not (is_record and key == UNSET_KEY)
        }


def _is_secret(schema: Schema) -> bool:
    return schema.scalar.is_secret if schema.scalar is not None else "Secret" in schema.traits.get("parsed_as", "")


def _is_doubtful(stored: Schema) -> bool:
    return stored.kind in ("bytes", "text")


def _at(schema: Schema, position: int) -> list[Schema]:
    """Return the shape of an item of an array, if `schema` has one. A record stands for its own tag."""
    if schema.kind in ("tuple", "row"):
        return [*([schema] if "tag" in schema.detail else []), *schema.parts.values()][position : position + 1]
    return [schema] if schema.kind == "Any" else [schema.parts["0"]] if schema.kind == "list" else []


def _under(schema: Schema, key: Any) -> list[Schema]:
    """As `_at`, for a map."""
    if schema.kind == "record":
        return (
            [schema.parts[key]]
            if key in schema.parts
            else [schema]
            if key == schema.detail.get("tag", [TAG])[0]
            else []
        )
    return [schema] if schema.kind == "Any" else [schema.parts["1"]] if schema.kind == "dict" else []


def _spellings(value: object) -> Iterable[str]:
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
