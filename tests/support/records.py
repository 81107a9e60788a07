"""Makes classes at run time, so that one test can have several builds of a type."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any, TypeVar

import aioraft
from aioraft.objects import Dict


def record(name: str = "Item", /, **fields: Any) -> Any:
    """Return a dataclass. A field is a type, or a type and its default, or a type and its factory."""
    declared: list[Any] = []
    for field, it in fields.items():
        hint, *default = it if isinstance(it, tuple) else (it,)
        options = {"default_factory" if callable(value) else "default": value for value in default}
        declared.append((field, hint, dataclasses.field(**options)))
    return dataclasses.make_dataclass(name, declared, frozen=True)


V = TypeVar("V")


class OwnDict(Dict[V]):
    """Its command makes every replica decode its values."""

    @aioraft.command
    def touch(self, key: str) -> None:
        self._items[key] = self._items[key]


def migrated(kind: Any, *functions: Callable[[Any], Any]) -> Any:
    for version, function in enumerate(functions, 2):
        aioraft.migration(kind, version=version)(function)
    return kind


def renamed(kind: Any, **fields: str) -> Any:
    aioraft.rename(kind, **fields)
    return kind


def added(kind: Any, **fields: Any) -> Any:
    aioraft.added(kind, **fields)
    return kind


def removed(kind: Any, *fields: str) -> Any:
    aioraft.removed(kind, *fields)
    return kind


def doubled(old: dict[str, Any]) -> dict[str, Any]:
    return {"name": old["name"], "amount": 2 * old["count"]}


def till(*, is_migrated: bool) -> Any:
    """Return a replicated class. The result of its migration depends on the index at which that runs."""

    class Till(aioraft.Replicated):
        total: int = 0
        opening: int = 0

        @aioraft.command
        def add(self, euros: int) -> None:
            self.total += euros

    return migrated(Till, lambda old: {**old, "opening": old["total"]}) if is_migrated else Till


Item = record(name=str, count=int)
BOLT = Item("bolt", 7)
