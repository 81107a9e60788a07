"""The types in which a `Queue` reports its jobs."""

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
    """The unique lease number, to pass to `done`, `renew` and `give_back`."""


class JobStatus(NamedTuple):
    """The status of a job: see `Queue.status`."""

    id: str
    state: JobState
    """One of "waiting", "delayed", "running", "done", "failed" and "cancelled". A failed job was dead-lettered."""
    attempts: int
    """The number of attempts started."""
    error: str | None
    """The error from the last failed attempt."""
    ended_at: datetime.datetime | None
    """When the job was completed, dead-lettered or cancelled."""


class FailedJob(NamedTuple, Generic[V]):
    """A dead-lettered job: see `Queue.failed_jobs`. If an earlier release recorded it, only its item is available."""

    id: str
    item: V
    attempts: int
    error: str | None
    """The error from the last attempt."""
    failed_at: datetime.datetime | None
    position: int
    """`failed_jobs(after=position)` continues after this job, even if the job has been removed."""


class JobCounts(NamedTuple):
    """How many jobs a queue has in each state."""

    waiting: int
    """Jobs waiting for a worker, or for an earlier job with the same ordering key."""
    running: int
    delayed: int
    failed: int
    oldest_s: float
    """The longest time that any job has been `waiting`, in seconds."""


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
