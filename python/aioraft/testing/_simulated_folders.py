"""`SimulatedFolder`: what a kill and a power failure leave of a state machine's folder.

The files are real ones. A kill leaves them as they are, and a power failure takes them back to the last `make_durable`.
"""

from __future__ import annotations

import os
import pathlib
import shutil
import tempfile
from collections.abc import Callable

from .._binding._system.unsynced_file_check import is_unsynced, shows_unsynced


class SimulatedFolder:
    def __init__(self, path: pathlib.Path, scratch: pathlib.Path) -> None:
        """`path` is empty. `scratch` is a folder on the same volume, for the copies."""
        self.path = path
        self._saved_files = pathlib.Path(tempfile.mkdtemp(dir=scratch))
        self._durable = self._saved_files / "durable"
        self._durable.mkdir()
        self._sees_syncs = shows_unsynced(self._saved_files)

    def note_durable(self) -> None:
        """Record that `make_durable` has returned, unless it has left all changed files unsynced.

        One synced file is enough, because a database also has files that need no sync.
        """
        changed = [path for path in _files(self.path) if self._has_changed(path)]
        if not (self._sees_syncs and changed and all(map(is_unsynced, changed))):
            _replace(self._durable, self.path)

    def _has_changed(self, path: pathlib.Path) -> bool:
        kept = self._durable / path.relative_to(self.path)
        return path.read_bytes() != (kept.read_bytes() if kept.is_file() else b"")

    def crash(self, close: Callable[[], object], *, loses_power: bool) -> None:
        """End the state machine. `close` frees what it holds in this process, but what that writes does not count."""
        if loses_power:
            close()
            _replace(self.path, self._durable)
            return
        synced = [path for path in _files(self.path) if self._sees_syncs and not is_unsynced(path)]
        left = _replace(self._saved_files / "killed", self.path)
        close()
        _replace(self.path, left)
        for path in synced:  # so that `note_durable` does not take these copies for writes without a sync
            with path.open("rb") as file:
                os.fsync(file.fileno())


def _files(folder: pathlib.Path) -> list[pathlib.Path]:
    return sorted(path for path in folder.rglob("*") if path.is_file())


def _replace(target: pathlib.Path, source: pathlib.Path) -> pathlib.Path:
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(source, target)
    return target
