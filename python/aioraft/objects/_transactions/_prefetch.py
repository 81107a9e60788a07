"""`Prefetch`: the reads that an attempt requests before its function does, in the same request as another read.

That saves round trips, for the keys of a `get_many` and for calls that the function makes at once, as with `gather`.
And it lets a transaction succeed whose keys keep changing between its reads: its next attempt reads them all from one
state.

A prefetched answer counts as a read only once the function uses it.
"""

from __future__ import annotations

import contextlib
import dataclasses
from typing import Any, Final, NamedTuple

from .._classes._replicated import Replicated
from .._classes._signature import Signature
from .._log._backend import Call
from .._ready_made_bases import ready_made_methods
from .._wire._transactions import Answer
from ._steps import Steps

_ASK_BYTES_MAX: Final = 300
"""What an `Ask` takes in a request besides its data."""


@dataclasses.dataclass(slots=True, eq=False, repr=False)
class EncodedCall:
    """A call whose result the function reads: a query, or a command that returns something."""

    target: Replicated
    method: str
    subject: Any
    """Its first argument."""
    data: bytes
    """The arguments of a query, or the command as a step."""
    is_query: bool


class AnswerKey(NamedTuple):
    """Calls with equal keys have equal answers, as long as they are answered from the same state."""

    target_id: int
    method: str
    data: bytes
    step_count: int
    """On how many of the attempt's steps the answer depends."""


class Prefetch:
    """The calls that one attempt is expected to make, and the answers that were fetched for them in advance."""

    def __init__(self, steps: Steps, expected: list[EncodedCall]) -> None:
        self._steps = steps
        self.expected = [*expected]
        """The calls that will probably follow. The next request includes them."""
        self.answers: dict[AnswerKey, Answer] = {}
        """The answers that have come ahead of their calls. They are from the attempt's current state."""
        self.concurrent: list[Call] = []
        """The function's calls that want a result, since the last moment at which no call was in flight."""
        self._concurrent_seen = 0
        """How many of these have been added to `expected`."""

    def begin_concurrent(self) -> None:
        """The function makes a call while none is in flight."""
        self.concurrent = []
        self._concurrent_seen = 0

    def forget(self) -> None:
        """Drop all that was or would be fetched ahead, because a write outside the transaction has outdated it."""
        self.expected = []
        self.answers = {}

    def key_of(self, call: EncodedCall) -> AnswerKey:
        steps = self._steps.by_object.get(call.target._name)
        step_count = 0 if steps is None else steps.count_for(call.method, call.subject)
        return AnswerKey(id(call.target), call.method, call.data, step_count)

    def expect_concurrent(self) -> None:
        """Expect the queries among the calls that the function has begun, and that wait for their turn."""
        for call in self.concurrent[self._concurrent_seen :]:
            with contextlib.suppress(TypeError):  # wrong arguments are reported when that call has its turn
                self.expected += encode_queries(call)
        self._concurrent_seen = len(self.concurrent)

    def take_beside(self, first: EncodedCall, budget_bytes: int) -> dict[AnswerKey, EncodedCall]:
        """Remove as many expected calls as fit into a request beside `first`. Return those worth requesting."""
        taken: dict[AnswerKey, EncodedCall] = {}
        first_key = self.key_of(first)
        removed_count = 0
        for call in self.expected:
            budget_bytes -= _ASK_BYTES_MAX + len(call.data)
            if budget_bytes <= 0:
                break
            removed_count += 1
            key = self.key_of(call)
            if key != first_key and key not in self.answers and self._may_prefetch(call, key):
                taken[key] = call
        del self.expected[:removed_count]
        return taken

    def _may_prefetch(self, call: EncodedCall, key: AnswerKey) -> bool:
        """Whether a call can be requested ahead of its turn, although the attempt may have written to its object."""
        steps = self._steps.by_object.get(call.target._name)
        if steps is None:
            return True
        if steps.why_unreadable(call.method) is not None:
            return False
        # A command would become part of the replica's draft, although the function may never call it. And without kept
        # drafts, each query would carry all its steps once more.
        return key.step_count == 0 or (call.is_query and self._steps.may_keep_drafts)


def subject_of(signature: Signature, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    """Return the first argument of a call, which is the key or prefix of most methods; None if it has none."""
    return args[0] if args else kwargs.get(next(iter(signature.hints), ""))


def encode_queries(call: Call) -> list[EncodedCall]:
    """Return the queries that a call stands for: none for a command, and one for each key of a `get_many`.

    A read of several keys at once would conflict with every change of the object. Raises TypeError.
    """
    target, method, args, kwargs = call
    signature = target._schema().queries.get(method)
    if signature is None:
        return []
    data = signature.encode(args, kwargs)
    if method != "get_many" or method not in ready_made_methods(target.__class__):
        return [EncodedCall(target, method, subject_of(signature, args, kwargs), data, is_query=True)]
    keys = signature.decode(data)[0]
    return [EncodedCall(target, method, key, signature.encode(([key],), {}), is_query=True) for key in keys]
