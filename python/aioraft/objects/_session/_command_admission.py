"""`Negotiation` polls a host until it *admits* a command: its arguments are valid, every serving member knows its
version, and the voters have memory for it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import TypeAlias

from ..._binding._codec._values import builtin, decoder_of
from ..._binding._compat.previous_release import from_node
from ..._binding._errors import ConfigError, NotCommittedError, ReadTimeoutError
from ..._binding._log._route import before_sending, not_sent_error
from ..._binding._runtime._deadline import Deadline
from ..._binding._runtime._futures import ignore_failure
from ..._binding._wire._entries import OBJECT
from ..._binding._wire._status import NO_LEADER
from ..._core import DriverHandle
from .._classes._bound_command import Method
from .._evolution._custom_classes._argument_losses import describe_unknown_version, why_call_must_wait
from .._evolution._custom_classes._types import EncodedTypes
from .._log._backend import CHECK_AGAIN_S
from .._log._shared_polling import SharedPolling, Turn
from .._wire._queries import (
    AdmitCall,
    AdmitEntries,
    Admitted,
    ListBuilds,
    ReportWait,
    TryCall,
    TryEntries,
    encode_object_query,
)
from .._wire._type_ids import ByFingerprint
from ._polling import QUERY_BYTES_MAX, AdmissionBatcher, Poll

_Builds: TypeAlias = dict[Method, list[tuple[EncodedTypes, list[int]]]]


class Negotiation:
    """The admission checks of one session, and the polling of its commands that have to wait."""

    def __init__(self, driver: DriverHandle) -> None:
        self._driver = driver
        self._admission = AdmissionBatcher(driver, AdmitEntries)
        self._trial = AdmissionBatcher(driver, TryEntries)
        self._memory_polling = SharedPolling(ends_for_all=False)
        self._value_polling = SharedPolling()
        self._version_polling = SharedPolling()
        self._time = asyncio.get_running_loop().time
        self._next_reports: dict[Method, float] = {}

    async def choose(self, calls: dict[Method, bytes], deadline: Deadline, *, is_trial: bool) -> Method:
        """Return the version that the host admits. `calls` maps each to its encoded arguments, newest first."""
        newest, batcher = next(iter(calls)), self._trial if is_trial else self._admission
        data = newest.head + calls[newest]
        if await batcher.admits(data, deadline.seconds()):
            return newest
        await self.wait_until_held(calls.items(), deadline)
        kind = TryCall if is_trial and isinstance(newest.type_id, ByFingerprint) else AdmitCall
        with Turn() as turn:
            return await self._wait_for_admission(kind, calls, deadline, turn)

    async def wait_until_held(self, calls: Iterable[tuple[Method, bytes]], deadline: Deadline) -> None:
        """Wait until every serving member can hold the arguments of these calls (rule E5). Raises TypeError if all of
        them would drop a field. The node cannot check that: it does not know the defaults of this client's types.
        """
        known: _Builds = {}
        for method, arguments in calls:
            await self._wait_until_held(method, arguments, known, deadline)

    async def _wait_until_held(self, method: Method, arguments: bytes, known: _Builds, deadline: Deadline) -> None:
        poll = Poll(self._driver, CHECK_AGAIN_S)
        reason = None
        with before_sending(method.signature.what, lambda: reason), Turn() as turn:
            while method not in known or (reason := why_call_must_wait(method, arguments, known[method])) is not None:
                try:
                    if reason is not None:
                        self._report_wait(method, reason)
                        builds = [(types, *nodes) for types, nodes in known[method]]
                        async with asyncio.timeout(deadline.seconds()):
                            await turn.take(self._value_polling, seen=(method, *builds))
                    _, answer = await poll.next(encode_object_query(ListBuilds(method.head)), deadline)
                except ConfigError:  # the host lacks this object or command, which it will report at the admission
                    known[method] = []
                    break
                known[method] = builtin(answer)

    def _report_wait(self, method: Method, reason: str) -> None:
        """Let the host show the wait to operators. Its answer does not matter."""
        if self._time() >= self._next_reports.get(method, 0.0):
            self._next_reports[method] = self._time() + CHECK_AGAIN_S
            report = self._driver.query(
                encode_object_query(ReportWait(method.head, reason)), OBJECT, True, CHECK_AGAIN_S
            )
            ignore_failure(report)

    async def _wait_for_admission(
        self, kind: type[AdmitCall | TryCall], calls: dict[Method, bytes], deadline: Deadline, turn: Turn
    ) -> Method:
        """Wait until every voter knows one of these versions of a command, and return that version. `calls` maps each
        version to its encoded arguments, newest first.
        """
        newest = next(iter(calls))
        by_version = {method.version: method for method in calls}
        candidates = [(method.version, arguments) for method, arguments in calls.items()]
        parts = [candidates] if sum(map(len, calls.values())) <= QUERY_BYTES_MAX else [[call] for call in candidates]
        # Poll on a timer, too, because the answer can change without a new log entry. In a group of `Node.groups`, a
        # voter that has never reported which commands it knows stops counting once it is disconnected.
        polls = [
            (Poll(self._driver, CHECK_AGAIN_S), encode_object_query(kind(newest.target._name, newest.command, part)))
            for part in parts
        ]
        lacking: list[int] | None = None  # until the first answer
        while True:
            refused: list[ConfigError] = []
            missing: list[list[int]] = []
            for poll, request in polls:
                try:
                    if lacking is not None:
                        async with asyncio.timeout(deadline.seconds()):
                            if lacking:
                                await turn.take(self._version_polling, seen=(tuple(calls), tuple(lacking)))
                            else:
                                await turn.take(self._memory_polling)
                    _, encoded = await poll.next(request, deadline)
                except ConfigError as error:  # the nodes may know an earlier version
                    refused.append(error)
                    continue
                except NotCommittedError as error:
                    raise from_node(error) from None
                except TimeoutError as error:
                    # In a busy cluster the request is repeated all the time, so one is often in flight at the deadline.
                    if isinstance(error, ReadTimeoutError) and not lacking:
                        raise
                    raise not_sent_error(newest.signature.what, self._explain_wait(newest.version, lacking)) from error
                version, nodes = decoder_of(Admitted)(encoded)
                if version:
                    return by_version[version]
                missing.append(nodes)
            if not missing:
                raise refused[0]
            lacking = missing[0]

    def _explain_wait(self, version: int, lacking: list[int] | None) -> str:
        """Return why the host has not admitted a command, for the error at its timeout."""
        if self._driver.leadership[2] is None:
            return NO_LEADER
        return (
            describe_unknown_version(version, lacking)
            if lacking
            else "the node that this client uses was still starting, or earlier commands took its memory: try again"
        )
