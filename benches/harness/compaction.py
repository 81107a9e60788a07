"""Counts the snapshots and log purges of a replica, from the files that appear and disappear in its data directory."""

from __future__ import annotations

import asyncio
import contextlib
import os
import pathlib
from collections.abc import AsyncIterator, Sequence

# The first suffix of each is aioraft's, and the second etcd's.
SNAPSHOT_SUFFIXES = (".snapshot", ".snap")
LOG_SUFFIXES = (".raftlog", ".wal")
POLL_S = 1.0
"""A file that comes and goes between two scans is missed, so the counts are lower bounds."""


class CompactionWatch:
    """The snapshots and purges of one replica, since this object was created."""

    def __init__(self, data_dir: pathlib.Path) -> None:
        self.snapshots = 0
        """The complete snapshot files that have appeared."""
        self.purged_files = 0
        """The log files that have disappeared."""
        self._data_dir = data_dir
        self._names = self._list_files()

    def scan(self) -> None:
        names = self._list_files()
        self.snapshots += sum(name.endswith(SNAPSHOT_SUFFIXES) for name in names - self._names)
        self.purged_files += sum(name.endswith(LOG_SUFFIXES) for name in self._names - names)
        self._names = names

    def _list_files(self) -> set[str]:
        return {name for _, _, names in os.walk(self._data_dir) for name in names}


@contextlib.asynccontextmanager
async def watching(data_dirs: Sequence[pathlib.Path], *, after_s: float) -> AsyncIterator[list[CompactionWatch]]:
    """Yield a list that gets a watch for each directory after `after_s` seconds. They scan until the block ends."""
    watches: list[CompactionWatch] = []

    def scan_all() -> None:
        for watch in watches:
            watch.scan()

    async def poll() -> None:
        await asyncio.sleep(after_s)
        watches.extend(CompactionWatch(data_dir) for data_dir in data_dirs)
        while True:
            await asyncio.sleep(POLL_S)
            scan_all()

    polling = asyncio.create_task(poll())
    try:
        yield watches
        scan_all()
    finally:
        polling.cancel()
