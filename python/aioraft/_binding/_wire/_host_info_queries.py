"""The queries that a client sends its host about the node or its replica, rather than about the application's data.

Each begins with `ABOUT_NODE`, a byte that begins no MessagePack. A release that lacks one answers with an error. All
other queries go to the replica's `Applier`.
"""

from __future__ import annotations

import json
from typing import Final, NamedTuple, TypeAlias

from .._codec._type_hints import msgspec


class WhyStopped(NamedTuple):
    """Why has the node's replica of this group stopped?"""

    group: int


class HasGroup(NamedTuple):
    """Does the node know this group?"""

    kind: str
    name: str


class HasReplicas(NamedTuple):
    """Has the node received its replicas of groups?"""


class ProbeReadiness(NamedTuple):
    """Is the node ready, or has it diverged from the majority? Answered by `Quarantine.answer_probe`."""


class StaysReady(NamedTuple):
    """A readiness probe has failed: does a pause of `apply` excuse that? Answered by `PauseGrace`."""

    is_own_node: bool
    """Whether a worker asks its machine's node, whose readiness the probe is about. Other clients have caught up when
    their host accepted them, whether or not that host was ever probed."""


class HasCode(NamedTuple):
    """Does the node run all the replicated code of a worker on another machine?"""

    code: dict[str, str]
    """The digests of the worker's replicated code, as in `WorkerProfile.code`."""


class LifetimeOfKeys(NamedTuple):
    """For how long does the node remember idempotency keys? The answer is its `Config.key_lifetime`."""


class TimeOfDay(NamedTuple):
    """What time do the node's `cron` timers use? The answer is its wall clock less its skew, in nanoseconds."""


class ListContents(NamedTuple):
    """What is the node's inventory? A listing takes several iterations of the event loop, so the answer is either
    `Contents`, or the ticket with which to ask again. The first ticket is 0.
    """

    ticket: int


class Operate(NamedTuple):
    """A worker's call of a method of its node: see `_cluster/_workers/_forwarded_calls.py`."""

    call: str


class FindFirstCall(NamedTuple):
    """What was the outcome of the first command with this idempotency key? The answer is a `FirstCall`, or None."""

    digest: bytes
    """The digest of the key."""
    repeat: int
    """The index of the duplicate entry."""
    has_request_digest: bool = True
    """Whether the answer includes that field. Release 0.6.0 neither sends nor reads it."""


class ReportVersion(NamedTuple):
    """Is this version of the state machine in effect, or is the upgrade possible? The answer is a `VersionReport`."""

    needed: int


class NextAnswer(NamedTuple):
    """A long poll for a watched query: what is its answer, once that has another digest than `seen`, at the index
    `after` or later? The host replies with `Answer.outcome`.
    """

    question: bytes
    seen: bytes
    after: int


ReplicaQuery: TypeAlias = FindFirstCall | ReportVersion
NodeQuery: TypeAlias = (
    WhyStopped
    | HasGroup
    | HasReplicas
    | ProbeReadiness
    | StaysReady
    | HasCode
    | LifetimeOfKeys
    | TimeOfDay
    | ListContents
    | Operate
)

ABOUT_NODE: Final = b"\xc1"


def encode_query(query: NodeQuery | ReplicaQuery) -> bytes:
    """Encode a query as `ABOUT_NODE`, a character for its kind, and its arguments as text.

    `WhyStopped` has only digits.
    """
    match query:
        case WhyStopped(group):
            return ABOUT_NODE + b"%d" % group
        case HasGroup(kind, name):
            return ABOUT_NODE + f"?{kind}/{name}".encode()
        case HasReplicas():
            return ABOUT_NODE + b"!"
        case ProbeReadiness():
            return ABOUT_NODE + b"r"
        case StaysReady(is_own_node):
            return ABOUT_NODE + b"s%d" % is_own_node
        case HasCode(code):
            return ABOUT_NODE + b"h" + json.dumps(code).encode()
        case LifetimeOfKeys():
            return ABOUT_NODE + b"k"
        case TimeOfDay():
            return ABOUT_NODE + b"t"
        case ListContents(ticket):
            return ABOUT_NODE + b"c%d" % ticket
        case Operate(call):
            return ABOUT_NODE + b"o" + call.encode()
        case FindFirstCall(digest, repeat, has_request_digest):
            return ABOUT_NODE + f"{'F' if has_request_digest else 'f'}{digest.hex()}/{repeat}".encode()
        case ReportVersion(needed):
            return ABOUT_NODE + b"v%d" % needed


def encode_wait(wait: NextAnswer) -> bytes:
    """Encode a client's long poll for a watched query."""
    encoded: bytes = msgspec().msgpack.encode(wait)
    return ABOUT_NODE + encoded


def decode_wait(data: bytes) -> NextAnswer:
    """Undo `encode_wait`, on the host."""
    wait: NextAnswer = msgspec().msgpack.decode(data.removeprefix(ABOUT_NODE), type=NextAnswer)
    return wait


def decode_node_query(data: bytes) -> NodeQuery | ReplicaQuery:
    """Undo `encode_query`, on the host. Raises ValueError for a kind of query that this release does not know."""
    text = data.removeprefix(ABOUT_NODE).decode()
    if text.startswith("o"):
        return Operate(text[1:])
    if text.startswith(("f", "F")):
        digest, _, repeat = text[1:].partition("/")
        return FindFirstCall(bytes.fromhex(digest), int(repeat), has_request_digest=text[0] == "F")
    if text.startswith("v"):
        return ReportVersion(int(text[1:]))
    if text.startswith("s"):
        return StaysReady(text[1:] == "1")
    if text.startswith("h"):
        return HasCode(msgspec().json.decode(text[1:], type=dict[str, str]))
    if text.startswith("c"):
        return ListContents(int(text[1:]))
    if text.startswith("?"):
        kind, _, name = text[1:].partition("/")
        return HasGroup(kind, name)
    without_arguments: dict[str, NodeQuery] = {
        "!": HasReplicas(),
        "k": LifetimeOfKeys(),
        "r": ProbeReadiness(),
        "t": TimeOfDay(),
    }
    return without_arguments[text] if text in without_arguments else WhyStopped(int(text))
