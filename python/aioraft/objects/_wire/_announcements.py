"""`Note`: what a node tells all others through the log."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from typing import Any, TypeAlias

from ..._binding._codec._hints import msgspec
from .._former.announcements import todays_note

Versions: TypeAlias = dict[str, dict[str, dict[int, int]]]
"""The number of arguments of each command, by the name of the object, the name of the command, and the version."""


@dataclasses.dataclass(frozen=True, slots=True)
class Note:
    """It is encoded as a map. Every release expects the first four keys."""

    node: int
    knows: Versions
    new: dict[str, Any]
    """The initial fields of its objects."""
    asks: bool
    """Whether the other nodes should repeat their notes."""
    types: dict[str, bytes | None]
    """The described types of its objects."""
    stamps: dict[str, tuple[int, int]]
    """The stamp and the number of migrations of each object that the catalog can hold."""
    defaults: dict[str, int]
    """A digest of the defaults of each of those."""
    knows_catalog: bool
    """Whether its release has stamps. This is not encoded."""
    limits: dict[str, tuple[int, ...]] = dataclasses.field(default_factory=dict[str, tuple[int, ...]])
    """The `Limits` of its caches and topics."""
    gone: Sequence[int] = ()
    """Former members, whose types no longer count."""
    run: int | None = None
    """Tells this note from those of the node's earlier runs."""
    compares: int | None = None
    """A random number, which asks each member for `copy` before a switch."""
    copy: tuple[int, dict[str, tuple[int, int]]] | None = None
    """That number, and for each object that would be switched, its stamp and a digest of its content."""
    lossless: Sequence[str] = ()
    """Beside `copy`: the objects that keep no fields beside their rows, which a switch would erase. Since format 7."""
    heeds_uses: bool = False
    """Whether the node refuses a new class that lacks something in use. Since format 7."""
    watches: str | None = None
    """The name of a `Dict` whose changes every replica records from now on."""
    state: bytes | None = None
    """A `DigestReport`, as JSON."""


def decode_note(data: bytes) -> Note:
    note: Note = msgspec().convert(todays_note(msgspec().msgpack.decode(data)), Note)
    return note
