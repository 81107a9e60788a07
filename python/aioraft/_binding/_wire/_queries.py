"""A *question* is a read-only request of a client to its host. These are the ones that the binding answers.

Each begins with `ABOUT_NODE`, a byte that begins no MessagePack. A release that lacks one answers with an error. All
other questions go to the replica's `Applier`.
"""

from __future__ import annotations

import json
from typing import Final, NamedTuple, TypeAlias

from .._codec._type_hints import msgspec


class WhyStopped(NamedTuple):
    """Why has the node's copy of this group stopped?"""

    group: int


class HasGroup(NamedTuple):
    kind: str
    name: str


class HasCopies(NamedTuple):
    """Has the node got its copies of groups?"""


class ProbeReadiness(NamedTuple):
    """Answered by `Readiness.answer_probe`."""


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
    """A worker's call of a method of its node: see `_cluster/_workers/_forwarded_calls.py`."""

    call: str


class FindFirstCall(NamedTuple):
    """What became of the first command with this key? The host's copy of the log answers by a `FirstCall`, or None."""

    digest: bytes
    """That of the key."""
    repeat: int
    """The index of the entry that has repeated the command."""


class ReportVersion(NamedTuple):
    """Is this version of the state machine in effect, or is the upgrade possible? The answer is a `VersionReport`."""

    needed: int


class NextAnswer(NamedTuple):
    """A wait, with the arguments of `Route.next_answer`. The host's copy answers by `Answer.outcome`."""

    question: bytes
    seen: bytes
    after: int


CopyQuestion: TypeAlias = FindFirstCall | ReportVersion
NodeQuery: TypeAlias = (
    WhyStopped | HasGroup | HasCopies | ProbeReadiness | HasCode | LifetimeOfKeys | ListContents | Operate
)

ABOUT_NODE: Final = b"\xc1"


def encode_query(question: NodeQuery | CopyQuestion) -> bytes:
    match question:
        case WhyStopped(group):
            return ABOUT_NODE + b"%d" % group
        case HasGroup(kind, name):
            return ABOUT_NODE + f"?{kind}/{name}".encode()
        case HasCopies():
            return ABOUT_NODE + b"!"
        case ProbeReadiness():
            return ABOUT_NODE + b"r"
        case HasCode(code):
            return ABOUT_NODE + b"h" + json.dumps(code).encode()
        case LifetimeOfKeys():
            return ABOUT_NODE + b"k"
        case ListContents(ticket):
            return ABOUT_NODE + b"c%d" % ticket
        case Operate(call):
            return ABOUT_NODE + b"o" + call.encode()
        case FindFirstCall(digest, repeat):
            return ABOUT_NODE + f"f{digest.hex()}/{repeat}".encode()
        case ReportVersion(needed):
            return ABOUT_NODE + b"v%d" % needed


def encode_wait(wait: NextAnswer) -> bytes:
    encoded: bytes = msgspec().msgpack.encode(wait)
    return ABOUT_NODE + encoded


def decode_wait(data: bytes) -> NextAnswer:
    wait: NextAnswer = msgspec().msgpack.decode(data.removeprefix(ABOUT_NODE), type=NextAnswer)
    return wait


def decode_node_query(data: bytes) -> NodeQuery | CopyQuestion:
    """Raises ValueError for an unknown one."""
    text = data.removeprefix(ABOUT_NODE).decode()
    if text.startswith("o"):
        return Operate(text[1:])
    if text.startswith("f"):
        digest, _, repeat = text[1:].partition("/")
        return FindFirstCall(bytes.fromhex(digest), int(repeat))
    if text.startswith("v"):
        return ReportVersion(int(text[1:]))
    if text.startswith("h"):
        return HasCode(msgspec().json.decode(text[1:], type=dict[str, str]))
    if text.startswith("c"):
        return ListContents(int(text[1:]))
    if text.startswith("?"):
        kind, _, name = text[1:].partition("/")
        return HasGroup(kind, name)
    without_arguments: dict[str, NodeQuery] = {"!": HasCopies(), "k": LifetimeOfKeys(), "r": ProbeReadiness()}
    return without_arguments[text] if text in without_arguments else WhyStopped(int(text))
