"""Whether a file has changes that a power failure would lose. Only Linux tells that, from 6.5 on, by `cachestat`."""

from __future__ import annotations

import ctypes
import os
import pathlib
import sys

if sys.platform == "linux":
    _SYS_CACHESTAT = 451  # on all architectures that Python runs on

    def is_unsynced(path: pathlib.Path) -> bool:
        """Return whether the file has dirty pages, which a power failure would lose. False if the kernel does not
        report them.
        """
        whole_file = (ctypes.c_uint64 * 2)()
        pages = (ctypes.c_uint64 * 5)()  # cached, dirty, being written, evicted, evicted recently
        with path.open("rb") as file:
            status: int = ctypes.CDLL(None).syscall(_SYS_CACHESTAT, file.fileno(), whole_file, pages, 0)
        return status == 0 and bool(pages[1])

else:

    def is_unsynced(path: pathlib.Path) -> bool:
        """Return False: only Linux reports a file's dirty pages."""
        return False


def shows_unsynced(folder: pathlib.Path) -> bool:
    """Return whether `is_unsynced` works on the volume of `folder`, by trying it on a new file.

    It does not on a volume in memory, or on an overlay.
    """
    probe = folder / "probe"
    with probe.open("wb", buffering=0) as file:
        file.write(b"probe")
        was_unsynced = is_unsynced(probe)
        os.fsync(file.fileno())
    is_still_unsynced = is_unsynced(probe)
    probe.unlink()
    return was_unsynced and not is_still_unsynced
