"""The requests of a client about objects. Each is encoded as a MessagePack array of its tags and its fields."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeAlias

from ..._binding._codec._composite_decoding import native_decoder
from ..._binding._codec._type_hints import msgspec
from ..._binding._codec._values import encoder
from ..._binding._errors import ConfigError, describe_type, safe_repr
from ._registry import Declaration
from ._transactions import ReadRequest

OTHER_TYPES: Final = "generation"
"""The second argument of the `ConfigError` for a client whose types are not known. The third is the number of
the node's migrations."""


class RunQuery(NamedTuple):
    """Runs a query of an object. Answered by the query's result."""

    target: str
    query: str
    arguments: bytes
    type_number: int = 0
    """0 is left out, because the first release knows no other."""


class AdmitCall(NamedTuple):
    """In which version may the client send a command? Answered by `Admitted`."""

    target: str
    command: str
    calls: list[tuple[int, bytes]]
    """Each version with its arguments, newest first."""


class TryCall(NamedTuple):
    """Asks for a command's version like `AdmitCall`, but reserves no memory.

    Only nodes that know fingerprints know it.
    """

    target: str
    command: str
    calls: list[tuple[int, bytes]]


Admitted: TypeAlias = tuple[int, list[int]]
"""The version in which a client may send a command; or 0, and the voters that do not know the command yet."""


class AdmitEntries(NamedTuple):
    """May all of these be proposed? If so, the node reserves memory for them."""

    entries: list[bytes]


class TryEntries(NamedTuple):
    """Asks whether all these entries could be proposed. Unlike `AdmitEntries`, it reserves no memory."""

    entries: list[bytes]


class ListBuilds(NamedTuple):
    """Which builds must hold the arguments of the command with this header?"""

    head: bytes


class Introduce(NamedTuple):
    """Presents a client's declaration of an object.

    Answered by the type number that the client is to name (`_type_ids`).
    """

    target: str
    declaration: Declaration
    is_untyped: bool


class Exported(NamedTuple):
    """Values of one type, which are to become the argument at `position` of `command`."""

    command: str
    position: int
    schema: Any
    """Their dumped schema; None if the file has none."""
    migrates: bool | None
    """Without a schema: whether they are from before the first migration, or after the last. None if not known."""
    drops_fields: bool
    values: list[bytes]
    descent: Any = None
    """If their object has had several schemas: those, as `ExportedValues` writes them, and the tag of these values."""


class Converted(NamedTuple):
    """The values up to the first one that is refused, and why that one is."""

    values: list[bytes]
    refusal: str | None = None


class Convert(NamedTuple):
    """Asks a node to convert exported values to its types. Answered by `Converted`."""

    target: str
    exported: Exported


class AdmitRecord(NamedTuple):
    """Why must this entry with a `Commit` or `Guarded` wait? None admits it."""

    entry: bytes


class WasApplied(NamedTuple):
    """Asks whether the commit `number`, proposed after the entry `after`, was applied. See `Reader.was_applied`."""

    number: int
    after: int


class Browse(NamedTuple):
    """Asks for a `Page` of an object's rows. Empty texts stand for the first part, all keys, and the first row."""

    target: str
    part: str
    prefix: str
    start: str
    limit: int


class ReportWait(NamedTuple):
    """The client holds back a command with this header. The host only shows that to operators."""

    head: bytes
    reason: str


class Wait(NamedTuple):
    """A long poll: a request that is answered only when something has happened. It has no tag."""

    kind: str
    detail: bytes | float | None
    """For "result", the digest of the last one; for "turn", the timeout; for "changes" and "messages", None."""
    query: bytes
    """An encoded `RunQuery`. The kinds "drop" and "switch" are orders, with a name in an array. They get a `Plan`."""


ObjectQuery: TypeAlias = (
    RunQuery
    | Introduce
    | AdmitCall
    | TryCall
    | AdmitEntries
    | TryEntries
    | ListBuilds
    | Convert
    | AdmitRecord
    | ReadRequest
    | WasApplied
    | Browse
    | ReportWait
)

_TAGS: Final[dict[type, tuple[str, ...]]] = {
    RunQuery: ("query",),  # the most frequent come first, for `decode_object_query`
    ReadRequest: ("transaction", "read"),
    AdmitCall: ("command",),
    TryCall: ("command trial",),
    AdmitEntries: ("entries",),
    TryEntries: ("trial",),
    ListBuilds: ("builds",),
    Introduce: ("introduce",),
    Convert: ("convert",),
    AdmitRecord: ("transaction", "admit"),
    WasApplied: ("transaction", "verdict"),
    Browse: ("browse",),
    ReportWait: ("waiting",),
}


def encode_object_query(request: ObjectQuery) -> bytes:
    if isinstance(request, RunQuery):
        return encode_query(*request)
    return encoder()((*_TAGS[type(request)], *request))


def encode_query(target: str, query: str, arguments: bytes, type_number: int) -> bytes:
    """Encode a `RunQuery` without making one: each read of a client does this."""
    return encoder()(
        ("query", target, query, arguments, type_number) if type_number else ("query", target, query, arguments)
    )


def encode_reads(request: ReadRequest) -> bytes:
    """Encode a `ReadRequest`. This is quicker than `encode_object_query`, and gives the same bytes."""
    return encoder()(("transaction", "read", *request))


def decode_object_query(data: bytes) -> ObjectQuery:
    """Raises `ConfigError` for an unknown request, or one with other fields."""
    for tags, count, decode in _decoders():
        if data.startswith(tags, 1):
            try:  # the first byte of so short an array counts its items
                return decode(b"%c%b" % (data[0] - count, data[1 + len(tags) :]))
            except (ValueError, OverflowError):
                break
    request = msgspec().msgpack.decode(data)
    match request:
        case [kind, *_]:  # the other items are its arguments
            asked = safe_repr([kind])
        case _:
            asked = describe_type(request)
    raise ConfigError(f"the client asks for {asked}, which needs a newer aioraft: upgrade the nodes")


@functools.cache
def _decoders() -> list[tuple[bytes, int, Callable[[bytes], ObjectQuery]]]:
    """Return for each kind its encoded tags, their number, and the decoder of its fields."""
    return [(encoder()(tags)[1:], len(tags), native_decoder(kind)) for kind, tags in _TAGS.items()]
