"""What only nodes and clients of 0.6.0 need. Stored data depends on nothing here, and belongs in the other modules.

| part | why 0.6.0 needs it | when it can go |
|---|---|---|
| requests and answers | it sends them in an older form | as soon as the handshake refuses 0.6.0 |
| tracebacks as whitespace | it reads them in no other form | once all accepted peers read them from a field |
| errors by their wording | it sends no codes for them | once all accepted peers send codes |

Processes of this release also use the last two among themselves, as long as the protocol has nothing better. Until
then, the sentences must not change: `test_matched_texts.py` has each with the code that writes it.
"""

from __future__ import annotations

import functools
import re
import zlib
from collections.abc import Callable
from typing import Final, TypeVar

from .._errors import MemoryLimitError, NotCommittedError

F = TypeVar("F", bound=Callable[..., object])
T = TypeVar("T")


# Requests and answers


def from_node(error: NotCommittedError) -> NotCommittedError:
    """Restore a `MemoryLimitError`, which a node of 0.6.0 sends as its base class. Return others as they are."""
    return MemoryLimitError(str(error)) if error.args[1:] == (MemoryLimitError.__name__,) else error


def first_had(count: int) -> Callable[[F], F]:
    """Mark a query to which a client of 0.6.0 sends only this many arguments, if the others have their defaults."""

    def mark(function: F) -> F:
        vars(function)["_former_count"] = count
        return function

    return mark


def with_short_calls(count: int, defaults: bytes, decode: Callable[[bytes], T]) -> Callable[[bytes], T]:
    """Wrap the decoder of a query that `first_had` `count` arguments. `defaults` is an encoded array of the others."""
    # The header of a short MessagePack array is one byte: 0x90 plus its length.
    short_header = bytes([0x90 + count])
    full_header = bytes([defaults[0] + count])

    def complete(data: bytes) -> T:
        return decode(full_header + data[1:] + defaults[1:] if data[:1] == short_header else data)

    return complete


def reports_gate(version: str) -> bool:
    """Whether a node of this release reports `gate_held_by`. From 0.6.0, that list arrives empty."""
    return not version.startswith("0.6.")


# Tracebacks as whitespace

_WHITESPACE: Final = b" \t\n\r"
_FROM_HEX: Final = {
    ord(f"{digit:x}"): bytes([_WHITESPACE[digit // 4], _WHITESPACE[digit % 4]]).decode() for digit in range(16)
}
_TO_BASE_4: Final = bytes.maketrans(_WHITESPACE, b"0123")


def as_whitespace(text: str) -> bytes:
    """Encode `text` so that it can follow a JSON document, which 0.6.0 passes to `json.loads` with all that follows.

    The result is a number in base 4, whose digits are the four whitespace characters of JSON.
    """
    return zlib.compress(text.encode(errors="backslashreplace")).hex().translate(_FROM_HEX).encode()


def text_in_whitespace(document: bytes) -> str | None:
    """Return the text that `as_whitespace` has put after a JSON document, or None if it has none that can be read."""
    digits = document[len(document.rstrip(_WHITESPACE)) :]
    return _decode_whitespace(digits) if digits else None


@functools.lru_cache(256)  # a client tends to get the same frames again and again
def _decode_whitespace(digits: bytes) -> str | None:
    try:
        compressed = int(digits.translate(_TO_BASE_4), 4).to_bytes(len(digits) // 4)
        return zlib.decompress(compressed).decode()
    except (OverflowError, ValueError, zlib.error):
        return None


# Errors by their wording

_NEVER_FITS: Final = "; it would not fit into an empty store either"
_IN_PAGES: Final = "read less at once, as scan() does, or raise the limit"
_QUEUE_FULL: Final = "the queue is full, with"

_UNSENDABLE_RESULT: Final = re.compile(
    r"the result (is a .+, which cannot be sent to a client: |has \d+ bytes.*, and a client is sent \d+ at most)"
)

_QUOTED: Final = r"""(?:'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*")"""
_MISSING_REPORT: Final = (
    rf"the migrated state(?: of group {_QUOTED})? may differ on node \d+, which has not answered yet"
    r"(?:, and in \d+ more of the groups)?"
)


def says_never_fits(error: MemoryLimitError) -> bool:
    """Whether deleting data would not help: the command would not fit into an empty store, or a read is too large."""
    return _NEVER_FITS in str(error) or _IN_PAGES in str(error)


def says_another_queue_full(error: BaseException, own_name: str | None) -> bool:
    """Whether `error` says that a queue is full, and does not name the queue `own_name`.

    Programs expect a plain OverflowError, so only the text identifies it. Before format 7, it names no queue.
    """
    text = str(error) if type(error) is OverflowError else ""
    return text.startswith(_QUEUE_FULL) and not text.endswith(f" of {own_name!r}")


def says_result_unsendable(error: Exception) -> bool:
    """Whether a node has sent this error in place of a result: see `of_result` and `too_long` in `_outcomes`."""
    return type(error) in (TypeError, ValueError) and _UNSENDABLE_RESULT.match(str(error)) is not None


def says_replica_stopped(obstacle: str | None) -> bool:
    """Whether the reason why a client cannot reach a group is that the host's replica of it has stopped.

    The text is `GROUP_STOPPED_REASON` in src/core/node/clients/group_routing.rs.
    """
    return "has stopped" in (obstacle or "")


def is_only_missing_report(difference: str) -> bool:
    """Whether a `Status.difference` only says that reports are missing after a migration, and shows no divergence."""
    return re.fullmatch(f"{_MISSING_REPORT}(?:; {_MISSING_REPORT})*", difference) is not None
