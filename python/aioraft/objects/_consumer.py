"""`Consumer`: the loop of `Queue.consume`."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
from collections.abc import Awaitable, Callable
from typing import Any, Final

from .._background._loops import LoopTask, is_passing, retry_delay_s
from .._background._skipped_time import followers
from .._background._supervisor import Handler, HandlerError
from .._errors import ConfigError, RaftError, UnreadableValueError, safe_repr
from .._log._claims import check_seconds
from .._runtime import runtime
from .._runtime._pacing import Body

__all__ = ["Consumer"]

_CONCURRENCY_MAX: Final = 10_000
_RETRY_MAX_S: Final = 600.0
_LEASES_UNTIL_HANG: Final = 10

_LEASE_SHARE: Final = 0.9
"""The part of a lease that this process counts on. The rest is for the drift of clocks, and for the cancellation."""

_log: Final = logging.getLogger("aioraft.tasks")


class Consumer:
    """Its calls have no deadline. A `take` that was given up in an outage could be applied later, and use up an attempt
    at an item that no handler has seen.
    """

    def __init__(
        self,
        queue: Any,  # a `Queue`, whose module imports this one
        handler: Callable[[Any], Awaitable[object]],
        concurrency: int,
        lease: float,
        retry_after: float,
        time_limit: float | None,
    ) -> None:
        if type(concurrency) is not int or not 1 <= concurrency <= _CONCURRENCY_MAX:
            raise ConfigError(
                f"concurrency = {safe_repr(concurrency)}: it must be a whole number from 1 to {_CONCURRENCY_MAX}"
            )
        self.lease_s = check_seconds("lease", lease, least=0.1, most=1e6)
        self._renewal_s = self.lease_s / 3
        self._retry_s = check_seconds("retry_after", retry_after, least=0.001, most=1e6)
        if queue._home.open_log is None:
            raise queue._home.refusal("Queue.consume")
        self.log = queue._home.log.id
        self.loop = asyncio.get_running_loop()
        self.queue = queue
        self.concurrency = concurrency
        self._handler = Handler(handler, "the item", time_limit, _LEASES_UNTIL_HANG * self.lease_s)
        self._unreadable: set[str] = set()
        self.taken = 0
        self.leases: dict[int, bool] = {}
        """The leases of the jobs under way, and whether their handlers still run."""

    async def run(self) -> None:
        followers[self] = None
        try:
            await self.log.home.run(f"the queue {self.queue._name!r}", self.log.group, self._step, self.concurrency)
        finally:
            del followers[self]

    async def _step(self, worker: LoopTask) -> None:
        try:
            job, asked_at = await self.queue._get(self.lease_s, None, None)
            self.taken += 1
            self.leases[job.lease] = False
            try:
                with worker.working():
                    await self._conclude(worker, job, await self._handle(worker, job, asked_at))
            finally:
                del self.leases[job.lease]
        except UnreadableValueError as error:  # without a pause, which would starve the readable items
            if error.field not in self._unreadable:
                self._unreadable.add(error.field)
                fields = {"aioraft": {"task": worker.what}}
                _log.warning("%s leaves items to another build: %s", worker.what, error, extra=fields)
        except (asyncio.CancelledError, HandlerError):
            if returning := self.queue._home.unfinished:  # the client may be closed at once after this loop
                await asyncio.wait(returning, timeout=self.log.home.close_timeout / 10)
            raise

    async def _conclude(self, worker: LoopTask, job: Any, has_succeeded: bool) -> None:
        if has_succeeded:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self.log.home.close_timeout if worker.is_cancelled else None):
                    await self._finish(job.lease)
        elif attempt := await self.queue.attempts(job.lease, timeout=None):
            delay_s = retry_delay_s(attempt, self._retry_s, max(self._retry_s, _RETRY_MAX_S))
            await self.queue.give_back(job.lease, delay_s, timeout=None)

    async def _handle(self, worker: LoopTask, job: Any, asked_at: float) -> bool:
        """Run the handler while the lease lasts; return whether it has succeeded."""
        body = Body("a job")
        renewing: asyncio.Task[None] | None = None
        try:
            while runtime.steady() > asked_at + 2 * self._renewal_s:  # the lease may have begun that long ago
                asked_at = runtime.steady()
                if not await self.queue.renew(job.lease, self.lease_s, timeout=None):
                    return False
            renewing = asyncio.create_task(self._renew(worker.what, job.lease, asked_at, body))
            self.leases[job.lease] = True
            has_succeeded = await worker.call(self._handler, job.item, lambda: body.is_cancelled)
        except (asyncio.CancelledError, HandlerError) as error:
            if body.leave(type(error)):
                return False
            taken: asyncio.Future[Any] = self.loop.create_future()
            taken.set_result(job)
            self.queue._return_later(taken)
            raise
        finally:
            self.leases[job.lease] = False
            if renewing is not None:
                renewing.cancel()
        body.leave(None)
        return has_succeeded

    async def _renew(self, what: str, lease: int, asked_at: float, body: Body) -> None:
        """Cancel the handler before another process can get its job, by this process's own clock (rule L1). Renewals
        go on after that: the lease may have outlasted an outage, and a thread cannot be cancelled.
        """

        def lose() -> None:
            if not body.is_cancelled:
                fields = {"aioraft": {"task": what}}
                _log.warning("the lease of a job of %s has ended: its handler is cancelled", what, extra=fields)
                body.cancel("the lease of this job has ended")

        is_valid, renewed_at = True, asked_at
        while is_valid:
            ending = self.loop.call_later(renewed_at + _LEASE_SHARE * self.lease_s - runtime.steady(), lose)
            try:
                await asyncio.sleep(asked_at + self._renewal_s - runtime.steady())
                asked_at = runtime.steady()
                is_valid, renewed_at = await self.queue.renew(lease, self.lease_s, timeout=None), asked_at
            except RaftError as error:
                is_valid = is_passing(error)
            finally:
                ending.cancel()
        lose()

    async def _finish(self, lease: int) -> None:
        """Repeat `done` until it has an answer, so that the job does not run again."""
        for failures in itertools.count(1):
            try:
                await self.queue.done(lease, timeout=None)
            except RaftError as error:
                if not is_passing(error):
                    raise
                await asyncio.sleep(retry_delay_s(failures))
            else:
                return
