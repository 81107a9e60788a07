"""A *question* is a read-only request of a client to its host. These are all of them, with their encoding."""

from __future__ import annotations

import functools
import json
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from .._codec._composite import native_decoder
from .._codec._hints import msgspec
from .._codec._values import encoder
from .._errors import ConfigError, safe_repr
from ._catalog import Declaration
from ._transactions import Ask, Read

OTHER_GENERATION: Final = "generation"
"""The second argument of the `ConfigError` for a client whose types have another generation (see `_catalog`). The
third is the node's generation."""


# About objects: a MessagePack array of the tags and the fields


class RunQuery(NamedTuple):
    """Answered by the query's result."""

    target: str
    query: str
    arguments: bytes
    generation: int = 0
    """0 is left out, because the first release knows no other."""


class AdmitCall(NamedTuple):
    """In which version may the client send a command? Answered by `Admitted`."""

    target: str
    command: str
    calls: list[tuple[int, bytes]]
    """Each version with its arguments, newest first."""


class TryCall(NamedTuple):
    """As `AdmitCall`, but the node reserves no memory. Only nodes that know stamps know this."""

    target: str
    command: str
    calls: list[tuple[int, bytes]]


Admitted: TypeAlias = tuple[int, list[int]]
"""The version in which a client may send a command; or 0, and the voters that do not know the command yet."""


class AdmitEntries(NamedTuple):
    """May all of these be proposed? If so, the node reserves memory for them."""

    entries: list[bytes]


class TryEntries(NamedTuple):
    """As `AdmitEntries`, but the node reserves nothing."""

    entries: list[bytes]


class ListBuilds(NamedTuple):
    """Which builds must hold the arguments of the command with this header?"""

    head: bytes


class Introduce(NamedTuple):
    """Answered by the generation that a client with this declaration is to name (see `_catalog`)."""

    target: str
    declaration: Declaration
    is_untyped: bool


class Exported(NamedTuple):
    """Values of one type, which are to become the argument at `position` of `command`."""

    command: str
    position: int
    shape: Any
    """Their dumped shape; None if the file has none."""
    migrates: bool | None
    """Without a shape: whether they are from before the first migration, or after the last. None if not known."""
    drops_fields: bool
    values: list[bytes]
    descent: Any = None
    """If their object has had several shapes: those, as `ExportedValues` writes them, and the tag of these values."""


class Converted(NamedTuple):
    """The values up to the first one that is refused, and why that one is."""

    values: list[bytes]
    refusal: str | None = None


class Convert(NamedTuple):
    """Answered by `Converted`."""

    target: str
    exported: Exported


class AdmitRecord(NamedTuple):
    """Why must this entry with a `Commit` or `Guarded` wait? None admits it."""

    entry: bytes


class ReadTogether(NamedTuple):
    """The arguments of `Reader.read`. Answered by a `Reading`."""

    at: int | None
    reads: list[Read] | None
    asks: list[Ask]


class WasApplied(NamedTuple):
    """The arguments of `Reader.was_applied`."""

    number: int
    after: int


class Browse(NamedTuple):
    """Answered by a `Page`. Empty texts stand for the first part, all keys, and the first row."""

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
    """A question that is answered only when there is news. It has no tag."""

    kind: str
    detail: bytes | float | None
    """For "result", the digest of the last one; for "turn", the timeout; for "changes" and "messages", None."""
    query: bytes
    """An encoded `RunQuery`. The kinds "drop" and "switch" are orders, with a name in an array. They get a `Plan`."""


# About the node: a byte that begins no MessagePack, and text. A release that lacks one answers with an error.


class WhyStopped(NamedTuple):
    """Why has the node's copy of this group stopped?"""

    group: int


class HasGroup(NamedTuple):
    kind: str
    name: str


class HasCopies(NamedTuple):
    """Has the node got its copies of groups?"""


class HasCode(NamedTuple):
    """Does the node run all the replicated code of a worker on another machine?"""

    code: dict[str, str]
    """As `Card.code`."""


