"""`QueueState`: the tables of a `Queue`, and how a job moves between them.

    put, submit --> delayed --> in line --> ready --> leased --> done, cancelled --> forgotten
                       ^                                 |
                       +-------- another attempt --------+-----> failed

A job has a *number*, which is usually the index of its entry. It is *in line* behind earlier jobs with its ordering key
(rule J2). An attempt that goes wrong leaves a *mark* on it, and each consumer names the marks that it avoids (rule J3).

Outside of the registry, a member may run an earlier release. The tables whose names begin with `_job` stay empty there,
except for `_job_salts`. That one, `_job_turns` and `_jobs_held_at` are used from the command gate on (rule R2).
"""

from __future__ import annotations

import contextlib
import datetime
import functools
import logging
import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, ClassVar, Final, Literal, NamedTuple

from ..._binding._errors import KeyReusedError
from ..._binding._runtime import runtime
from ..._binding._wire._entries import RELEASE_LEVEL, epoch_of
from ..._core import ReadyItems
from .._classes._replicated import Local
from .._collections._collection import Collection
from .._collections._deadlines import Deadlines
from .._collections._value_signature import V
from .._tables._table import Table
from ._cancelled_items import digest_of_item, is_same_item
from ._jobs import Job, JobState, JobStatus, Terms
from ._wakeups import Wakeups

UNNAMED: Final = "put:"
"""The id of a job from `put` is this, its number, and its salt."""

RETRIED: Final = "retried"
SUSPECT: Final = "suspect"
"""The marks of a job whose handler has raised, and of one that may kill its process. Others name a build."""

LIMIT_FIELDS: Final = ("_maxsize", "_attempts_max")
"""The fields that the arguments `maxsize` and `attempts` declare."""

_LOST: Final = "its lease has ended: its worker has died, hangs, or has lost contact"

_log: Final = logging.getLogger("aioraft.tasks")


class JobRecord(NamedTuple):
    """What a queue stores about a job besides its item.

    A job from `put` gets a record only when something goes wrong.
    """

    id: str = ""
    keep_s: float = 0.0
    context: str = ""
    ordering_key: str | None = None
    place: int = 0
    """Its position among the jobs with that ordering key."""
    marks: tuple[str, ...] = ()
    losses: int = 0
    """How many of its leases have run out."""
    refusals: int = 0
    """How often a consumer could not read it, or its handler has lacked capacity."""
    error: str | None = None
    ending: Literal["done", "failed", "cancelled"] | None = None
    ended_at: float | None = None
    attempts: int = 0
    """The number of attempts, set when the job ends."""
    result: bytes | None = None
    """What its handler has returned. For a cancelled job, the digest of its item."""


NO_RECORD: Final = JobRecord()


def new_lease() -> int:
    """Return a number for a lease that cannot have the index of its entry. No log is 2^47 entries long, and JavaScript
    would round a number above 2^53.
    """
    return 1 << 52 | 1 << 47 | runtime.random.getrandbits(51)


def _split_id(id: str) -> tuple[int, str]:
    """Return the number and the salt in the id of a job from `put`. The number is 0 for any other text."""
    digits, colon, salt = id.removeprefix(UNNAMED).partition(":")
    with contextlib.suppress(ValueError):
        if id.startswith(UNNAMED) and 0 < (number := int(digits)) < 2**64:
            return number, colon + salt
    return 0, ""


def key_of_job(id: str) -> str:
    """Return under which key the `History` of a queue has the changes of a job. Those of leases have numbers."""
    number, _ = _split_id(id)
    return f"{UNNAMED}{number}" if number else id


def log_dead_letter(queue: str, job: str, attempts: int, error: str | None) -> None:
    fields = {"aioraft": {"task": f"the queue {queue!r}"}}
    _log.error(
        "the job %r in the queue %r was dead-lettered after %d attempts: %r", job, queue, attempts, error, extra=fields
    )


def _line_of(record: JobRecord) -> str:
    """Return the prefix in `_job_lines` of all jobs with this record's ordering key."""
    return f"{len(record.ordering_key or '')}:{record.ordering_key}"


def _place_in_line(record: JobRecord) -> str:
    """Return a job's key in `_job_lines`."""
    return f"{_line_of(record)}{record.place:016x}"


