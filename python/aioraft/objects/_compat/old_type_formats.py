"""The types of replicated classes, as earlier releases describe them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from ..._binding._codec._schemas import Schema
from ..._binding._codec._values import decoder
from .._evolution._describe._encoding import dump, load

_WITHOUT_TYPES: Final[dict[str, Any]] = {"generation": 0, "version": 1, "shapes": [{}, {}, {}]}


def decode_types(described: bytes | None) -> dict[str, Any]:
    """Decode `LocalTypes.encoded`. Format 5 has three of the four sections, and earlier ones have none."""
    stored: dict[str, Any] = _WITHOUT_TYPES if described is None else decoder(Any)(described)
    if len(stored["shapes"]) > 3:
        return stored | {"is_former": False}
    return stored | {"is_former": True, "shapes": [*stored["shapes"], {}], "traits": [{}, {}, {}, {}]}


def infer_arguments(arguments: Schema, *sections: tuple[Mapping[str, Schema], Mapping[str, Schema]]) -> Schema:
    """Infer the schema of a command's arguments in a release that did not announce arguments of builtin types.

    They are assumed to have changed in the same way as the state.

    `sections` are the schemas of the state and of its keys, each in this build and in the previous one.
    """
    pairs = [(local, theirs.get(name, local)) for ours, theirs in sections for name, local in ours.items()]
    pairs += [pair for local, old in pairs for pair in zip(local.parts.values(), old.parts.values(), strict=False)]
    before = {str(local): old for local, old in pairs if dump(local, {}) != dump(old, {})}
    inferred = load(dump(arguments, {}), [])
    for schema in [part for part in inferred.walk() if part.kind != "union"]:
        schema.parts = {key: before.get(str(part), part) for key, part in schema.parts.items()}
    return inferred