class LifetimeOfKeys(NamedTuple):
    """Answered by the node's `Config.key_lifetime`."""


class ListContents(NamedTuple):
    """Answered by `Contents`, or by the ticket with which to ask again, because a listing takes several turns of the
    event loop. The first ticket is 0.
    """

    ticket: int


class Operate(NamedTuple):
    """A worker's call of a method of its node: see `_cluster/_workers/_operations.py`."""

    call: str


ObjectQuestion: TypeAlias = (
    RunQuery
    | Introduce
    | AdmitCall
    | TryCall
    | AdmitEntries
    | TryEntries
    | ListBuilds
    | Convert
    | AdmitRecord
    | ReadTogether
    | WasApplied
    | Browse
    | ReportWait
)
NodeQuestion: TypeAlias = WhyStopped | HasGroup | HasCopies | HasCode | LifetimeOfKeys | ListContents | Operate

_TAGS: Final[dict[type, tuple[str, ...]]] = {
    RunQuery: ("query",),  # the most frequent come first, for `decode_object_question`
    ReadTogether: ("transaction", "read"),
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

ABOUT_NODE: Final = b"\xc1"


def encode_question(question: ObjectQuestion | NodeQuestion) -> bytes:
    match question:
        case RunQuery():
            return encode_query(*question)
        case WhyStopped(group):
            return ABOUT_NODE + b"%d" % group
        case HasGroup(kind, name):
            return ABOUT_NODE + f"?{kind}/{name}".encode()
        case HasCopies():
            return ABOUT_NODE + b"!"
        case HasCode(code):
            return ABOUT_NODE + b"h" + json.dumps(code).encode()
        case LifetimeOfKeys():
            return ABOUT_NODE + b"k"
        case ListContents(ticket):
            return ABOUT_NODE + b"c%d" % ticket
        case Operate(call):
            return ABOUT_NODE + b"o" + call.encode()
        case _:
            return encoder()((*_TAGS[type(question)], *question))


def encode_query(target: str, query: str, arguments: bytes, generation: int) -> bytes:
    """Encode a `RunQuery` without making one: each read of a client does this."""
    return encoder()(
        ("query", target, query, arguments, generation) if generation else ("query", target, query, arguments)
    )


def encode_reads(at: int | None, reads: list[Read] | None, asks: Sequence[Ask]) -> bytes:
    """The same for a `ReadTogether`."""
    return encoder()(("transaction", "read", at, reads, asks))


def decode_object_question(data: bytes) -> ObjectQuestion:
    """Raises `ConfigError` for an unknown question, or one with other fields."""
    for tags, count, decode in _decoders():
        if data.startswith(tags, 1):
            try:  # the first byte of so short an array counts its items
                return decode(b"%c%b" % (data[0] - count, data[1 + len(tags) :]))
            except (ValueError, OverflowError):
                break
    asked = safe_repr(msgspec().msgpack.decode(data))
    raise ConfigError(f"the client asks for {asked}, which needs a newer aioraft: upgrade the nodes")


@functools.cache
def _decoders() -> list[tuple[bytes, int, Callable[[bytes], ObjectQuestion]]]:
    """Return for each kind its encoded tags, their number, and the decoder of its fields."""
    return [(encoder()(tags)[1:], len(tags), native_decoder(kind)) for kind, tags in _TAGS.items()]


def decode_node_question(data: bytes) -> NodeQuestion:
    """Raises ValueError for an unknown one."""
    text = data.removeprefix(ABOUT_NODE).decode()
    if text.startswith("o"):
        return Operate(text[1:])
    if text.startswith("h"):
        return HasCode(msgspec().json.decode(text[1:], type=dict[str, str]))
    if text.startswith("c"):
        return ListContents(int(text[1:]))
    if text.startswith("?"):
        kind, _, name = text[1:].partition("/")
        return HasGroup(kind, name)
    return HasCopies() if text == "!" else LifetimeOfKeys() if text == "k" else WhyStopped(int(text))
