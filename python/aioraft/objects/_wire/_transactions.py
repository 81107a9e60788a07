"""What passes between the caller of a transaction and the replicas: its requests, its entry, and their answers.

Each of these records is encoded as an array of its fields, without their names. So names may change, but not the order.
"""

from __future__ import annotations

import base64
import enum
import hashlib
from collections.abc import Iterable
from typing import Any, Final, NamedTuple, TypeAlias

from ..._binding._codec._values import decoder_of, encoder
from ..._binding._errors import ConfigError
from ..._binding._wire._entries import check_key

COMMIT: Final = b"\x01t"
GUARDED: Final = b"\x01g"
"""The headers of the entries with a `Commit` and with a `Guarded`. No command of an object has so short a header."""

UNLIMITED: Final = b"\x01u"
"""The header of the entry that lifts the limit on the number of idempotency keys."""


STEPS_MAX: Final = 1000
READS_MAX: Final = 10_000
RESULT_BYTES_MAX: Final = 64 << 10
"""Longer results are not kept for a repeated call."""

# The scopes of reads.
KEY: Final = 0
"""One key: whether it exists, and its value."""
PREFIX: Final = 1
"""All items whose keys begin with a text."""
SIZE: Final = 2
"""The number of keys."""
WHOLE: Final = 3
"""Everything in the object."""
RANGE: Final = 4
"""The items in a `Range`. It needs the registry's level, and so does `KEYS`."""
KEYS: Final = 5
"""Which keys a `Range` has, without their values."""

RANGE_SCOPES: Final = frozenset({PREFIX, RANGE, KEYS})
"""The scopes of the reads that `Range.of` takes."""


class Read(NamedTuple):
    """A part of an object on which a result depends. A transaction conflicts if it changes before the commit."""

    name: str
    """The object's name, or `RECEIPTS`."""
    scope: int
    key: str | int | None
    """The shortened key or prefix, or an encoded `Range`. None for `SIZE` and `WHOLE`."""


Age: TypeAlias = tuple[int, int]
"""Orders transactions, the oldest first: the index that one had seen at its first commit, and a number to break
ties."""

KEY_CHARS_MAX: Final = 256
"""Only this much of a key counts for conflicts."""

RECEIPTS: Final = ""
"""In the place of an object's name: the read has found that an idempotency key is unused."""

AS_PARCEL: Final = 1
"""In the place of a type number, for `RECEIPTS`: the caller takes a result with its schema. Earlier hosts ignore it."""


class RequestKey(NamedTuple):
    """An idempotency key."""

    digest: str
    lifetime_s: float


def digest_key(key: str, namespace: str) -> str:
    """Return the digest under which replicas remember an idempotency key. Raises TypeError and `ConfigError`."""
    text = f"{len(namespace)}:{namespace}{check_key(key)}".encode("utf-8", "surrogatepass")
    return base64.b85encode(hashlib.blake2b(text, digest_size=16).digest()).decode()


class Receipt(NamedTuple):
    """The outcome of the first call with an idempotency key, as its idempotency record keeps it for retries."""

    applied_at: int
    result: bytes | None
    """None if it was too long, or the call has raised."""
    error: bytes | None = None


class Commit(NamedTuple):
    """An attempt at a transaction."""

    number: int
    """Identifies this entry."""
    read_index: int
    """All reads show the state after this entry."""
    reads: list[Read]
    steps: list[bytes]
    age: Age
    """The same for all attempts at one transaction."""
    priority_s: float
    """For how long younger transactions should give way, if this attempt conflicts (rule X4)."""
    key: RequestKey | None
    result: bytes | None
    """What the function has returned, for retries with the same `key`."""


class Guarded(NamedTuple):
    """A single command with an idempotency key. In the entries of 0.6.0, a command with only a fence is one too."""

    step: bytes
    key: RequestKey | None
    fingerprint: bytes | None = None
    """The digests of `_idempotency_fingerprints`. Entries leave out None, so that format 5 reads them."""


