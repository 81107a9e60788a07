"""A model of what Prometheus scrapes from a cluster of three nodes. All times are seconds since the first scrape."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import TypeVar

MINUTE = 60
HOUR = 60 * MINUTE
DAY = 24 * HOUR
NODES = (1, 2, 3)

Value = TypeVar("Value", bound=float | None)
Values = Callable[[int], float | None]
"""A series' value at a time, or None while the node does not export it."""


def constant(value: Value) -> Callable[[int], Value]:
    return lambda _: value


def growing(per_minute: float, *, since: int = 0, first: float = 0) -> Values:
    return lambda now: first + (now - since) * per_minute // MINUTE


@dataclasses.dataclass(frozen=True)
class Series:
    node: int
    name: str
    labels: tuple[tuple[str, str], ...]


class Scrapes:
    """The series that the alerts use. They begin as those of a healthy, busy cluster, which node 1 leads."""

    def __init__(self) -> None:
        self.series: dict[Series, Values] = {}
        for node in NODES:
            self._add_node(node)
        self.lead(1)

    def _add_node(self, node: int) -> None:
        gauges = {
            "up": 1,
            "has_leader": 1,
            "machine_schedule_failing": 0,
            "machine_has_recent_exception": 0,
            "state_differs": 0,
            "groups_leaderless": 0,
            "groups_failed": 0,
            "disk_bytes": 100,
            "disk_free_bytes": 20,
            "memory_fill_ratio": 0.8,
            "history_ratio": 1,
        }
        for name, value in gauges.items():
            self.set(node, name, constant(value))
        for peer in set(NODES) - {node}:
            self.set(node, "peer_connected", constant(1), peer=str(peer))
        # Each scrape finds a committed entry that is not applied yet.
        self.set(node, "commit_index", growing(50_000, first=1001))
        self.set(node, "applied_index", growing(50_000, first=1000))
        self.set(node, "queue_length", constant(1), queue="unapplied")
        # One fsync in a thousand takes over half a second.
        self.set(node, "fsync_duration_seconds_bucket", growing(999), le="0.5")
        for bound in "1.0", "+Inf":
            self.set(node, "fsync_duration_seconds_bucket", growing(1000), le=bound)
        # These counters show trouble of the past.
        self.set(node, "leader_changes_total", constant(20))
        self.set(node, "locks_lost_total", constant(3))
        self.set(node, "proposals_total", constant(3), outcome="unknown")
        self.set(node, "snapshots_total", constant(3), event="failed")
        self.set(node, "proposals_total", growing(50_000), outcome="applied")
        self.set(node, "snapshots_total", growing(1), event="taken")
        self.set(node, "limit_refusals_total", growing(2), limit="max_pending_proposals")
        self.use_certificates(node, lifetime=90 * DAY, expiry=constant(60 * DAY))

    def lead(self, node: int, since: int = 0) -> None:
        """Let `node` report the jobs and timers. Their values are a scrape old, which is a minute at most."""
        self.set(node, "jobs", growing(1, first=50), since, group_kind="", object="mails", state="waiting")
        self.set(node, "jobs", constant(0), since, group_kind="", object="mails", state="failed")
        self.set(node, "oldest_job_age_seconds", constant(20), since, group_kind="", object="mails")
        self.set(
            node, "timer_next_tick_timestamp_seconds", lambda now: now - MINUTE, since, group_kind="", timer="report"
        )

    def set(
        self, node: int, name: str, values: Values, since: int = 0, until: int | None = None, **labels: str
    ) -> None:
        """Replace the values of the series `aioraft_{name}` in a period."""
        self._replace(Series(node, f"aioraft_{name}", tuple(sorted(labels.items()))), values, since, until)

    def hide(self, node: int, since: int = 0, until: int | None = None, prefixes: tuple[str, ...] = ("",)) -> None:
        """Remove the node's series in a period, as failed scrapes do. `prefixes` selects some of them by name."""
        for series in list(self.series):
            if series.node == node and series.name.removeprefix("aioraft_").startswith(prefixes):
                self._replace(series, constant(None), since, until)

    def _replace(self, series: Series, values: Values, since: int, until: int | None) -> None:
        earlier = self.series.get(series, constant(None))

        def combined(now: int) -> float | None:
            is_replaced = since <= now and (until is None or now < until)
            return values(now) if is_replaced else earlier(now)

        self.series[series] = combined

    def stop(self, node: int, since: int, until: int | None = None) -> None:
        """Stop a node for a period, which its peers notice."""
        self.hide(node, since, until)
        for peer in set(NODES) - {node}:
            self.set(peer, "peer_connected", constant(0), since, until, peer=str(node))
            self.set(peer, "member_impaired", constant(1), since, until, member=str(node), reason="disconnected")

    def use_certificates(self, node: int, *, lifetime: int, expiry: Callable[[int], float]) -> None:
        """Give a node certificates. `expiry` returns when the one that is in use at a time expires."""
        warning_period = min(30 * DAY, 0.3 * lifetime)
        self.set(node, "certificates_expire_timestamp_seconds", expiry)
        self.set(node, "certificates_warning", lambda now: int(expiry(now) - now <= warning_period))
