"""Reads the announcements of earlier releases, which record less about their builds than this release does."""

from __future__ import annotations

import zlib
from collections.abc import Iterable
from typing import Any, Final

ANY_DEFAULTS: Final = -1
"""Stands for the digest of a build's defaults, which format 6 does not record."""

_LATER_COMMANDS: Final = {"Dict": ("increment", "delete_prefix", "replace"), "Queue": ("_put_exported", "_take_as")}
"""The commands that the first release lacks, by class. The state of its objects is the same."""


def complete_announcement(attributes: dict[str, Any]) -> dict[str, Any]:
    """Add to the attributes of an `Announcement` what its release has not recorded."""
    types, fingerprints = attributes.get("types", {}), attributes.get("fingerprints", {})
    return attributes | {
        "types": {name: types.get(name) for name in attributes["commands"]},
        "fingerprints": fingerprints,
        "defaults": dict.fromkeys(fingerprints, ANY_DEFAULTS) | attributes.get("defaults", {}),
        "has_registry": "fingerprints" in attributes,
    }


def digest_of_commands(commands: Iterable[str]) -> int:
    """Identify a class by the names of its commands, which is all that every release announces of it."""
    return zlib.crc32(" ".join(sorted(commands)).encode())


def lists_class(announced: Iterable[str], kind: str, today: Iterable[str]) -> bool:
    """Whether a node has announced at least the commands that some release gives to a ready-made class."""
    return {*today} - {*_LATER_COMMANDS.get(kind, ())} <= {*announced}
