"""`Message`, and the forms that a topic's messages, positions and subjects have between a replica and its subscribers.

A *position* is the index of a message's entry, its number within that entry, and the *salt* of its history, all in
hexadecimal digits of fixed width. A new topic draws a salt, and so does each epoch (rule N1).

A *pattern* is a prefix of subjects, or one subject followed by `END`.
"""

from __future__ import annotations

import re
import zlib
from typing import Final, Generic, NamedTuple, TypeAlias

from ..._binding._errors import ConfigError, safe_repr
from ..._core import Entry
from .._collections._value_signature import V

END: Final = "\0"

BOUNDED: Final = "\0bounded"
"""The context by which a Socket.IO manager limits a topic that declares no `max_bytes`. A declaration would not do: a
manager may be created on a client, or after its node has started. The previous release takes it for any context."""

ORIGIN: Final = "0" * 28
"""The position of a topic before its first message."""

_EPOCH: Final = slice(4)
SALT: Final = slice(20, None)
"""Parts of a position."""

_POSITION: Final = re.compile("[0-9a-f]{28}")
_SUBJECT_CHARS_MAX: Final = 256
_CONTEXT_CHARS_MAX: Final = 1024


class Message(NamedTuple, Generic[V]):
    """A message delivered to a subscriber. Changing its value does not affect other subscribers."""

    value: V
    subject: str
    position: str
    """`subscribe(after=position)` continues after this message, in any process. Later positions compare as greater."""
    context: str = ""
    """Metadata that the publisher passed with the value, such as a trace context."""


Heads: TypeAlias = list[tuple[str, str, str, int]]
"""The position, subject, context and stored size of each message."""


class Page(NamedTuple, Generic[V]):
    """All messages that a reader has asked for, up to the position `through`."""

    through: str
    newest: str
    """The position of the topic."""
    heads: bytes
    """The `Heads` of the messages, encoded, so that the search for values in a result passes over them."""
    values: dict[str, V]
    """The values of the messages, by their positions."""


def position_after(last: str, entry: Entry) -> str:
    """Return the position of the next message, which is in `entry`."""
    index = entry.index.to_bytes(8).hex()
    if last[:16] == index:
        return f"{index}{int(last[16:20], 16) + 1:04x}{last[SALT]}"
    if last[_EPOCH] == index[_EPOCH] and last != ORIGIN:
        return f"{index}0000{last[SALT]}"
    # With the times, two restores of one backup get different salts, and so do two clusters.
    salt = zlib.crc32(b"%d %d %d" % (entry.index, entry.timestamp_ns, int((entry.wall_time or 0) * 1e3)))
    return f"{index}0000{salt:08x}"


def check_position(after: object) -> None:
    if after not in (None, "") and not (isinstance(after, str) and _POSITION.fullmatch(after)):
        raise ConfigError(
            f'after = {safe_repr(after)}: give the position of a message or of the topic, "" for all retained '
            "messages, or None for new ones"
        )


def check_subject(subject: object) -> str:
    if (
        not isinstance(subject, str)
        or len(subject) > _SUBJECT_CHARS_MAX
        or END in subject
        or (not subject.isascii() and re.search("[\ud800-\udfff]", subject))
    ):
        raise ConfigError(f"a subject is a text of at most {_SUBJECT_CHARS_MAX} characters, without NUL")
    return subject


def check_context(context: object) -> None:
    if not isinstance(context, str) or len(context) > _CONTEXT_CHARS_MAX:
        raise ConfigError(f"a context is a text of at most {_CONTEXT_CHARS_MAX} characters")
