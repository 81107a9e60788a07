"""Makes classes at run time, so that one test can have several builds of a type."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any

import aioraft


def record(name: str = "Item", /, **fields: Any) -> Any:
    """Return a dataclass. A field is a type, or a type and its default, or a type and its factory."""
    declared: list[Any] = []
    for field, it in fields.items():
        hint, *default = it if isinstance(it, tuple) else (it,)
        options = {"default_factory" if callable(value) else "default": value for value in default}
        declared.append((field, hint, dataclasses.field(**options)))
    return dataclasses.make_dataclass(name, declared, frozen=True)


def migrated(kind: Any, *functions: Callable[[Any], Any]) -> Any:
    for version, function in enumerate(functions, 2):
        aioraft.migration(kind, version=version)(function)
    return kind


def doubled(old: dict[str, Any]) -> dict[str, Any]:
    return {"name": old["name"], "amount": 2 * old["count"]}


Item = record(name=str, count=int)
BOLT = Item("bolt", 7)
