"""What transactions write into the log, and what they ask a node."""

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

Read: TypeAlias = tuple[str, int, str | int | None]
"""The name of an object, a scope, and the key or prefix."""

# The scopes of reads.
KEY: Final = 0
PREFIX: Final = 1
SIZE: Final = 2
WHOLE: Final = 3
RANGE: Final = 4
KEYS: Final = 5
"""The items in a `Range`, and only which keys it has. These two need the registry's level."""

KEY_CHARS_MAX: Final = 256
"""Only this much of a key counts for conflicts."""

RECEIPTS: Final = ""
"""In the place of an object's name: the read has found that an idempotency key is unused."""

AS_PARCEL: Final = 1
"""In the place of a type number, for `RECEIPTS`: the caller takes a result with its shape. Former hosts ignore it."""


class RequestKey(NamedTuple):
    """An idempotency key."""

    digest: str
    lifetime_s: float


def digest_key(key: str, namespace: str) -> str:
    """Raises TypeError and `ConfigError`."""
    text = f"{len(namespace)}:{namespace}{check_key(key)}".encode("utf-8", "surrogatepass")
    return base64.b85encode(hashlib.blake2b(text, digest_size=16).digest()).decode()


class Receipt(NamedTuple):
    """What the first call with a key has left for later ones."""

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
    age: tuple[int, int]
    """The same for all attempts at one transaction. Older transactions have lower ones."""
    favour_s: float
    """For how long younger transactions should give way, if this attempt conflicts."""
    key: RequestKey | None
    result: bytes | None


class Guarded(NamedTuple):
    """A single command with a key or a fence. The fence is outside of the entry's data: the engine checks it."""

    step: bytes
    key: RequestKey | None
    fingerprint: bytes | None = None
    """Entries leave out None, so that format 5 reads them."""


class Verdict(enum.IntEnum):
    """What became of a `Commit`."""

    APPLIED = 0
    CONFLICT = 1
    GIVES_WAY = 2
    UNTRACKED = 3
    """It has read an object whose history the replicas did not keep yet. They do now."""
    FAILED = 4
    """A step would have raised, or there is no room for the key."""


Decision: TypeAlias = tuple[Verdict, Read | None, bytes | None]
"""The verdict; the read that it is about, or a key within that; and the encoded error."""


class Ask(NamedTuple):
    """A query, or a command whose result is wanted."""

    name: str
    type_number: int
    query: str | None
    """None for a command."""
    data: bytes
    """The arguments of the query, or the command as a step. For `RECEIPTS`, the mark."""
    earlier: tuple[bytes, ...]
    """The transaction's steps on which the result may depend. Or the name of a draft that the node keeps, which begins
    with a zero as no step does, and the steps that this draft lacks."""


NEW_DRAFT_BYTES: Final = 9
"""A name of this length stands for a draft without steps."""


def reads_objects(reads: Iterable[Read | Ask]) -> bool:
    return any(it[0] != RECEIPTS for it in reads)


def has_draft(ask: Ask) -> bool:
    return bool(ask.earlier) and ask.earlier[0][:1] == b"\0"


def draft_after(name: bytes, steps: Iterable[bytes]) -> bytes:
    """Return the name of a draft after further steps. So a question that is lost or repeated finds no wrong one."""
    for step in steps:
        name = b"\0" + hashlib.blake2b(name + step, digest_size=16).digest()
    return name


Answer: TypeAlias = tuple[Read | None, bytes, Any]
"""What an `Ask` has read, its encoded result, and its exception. From a host, that is encoded too."""

Reading: TypeAlias = tuple[int, list[Answer]] | None
"""The index at which these answers and the earlier reads are all valid; None if there is none."""


def entry_of(record: Commit | Guarded) -> bytes:
    """A record is encoded as the arguments of a command."""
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


def own_command_error(what: str) -> ConfigError:
    return ConfigError(
        f"{what} cannot be part of a transaction: only the commands of ready-made objects can be tried first. Keep "
        "this data in a Dict or another ready-made object, or call the command outside of the transaction"
    )
