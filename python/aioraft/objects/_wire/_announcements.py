"""`Announcement`: how a node describes its build to all others, in a log entry of the kind `NOTE`."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from ..._binding._codec._type_hints import msgspec
from ..._binding._codec._values import encoder
from .._compat.old_announcement_format import complete_announcement

Versions: TypeAlias = dict[str, dict[str, dict[int, int]]]
"""The number of arguments of each command, by the name of the object, the name of the command, and the version."""


class BaseMigrations(NamedTuple):
    """The migrations that the bases of a class have in one build."""

    versions: list[int]
    """One for each migration of each base. They have no names here, because a base or a function may be renamed."""
    is_any_skipped: bool


@dataclasses.dataclass(frozen=True, slots=True)
class Announcement:
    """A node's description of its build.

    It is encoded as a map. Every release expects the first four attributes, and ignores those that it lacks.
    """

    node: int
    commands: Versions
    initial_fields: dict[str, Any]
    asks_for_repeats: bool
    """Whether the other nodes should announce their builds again."""
    types: dict[str, bytes | None]
    """The encoded types of each object."""
    fingerprints: dict[str, tuple[int, int]]
    """The fingerprint and the number of migrations of each object that the registry can take."""
    defaults: dict[str, int]
    """A digest of the defaults of each object in `fingerprints`."""
    has_registry: bool
    """Whether its release has the registry. This is not encoded."""
    limits: dict[str, tuple[int, ...]] = dataclasses.field(default_factory=dict[str, tuple[int, ...]])
    """The `Limits` of its caches and topics."""
    former_members: Sequence[int] = ()
    """Nodes that were removed from the cluster, and whose types no longer count."""
    run: int | None = None
    """A random number, which tells this announcement from those of the node's earlier runs."""
    protects_used_features: bool = False
    """Whether the node refuses a new class that lacks a feature in use. Since format 7."""
    base_migrations: dict[str, BaseMigrations] = dataclasses.field(default_factory=dict[str, BaseMigrations])
    """For each stored class, by its name. Earlier releases list no classes."""
    queue_limits: dict[str, dict[str, int]] = dataclasses.field(default_factory=dict[str, dict[str, int]])
    """The limits that each of its queues declares, by their fields. Releases before level 10 list no queues."""

    # The rest makes an announcement carry a message of another kind.

    comparison_request: int | None = None
    """A random number, which asks each member for a `comparison_answer` before a switch."""
    comparison_answer: tuple[int, dict[str, tuple[int, int]]] | None = None
    """That number, and for each object that would be switched, its fingerprint and a digest of its content."""
    without_originals: Sequence[str] = ()
    """With `comparison_answer`: the objects that keep no `UnknownFields`, which a switch would erase."""
    watched_object: str | None = None
    """The name of a `Dict` whose changes every replica records from now on."""
    digest_report: bytes | None = None
    """A `DigestReport`, as JSON. Of the node's build, such an announcement has only the commands."""


_KEYS_ON_WIRE: Final = {
    "commands": "knows",
    "initial_fields": "new",
    "asks_for_repeats": "asks",
    "fingerprints": "stamps",
    "former_members": "gone",
    "protects_used_features": "heeds_uses",
    "comparison_request": "compares",
    "comparison_answer": "copy",
    "without_originals": "lossless",
    "watched_object": "watches",
    "digest_report": "state",
}
"""The attributes that released versions know under other names."""

_ATTRIBUTES: Final = {key: attribute for attribute, key in _KEYS_ON_WIRE.items()}


def encode_announcement(**attributes: object) -> bytes:
    """Encode these attributes of an `Announcement`. The others are left out."""
    return encoder()({_KEYS_ON_WIRE.get(name, name): value for name, value in attributes.items()})


def decode_announcement(data: bytes) -> Announcement:
    on_wire: dict[str, object] = msgspec().msgpack.decode(data)
    attributes = {_ATTRIBUTES.get(key, key): value for key, value in on_wire.items()}
    announcement: Announcement = msgspec().convert(complete_announcement(attributes), Announcement)
    return announcement
