"""The clock that measures leases: it advances while the machine sleeps, and is never slewed (rule L1 in
docs/contributing/invariants.md).

NTP clients slew CLOCK_MONOTONIC and CLOCK_BOOTTIME: chrony changes their speed by up to a twelfth. With a slow clock,
the holder of a lock could learn too late that its lease has ended. CLOCK_MONOTONIC_RAW is not slewed, but on Linux it
stops while the machine sleeps, so this module adds the time asleep. The leader uses the same clock:
`src/io/system/clock.rs`.
"""

from __future__ import annotations

import sys
import time
from typing import Final

# The precision with which the machine's total sleep time is measured. A shorter sleep is ignored, and a measurement
# that takes longer is repeated.
_SLEEP_PRECISION_NS: Final = 1_000_000

_slept_ns = 0


def steady_ns() -> int:
    """Return the clock of leases in nanoseconds, from an arbitrary origin."""
    if sys.platform == "darwin":
        return time.clock_gettime_ns(time.CLOCK_MONOTONIC_RAW)  # it advances while the machine sleeps
    if sys.platform == "win32":
        return time.perf_counter_ns()  # and so does the performance counter
    # These two clocks are slewed alike, so they differ only by the time asleep. Time that passes between the two
    # readings makes the result too low, never too high.
    estimate_ns = time.clock_gettime_ns(time.CLOCK_BOOTTIME) - time.clock_gettime_ns(time.CLOCK_MONOTONIC)
    if estimate_ns > _slept_ns + _SLEEP_PRECISION_NS:
        _measure_sleep()
    return time.clock_gettime_ns(time.CLOCK_MONOTONIC_RAW) + _slept_ns


def _measure_sleep() -> None:
    """On Linux: update `_slept_ns`, the total time for which the host was suspended, with a precise measurement."""
    global _slept_ns
    if sys.platform == "darwin" or sys.platform == "win32":
        return
    while True:
        before_ns = time.clock_gettime_ns(time.CLOCK_MONOTONIC)
        boottime_ns = time.clock_gettime_ns(time.CLOCK_BOOTTIME)
        after_ns = time.clock_gettime_ns(time.CLOCK_MONOTONIC)
        if after_ns - before_ns <= _SLEEP_PRECISION_NS:  # otherwise another thread ran in between: measure again
            _slept_ns = max(_slept_ns, boottime_ns - after_ns)
            return
