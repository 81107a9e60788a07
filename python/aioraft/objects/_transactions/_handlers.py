"""`transactional`: a handler of `Queue.consume` whose writes and the end of its job are one entry (rule J1)."""

from __future__ import annotations

import copy
import functools
import inspect
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Generic, TypeVar, TypeVarTuple, cast

from ..._binding._background._supervisor import HandlerError
from ..._binding._errors import ConfigError, NotCommittedError, describe_type
from ..._binding._hook_detection import takes_arguments
from .._queues._queue import Queue
from .._queues._running_job import HeldJob, held_job, log_of
from ._arguments import Arguments
from ._run import Run, transact
from ._transaction import Transaction

Args = TypeVarTuple("Args")
R = TypeVar("R")


def transactional(
    function: Callable[[Transaction, *Args], Awaitable[R]], /
) -> Callable[[*Args], Coroutine[Any, Any, R]]:
    """Turn a transaction function into a `Queue.consume` handler.

    ```python
    @aioraft.transactional
    async def credit(t: aioraft.Transaction, payment: Payment) -> None:
        await t.on(balances).increment(payment.account, payment.amount)


    await payments.consume(credit)
    ```

    The transaction also completes the job with the function's result. Its writes therefore happen exactly once, and
    never for a job that was cancelled. As in `Node.transact`, the function may run several times, and can use only
    objects in the queue's group. A handler may also call it as its last step, after work that a conflict should not
    repeat.

    The function may change the job's item: each retry gets a copy of the item as it was before the first run. Other
    arguments are not copied.
    """

    async def handler(*args: *Args) -> R:
        async def work_and_finish(t: Transaction) -> R:
            if not inspect.isawaitable(running := arguments.call(t)):
                raise HandlerError("aioraft.transactional takes an `async def`; see aioraft.sync.transactional")
            await finish_in(t, job, result := await running)
            return result

        job = held_job("a transactional function")
        arguments = HandlerArguments(job, function, args)
        result: R = await transact(begin_for_job(job, function, len(args)), work_and_finish, ())
        job.is_finished = True
        return result

    return handler


class HandlerArguments(Generic[R]):
    """The arguments of a transactional function. No attempt sees what an earlier one has changed in the job's item.

    The item is copied instead of decoded again, because a plain handler may have changed it on purpose before the call.
    """

    def __init__(self, job: HeldJob, function: Callable[..., R], args: tuple[Any, ...]) -> None:
        self._arguments = Arguments(function, args)
        self._item = job.item
        self._is_first_attempt = True
        self._unchanged_item: object = None
        self._copy_error: Exception | None = None
        if any(argument is job.item for argument in args):
            try:
                self._unchanged_item = copy.deepcopy(job.item)
            except Exception as error:  # it only matters after a conflict
                self._copy_error = error

    def call(self, t: object) -> R:
        """Call the function for the next attempt. Raises `ConfigError` for a retry if the item cannot be copied."""
        function, args = self._arguments.for_attempt()
        if self._is_first_attempt:
            self._is_first_attempt = False
            return function(t, *args)
        if self._copy_error is not None:
            raise ConfigError(
                f"the transaction had a conflict, and its item, {describe_type(self._item)}, cannot be copied for a "
                "retry, so this attempt of the job fails: make the item work with copy.deepcopy"
            ) from self._copy_error
        item = copy.deepcopy(self._unchanged_item)
        return function(t, *(item if argument is self._item else argument for argument in args))


def begin_for_job(job: HeldJob, function: Callable[..., Any], count: int) -> Run:
    """Return the `Run` for a job's transactional function, which gets `count` arguments. Raises `ConfigError`.

    The transaction has no deadline, so that an outage uses up no attempt.
    """
    if job.is_finished:
        raise ConfigError(
            "an earlier transactional function already completed this job: call only one, as the last step"
        )
    if not _takes(function, 1 + count):
        raise HandlerError(f"transactional({describe_type(function)}): it must take the transaction, and the item")
    if count > 1 and inspect.isfunction(function) and function.__code__.co_varnames[:1] in (("self",), ("cls",)):
        raise HandlerError("transactional cannot decorate a method: pass the bound method, transactional(self.f)")
    return Run(log_of(job.queue), function, None, None, None)


_takes = functools.lru_cache(256)(takes_arguments)


async def finish_in(t: Transaction, job: HeldJob, result: object) -> None:
    """Add the completion of a job, with its result, to a transaction."""
    if job.is_registered:  # this reads nothing, and fails the transaction if the lease is over
        await t.write(job.queue._finish_lease, job.lease, await job.encode_result(result, t.write), True)
    elif not await t.on(cast("Queue[Any]", job.queue)).done(job.lease):
        raise NotCommittedError("the lease of the job has ended; nothing was written")