class Verdict(enum.IntEnum):
    """What became of a `Commit`."""

    APPLIED = 0
    CONFLICT = 1
    """Something that it has read has changed since."""
    GIVES_WAY = 2
    """It would change what an older transaction with priority has read."""
    UNTRACKED = 3
    """It has read an object whose history the replicas did not keep yet. They do now."""
    FAILED = 4
    """A step would have raised, or there is no space for the key."""


class Decision(NamedTuple):
    """The result of a `Commit` that was not applied. An applied one has the result True."""

    verdict: Verdict
    about: Read | None
    """For `CONFLICT` and `GIVES_WAY`: the read that has caused it, or a key within that read."""
    error: bytes | None
    """For `FAILED`: the encoded exception."""


APPLIED: Final = Decision(Verdict.APPLIED, None, None)


class Ask(NamedTuple):
    """One call that a replica is to answer: a query, or a command whose result is wanted."""

    name: str
    """The object's name, or `RECEIPTS`."""
    type_number: int
    """The number of the `TypeId` by which the caller knows the object's types."""
    query: str | None
    """None for a command. For `RECEIPTS`, the digest of the idempotency key."""
    data: bytes
    """The arguments of the query, or the command as a step. For `RECEIPTS`, the call and request digests."""
    earlier: tuple[bytes, ...]
    """The transaction's steps on which the result may depend. Or the name of a draft that the node keeps, which begins
    with a zero as no step does, and the steps that this draft lacks."""


NEW_DRAFT_BYTES: Final = 9
"""A name of this length stands for a draft without steps."""


def reads_objects(reads: Iterable[Read | Ask]) -> bool:
    """Whether any of these is about an object, and not only about an idempotency key."""
    return any(read.name != RECEIPTS for read in reads)


def has_draft(ask: Ask) -> bool:
    """Whether an ask names a draft that the replica keeps between requests."""
    return bool(ask.earlier) and ask.earlier[0][:1] == b"\0"


def draft_after(name: bytes, steps: Iterable[bytes]) -> bytes:
    """Return the name of a draft after further steps. So a request that is lost or repeated finds no wrong one."""
    for step in steps:
        name = b"\0" + hashlib.blake2b(name + step, digest_size=16).digest()
    return name


class ReadRequest(NamedTuple):
    """One round trip of an attempt to a replica. `Reader.read` answers with a `Reading`, or with None."""

    read_index: int | None
    """The earlier reads show the state after this entry. None for an attempt's first request, which is linearizable."""
    earlier_reads: list[Read] | None
    """None if they are many. The caller sends them in a second request if the first is answered with None."""
    asks: list[Ask]


class Answer(NamedTuple):
    """The answer to an `Ask`."""

    read: Read | None
    """What the result depends on. None if it follows from the transaction's own steps."""
    result: bytes
    error: Any
    """The exception that the call has raised, or None. A host sends it encoded."""


class Reading(NamedTuple):
    """A replica's answer to a `ReadRequest`."""

    read_index: int
    """After this entry, the answers and all earlier reads hold together."""
    answers: list[Answer]
    """One for each `Ask`."""


def entry_of(record: Commit | Guarded) -> bytes:
    """Return the data of a record's entry: a header, and the record as the only argument of a command."""
    if isinstance(record, Commit):
        return COMMIT + encoder()((record,))
    return GUARDED + encoder()((record[:2] if record.fingerprint is None else record,))


def record_in(data: bytes) -> Commit | Guarded | None:
    """Reverse `entry_of`. Return None for any other entry. Raises ValueError."""
    if data.startswith((COMMIT, GUARDED)):
        hint = tuple[Commit] if data.startswith(COMMIT) else tuple[Guarded]
        record: Commit | Guarded = decoder_of(hint)(data[len(COMMIT) :])[0]
        return record
    return None


def steps_of(record: Commit | Guarded) -> list[bytes]:
    return record.steps if isinstance(record, Commit) else [record.step]


def custom_command_error(what: str) -> ConfigError:
    """Return the error for a command of a custom class in a transaction."""
    return ConfigError(
        f"{what} cannot be part of a transaction: only the commands of ready-made objects can be tried first. Keep "
        "this data in a Dict or another ready-made object, or call the command before or after the transaction"
    )
