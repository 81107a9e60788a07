"""`LockFile`: a file that its process keeps locked. So other processes can tell whether that one has ended."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator

from ..._runtime import runtime
from .._endpoint_file import FOLDER


class LockFile:
    def __init__(self, data_dir: str, suffix: str) -> None:
        """Raises OSError."""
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
        self._size_bytes += os.write(self._file, content)

    def close(self) -> None:
        """Remove the file. No reader finds its content without the lock."""
        with contextlib.suppress(OSError):
            os.ftruncate(self._file, 0)
            runtime.close_file(self._file)
            remove(self._path)


def file_id(file: int | str) -> bytes:
    """Return what tells a file from a copy, which has no lock although the process may live. Raises OSError."""
    found = os.stat(file)
    return b"[%d %d]" % (found.st_dev, found.st_ino)


def try_lock(file: int) -> bool:
    try:
        runtime.lock_file(file)
    except BlockingIOError:
        return False
    return True


def remove(path: str) -> None:
    with contextlib.suppress(OSError):
        os.unlink(path)


def read_all(data_dir: str, suffix: str) -> Iterator[tuple[str, bytes, bool]]:
    """Yield the path of each file that is not empty, its content, and whether its process lives."""
    folder, names = os.path.join(data_dir, FOLDER), list[str]()
    with contextlib.suppress(OSError):
        names = sorted(os.listdir(folder))
    for path in (os.path.join(folder, it) for it in names if it.endswith(suffix)):
        try:
            with open(path, "r+b", buffering=0) as file:
                lives, content = not try_lock(file.fileno()), file.readall()
                if not lives and not content:
                    remove(path)
        except OSError:
            continue
        if content:
            yield path, content, lives
