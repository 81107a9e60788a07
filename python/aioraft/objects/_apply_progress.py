"""`Progress`: which entry the objects of a replica have applied last, and whether they are in the middle of one."""

from __future__ import annotations

from .._core import DriverHandle, Entry


class Progress:
    """The objects' position in their log. `Objects` advances it, and its components and objects only read it."""

    __slots__ = ("driver", "entry", "is_partly_applied")

    def __init__(self) -> None:
        self.entry = Entry(0, 0, b"")
        """The entry that is being applied, or was applied last."""
        self.is_partly_applied = False
        """Whether `entry` is applied only in part, so that the state must not be shown (rule C8)."""
        self.driver: DriverHandle | None = None
        """The replica's driver, or None before the replica runs."""

    async def wait_until_fully_applied(self) -> None:
        """Wait until no entry is applied only in part. Raises `NodeClosedError` and `FatalError`."""
        while self.is_partly_applied and self.driver is not None:
            await self.driver.wait_applied(self.driver.applied)
