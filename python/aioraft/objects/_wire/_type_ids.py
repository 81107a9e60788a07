"""How a call names its caller's types: by their number of migrations, or by a fingerprint of their schema.

A custom class has only the first, and so have the clients of releases before format 6. Both share one integer on the
wire, the *type number*, in ranges that do not overlap. Only this module knows the ranges.
"""

from __future__ import annotations

import functools
from typing import Final, NamedTuple, TypeAlias

_FINGERPRINT_MIN: Final = 2**39
"""Fingerprints have 40 bits, of which the highest is set, and the lowest is clear."""

_UNTYPED_BIT: Final = 1

MIGRATION_FACTOR: Final = 2**48
"""An entry names the version of its command plus this number for each migration. So it says which migrations its
arguments need, and a node that lacks a migration does not know the command."""

_FINGERPRINT_FACTOR: Final = 16
"""Or it names the version plus a fingerprint times this number. That stays below `MIGRATION_FACTOR`."""


class ByMigrations(NamedTuple):
    """The caller's types have had `number` migrations, counted over all classes that the object uses."""

    number: int


class ByFingerprint(NamedTuple):
    """The caller's values have the schema with this fingerprint. Only a registered object can be called so."""

    number: int

    @classmethod
    def of(cls, fingerprint: int, *, is_untyped: bool = False) -> ByFingerprint:
        return cls(fingerprint | _UNTYPED_BIT if is_untyped else fingerprint)

    @property
    def fingerprint(self) -> int:
        return self.number & ~_UNTYPED_BIT

    @property
    def is_untyped(self) -> bool:
        """Whether the caller, such as a `Dict[Any]`, only borrows its host's schema. The host checks its values."""
        return bool(self.number & _UNTYPED_BIT)


TypeId: TypeAlias = ByMigrations | ByFingerprint

NO_MIGRATIONS: Final = ByMigrations(0)

UNKNOWN_FINGERPRINT: Final = ByFingerprint(_FINGERPRINT_MIN)
"""No host knows this one."""


def fingerprint_from(digest: bytes) -> int:
    """Return the fingerprint for a digest of five bytes."""
    return _FINGERPRINT_MIN | (int.from_bytes(digest) & ~_UNTYPED_BIT)


@functools.lru_cache(1024)
def parse_type_number(number: int) -> TypeId:
    return ByFingerprint(number) if number >= _FINGERPRINT_MIN else ByMigrations(number)


def version_on_wire(version: int, type_id: TypeId) -> int:
    """Return the number in the header of an entry, which names both the command's version and the caller's types."""
    factor = _FINGERPRINT_FACTOR if isinstance(type_id, ByFingerprint) else MIGRATION_FACTOR
    return version + type_id.number * factor


def split_version(on_wire: int) -> tuple[TypeId, int]:
    """Reverse `version_on_wire`."""
    has_fingerprint = _FINGERPRINT_MIN * _FINGERPRINT_FACTOR <= on_wire < MIGRATION_FACTOR
    number, version = divmod(on_wire, _FINGERPRINT_FACTOR if has_fingerprint else MIGRATION_FACTOR)
    return parse_type_number(number), version
