"""`DatabaseCheck`, the result of `_database_damage`. Unlike that module, this one does not need `sqlite3`."""

from __future__ import annotations

from typing import NamedTuple


class DatabaseCheck(NamedTuple):
    """What is known about the SQLite database of a data directory. The defaults describe a sound one, or none."""

    damage: str | None = None
    """What is wrong with it, and what to do."""
    corruption: str | None = None
    """Which parts of the file are damaged, if that is all that is wrong. `recover --force` overrides only this."""
    after_force: str | None = None
    """With `corruption`: what the operator must expect and do after `recover --force`."""
    unchecked: str | None = None
    """Why it cannot be fully checked here. That is not damage."""
    is_unreadable: bool = False
    """Whether it is `unchecked` because the file cannot be read at all."""
