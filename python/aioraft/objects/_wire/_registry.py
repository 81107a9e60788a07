"""The entries that change a log's *catalog* of ready-made objects, and the numbers by which callers name their types.

A call names its caller's types by a *generation*. For an object of the catalog that is a *stamp*, a digest of the
shape of its values. Otherwise it is the number of their migrations, which is all that former releases know.
"""

from __future__ import annotations

from typing import Final, NamedTuple

DECLARE: Final = b"\x01d"
RELEASE: Final = b"\x01r"
DROP: Final = b"\x01x"
"""The headers of the entries with a list of `Registration`, and with the name of an object that leaves the catalog:
for a class of the application, or for good."""

MEND_TYPES: Final = b"\x0eformat 7 types"
"""The header of the entry with a `Mend`. It also does what `BEGIN_MENDS` does, and former releases stop at it."""

CATALOG_LEVEL: Final = 6
"""The level (rule R1) that has added the catalog."""

GENERATION: Final = 2**48
"""An entry names the version of its command plus this number for each migration. So it says which migrations its
arguments need, and a node that lacks a migration does not know the command."""

STAMP_MIN: Final = 2**39
_STAMP_FACTOR: Final = 16

NAME_BYTES_MAX: Final = 220
"""Beside a longer name, the header of an entry has no room for a stamp."""


UNCHECKED: Final = 1
"""Added to a stamp, which is even, by a caller without types. Its host checks its values."""


def version_on_wire(version: int, generation: int) -> int:
    return version + generation * (_STAMP_FACTOR if generation >= STAMP_MIN else GENERATION)


def split_version(on_wire: int) -> tuple[int, int]:
    """Return the generation, and the version of the command."""
    return divmod(on_wire, _STAMP_FACTOR if STAMP_MIN * _STAMP_FACTOR <= on_wire < GENERATION else GENERATION)


NEEDS_CATALOG: Final = (
    "needs a ready-made object without fields, commands or other state-changing methods of your own; if the cluster "
    "began with an earlier release of aioraft, or without objects, run `aioraft switch` once all members are upgraded"
)


class Limits(NamedTuple):
    """Those of a `Dict` that is a cache, or of a `Topic`. 0 is no limit."""

    maxsize: int
    max_bytes: int
    max_age_ms: int = 0

    def widened(self, other: tuple[int, ...]) -> Limits:
        pairs = zip(self, Limits(*other), strict=True)
        return Limits(*(mine and theirs and max(mine, theirs) for mine, theirs in pairs))


NO_LIMITS: Final = Limits(0, 0)


class Declaration(NamedTuple):
    """A ready-made object, as one build declares it."""

    kind: str
    keys: bytes
    """The shape of the keys of a `Map` or `Set`."""
    stamp: int
    values: bytes
    """The described shape of its values."""
    generation: int
    """The number of their migrations."""


class Mend(NamedTuple):
    """From here on, an object follows `added` and `removed`, and its merges keep written defaults."""

    name: str
    members: tuple[int, ...]
    """The new `Held.members`, unless it is empty."""
    noted_at: int
    """`Catalog.noted_at` of its proposer. A later note may be that of a rollback."""
    salt: bytes = b""
    """As in `BEGIN_MENDS`."""


class Plan(NamedTuple):
    """A host's answer to an order: the entries that carry it out, and the objects that they change."""

    names: list[str]
    entries: list[bytes]


class Registration(NamedTuple):
    """Adds an object to the catalog, or shapes to its lineage."""

    name: str
    declarations: list[Declaration]
    """Each is the parent of the next. The last one is that of the build; others are of releases that were skipped."""
    fields: dict[str, bytes] | None
    """The object's initial fields. None for a client, which adds no object."""
    takes_rows: bool = False
    """Whether the members have compared their copies, so that an object with rows may be added."""
    limits: Limits | None = None
    """The widest that any member declares."""
    noted_at: int | None = None
    """`Catalog.noted_at` of its proposer. A later note may have wider limits."""
