"""`EncodedValues`: what a table of the catalog does with its values, which it cannot decode. They are `msgspec.Raw`."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, Final

from ...._binding._codec._values import builtin, decoder, encoder, raw, trusting_writer
from ...._binding._errors import UnknownFieldError, UnreadableValueError, safe_repr
from ...._binding._wire._outcomes import digest_of
from ._history import NIL, Lineage, is_tagged, prefix_of, split
from ._translation import Misfit, NeedsReader

TOKEN: Final = b"\xdc\x00\x01"
"""Begins a *token*, which stands for exactly one stored value. No value begins so: msgspec writes a shorter header."""


def token_of(stored: Any) -> bytes:
    return TOKEN + encoder()(digest_of(bytes(stored)))


def value_in(row: Any) -> Any:
    """Return the encoded value in a row."""
    return row[1] if row.__class__ is tuple else row


def with_value(row: Any, value: Any) -> Any:
    return (row[0], value) if row.__class__ is tuple else value


def unreadable_error(key: object, problem: Misfit) -> UnreadableValueError:
    return UnreadableValueError(
        f"this build cannot read the value of {safe_repr(key)}: {problem}", _for_clients(key), problem.field
    )


def _for_clients(key: object) -> object:
    return key if isinstance(key, str | int | None) else repr(key)


class EncodedValues:
    __slots__ = ("lineage", "members", "read", "write")

    def __init__(self, row: Any, lineage: Lineage) -> None:
        """`row` is the type of a row: a value, or a pair that ends with one."""
        self.lineage = lineage
        self.members: tuple[int, ...] = ()
        self.read, self.write = _codec_of(row)

    def may_refuse(self, written: Any) -> bool:
        """Whether `over` has anything to do for this value."""
        return self.lineage.has_names and (len(self.lineage.links) > 1 or is_tagged(bytes(written)))

    def over(self, key: object, stored: Any, written: Any) -> Any:
        """Return what to store in the place of a value. Raises `UnknownFieldError`."""
        try:
            lineage = self.lineage
            return raw()(lineage.over(bytes(stored), bytes(written), self.members, keeps_defaults=lineage.is_mended))
        except Misfit as problem:
            raise UnknownFieldError(
                f"the value of {safe_repr(key)} was not replaced: {problem}. Write it from a build that knows this, "
                "or delete it first. If the field is gone for good, declare aioraft.removed on every member, or call "
                "rewrite()",
                _for_clients(key),
                problem.field,
            ) from None

    def equals(self, key: object, stored: Any, expected: Any, *, is_search: bool = False) -> bool:
        """`stored` may be None, and `expected` a token. Raises `UnreadableValueError`, unless a search can go on."""
        wanted = bytes(expected)
        if wanted.startswith(TOKEN):
            return stored is not None and wanted == token_of(stored)
        try:
            return self.lineage.equals(NIL if stored is None else bytes(stored), wanted)
        except Misfit as problem:
            if is_search and not isinstance(problem, NeedsReader):
                return False
            raise unreadable_error(key, problem) from None

    def has_one_encoding(self, value: Any) -> bool:
        """Whether only a stored value with the same bytes equals this one."""
        kinds = [it.kind for it in self.lineage.shapes]
        if bytes(value).startswith(TOKEN):
            return False
        return kinds in (["str"], ["bytes"], ["int"]) or (kinds == ["Any"] and type(builtin(value)) in (str, bytes))

    def is_written_as(self, stamp: int, stored: Any) -> bool:
        return split(bytes(stored))[0] == (self.lineage.numbers.get(stamp),)

    def rewritten(self, stored: Any, token: bytes, written: Any) -> Any:
        """Return `written` if `stored` is the value that was read for it. A later value is translated here, if that
        needs no function, so that a busy key cannot escape for ever.
        """
        if token == token_of(stored):
            return written
        (old, data), (new, _) = split(bytes(stored)), split(bytes(written))
        try:
            return raw()(prefix_of(new) + self.lineage.translation(old, new[0]).of(data))
        except Misfit:
            return stored


@functools.cache
def _codec_of(row: Any) -> tuple[Callable[[bytes], Any], Callable[[Any], bytes]]:
    return (raw(), bytes) if row is raw() else (decoder(row), trusting_writer(row))
