"""`DigestReport`: the entry in which a node sends the digests of its state to all others, to detect divergence."""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

ANNOUNCEMENT: Final = -1
"""The `DigestReport.at` of a message whose parts are no digests. Older releases find no such entry, and ignore it."""


class DigestReport(NamedTuple):
    """The digests of a node's state after the entry at the index `at`. With `at` = 0 it asks all nodes for theirs."""

    at: int
    digests: Mapping[str, Sequence[Any]]


# A report is sent in a *note*: the MessagePack entry in which a node lists the commands of its replicated objects (see
# `Note` of the objects). A node without objects sends an empty list. It builds the note from the bytes below, because
# every release recognises it by exactly these.

_NOTE_PREFIX: Final = b"\x85\xa4node\xcf"
_NOTE_MIDDLE: Final = b"\xa5knows\x80\xa3new\x80\xa4asks\xc2\xa5state\xc6"
_FRAME: Final = struct.Struct(f">{len(_NOTE_PREFIX)}sQ{len(_NOTE_MIDDLE)}sI")


def encode_report(node: int, report: bytes) -> bytes:
    """Return the data of the entry that carries `report`, a `DigestReport` as JSON, from the node with this ID."""
    return _FRAME.pack(_NOTE_PREFIX, node, _NOTE_MIDDLE, len(report)) + report


def decode_report(note: bytes) -> tuple[int, bytes] | None:
    """Undo `encode_report`: return the sender's ID and its report. Return None for a note in any other form."""
    if len(note) < _FRAME.size:
        return None
    beginning, node, middle, _ = _FRAME.unpack_from(note)
    return (node, note[_FRAME.size :]) if (beginning, middle) == (_NOTE_PREFIX, _NOTE_MIDDLE) else None
