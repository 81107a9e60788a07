"""`wait_for_result`: what `Queue.result` does."""

from __future__ import annotations

import asyncio
from typing import Any

from .._codec._results import result_decoder
from .._errors import JobError, ReadTimeoutError, safe_repr
from .._wire._transactions import RESULT_BYTES_MAX
from ._jobs import JobStatus
from ._query_watch import wait_until

__all__ = ["wait_for_result"]


async def wait_for_result(queue: Any, id: str, kind: Any, seconds: float | None) -> Any:
    read, what = result_decoder(kind), f"the job {safe_repr(id)} of {queue._name!r}"
    limit, ending = asyncio.timeout(seconds or None), None
    try:
        async with limit:
            ending = await (queue._ending_of_job(id) if seconds == 0 else _wait_for_ending(queue, id))
    except TimeoutError:
        if not limit.expired():
            raise
    if ending is None:
        raise ReadTimeoutError(f"{what} has not ended within {seconds:.3g} s, as far as is known here; it goes on")
    status, result = ending
    if result is None:
        raise JobError(f"{what} {_why_no_result(status)}", status and status.state)
    try:
        return read(result)
    except ValueError as error:
        raise TypeError(f"the result of {what} has another type: {error}") from None


async def _wait_for_ending(queue: Any, id: str) -> Any:
    """A wait reads a copy that may lag, and lack the job or its retry. So the leader confirms that it has no result."""
    while (ending := await queue._ending_of_job(id, timeout=None)) is None:
        if (ending := await wait_until(queue._ending_of_job, id))[1] is not None:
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
