"""Sums up a node's `Contents` in a bounded number of series, for Prometheus.

A node reports only the logs that it leads, so a sum over the nodes counts each object once.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple, TypeVar

from ._binding._wire._inventory_rows import Contents, ListedObject, ListedTimer

Named = TypeVar("Named", ListedObject, ListedTimer)

_NAMES_MAX: Final = 100
_OTHERS: Final = "(others)"

_ABANDONED_S: Final = 3600.0
"""A timer that no process runs is left out once it is this late. The cluster keeps a removed `cron` for a month."""


class Series(NamedTuple):
    text: str
    labels: tuple[str, ...] = ()
    combine: Callable[[float, float], float] = operator.add
    """Makes one sample of those with the same labels, such as of all groups of a kind."""


_OBJECT: Final = ("group_kind", "object")
_TIMER: Final = ("group_kind", "timer")

SERIES: Final = {
    "aioraft_object_entries": Series("Keys, items or jobs in a replicated object.", (*_OBJECT, "kind")),
    "aioraft_object_bytes": Series("Size of the keys and encoded values in an object's tables.", (*_OBJECT, "kind")),
    "aioraft_jobs": Series("Jobs in a queue, by state: waiting, running, delayed or failed.", (*_OBJECT, "state")),
    "aioraft_oldest_job_age_seconds": Series("Longest time that a job has been waiting for a worker.", _OBJECT, max),
    "aioraft_timer_last_tick_timestamp_seconds": Series("When a timer's last tick was due.", _TIMER, min),
    "aioraft_timer_next_tick_timestamp_seconds": Series("When a timer's next tick is due.", _TIMER, min),
    "aioraft_builds": Series("Distinct builds reported by the members.", ("group_kind",)),
    "aioraft_commands_awaiting_builds": Series(
        "Commands whose calls on this node are waiting for a member's build to support them."
    ),
}


def samples_of(contents: Contents) -> dict[tuple[str, ...], float]:
    """Return the values, by the name of the series and its labels."""
    samples: dict[tuple[str, ...], float] = {}
    for key, value in _figures(contents):
        if value is not None:
            samples[key] = SERIES[key[0]].combine(samples[key], value) if key in samples else value
    return samples


def _figures(contents: Contents) -> Iterator[tuple[tuple[str, ...], float | None]]:
    led = set(contents["led"])
    objects = [it for it in contents["objects"] if it["group"] in led]
    for labels, it in _labelled(objects):
        yield ("aioraft_object_entries", *labels, it["kind"]), it["entries"]
        yield ("aioraft_object_bytes", *labels, it["kind"]), it["size_bytes"]
    for labels, it in _labelled([it for it in objects if it["jobs"]]):
        if (jobs := it["jobs"]) is not None:
            for state in ("waiting", "running", "delayed", "failed"):
                yield ("aioraft_jobs", *labels, state), jobs[state]
            yield ("aioraft_oldest_job_age_seconds", *labels), jobs["oldest_s"]
    for labels, timer in _labelled([it for it in contents["timers"] if it["group"] in led]):
        if timer["holder"] is not None or contents["at"] < (timer["next_at"] or 0) + _ABANDONED_S:
            yield ("aioraft_timer_last_tick_timestamp_seconds", *labels), timer["last_at"]
            yield ("aioraft_timer_next_tick_timestamp_seconds", *labels), timer["next_at"]
    for kind, _ in dict.fromkeys((it["group_kind"], it["build"]) for it in contents["builds"]):
        yield ("aioraft_builds", kind or ""), 1
    yield ("aioraft_commands_awaiting_builds",), len(contents["waiting"])


def _labelled(rows: list[Named]) -> Iterator[tuple[tuple[str, str], Named]]:
    labels = [(it["group_kind"] or "", it["name"]) for it in rows]
    named = set(sorted(set(labels))[:_NAMES_MAX])
    return zip((it if it in named else (it[0], _OTHERS) for it in labels), rows, strict=True)
