"""Makes the clocks of a process drift: the Python side of `clock_shim.c`."""

from __future__ import annotations

import ctypes
import os
import pathlib
import sys
import time

from tests.support.disks import compile_shim

DRIFT = 0.002
"""The fraction that a clock may gain or lose: the most that locks tolerate (docs/reference/coordination.md)."""
VARIABLE = "AIORAFT_TEST_CLOCKS"


_shim: ctypes.CDLL | None = None
"""Set in a process whose clocks drift."""


def prepare(folder: pathlib.Path, fraction: float = DRIFT, *, slewed: bool = False) -> str:
    """Return the value of the environment variable `VARIABLE` that makes `drift` use this fraction.

    With `slewed`, `CLOCK_MONOTONIC_RAW` does not drift, as when an NTP client adjusts the clocks.
    """
    return f"{fraction} {int(slewed)} {compile_shim('clock_shim', folder)}"


def drift(*, ahead: bool) -> None:
    """Make the clocks of this process run fast, or slow, from now on. Call it before any other thread starts.

    The shim patches `clock_gettime` in the vDSO. If the kernel forbids that, this prints a warning and changes nothing.
    """
    global _shim
    fraction, slewed, library = os.environ[VARIABLE].split(maxsplit=2)
    shim = ctypes.CDLL(library)
    shim.true_ns.restype = ctypes.c_int64
    error_number = shim.drift(ctypes.c_double(float(fraction) if ahead else -float(fraction)), int(slewed))
    if error_number:
        sys.stderr.write(f"the clocks of this process cannot be changed, and stay true: {os.strerror(error_number)}\n")
    else:
        _shim = shim


def now_ns() -> int:
    """Read the one clock that is the same for all processes of the machine, and does not drift."""
    if _shim is not None:
        true_ns: int = _shim.true_ns(time.CLOCK_MONOTONIC_RAW)
        return true_ns
    return time.clock_gettime_ns(time.CLOCK_MONOTONIC_RAW)
