"""`StoredValues`: what a `Table` of a registered object does with its values, which it cannot decode.

The table takes and returns them as `msgspec.Raw`, each with its prefix.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, Final

from ...._binding._codec._values import builtin, decoder, encoder, raw, trusting_writer
from ...._binding._errors import UnknownFieldError, UnreadableValueError, safe_repr
from ...._binding._wire._outcomes import digest_of
from ._schema_history import SchemaHistory
from ._schema_prefix import NIL, has_prefix, prefix_of, split_prefix
from ._translation import Misfit, NeedsReadersCode

TOKEN: Final = b"\xdc\x00\x01"
"""Begins a *token*: the digest of a stored value, by which a caller that has read it says "exactly this one". No value
begins so, because msgspec writes a shorter header."""


def token_of(stored: Any) -> bytes:
    """Return the token that stands for exactly this stored value."""
    return TOKEN + encoder()(digest_of(bytes(stored)))


def value_in(row: Any) -> Any:
    """Return the encoded value in a row. The row of a `Map` or `Topic` is a pair that ends with it."""
    return row[1] if row.__class__ is tuple else row


def with_value(row: Any, value: Any) -> Any:
    """Return a row with another value."""
    return (row[0], value) if row.__class__ is tuple else value


def unreadable_error(key: object, problem: Misfit) -> UnreadableValueError:
    return UnreadableValueError(
        f"this build cannot read the value of {safe_repr(key)}: {problem}", key_for_errors(key), problem.field
    )


def key_for_errors(key: object) -> object:
    """Return a key as an error can carry it to a client, which gets only simple arguments."""
    return key if isinstance(key, str | int | None) else repr(key)


class StoredValues:
    """Reads, writes, merges and compares the encoded values of one table, by its object's schema history."""

    __slots__ = ("history", "member_revisions", "read", "write")

    def __init__(self, row_hint: Any, history: SchemaHistory) -> None:
        """`row_hint` is the type of a row: a value, or a pair that ends with one."""
        self.history = history
        self.member_revisions: tuple[int, ...] = ()
        """A copy of `RegisteredObject.member_revisions`."""
        self.read, self.write = _codec_of(row_hint)

    def may_need_merge(self, written: Any) -> bool:
        """Whether `merge` can do anything but return `written`."""
        # With a single revision, a value has a prefix only if a client of an earlier release has sent it. Such a client
        # names no schema, so its value may lack any field.
        return self.history.has_named_types and (len(self.history.revisions) > 1 or has_prefix(bytes(written)))

    def merge(self, key: object, stored: Any, written: Any) -> Any:
        """Return what to store when `written` replaces `stored` (rule E7). Raises `UnknownFieldError`."""
        history = self.history
        try:
            merged = history.merge(
                bytes(stored), bytes(written), self.member_revisions, keeps_defaults=history.is_gate_open
            )
        except Misfit as problem:
            raise UnknownFieldError(
                f"the value of {safe_repr(key)} was not replaced: {problem}. Write it from a build that knows this, "
                "or delete it first. If the field is gone for good, declare aioraft.removed, which counts once every "
                "member runs with it, or call rewrite()",
                key_for_errors(key),
                problem.field,
            ) from None
        return raw()(merged)

    def equals(self, key: object, stored: Any, expected: Any, *, is_search: bool = False) -> bool:
        """Whether a stored value, or None, equals the expected value or token. Raises `UnreadableValueError`."""
        expected_data = bytes(expected)
        if expected_data.startswith(TOKEN):
            return stored is not None and expected_data == token_of(stored)
        try:
            return self.history.equals(NIL if stored is None else bytes(stored), expected_data)
        except Misfit as problem:
            # A value that does not fit the caller's type is not the one that it searches. After a migration it may be.
            if is_search and not isinstance(problem, NeedsReadersCode):
                return False
            raise unreadable_error(key, problem) from None

    def has_one_encoding(self, value: Any) -> bool:
        """Whether only a stored value with the same bytes equals this one."""
        if bytes(value).startswith(TOKEN):
            return False
        kinds = [schema.kind for schema in self.history.schemas]
        if kinds == ["Any"]:  # there, 1 also equals 1.0 and True
            return type(builtin(value)) in (str, bytes)
        return kinds in (["str"], ["bytes"], ["int"])

    def is_written_as(self, fingerprint: int, stored: Any) -> bool:
        """Whether a value has exactly this schema, and no kept fields of another."""
        writers, _ = split_prefix(bytes(stored))
        return writers == (self.history.numbers.get(fingerprint),)

    def rewritten(self, stored: Any, token: bytes, written: Any) -> Any:
        """Return what `rewrite` stores.

        Its caller has read the value with this token, and converted it to `written`.
        """
        if token == token_of(stored):
            return written
        # The value was replaced meanwhile. It is translated here, so that a busy key cannot escape the rewrite for
        # ever.
        stored_writers, data = split_prefix(bytes(stored))
        writers, _ = split_prefix(bytes(written))
        try:
            return raw()(prefix_of(writers) + self.history.translation(stored_writers, writers[0]).of(data))
        except Misfit:  # it needs a migration, and so the caller's next pass
            return stored


@functools.cache
def _codec_of(row_hint: Any) -> tuple[Callable[[bytes], Any], Callable[[Any], bytes]]:
    """Return the decoder and the encoder of a table's rows, which both leave the value in a row encoded."""
    if row_hint is raw():  # the row is the value, and needs only to be wrapped and unwrapped
        return raw(), bytes
    return decoder(row_hint), trusting_writer(row_hint)
