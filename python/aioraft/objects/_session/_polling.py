"""`Poll` repeats a request to the host, and `AdmissionBatcher` combines the admission checks of many commands."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import math
from typing import Any, Final

from ..._binding._codec._values import encoder
from ..._binding._errors import ConfigError, RaftError, ReadTimeoutError
from ..._binding._runtime._deadline import Deadline
from ..._binding._runtime._failure_backoff import with_failure_backoff
from ..._binding._runtime._futures import failure_of
from ..._binding._wire._entries import OBJECT
from ..._binding._wire._outcomes import await_query
from ..._core import DriverHandle
from .._wire._queries import AdmitEntries, TryEntries, encode_object_query

_POLL_INTERVAL_MIN_S: Final = 0.01
"""The shortest time between two polls for the same condition, if entries are applied all the time."""

QUERY_BYTES_MAX: Final = 64 * 1024
"""The most bytes of arguments that are combined into one request, because the size of a request is limited."""


class Poll:
    """Repeats a request each time the node has applied an entry, which may have changed the answer."""

    def __init__(self, driver: DriverHandle, interval_max_s: float | None = None) -> None:
        """After `interval_max_s`, repeat the request even without a new entry. With None, always wait for one."""
        self._driver = driver
        self._interval_max_s = interval_max_s
        self._seen_index: int | None = None
        self._sent_at = 0.0

    @with_failure_backoff
    async def next(self, request: bytes, deadline: Deadline | None = None) -> tuple[int, bytes]:
        """Send an encoded request. Return the index of the last entry that the node had applied, and the encoded
        answer.

        Raises TimeoutError if the node applied no new entry in time, and `ReadTimeoutError` if no node has answered.
        """
        driver, deadline, loop = self._driver, deadline or Deadline(None), asyncio.get_running_loop()
        if self._seen_index is not None:
            async with asyncio.timeout(deadline.seconds()):
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(self._interval_max_s):
                        await driver.wait_applied(self._seen_index)
                await asyncio.sleep(self._sent_at + _POLL_INTERVAL_MIN_S - loop.time())
        self._sent_at = loop.time()
        try:
            index, encoded = await await_query(driver.query(request, OBJECT, True, deadline.seconds()))
        except ConfigError:
            self._seen_index = None  # the next request is a different one, and need not wait for an entry
            raise
        self._seen_index = index
        return index, encoded


class _Batch:
    """An unsent batch of `AdmissionBatcher`: its commands, and the futures of their callers."""

    def __init__(self, seconds: float | None) -> None:
        self.seconds = seconds
        self.entries: list[bytes] = []
        self.callers: list[asyncio.Future[bool]] = []
        self.bytes = 0

    def has_timeout(self, seconds: float | None) -> bool:
        """Whether the batch ends about when a command with these seconds left does."""
        if seconds is None or self.seconds is None:
            return seconds is self.seconds
        return math.isclose(seconds, self.seconds, rel_tol=0.01)


class AdmissionBatcher:
    """Batches the commands of one iteration of the event loop, and checks whether the client's node admits them.

    The node (`ClientQueries`) only reports whether it admits all of them. If not, each caller sends its own request, to
    learn the reason or to choose an earlier version.
    """

    def __init__(self, driver: DriverHandle, kind: type[AdmitEntries | TryEntries]) -> None:
        self._driver = driver
        self._kind = kind
        self._loop = asyncio.get_running_loop()
        self._open_batch: _Batch | None = None
        """The newest batch, until it is sent. Commands are added only to this one, so that they keep their order."""

    def admits(self, entry: bytes, seconds: float | None) -> asyncio.Future[bool]:
        """Return a future that says whether an entry with this data may be proposed. It can fail only with
        `ReadTimeoutError`, after `seconds`.
        """
        loop = asyncio.get_running_loop()
        caller: asyncio.Future[bool] = loop.create_future()
        if loop is not self._loop:  # the caller then sends its own request, which raises `WrongLoopError`
            caller.set_result(False)
            return caller
        batch = self._open_batch
        if batch is None or not batch.has_timeout(seconds) or batch.bytes + len(entry) > QUERY_BYTES_MAX:
            batch = self._open_batch = _Batch(seconds)
            loop.call_soon(self._send, batch)
        batch.entries.append(entry)
        batch.callers.append(caller)
        batch.bytes += len(entry)
        return caller

    def _send(self, batch: _Batch) -> None:
        if self._open_batch is batch:
            self._open_batch = None
        try:
            answer = self._driver.query(encode_object_query(self._kind(batch.entries)), OBJECT, True, batch.seconds)
        except RaftError as error:
            answer = self._loop.create_future()
            answer.set_exception(error)
        answer.add_done_callback(functools.partial(_resolve_callers, batch.callers))


def _resolve_callers(callers: list[asyncio.Future[bool]], answer: asyncio.Future[Any]) -> None:
    error = failure_of(answer)
    admits_all = not answer.cancelled() and error is None and answer.result()[1] == encoder()(True)
    for caller in callers:
        if caller.cancelled():
            continue
        if isinstance(error, ReadTimeoutError):
            caller.set_exception(ReadTimeoutError(str(error)))
        else:
            caller.set_result(admits_all)
