"""aioraft._binding._runtime._lease_clock: the clock for leases is not slewed, and includes the time that the machine sleeps.

Tests rule L1 of docs/contributing/invariants.md.
"""

from __future__ import annotations

import sys
import time

import pytest

from aioraft._binding._runtime import _lease_clock, runtime

pytestmark = pytest.mark.unit

SECOND = 10**9
BOOTTIME = 7
"""Linux' CLOCK_BOOTTIME, which macOS lacks."""


class Machine:
    """A fake of the kernel's clocks. The slewed clock gains or loses time while the machine is awake."""

    def __init__(self) -> None:
        self.awake = 5 * SECOND
        self.slewed = 5 * SECOND
        self.slept = 3 * SECOND
        self.interruptions: list[int] = []

    def advance(self, seconds: float, *, gain: float = 0.0) -> None:
        self.awake += round(seconds * SECOND)
        self.slewed += round(seconds * (1 + gain) * SECOND)

    def read(self, clock: int) -> int:
        if self.interruptions:
            self.advance(self.interruptions.pop() / SECOND)
        elapsed = {
            time.CLOCK_MONOTONIC_RAW: self.awake,
            time.CLOCK_MONOTONIC: self.slewed,
            BOOTTIME: self.slewed + self.slept,
        }
        return elapsed[clock]


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> Machine:
    if sys.platform == "win32":
        pytest.skip("it imitates the clocks of Linux or macOS")
    machine = Machine()
    monkeypatch.setattr(sys, "platform", "linux")
    monkeypatch.setattr(time, "CLOCK_BOOTTIME", BOOTTIME, raising=False)
    monkeypatch.setattr(time, "clock_gettime_ns", machine.read)
    monkeypatch.setattr(_lease_clock, "_slept_ns", 0)
    return machine


def test_macos_needs_only_the_raw_monotonic_clock(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.delattr(time, "CLOCK_BOOTTIME")
    assert _lease_clock.steady_ns() == machine.awake


@pytest.mark.parametrize("gain", [1 / 12, -1 / 12])
def test_slewing_does_not_affect_the_lease_clock(machine: Machine, gain: float) -> None:
    began = _lease_clock.steady_ns()
    machine.advance(10, gain=gain)
    assert _lease_clock.steady_ns() - began == 10 * SECOND


def test_the_lease_clock_includes_system_sleep(machine: Machine) -> None:
    began = runtime.steady()
    machine.slept += 60 * SECOND
    assert runtime.steady() - began == 60


def test_a_thread_that_is_interrupted_between_two_readings_has_not_slept(machine: Machine) -> None:
    machine.interruptions = [0, 0, 0, 0, 4 * SECOND, 0, 0, 0]
    began = _lease_clock.steady_ns()
    assert began == machine.awake + 3 * SECOND
    machine.interruptions = [0, 2 * SECOND, 0]
    assert _lease_clock.steady_ns() - began == 2 * SECOND
