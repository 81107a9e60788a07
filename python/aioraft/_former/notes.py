"""What the notes of former releases say about their builds."""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Mapping
from typing import Final

__all__ = ["ANY_DEFAULTS", "digest_of_commands", "lists_class"]

ANY_DEFAULTS: Final = -1
"""Stands for the digest of a build's defaults, which format 6 does not record."""

_LATER_COMMANDS: Final = {"Dict": ("increment", "delete_prefix", "replace"), "Queue": ("_put_exported", "_take_as")}
"""The first release lacks these. The state of its objects is the same."""


def digest_of_commands(commands: Iterable[str]) -> int:
    """Identify a class by all that the notes of every release have of it."""
    return zlib.crc32(" ".join(sorted(commands)).encode())


def lists_class(noted: Mapping[str, object], kind: str, today: Mapping[str, object]) -> bool:
    """Whether a note has exactly the commands that some release gives to a ready-made class."""
    return noted == {
        name: it for name, it in today.items() if name in noted or name not in _LATER_COMMANDS.get(kind, ())
    }
