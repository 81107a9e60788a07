"""`AnswerWatch` iterates over the results of one query of a state machine: the current one, then each change."""

from __future__ import annotations

import functools
from collections.abc import AsyncIterator
from typing import Any, TypeVar

from .._errors import NodeClosedError, UnreadableValueError
from .._runtime._failure_backoff import methods_with_failure_backoff
from .._state_machine import check_version
from .._wire._in_process_result_copy import restore_result
from .._wire._outcomes import CopiedResult, DeclinedError, decode, is_result, unwrap_result
from .._wire._watched_result import Answer
from ._cluster_tracker import ClusterTracker
from ._commits import read_index
from ._log import Log
from ._route import Route
from ._typed_results import result_reader

T = TypeVar("T")


@methods_with_failure_backoff
class AnswerWatch(AsyncIterator[T]):
    """Made by `Calls.watch`. A class, because a cancelled wait would end a generator."""

    def __init__(self, log: Log, question: bytes, result: object, needs: int | None) -> None:
        """Raises `ConfigError` if `result` is not a type, or `needs` is not a version."""
        self._log = log
        self._question = question
        self._read_typed = None if result is None else result_reader(result, is_applied=False)
        self._needs = None if needs is None else check_version("needs", needs)
        self._seen = b""
        """The digest of the last answer."""
        self._seen_index: int | None = None
        """No later answer may come from a state before this index, whichever replica gives it."""
        self._cluster = ClusterTracker()

    async def __anext__(self) -> T:
        """Return the next result that differs from the last. The first reflects all that was committed before it."""
        try:
            if self._seen_index is None:
                if self._needs is not None:  # before the read, so that its index includes the upgrade
                    await self._log.wait(functools.partial(self._log.wait_for_version, self._needs, None))
                self._seen_index = await read_index(self._log, None)
            answer = await self._log.wait(lambda: self._log.on_route(self._next_answer))
        except NodeClosedError:
            raise StopAsyncIteration from None
        self._seen_index = answer.applied_index
        # An exception of `query` does not count as seen, so the next step asks again.
        if is_result(answer.outcome):
            self._seen = answer.digest  # first, so that the iteration can go on after an answer that does not fit
        result: T = self._decode(answer)
        return result

    async def _next_answer(self, route: Route) -> Answer:
        """Wait on one route for a changed answer. Without `result=`, a pickle preserves the result's classes."""
        wants_pickle = self._read_typed is None
        while True:
            if self._cluster.follow(route.started_driver()):
                self._seen_index = 0
            # `contextlib.suppress` would replace an exception group of the query with a plain one.
            try:
                return await route.next_answer(
                    self._question, self._seen, self._seen_index or 0, wants_pickle=wants_pickle
                )
            except DeclinedError:  # the client has moved to its cluster's successor
                continue

    def _decode(self, answer: Answer) -> Any:
        """Return a copy of the result for this watcher alone, or raise the exception that `query` has raised."""
        # The outcome is an encoded result or exception. `restore_result` raises the latter, and otherwise prefers the
        # pickle, if there is one, to builtin types.
        if self._read_typed is None or not is_result(answer.outcome):
            return restore_result(answer.pickled, answer.outcome)
        try:
            # The result is already encoded, so the wrapper lets the reader skip that step.
            return self._read_typed(CopiedResult(None, unwrap_result(answer.outcome)))
        except UnreadableValueError as error:
            error.values = {None: decode(answer.outcome)}  # only now, because it would double the cost of each answer
            raise
