"""`Consumer`: the loop of `Queue.consume`."""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Awaitable, Callable
from typing import Any, Final

from .._errors import ConfigError, RaftError, safe_repr
from .._loops import Worker, check_handler, is_passing, retry_delay_s
from .._pacing import Body
from .._skipped_time import followers
from ..coordination._holders import check_seconds

__all__ = ["Consumer"]

_CONCURRENCY_MAX: Final = 10_000
_RETRY_MAX_S: Final = 600.0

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
    ) -> None:
        check_handler(handler, "the item")
        if type(concurrency) is not int or not 1 <= concurrency <= _CONCURRENCY_MAX:
            raise ConfigError(
                f"concurrency = {safe_repr(concurrency)}: it must be a whole number from 1 to {_CONCURRENCY_MAX}"
            )
        self.lease_s = check_seconds("lease", lease, least=0.1, most=1e6)
        self._renewal_s = self.lease_s / 3
        self._retry_s = check_seconds("retry_after", retry_after, least=0.001, most=1e6)
        if queue._home.open_caller is None or queue._home.log is None:
            raise queue._home.refusal("Queue.consume")
        self.log = queue._home.log
        self.loop = asyncio.get_running_loop()
        self.queue = queue
        self.concurrency = concurrency
        self._handler = handler
        self.taken = 0
        self.leases: dict[int, bool] = {}
        """The leases of the jobs under way, and whether their handlers still run."""

    async def run(self) -> None:
        followers[self] = None
        try:
            await self.log.home.run(f"the queue {self.queue._name!r}", self.log.group, self._step, self.concurrency)
        finally:
            del followers[self]

    async def _step(self, worker: Worker) -> None:
        job = await self.queue._get(self.lease_s, None, None)
        self.taken += 1
        with worker.working():
            try:
                if await self._handle(worker, job):
                    await self._finish(job.lease)
                elif attempt := await self.queue.attempts(job.lease, timeout=None):
                    delay_s = retry_delay_s(attempt, self._retry_s, max(self._retry_s, _RETRY_MAX_S))
                    await self.queue.give_back(job.lease, delay_s, timeout=None)
            finally:
                del self.leases[job.lease]

    async def _handle(self, worker: Worker, job: Any) -> bool:
        """Run the handler while the lease lasts; return whether it has succeeded."""
        body = Body("a job")
        renewing = asyncio.create_task(self._renew(worker.what, job.lease, body))
        self.leases[job.lease] = True
        try:
            has_succeeded = await worker.call(self._handler, job.item)
        except asyncio.CancelledError:
            if body.leave(asyncio.CancelledError):
                return False
            taken: asyncio.Future[Any] = self.loop.create_future()
            taken.set_result(job)
            self.queue._return_later(taken)
            raise
        finally:
            self.leases[job.lease] = False
            renewing.cancel()
        body.leave(None)
        return has_succeeded

    async def _renew(self, what: str, lease: int, body: Body) -> None:
        is_valid = True
        while is_valid:
            await asyncio.sleep(self._renewal_s)
            try:
                is_valid = await self.queue.renew(lease, self.lease_s, timeout=None)
            except RaftError as error:
                is_valid = is_passing(error)
        _log.warning(
            "the lease of a job of %s has ended: its handler is cancelled", what, extra={"aioraft": {"task": what}}
        )
        body.cancel("the lease of this job has ended")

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
