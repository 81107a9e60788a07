"""Loads the pickles of dataclasses with slots. They store the fields by position, and older ones have fewer fields."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from _typeshed import DataclassInstance


def restore_fields(
    instance: DataclassInstance, values: Sequence[object], inserted: Mapping[int, Sequence[str]] | None = None
) -> None:
    """Set the fields of `instance` to the `values` in its pickle. Those that the pickle lacks get their defaults.

    A new field comes last. Early releases have also `inserted` some between the others: each key is the number of
    fields that the class had before it got those names.
    """
    absent = {name for count, names in (inserted or {}).items() if len(values) <= count for name in names}
    fields = dataclasses.fields(instance)
    stored = dict(zip((field.name for field in fields if field.name not in absent), values, strict=False))
    for field in fields:
        if field.name in stored:
            value = stored[field.name]
        elif field.default_factory is not dataclasses.MISSING:
            value = field.default_factory()
        else:
            value = field.default
        object.__setattr__(instance, field.name, value)
