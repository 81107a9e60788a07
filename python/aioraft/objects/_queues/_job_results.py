"""How a consumer keeps the results of jobs, and what `Queue.result` does."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias

from ..._codec._results import STAMP_BYTES, Stamped, bare, marked, result_decoder
from ..._errors import ConfigError, JobError, ReadTimeoutError, safe_repr
from ..._wire._transactions import RESULT_BYTES_MAX
from .._watching._query_watch import wait_until
from .._watching._waiting import Limit
from ._jobs import JobStatus

__all__ = ["ResultWriter", "Send", "wait_for_result"]

Send: TypeAlias = Callable[..., Awaitable[object]]
"""Calls a command with one argument, by itself or in a transaction."""


class ResultWriter:
    """That of one consumer."""

    def __init__(self, queue: Any) -> None:
        self._queue = queue
        self._stored: set[Stamped] = set()

    async def encode(self, result: object, send: Send) -> bytes | None:
        """Return None if it cannot be kept. Sends the shapes that the queue lacks."""
        try:
            data, shapes = marked(result)
        except Exception:  # a result may be any object
            return None
        room_bytes = self._queue._home.log.config.max_entry_bytes // 2
        if len(data) > (most := min(RESULT_BYTES_MAX, room_bytes)) and len(bare(data)) > most:  # stamps do not count
            return None
        unseen = sorted(shapes - self._stored)
        fits = len(data) + sum(map(len, unseen)) <= 3 * room_bytes // 2
        return data if fits and await self._store(unseen, send) else bare(data)

    async def _store(self, shapes: list[Stamped], send: Send) -> bool:
        try:
            for shape in shapes:
                is_stored = await self._queue._has_result_shape(shape[:STAMP_BYTES], stale=True, timeout=None)
                if is_stored is None:
                    return False
                if is_stored:  # only now: the transaction that sends it may fail
                    self._stored.add(shape)
                else:
                    await send(self._queue._add_result_shape, shape)
        except ConfigError:  # the host runs a former release
            return False
        return True


async def wait_for_result(queue: Any, id: str, kind: Any, seconds: float | None) -> Any:
    read, what = result_decoder(kind), f"the job {safe_repr(id)} of {queue._name!r}"
    ending = None
    async with Limit(seconds or None):
        try:
            ending = await _ending(queue._outcome_of_job, id, waits=seconds != 0)
        except ConfigError:  # the host runs a former release
            ending = await _ending(queue._ending_of_job, id, waits=seconds != 0)
    if ending is None:
        raise ReadTimeoutError(f"{what} has not ended within {seconds:.3g} s, as far as is known here; it goes on")
    status, result = ending
    if result is None:
        raise JobError(f"{what} {_why_no_result(status)}", status and status.state)
    try:
        return read(result)
    except ValueError as error:
        raise TypeError(f"the result of {what} has another type: {error}") from None


async def _ending(query: Any, id: str, *, waits: bool) -> Any:
    """A wait reads a copy that may lag, and lack the job or its retry. So the leader confirms that it has no result."""
    if not waits:
        return await query(id)
    while (ending := await query(id, timeout=None)) is None:
        if (ending := await wait_until(query, id))[1] is not None:
            break
    return ending


def _why_no_result(status: JobStatus | None) -> str:
    if status is None:
        return "is not known: use an id that submit() has returned, within its time to `keep`"
    if status.state == "failed":
        return f"was set aside after {status.attempts} attempts: see status() for its error, and retry()"
    if status.state == "cancelled":
        return "was cancelled"
    return (
        f"is done, but its result was not kept: return a value that objects can store in {RESULT_BYTES_MAX} bytes, "
        "within half of Config.max_entry_bytes and the nodes' memory limit"
    )
