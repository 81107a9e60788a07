"""Queue. No lease or delay ends within a sequence, and no call waits: `test_waiting_calls.py` has those."""

import dataclasses
import datetime
import itertools

import aioraft
from aioraft.objects import FailedJob, Job, JobCounts, JobStatus
from tests.python.contract.expectations import Chosen


@dataclasses.dataclass(eq=False)
class Record:
    item: object
    priority: int
    state: str
    id: object
    number: int
    ordering_key: str | None
    keep: float
    position: Chosen
    is_submitted: bool = True
    attempts: int = 0
    error: object = None
    ended_at: object = None


class QueueModel:
    def __init__(self, values, maxsize, attempts, has_records):
        self._has_records = has_records
        self._values, self._maxsize, self._attempts = values, maxsize, attempts
        self._numbers = itertools.count()
        self._old_lease = 0
        self._weights = {"submit": 12, "put": 4, "take": 14, "give_back": 16, "status": 8, "result": 6, "retry": 4}
        self._weights |= {"done": 4, "cancel": 4, "delete": 4, "failed_jobs": 4, "retry_failed": 1, "pop_failed": 1}
        self._views = {"counts": {}, "failed_jobs": {}}
        self.clear()

    def _choices(self):
        return {
            **dict.fromkeys(["take.lease", "get.lease", "seconds"], (1000,)),
            "item": self._values,
            "id": ["a", *self._known, *(job.id for job in self._failed)],
            "submit.id": ["", *"abcdef"],
            "lease": [self._old_lease, *self._leases, *self._leases, *self._leases],
            "ordering_key": ["ann", "ann", "bob"],
            "priority": [-1, 0, 5],
            "delay": [0, 0, 0, 1000],
            "keep": [0, 1000],
            "context": ["trace"],
            "counts": [True, False],
            "maxsize": [0, 4, 8],
            "attempts": [0, 1, 1, 2],
            "after": [None, *(job.position for job in self._failed)],
            "limit": [1, 2],
            "timeout": [0],
        }

    def _is_full(self):
        return 0 < self._maxsize <= self.size()

    def _is_ready(self, job):
        ahead = self._queue[: self._queue.index(job)]
        return job.state == "waiting" and job.ordering_key not in {it.ordering_key for it in ahead} - {None}

    def _end(self, job, state):
        job.state, job.ended_at = state, Chosen(datetime.datetime) if self._has_records else None

    def _retire(self, job):
        self._queue.remove(job)
        if not job.keep:
            del self._known[job.id]

    def _end_lease(self, lease):
        """Return its job, unless the lease was over or the job is cancelled."""
        self._old_lease, job = lease, self._leases.pop(lease, None)
        if job and job.state == "cancelled":
            self._retire(job)
            return None
        return job

    def put(self, item, priority=0, delay=0):
        self._known[self.submit(item, priority=priority, delay=delay, keep=0)].is_submitted = False

    def submit(self, item, *, id=None, ordering_key=None, priority=0, delay=0, keep=600, context=""):
        if id == "":
            raise ValueError
        if id in self._known:
            return id
        if self._is_full():
            raise OverflowError
        id, state = id or Chosen(str), "delayed" if delay else "waiting"
        self._known[id] = Record(item, priority, state, id, next(self._numbers), ordering_key, keep, Chosen(int))
        self._queue.append(self._known[id])
        return id

    def take(self, lease):
        job = min(filter(self._is_ready, self._queue), key=lambda it: (-it.priority, it.number), default=None)
        if job is None:
            return None
        job.state, job.attempts = "running", job.attempts + 1
        self._leases[number := Chosen(int)] = job
        return Job(job.item, number)

    def get(self, *, lease, timeout):
        if not (job := self.take(lease)):
            raise aioraft.ReadTimeoutError
        return job

    def wait_for_room(self, *, timeout):
        if self._is_full():
            raise aioraft.ReadTimeoutError

    def renew(self, lease, seconds):
        return lease in self._leases

    def done(self, lease):
        if not (job := self._end_lease(lease)):
            return False
        self._end(job, "done")
        self._retire(job)
        return True

    def give_back(self, lease, delay=0, *, counts=True):
        if not (job := self._end_lease(lease)):
            return False
        job.state = "delayed" if delay else "waiting"
        if not counts:
            job.attempts -= 1
            return True
        job.error = Chosen(str) if self._has_records else None
        if 0 < self._attempts <= job.attempts:
            self._end(job, "failed")
            self._queue.remove(job)
            self._failed.append(job)
        return True

    def cancel(self, id):
        if not (job := self._known.get(id)) or job.ended_at:
            return False
        if job.state != "running":  # a running one keeps its place until its lease ends
            self._retire(job)
        self._end(job, "cancelled")
        return True

    def retry(self, id):
        if (job := self._known.get(id)) not in self._failed:
            return False
        job.state, job.attempts, job.error, job.ended_at = "waiting", 0, None, None
        self._failed.remove(job)
        self._queue.append(job)
        return True

    def delete(self, id):
        if not (job := self._known.get(id)) or job in self._queue:
            return False
        self._failed = [it for it in self._failed if it is not job]
        del self._known[id]
        return True

    def retry_failed(self):
        return sum(self.retry(job.id) for job in list(self._failed))

    def pop_failed(self):
        items = self.failed()
        for job in self._failed:
            self.delete(job.id)
        return items

    def set_limits(self, *, maxsize=None, attempts=None):
        self._maxsize = self._maxsize if maxsize is None else maxsize
        self._attempts = self._attempts if attempts is None else attempts

    def clear(self):
        self._known, self._leases, self._queue, self._failed = {}, {}, [], []

    def status(self, id):
        if not (job := self._known.get(id)):
            return None
        return JobStatus(id, job.state, self._attempts_of(job), job.error, job.ended_at)

    def result(self, id, *, timeout):
        if (job := self._known.get(id)) and job.is_submitted and not job.ended_at:
            raise aioraft.ReadTimeoutError
        if not job or job.state != "done":
            raise aioraft.JobError("no result")
        return None

    def _attempts_of(self, job):
        return job.attempts if self._has_records or job.state != "failed" else max(self._attempts, 1)

    def attempts(self, lease):
        if lease not in self._leases:
            return 0
        return self._leases[lease].attempts

    def counts(self):
        count = [job.state for job in self._queue].count
        return JobCounts(count("waiting"), len(self._leases), count("delayed"), len(self._failed), Chosen(float))

    def failed(self):
        return [job.item for job in self._failed]

    def failed_jobs(self, after=None, limit=100):
        jobs = sorted(self._failed, key=lambda job: job.number)
        if after is not None:
            del jobs[: [job.position for job in jobs].index(after) + 1]
        return [
            FailedJob(it.id, it.item, self._attempts_of(it), it.error, it.ended_at, it.position) for it in jobs[:limit]
        ]

    def size(self):
        return len(self._queue)

    def rewrite(self):
        return 0
