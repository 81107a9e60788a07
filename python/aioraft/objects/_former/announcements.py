"""What the notes of former releases say about their builds."""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Mapping
from typing import Any, Final

ANY_DEFAULTS: Final = -1
"""Stands for the digest of a build's defaults, which format 6 does not record."""

_LATER_COMMANDS: Final = {"Dict": ("increment", "delete_prefix", "replace"), "Queue": ("_put_exported", "_take_as")}
"""The first release lacks these. The state of its objects is the same."""


def todays_note(note: dict[str, Any]) -> dict[str, Any]:
    """Add what its release has not recorded."""
    types, stamps = note.get("types", {}), note.get("stamps", {})
    return note | {
        "types": {name: types.get(name) for name in note["knows"]},
        "stamps": stamps,
        "defaults": dict.fromkeys(stamps, ANY_DEFAULTS) | note.get("defaults", {}),
        "knows_catalog": "stamps" in note,
    }


def digest_of_commands(commands: Iterable[str]) -> int:
    """Identify a class by all that the notes of every release have of it."""
    return zlib.crc32(" ".join(sorted(commands)).encode())


def lists_class(noted: Mapping[str, object], kind: str, today: Mapping[str, object]) -> bool:
    """Whether a note has exactly the commands that some release gives to a ready-made class."""
    return noted == {
        name: it for name, it in today.items() if name in noted or name not in _LATER_COMMANDS.get(kind, ())
    }