class QueueState(Collection[V]):
    """The replicated state of a `Queue`, and the state transitions that its commands are made of."""

    _value_tables: ClassVar[tuple[str, ...]] = ("_items", "_failed")
    _job_tables: ClassVar[tuple[str, ...]] = (
        "_job_records",
        "_job_numbers",
        "_job_lines",
        "_jobs_marked",
        "_jobs_ready_at",
        "_jobs_cancelled",
        "_jobs_held_at",
        "_job_turns",
        "_job_salts",
    )

    _items: Table[int, tuple[int, V]]
    """The priority and the item itself, by the item's number: the index of its `put`. Leased items are included."""
    _leases: Table[int, int]
    """The number of the leased item, by the number of the lease."""
    _ends: Table[int, float]
    """When each lease ends, by its number; and when each delayed item becomes available, by the number of the item."""
    _delayed: Table[int, None]
    """Numbers of the items whose delay has not ended."""
    _returns: Table[int, int]
    """How many attempts at an item have failed, if any have."""
    _failed: Table[int, tuple[int, V]]
    """Items dead-lettered after too many attempts."""
    _maxsize: int
    _attempts_max: int
    _is_counting: bool = False
    """Whether attempts are counted. Older builds do not count them, and all replicas must agree. So counting begins
    with the first `take` of version 2, which is proposed only once every voter knows that version."""
    _last_number: int = 0
    """The highest number of an item that is not the index of its entry: a transaction can put several items. From then
    on, a delayed item has its negated number in `_ends`, because a lease may have the same number."""
    _job_records: Table[int, JobRecord]
    """The records by job number.

    That of a job which is done or cancelled stays until the time under its negated number in `_ends`.
    """
    _result_shapes: Table[str, bytes]
    """The schemas of results, by their IDs. `clear` leaves them, because consumers remember which are here."""
    _job_numbers: Table[str, int]
    """The job numbers by ID. A job's end writes its row again, which wakes the waits for that key."""
    _job_lines: Table[str, int]
    """The jobs with an ordering key, sorted by that and their place. Only the first of each line is ready or leased."""
    _jobs_marked: Table[str, int]
    """The ready jobs that have marks, sorted by these. They are not in `_ready`."""
    _jobs_ready_at: Table[int, float]
    """The wall time at which each ready job has become so, the earliest first."""
    _jobs_cancelled: Table[int, None]
    """The leases of cancelled jobs. They last until their handlers have ended."""
    _jobs_held_at: Table[int, float]
    """The wall time at which each job began to wait in line, until it is leased."""
    _job_turns: Table[int, int]
    """The highest number that a job could have when this one's retry became due. It comes after these."""
    _job_salts: Table[int, str]
    """The end of the ids from this number on. Numbers alone recur in other queues, and after `clear` or a restore."""
    _jobs_done: Local[int] = 0
    """How many jobs this replica has seen completed. Only its changes mean anything."""
    _ready: Local[ReadyItems]
    _restored_ready: Local[ReadyItems | None] = None
    """The ready items of a snapshot, from `_prepare_load` until `load`."""
    _deadlines: Local[Deadlines[int]]
    _consumers: Local[dict[tuple[str, ...], Wakeups]]
    """The waiting consumers, by the marks that they avoid."""
    _producers: Local[Wakeups]
    _aioraft_declared_limits: Local[dict[str, int]]
    """The arguments that `__init__` was given, by their `LIMIT_FIELDS`."""

    def __init__(self, *, maxsize: int | None = None, attempts: int | None = None) -> None:
        self._maxsize = 0 if maxsize is None else maxsize
        self._attempts_max = 0 if attempts is None else attempts
        given = zip(LIMIT_FIELDS, (maxsize, attempts), strict=True)
        self._aioraft_declared_limits = {field: limit for field, limit in given if limit is not None}
        self._ready = ReadyItems()
        self._deadlines = Deadlines(self, self._ends)
        self._producers = Wakeups(self, self._count_room)

    # Looking up

    def _record_of_job(self, number: int) -> JobRecord:
        return self._job_records[number] if self._job_records._rows.has(number) else NO_RECORD

    def _is_job_recorded(self, record: JobRecord) -> bool:
        """Whether the `_job` tables may be written for a job: it has a record, or the queue is in the registry."""
        return record is not NO_RECORD or self._items._encoded is not None

    def _number_of_job(self, id: str) -> int | None:
        if not id.startswith(UNNAMED):
            return self._job_numbers.get(id)
        number, salt = _split_id(id)
        if number and (number in self._items or number in self._failed) and salt in ("", self._salt_of_job(number)):
            return None if self._record_of_job(number).id else number
        return None

    def _id_of_job(self, number: int, record: JobRecord) -> str:
        return record.id or f"{UNNAMED}{number}{self._salt_of_job(number)}"

    def _salt_of_job(self, number: int) -> str:
        begun = self._job_salts._key_below(number + 1)
        return "" if begun is None else self._job_salts[begun]

    def _state_of_job(self, number: int, record: JobRecord) -> JobState:
        if record.ending is not None or number in self._failed:
            return record.ending or "failed"
        if number in self._delayed:
            return "delayed"
        if number in self._jobs_ready_at or self._is_in_line(record):
            return "waiting"
        return "running" if record.id or self._lease_of_job(number) else "waiting"

    def _status_of_job(self, number: int) -> JobStatus:
        state = self._state_of_job(number, record := self._record_of_job(number))
        attempts = record.attempts or self._count_returns(number) + (state == "running")
        if state == "failed" and record is NO_RECORD:  # it has used all, and nothing has kept their number
            attempts = max(self._attempts_max, 1)
        ended_at = None if record.ended_at is None else datetime.datetime.fromtimestamp(record.ended_at, datetime.UTC)
        return JobStatus(self._id_of_job(number, record), state, attempts, record.error, ended_at)

    def _terms_of_job(self, number: int) -> Terms:
        record = self._record_of_job(number)
        id, attempt = self._id_of_job(number, record), self._count_returns(number) + 1
        return Terms(id, attempt, record.keep_s > 0, SUSPECT in record.marks, record.context)

    def _count_returns(self, number: int) -> int:
        return self._returns[number] if self._returns._rows.has(number) else 0

    def _is_last_attempt(self, number: int) -> bool:
        return self._is_counting and 0 < self._attempts_max <= self._count_returns(number) + 1

    def _lease_of_job(self, number: int) -> int | None:
        return next((lease for lease, leased in self._leases._under("") if leased == number), None)

    def _is_in_line(self, record: JobRecord) -> bool:
        if record.ordering_key is None:
            return False
        return self._job_lines._sorted_keys(_line_of(record), limit=1) != [_place_in_line(record)]

    def _turn_of_job(self, number: int) -> tuple[int, ...]:
        """Return the sort key by which ready jobs of one priority are leased."""
        return (self._job_turns[number], number) if self._job_turns._rows.has(number) else (number,)

    def _place_among_marked(self, record: JobRecord, priority: int, number: int) -> str:
        """Return a job's key in `_jobs_marked`.

        A job that no build can read falls behind, so that consumers try the others again.
        """
        unread = 0 if {*record.marks} <= {RETRIED, SUSPECT} else record.refusals
        turn = "".join(f"{it:016x}" for it in self._turn_of_job(number))
        return f"{','.join(record.marks)} {unread:08x}{2**64 - priority:017x}{turn}"

    def _first_marked(self, avoided: Sequence[str]) -> Iterator[tuple[str, str]]:
        """Yield each combination of marks that is not avoided, as a prefix; and the first place that has it."""
        after = None
        while self._jobs_marked._rows and (places := self._jobs_marked._sorted_keys("", after, 1)):
            marks = places[0].partition(" ")[0]
            if not any(mark in avoided for mark in marks.split(",")):
                yield f"{marks} ", places[0]
            after = f"{marks}!"

    def _count_ready(self, avoided: Sequence[str] = ()) -> int:
        if not (marked := self._jobs_marked._rows):
            return len(self._ready)
        return len(self._ready) + sum(marked.count(prefix) for prefix, _ in self._first_marked(avoided))

    def _count_room(self) -> float:
        """Return how many more items fit into the queue."""
        return self._maxsize - len(self._items) if self._maxsize > 0 else math.inf

    def _turns_for(self, condition: str, avoided: tuple[str, ...] = ()) -> Wakeups:
        """Return the `Wakeups` of the callers that wait for the query `condition`."""
        if condition == "_has_room":
            return self._producers
        if avoided not in self._consumers:
            self._consumers[avoided] = Wakeups(self, functools.partial(self._count_ready, avoided))
        return self._consumers[avoided]

    def _note_job_change(self, number: int, record: JobRecord | None = None) -> None:
        """Record that a job's status has changed, so that transactions that have read it conflict (rule X1)."""
        if (record_change := self._leases._record) is not None and self._home._is_gate_open:
            record_change("conflict", (record or self._record_of_job(number)).id or f"{UNNAMED}{number}", None)

    # Until a job is leased

    def _use_room(self) -> None:
        """Claim capacity for one more item. Raises OverflowError if the queue is full."""
        if 0 < self._maxsize <= len(self._items):
            self._producers.note_missed()
            which = f" of {self._name!r}" if self._home._is_gate_open else ""
            raise OverflowError(f"the queue is full, with {len(self._items)} items: see wait_for_room{which}")
        self._producers.note_used()

    def _check_fits(self, commands: list[str]) -> None:
        """Raise if the commands of one entry would overflow even the empty queue."""
        if 0 < self._maxsize < (count := commands.count("put") + commands.count("submit")):
            raise OverflowError(f"the queue is full at {self._maxsize} items, so {count} never fit: add fewer at once")

    def _aioraft_check_retry(self, id: str, item: V) -> None:
        """Raise if a `submit` with the ID of a cancelled job has another item, which would never run."""
        record = self._job_records[number := self._job_numbers[id]]
        values = self._items._encoded
        if record.ending != "cancelled" or record.result is None or values is None or self.entry._level < RELEASE_LEVEL:
            return
        if not is_same_item(values.history, record.result, item):
            raise KeyReusedError(
                f"the ID {id!r} belongs to a cancelled job with another item, so nothing was added: call delete() with "
                "this ID first, or use another ID",
                number,
            )

    def _new_number(self) -> int:
        """Return the number for a new job: the index of its entry, unless that may be in use."""
        number = index = self.entry.index
        is_used = self._items._rows.has(index) or self._failed._rows.has(index) or self._job_records._rows.has(index)
        if index <= self._last_number or is_used:
            number = self._last_number = max(index, self._last_number) + 1
        if self._home._is_gate_open:
            last = self._job_salts._key_below(None)
            if last is None or epoch_of(last) != epoch_of(number):
                self._job_salts[number] = f":{self._home._draw_salt()}"
        return number

    def _admit_job(self, number: int, item: V, priority: int, delay: float, record: JobRecord) -> None:
        """Add a job to the queue, and delay it or offer it to consumers."""
        if delay:
            self._delay(number, delay)
        self._items[number] = (priority, item)
        self._note_job_change(number, record)
        if record.ordering_key is not None:
            last = self._job_lines._sorted_keys(_line_of(record), limit=1, reverse=True)
            record = record._replace(place=int(last[0][-16:], 16) + 1 if last else 0)
            self._job_lines[_place_in_line(record)] = number
        if record is not NO_RECORD:
            self._keep_job_record(number, record)
        if not delay:
            self._offer(number, priority, record)

    def _keep_job_record(self, number: int, record: JobRecord) -> None:
        self._job_records[number] = record
        if record.id:
            self._job_numbers[record.id] = number

    def _delay(self, number: int, seconds: float) -> None:
        self._deadlines.set(-number if self._last_number else number, seconds)
        self._delayed[number] = None

    def _offer(self, number: int, priority: int | None = None, record: JobRecord | None = None) -> None:
        """Make a job ready, unless it is in line."""
        record = record or self._record_of_job(number)
        if record is not NO_RECORD and self._is_in_line(record):
            if self._home._is_gate_open:
                self._jobs_held_at[number] = self.entry.wall_time or 0.0
            return
        if priority is None:
            priority, _ = self._items[number]
        if record.marks:
            self._jobs_marked[self._place_among_marked(record, priority, number)] = number
        else:
            self._ready.add(number, priority)
        if self._is_job_recorded(record):
            self._jobs_ready_at[number] = self.entry.wall_time or 0.0
        for wakeups in self._consumers.values():
            wakeups.wake()

    def _withdraw_job(self, number: int, record: JobRecord) -> None:
        """Undo `_offer` or `_delay`."""
        if number in self._delayed:
            del self._delayed[number]
            self._deadlines.drop(-number if -number in self._ends else number)
        elif record.marks:
            self._jobs_marked.pop(self._place_among_marked(record, self._items[number][0], number), None)
        elif not self._is_in_line(record):
            self._ready.discard(number, self._items[number][0])
        self._end_wait_of_job(number)

    def _end_wait_of_job(self, number: int) -> None:
        for times in self._jobs_ready_at, self._jobs_held_at:
            if times._rows.has(number):
                del times[number]
        self._note_job_change(number)

    def _end_delay(self, number: int) -> None:
        del self._delayed[number]
        self._note_job_change(number, record := self._record_of_job(number))
        if RETRIED in record.marks and self._home._is_gate_open:
            self._job_turns[number] = max(self.entry.index - 1, self._last_number)
        self._offer(number, None, record)

    def _take_next(self, index: int, lease: float) -> Job[V] | None:
        job = Job(self._items[self._lease_first_ready(index, lease, ())][1], index) if self._count_ready() else None
        self._note_taken(job is not None, ())
        return job

    def _lease_first_ready(self, lease: int, seconds: float, avoided: Sequence[str]) -> int:
        self._deadlines.set(lease, seconds)
        self._leases[lease] = number = self._pop_first_ready(avoided) if self._jobs_marked._rows else self._ready.pop()
        self._end_wait_of_job(number)
        return number

    def _note_taken(self, count: int, avoided: tuple[str, ...]) -> None:
        """Report to the waiting consumers that a take has leased `count` jobs, which may be none."""
        for others, wakeups in self._consumers.items():
            if count:
                wakeups.note_used(count)
            elif others == avoided:
                wakeups.note_missed()

    def _pop_first_ready(self, avoided: Sequence[str]) -> int:
        places = {self._jobs_marked[place]: place for _, place in self._first_marked(avoided)}
        unmarked = [self._ready.pop()] if self._ready else []
        first = min([*places, *unmarked], key=lambda number: (-self._items[number][0], self._turn_of_job(number)))
        if first in places:
            del self._jobs_marked[places[first]]
            for number in unmarked:
                self._ready.add(number, self._items[number][0])
        return first

    # After a job is leased

    def _close_lease(self, lease: int) -> tuple[int, JobRecord] | None:
        """Return the job of a lease, which the caller must move on. None if the lease or the job is over."""
        if not self._leases._rows.has(lease):
            return None
        self._deadlines.drop(lease)
        record = self._record_of_job(number := self._leases.pop(lease))
        self._note_job_change(number, record)
        if record.ending is None:
            return number, record
        del self._jobs_cancelled[lease]
        self._retire_job(number, record)
        return None

    def _complete_lease(self, lease: int, result: bytes | None) -> bool:
        if (job := self._close_lease(lease)) is None:
            return False
        number, record = job
        self._jobs_done += 1
        self._retire_job(number, self._as_ended(number, record, "done", 1, result) if record.keep_s else record)
        return True

    def _came_back(self, number: int, record: JobRecord, delay: float, error: str | None, mark: str = "") -> bool:
        """Offer a job again after `delay` seconds, or dead-letter it and return True.

        An `error` counts as an attempt.
        """
        returns = self._count_returns(number) + 1 if error is not None and self._is_counting else 0
        if (error or mark) and self._is_job_recorded(record):
            marks = tuple(sorted({*record.marks, mark} - {""}))
            self._job_records[number] = record = record._replace(error=error or record.error, marks=marks)
        if returns and self._is_last_attempt(number):
            self._failed[number] = self._items[number]
            if record is not NO_RECORD:
                self._keep_job_record(number, self._as_ended(number, record, "failed", 1))
            self._remove(number, record)
            if mark != RETRIED and self._is_on_leader():  # otherwise `consume` logs it, beside the traceback
                log_dead_letter(self._name, self._id_of_job(number, record), returns, error)
            return True
        if delay:
            self._delay(number, delay)
        else:
            self._offer(number, None, record)
        if returns:
            self._returns[number] = returns
        return False

    def _lose_job(self, number: int, record: JobRecord) -> None:
        """Handle a job whose lease has expired.

        Most leases that run out are those of a host that has failed. So the first one does not make a job a
        suspect, which runs slowly, unless the job has only one attempt left.
        """
        is_suspect = record.losses > 0 or self._count_returns(number) + 2 == self._attempts_max
        if self._is_job_recorded(record):
            record = record._replace(losses=record.losses + 1)
        self._came_back(number, record, 0.0, _LOST, SUSPECT if is_suspect else "")

    def _cancel_number(self, number: int) -> bool:
        state = self._state_of_job(number, record := self._record_of_job(number))
        if state in ("waiting", "delayed"):
            self._withdraw_job(number, record)
            self._retire_job(number, self.__as_cancelled(number, record, 0))
        elif state == "running" and (lease := self._lease_of_job(number)) is not None:
            self._keep_job_record(number, self.__as_cancelled(number, record, 1))
            self._jobs_cancelled[lease] = None
            self._note_job_change(number, record)
            self._leases[lease] = number  # a transaction that has called `done` for it must run again
        else:
            return False
        return True

    def __as_cancelled(self, number: int, record: JobRecord, running: int) -> JobRecord:
        """Return the record of a job that is cancelled now. A digest outlasts its item, for `_aioraft_check_retry`."""
        values = self._items._encoded
        digest = None
        if record.id and values is not None and self.entry._level >= RELEASE_LEVEL:
            digest = digest_of_item(values.history, self._items[number][1])
        return self._as_ended(number, record, "cancelled", running, digest)

    def _as_ended(
        self,
        number: int,
        record: JobRecord,
        ending: Literal["done", "failed", "cancelled"],
        running: int,
        result: bytes | None = None,
    ) -> JobRecord:
        attempts = running + self._count_returns(number)
        return record._replace(ending=ending, ended_at=self.entry.wall_time, attempts=attempts, result=result)

    def _retire_job(self, number: int, record: JobRecord) -> None:
        """Remove a job that is done or cancelled, and keep its record for its `keep` period."""
        self._remove(number, record)
        if record.keep_s:
            self._keep_job_record(number, record)
            self._deadlines.set(-number, record.keep_s)
        elif record is not NO_RECORD:
            self._forget_job_record(number)

    def _remove(self, number: int, record: JobRecord = NO_RECORD) -> None:
        """Take a job out of the queue, and let the next one with its ordering key go."""
        del self._items[number]
        if self._returns._rows.has(number):
            del self._returns[number]
        if record.marks:
            self._job_turns.pop(number, None)
        self._producers.wake()
        if record.ordering_key is not None:
            first, *following = self._job_lines._sorted_keys(_line_of(record), limit=2)
            del self._job_lines[place := _place_in_line(record)]
            if first == place and following and (successor := self._job_lines[following[0]]) not in self._delayed:
                self._offer(successor)

    def _readmit_job(self, number: int) -> None:
        """Requeue a dead-lettered job. It goes to the end of its line: a later one may be running."""
        priority, item = self._failed.pop(number)
        old = self._job_records.pop(number, NO_RECORD)
        record = JobRecord(old.id, old.keep_s, old.context, old.ordering_key) if old.id else NO_RECORD
        self._admit_job(number, item, priority, 0.0, record)

    def _forget_job_record(self, number: int) -> None:
        self._note_job_change(number)
        if id := self._job_records.pop(number, NO_RECORD).id:
            del self._job_numbers[id]

    def _is_on_leader(self) -> bool:
        route = self._home._aioraft_route
        return route is not None and route.driver is not None and route.driver.leads

    def wake(self) -> None:
        """Reclaim items whose lease has expired, make delayed items available when due, and discard old results."""
        for _ in self._wake_in_steps():
            pass

    def _wake_in_steps(self) -> Iterator[None]:
        for key in self._deadlines.due():
            if key in self._leases:
                if (job := self._close_lease(key)) is not None:
                    self._lose_job(*job)
            elif abs(key) in self._delayed:
                self._end_delay(abs(key))
            else:
                self._forget_job_record(-key)
            yield

    # Snapshots

    def _prepare_load(self, tables: Mapping[str, Table[Any, Any]], *, has_new_types: bool) -> Iterator[None]:
        ready, items = ReadyItems(), tables["_items"]
        for number, (priority, _) in items._under(""):
            if number not in tables["_delayed"]:
                ready.add(number, priority)
            yield
        for name in ("_leases", "_jobs_marked", "_job_lines"):
            for number in tables[name].values():
                is_first_in_line = name == "_job_lines" and number in tables["_jobs_ready_at"]
                if number in items and not is_first_in_line:  # a migration may have dropped it
                    ready.discard(number, items[number][0])
                yield
        self._restored_ready = ready

    def load(self, saved: None) -> None:
        if self._restored_ready is not None:
            self._ready, self._restored_ready = self._restored_ready, None
        self._deadlines.restart()
        for wakeups in (*self._consumers.values(), self._producers):
            wakeups.wake()
