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
    state: bytes
    """A `DigestReport`, as JSON: nodes without objects may lack msgspec."""


class DigestReport(NamedTuple):
    """The digests of a node's state after an entry. With `at` = 0 it asks all nodes for theirs."""

    at: int
    digests: Mapping[str, Sequence[int]]


def decode_note(data: bytes) -> Note:
    note: Note = msgspec().msgpack.decode(data, type=Note)
    return note
