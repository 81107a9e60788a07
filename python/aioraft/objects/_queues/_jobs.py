"""What a `Queue` tells about its jobs."""

from __future__ import annotations

import dataclasses
import datetime
from typing import Generic, Literal, NamedTuple, TypeAlias

from .._collections._value_signature import V

JobState: TypeAlias = Literal["waiting", "delayed", "running", "done", "failed", "cancelled"]


class Job(NamedTuple, Generic[V]):
    """An item that `get` or `take` has leased to this consumer."""

    item: V
    lease: int
    """The number of the lease, which no other lease has. `done`, `renew` and `give_back` take it."""


class JobStatus(NamedTuple):
    """Where a job stands: see `Queue.status`."""

    id: str
    state: JobState
    """One of "waiting", "delayed", "running", "done", "failed" and "cancelled". A failed job was set aside."""
    attempts: int
    """How many have begun."""
    error: str | None
    """Why the last failed attempt has failed."""
    ended_at: datetime.datetime | None
    """When it was done, set aside or cancelled."""


class FailedJob(NamedTuple, Generic[V]):
    """A job that was set aside: see `Queue.failed_jobs`. An earlier release has recorded only its item."""

    id: str
    item: V
    attempts: int
    error: str | None
    """Why its last attempt has failed."""
    failed_at: datetime.datetime | None
    position: int
    """`failed_jobs(after=position)` continues after this job, also once it is gone."""


class JobCounts(NamedTuple):
    """How many jobs a queue has in each state."""

    waiting: int
    """For a worker, or for an earlier job with their ordering key."""
    running: int
    delayed: int
    failed: int
    oldest_s: float
    """The longest time for which one of them has been `waiting`."""


@dataclasses.dataclass(frozen=True)
class ExportedJob:
    """What a line of `aioraft export` has under "job"."""

    id: str = ""
    ordering_key: str | None = None
    keep: float = 0.0
    error: str | None = None
    failed_at: datetime.datetime | None = None


@dataclasses.dataclass(slots=True)
class Terms:
    """What `Queue.consume` learns about a job that it has leased."""

    id: str
    attempt: int
    keeps_result: bool
    is_suspect: bool
    context: str
