"""Whether a file has changes that a power failure would lose. Only Linux tells that, from 6.5 on, by `cachestat`."""

from __future__ import annotations

import ctypes
import os
import pathlib
import sys

if sys.platform == "linux":
    _SYS_CACHESTAT = 451  # on all architectures that Python runs on

    def is_unsynced(path: pathlib.Path) -> bool:
        """False if the system does not tell."""
        whole_file = (ctypes.c_uint64 * 2)()
        pages = (ctypes.c_uint64 * 5)()  # cached, dirty, being written, evicted, evicted recently
        with path.open("rb") as file:
            status: int = ctypes.CDLL(None).syscall(_SYS_CACHESTAT, file.fileno(), whole_file, pages, 0)
        return status == 0 and bool(pages[1])

else:

    def is_unsynced(path: pathlib.Path) -> bool:
        return False


def shows_unsynced(folder: pathlib.Path) -> bool:
    """Whether `is_unsynced` can be trusted on this volume. It cannot on one in memory, or on an overlay."""
    probe = folder / "probe"
    with probe.open("wb", buffering=0) as file:
        file.write(b"probe")
        was_unsynced = is_unsynced(probe)
        os.fsync(file.fileno())
    is_still_unsynced = is_unsynced(probe)
    probe.unlink()
    return was_unsynced and not is_still_unsynced
