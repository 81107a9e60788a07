"""`Note`: what a node tells all others through the log."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple, TypeAlias, TypedDict

from .._codec._hints import msgspec

__all__ = ["DigestReport", "Note", "Versions", "decode_note"]

Versions: TypeAlias = dict[str, dict[str, dict[int, int]]]
"""The number of arguments of each command, by the name of the object, the name of the command, and the version."""


class _FirstNote(TypedDict):
    """What every release expects in a note."""

    node: int
    knows: Versions
    new: dict[str, Any]
    """The initial fields of its objects."""
    asks: bool
    """Whether the other nodes should repeat their notes."""


class Note(_FirstNote, total=False):
    types: Mapping[str, Any]
    """The described types of its objects."""
    gone: Sequence[int]
    """Former members, whose types no longer count."""
    stamps: dict[str, tuple[int, int]]
    """The stamp and the number of migrations of each object that the catalog can hold. Former releases lack this."""
    defaults: dict[str, int]
    """A digest of the defaults of each of those. Format 6 lacks this."""
    limits: dict[str, tuple[int, ...]]
    """The `Limits` of its caches and topics."""
    run: int
    """Tells this note from those of the node's earlier runs."""
    compares: int
    """A random number, which asks each member for `copy` before a switch."""
    copy: tuple[int, dict[str, tuple[int, int]]]
    """That number, and for each object that would be switched, its stamp and a digest of its content."""
    lossless: list[str]
    """Beside `copy`: the objects that keep no fields beside their rows, which a switch would erase. Since format 7."""
    heeds_uses: bool
    """Whether the node refuses a new class that lacks something in use. Since format 7."""
    watches: str
    """The name of a `Dict` whose changes every replica records from now on."""
    state: bytes
    """A `DigestReport`, as JSON."""


class DigestReport(NamedTuple):
    """The digests of a node's state after an entry. With `at` = 0 it asks all nodes for theirs."""

    at: int
    digests: Mapping[str, Sequence[int]]


def decode_note(data: bytes) -> Note:
    note: Note = msgspec().msgpack.decode(data, type=Note)
    return note
