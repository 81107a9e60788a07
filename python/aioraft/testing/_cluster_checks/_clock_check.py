"""Finds commands that depend on a local clock, by replaying the log at other times.

The replicas of a test apply an entry within milliseconds. So they agree on `int(time.time())` or `date.today()`, which
a node that replays its log after a restart would not.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Sequence
from typing import Final

from ..._binding._state_machine import has_snapshot
from ..._core import Entry
from .._clocks import Clock
from .._experiments._behavior import DIGEST, Observation, find_effects, observe, without_noise
from .._experiments._calls import Question
from .._experiments._instances import Instance, InstanceFactory
from .._experiments._saved_state import list_differences
from .._experiments._states import state_differences

_DAY_S: Final = 86_400

_SHIFTS_S: Final = (3700 * _DAY_S + 48_681.5, -1900 * _DAY_S - 26_233.25)
"""Long after and before any deadline in the test. Each field of the date changes, as does the day of the week."""

_SHIFTED_INTERVAL_S: Final = 1.1 * _DAY_S
"""The time between two entries on a shifted clock. This shows an `apply` that checks whether a period is over."""

_PLACES: Final = "now", "at another time"


@dataclasses.dataclass(frozen=True)
class _Replay:
    instance: Instance
    observations: list[Observation]
    has_read_clock: bool


def describe_clock_use(factory: InstanceFactory, log: Sequence[Entry], questions: Collection[Question]) -> str | None:
    """Return how a result or the state depends on the time, if so. Raises `CheckSkipped` and `SnapshotFailure`."""
    present = _replay(factory, log, questions)
    if not present.has_read_clock:
        return None
    for shift_s in _SHIFTS_S:
        shifted = _replay(factory, log, questions, shift_s)
        effects = find_effects(factory, present.observations, shifted.observations)
        if not effects:
            continue
        noise = find_effects(factory, present.observations, _replay(factory, log, questions).observations)
        effects = without_noise(effects, noise, shifted.instance)
        if not effects:
            continue
        effect = min(effects, key=lambda effect: effect.subject == DIGEST)
        attributes = state_differences(present.instance.state(), shifted.instance.state())
        attributes = {label: difference for label, difference in attributes.items() if label != effect.subject}
        return "\n".join(
            [
                f"A command depends on the local clock: {effect.describe(*_PLACES)}.",
                *list_differences(attributes, *_PLACES),
                "A node that applies the entry later would diverge. Put the time into the command, or use "
                "entry.wall_time or entry.timestamp.",
            ]
        )
    return None


def _replay(
    factory: InstanceFactory, log: Sequence[Entry], questions: Collection[Question], shift_s: float = 0.0
) -> _Replay:
    instance = factory.new()
    observations: list[Observation] = []
    has_read_clock = False
    for number, entry in enumerate(log):
        clock = Clock(factory.now_s + shift_s + (number * _SHIFTED_INTERVAL_S if shift_s else 0.0))
        with factory.clocks.at(clock):
            observations.append(Observation.of_command(entry, instance.apply(entry)))
        has_read_clock |= clock.was_read
    # A query may report when its node last applied an entry. So answers count only if nothing else shows the state.
    asked = () if has_snapshot(instance.machine) else list(questions)
    return _Replay(instance, observations + observe(instance, (), asked), has_read_clock)
