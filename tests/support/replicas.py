"""Replicas of objects without a cluster: a log that a test writes by hand."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, cast

import aioraft
from aioraft._binding._wire._entries import OBJECT, TIME
from aioraft.objects import Objects, Replicated


class Replicas:
    """Two replicas that apply the same entries, and must get the same results."""

    def __init__(self, make: Callable[[], Objects]) -> None:
        self.make = make
        self.machines = [make(), make()]
        self.index = 0
        self.time = 0.0

    def apply(self, data: bytes, *, after: float = 0.0, kind: int = OBJECT) -> Any:
        """Apply an entry `after` seconds after the previous one. Return its result, or raise its exception."""
        self.index += 1
        self.time += after
        ends = [
            _result_or_error(one, aioraft.Entry(self.index, 1, data, self.time, kind=kind)) for one in self.machines
        ]
        assert repr(ends[0]) == repr(ends[1])
        if isinstance(ends[0], BaseException):
            raise ends[0]
        return ends[0]

    def pass_time(self, seconds: float) -> None:
        """Apply an entry that only advances the time. A leader appends one when an object's deadline is due."""
        self.apply(b"", after=seconds, kind=TIME)

    def restart(self) -> None:
        """Replace the second replica with one restored from the first one's snapshot, and compare their states."""
        chunks = snapshot(self.machines[0])
        self.machines[1] = self.make()
        self.machines[1].restore(iter(chunks))
        assert snapshot(self.machines[1]) == chunks

    def target(self, name: str) -> Any:
        """Return the object `name` of the second replica, which `restart` restores."""
        return self.machines[1]._aioraft_targets[name]


def alone(target: Callable[[], Replicated]) -> Replicas:
    """Return replicas of a single object, "it"."""
    return Replicas(lambda: Objects({"it": target()}))


def snapshot(machine: Objects) -> list[bytes]:
    """Return the chunks of a snapshot."""
    return list(cast("Iterable[bytes]", machine.snapshot()))


def _result_or_error(machine: Objects, entry: aioraft.Entry) -> Any:
    try:
        return machine.apply(entry)
    except BaseException as error:
        return error
