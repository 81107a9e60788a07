"""`Progress`: which entry the objects of a replica have applied last, and whether they are in the middle of one."""

from __future__ import annotations

from typing import Any, Protocol

from .._core import DriverHandle, Entry


class TableEdits(Protocol):
    """What a `Table` reports to the running command's `Edits`, which stores the values that are changed in place."""

    def read(self, table: Any, key: Any, data: bytes) -> Any: ...
    def read_to_change(self, table: Any, key: Any) -> Any: ...
    def on_assign(self, table: Any, key: Any, value: object, data: bytes) -> None: ...
    def on_remove(self, table: Any, key: Any) -> None: ...
    def on_clear(self, table: Any) -> None: ...


class Progress:
    """The objects' position in their log. `Objects` advances it, and its components and objects only read it."""

    __slots__ = ("driver", "edits", "entry", "has_release_level", "is_partly_applied")

    def __init__(self) -> None:
        self.entry = Entry(0, 0, b"")
        """The entry that is being applied, or was applied last."""
        self.is_partly_applied = False
        """Whether `entry` is applied only in part, so that the state must not be shown (rule C8)."""
        self.has_release_level = False
        """Whether an entry up to `entry` had `RELEASE_LEVEL`. This is replicated state, for `wake`: the entry that
        causes it may carry only the time, and then has no level."""
        self.edits: TableEdits | None = None
        """Set while a command or `wake` runs whose changes in place are stored."""
        self.driver: DriverHandle | None = None
        """The replica's driver, or None before the replica runs."""

    async def wait_until_fully_applied(self) -> None:
        """Wait until no entry is applied only in part. Raises `NodeClosedError` and `FatalError`."""
        while self.is_partly_applied and self.driver is not None:
            await self.driver.wait_applied(self.driver.applied)
