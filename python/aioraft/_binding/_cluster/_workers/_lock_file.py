"""Files that a worker keeps locked, so that other processes can tell whether it is still alive.

The operating system releases the lock however the process ends. The files are in the workers' folder of the data
directory, and a suffix says what each contains.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator

from ..._runtime import runtime
from .._endpoint_file import FOLDER


class LockFile:
    """A file with a unique name, which this process keeps locked until `close`."""

    def __init__(self, data_dir: str, suffix: str) -> None:
        """Create and lock a new file whose name ends with `suffix`. Raises OSError."""
        while True:
            self.name = f"{runtime.pid()}-{runtime.random.getrandbits(64):016x}{suffix}"
            self._path = os.path.join(data_dir, FOLDER, self.name)
            self._file = runtime.open_file(self._path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
            if try_lock(self._file) and os.path.exists(self._path):  # else `read_all` has taken it for a leftover
                break
            runtime.close_file(self._file)
        self.id = file_id(self._file)
        self._size_bytes = 0

    def replace(self, content: bytes) -> None:
        """Write over the content, with spaces for the rest, so that readers never find the file empty."""
        os.lseek(self._file, 0, os.SEEK_SET)
        self._size_bytes = os.write(self._file, content.ljust(self._size_bytes))

    def append(self, content: bytes) -> None:
        """Write `content` at the end of the file. Raises OSError."""
        self._size_bytes += os.write(self._file, content)

    def close(self) -> None:
        """Empty, unlock and delete the file. Emptying comes first, so that no reader takes it for a dead process's
        file.
        """
        with contextlib.suppress(OSError):
            os.ftruncate(self._file, 0)
            runtime.close_file(self._file)
            remove(self._path)


def file_id(file: int | str) -> bytes:
    """Return a file's device and inode, which tell it from a copy. Raises OSError.

    A copy of a lock file is unlocked even while the owner of the original is alive.
    """
    found = os.stat(file)
    return b"[%d %d]" % (found.st_dev, found.st_ino)


def try_lock(file: int) -> bool:
    """Lock an open file without waiting. Return False if it is locked already."""
    try:
        runtime.lock_file(file)
    except BlockingIOError:
        return False
    return True


def remove(path: str) -> None:
    """Delete a file, ignoring errors: another worker may have deleted it first."""
    with contextlib.suppress(OSError):
        os.unlink(path)


def read_all(data_dir: str, suffix: str) -> Iterator[tuple[str, bytes, bool]]:
    """Yield the path and content of each lock file with this suffix, and whether its process is alive.

    Empty files are skipped, and deleted if their process has ended.
    """
    folder = os.path.join(data_dir, FOLDER)
    names = list[str]()
    with contextlib.suppress(OSError):
        names = sorted(os.listdir(folder))
    for path in (os.path.join(folder, name) for name in names if name.endswith(suffix)):
        try:
            with open(path, "r+b", buffering=0) as file:
                is_alive = not try_lock(file.fileno())
                content = file.readall()
                if not is_alive and not content:
                    remove(path)
        except OSError:
            continue
        if content:
            yield path, content, is_alive
