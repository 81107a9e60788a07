"""Measures the heap of `malloc`, which holds the rows of tables. tracemalloc does not see them."""

from __future__ import annotations

import contextlib
import ctypes
import gc
import os
import pathlib
import re
import sys
import threading
from collections.abc import Callable

import pytest


class _Mallinfo(ctypes.Structure):
    _fields_ = (("figures", ctypes.c_size_t * 10),)


def kept_bytes(work: Callable[[], object]) -> int:
    """Return by how much `work` grows the heap, once discarded tables are freed."""
    gc.disable()  # the garbage of earlier tests must not count
    try:
        before = _used_bytes()
        work()
        return _used_bytes() - before
    finally:
        gc.enable()


def _used_bytes() -> int:
    read = None if sys.platform == "win32" else getattr(ctypes.CDLL(None), "mallinfo2", None)
    if read is None:
        pytest.skip("needs glibc 2.33")
    for thread in {*os.listdir("/proc/self/task")} - {str(threading.get_native_id())}:
        with contextlib.suppress(OSError):  # the thread has ended
            # A thread that still waits for a processor (R) has not taken its name yet.
            while re.search(r"\(aioraft-free\)|\) R ", pathlib.Path(f"/proc/self/task/{thread}/stat").read_text()):
                pass
    read.restype = _Mallinfo
    _, _, _, _, mapped, _, _, allocated, _, _ = read().figures
    return int(mapped + allocated)
