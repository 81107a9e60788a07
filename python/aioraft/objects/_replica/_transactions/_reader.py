"""`Reader`: answers the reads of transactions, on a node's replica of the objects."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Sequence
from itertools import repeat
from typing import Any, Final

from ...._binding._codec._values import encoder
from ...._binding._errors import ConfigError
from ...._binding._memory import UNCHECKED_BYTES, check_read
from ...._binding._wire._entries import epoch_of
from ...._core import Entry
from ..._classes._memory_estimate import check_decodable
from ..._classes._replicated import Replicated
from ..._classes._signature import Signature
from ..._collections._dict import Dict
from ..._evolution._registry._lookup import Lookup
from ..._ready_made_bases import ready_made_base, ready_made_methods
from ..._tables._large_results import Listing
from ..._transactions._read_scopes import Earlier, narrowed, read_of
from ..._wire._transactions import (
    AS_PARCEL,
    KEY,
    NEW_DRAFT_BYTES,
    PREFIX,
    RECEIPTS,
    WHOLE,
    Answer,
    Ask,
    Read,
    Reading,
    ReadRequest,
    draft_after,
    has_draft,
    reads_objects,
)
from ..._wire._type_ids import ByFingerprint, TypeId, parse_type_number
from .._dispatcher import Step
from .._drafts._draft import Draft, NoSuchStateError
from .._drafts._undo_log import PastState, UndoLog
from .._eviction import Eviction
from ._transaction_applier import Ledger

_COPIES: Final = 4
"""Results are copied into one answer, and that again on its way to a client."""


@dataclasses.dataclass(slots=True)
class _Call:
    """A decoded `Ask`."""

    target: Replicated
    method: str
    signature: Signature
    arguments: Sequence[Any]
    type_id: TypeId
    """How the caller names the object's types."""


class Reader:
    """Answers each `ReadRequest` from one consistent state: the present one, a past one, or a draft."""

    def __init__(
        self,
        ledger: Ledger,
        lookup: Lookup,
        undo_log: UndoLog,
        check_step: Callable[[bytes], Step],
        eviction: Eviction,
    ) -> None:
        self._ledger = ledger
        self._lookup = lookup
        self._undo_log = undo_log
        self._progress = ledger.progress
        self._registry = ledger.registry
        self._check_step = check_step
        self._eviction = eviction

    def read(self, request: ReadRequest) -> Reading | None:
        """Answer the asks of a request from a state in which the attempt's earlier reads hold too (rule X1).

        There are three candidates, in this order:

        1. The present answers, if nothing that they depend on has changed since the request's index.
        2. The present state, if no earlier read has changed. The attempt then moves to the present index.
        3. The state at the request's index, which is rebuilt from the journal. A writer can no longer commit then.

        Return None if none will do, or if the second cannot be checked because the request lacks the earlier reads.
        """
        index, earlier_reads, asks = request
        present_index = self._progress.entry.index
        if self._eviction.hides_keys() and _is_first_read_of_objects(request):
            return None  # the caller asks again, until an entry has removed the expired keys (rule E10)
        if index is None:
            index = present_index
        self._ledger.journal.on_read(index)
        try:
            if not any(map(has_draft, asks)):  # a kept draft belongs to the state at the request's index
                answers = _while_they_fit(map(self._answer, asks))
                if index == present_index:
                    return Reading(index, answers)
                new_reads = [answer.read for answer in answers if answer.read is not None]
                if asks and self._ledger.is_unchanged(new_reads, index):
                    return Reading(index, answers)
                if earlier_reads is None:
                    return None
                if index < present_index and self._ledger.is_unchanged(earlier_reads, index):
                    return Reading(present_index, answers)
                if not asks:  # the caller has only wanted to move to the present
                    return None
            return Reading(index, _while_they_fit(map(self._answer_at, repeat(index), asks)))
        except NoSuchStateError:
            return None

    def was_applied(self, number: int, after: int) -> bool | None:
        """Return the verdict on a commit that this node has in its state, and that came after the entry `after`. None
        if that is forgotten.
        """
        rejected = self._ledger.rejected
        if rejected.index_of(number):
            return False
        return True if rejected.horizon <= after and epoch_of(after) == epoch_of(self._progress.entry.index) else None

    def _answer_at(self, index: int, ask: Ask) -> Answer:
        """Answer from the state after the entry `index`. Raises `NoSuchStateError` if that cannot be rebuilt."""
        target = self._registry.targets.get(ask.name)
        is_ready_made = ask.query is None or ask.query in ready_made_methods(target.__class__)
        if target is not None and is_ready_made and (past_state := self._undo_log.at(index, target)) is not None:
            return self._answer(ask, past_state)
        if has_draft(ask):
            raise _no_draft_error()
        # Without an earlier state of this object, the present one will do only if the answer has not changed.
        answer = self._answer(ask)
        if answer.read is not None and not self._ledger.is_unchanged([answer.read], index):
            raise NoSuchStateError
        return answer

    def _answer(self, ask: Ask, past_state: PastState | None = None) -> Answer:
        """Answer from the present state, or from `past_state`, an earlier state of the asked object."""
        if ask.name == RECEIPTS:
            return self._look_up_key(ask)
        call = self._decode(ask)
        if past_state is None and ask.query is not None and not ask.earlier:  # the common case needs no draft
            return self._run(call, call.target, None, ())
        if past_state is not None and has_draft(ask):
            return self._run_on_kept_draft(call, ask, past_state)
        with self._ledger.draft(call.target).at(self._next_entry(call.target), past_state) as draft:
            return self._run(call, draft, Earlier(), ask.earlier)

    def _look_up_key(self, ask: Ask) -> Answer:
        """Answer with the `Receipt` of an idempotency key, or with None if the key is unused.

        If another call has used the key, the receipt has a `KeyReusedError`.
        """
        key_digest, call_digest = ask.query, ask.data
        now = self._progress.entry.timestamp
        receipt = self._ledger.receipts.find(key_digest, now, call_digest, as_parcel=ask.type_number == AS_PARCEL)
        return Answer(Read(RECEIPTS, KEY, key_digest), encoder()(receipt), None)

    def _decode(self, ask: Ask) -> _Call:
        """Find the method that an ask names, and decode its arguments. Raises `ConfigError` and TypeError."""
        target, type_id = self._lookup.target(ask.name), parse_type_number(ask.type_number)
        self._ledger.journal.history(target)  # from now on, the changes of its keys are recorded
        if ask.query is None:
            self._lookup.check_type_id(ask.name, type_id)
            method, arguments = self._check_step(ask.data)
            return _Call(target, method.command, method.signature, arguments, type_id)
        _, signature = self._lookup.query(ask.name, ask.query, type_id)
        signature = signature.unfiltered or signature  # a state must not change with this node's clock
        check_decodable(ask.data, signature.what, signature.surplus)
        return _Call(target, ask.query, signature, signature.read_arguments(ask.data), type_id)

    def _run(self, call: _Call, state: Any, earlier: Earlier | None, new_steps: Sequence[bytes]) -> Answer:
        """Run the transaction's `new_steps` on `state`, and then the call. `earlier` is None for the object itself.

        An exception is an answer too, with a read: it tells the transaction something about the state.
        """
        target, method, signature, arguments = call.target, call.method, call.signature, call.arguments
        if earlier is not None and (failure := self._run_steps(state, earlier, new_steps)) is not None:
            return Answer(Read(target._name, WHOLE, None), b"", failure)
        read = read_of(target, method, arguments, earlier)
        # Only replicas and callers that know the registry understand the narrower scopes.
        if (
            read is not None
            and read.scope == PREFIX
            and isinstance(call.type_id, ByFingerprint)
            and self._registry.is_in_use
        ):
            read = narrowed(read, state, method, arguments, earlier)
        try:
            if type(result := signature.function(state, *arguments)) is Listing:
                return Answer(read, result.written_by(signature.write).encoded(copies=_COPIES), None)
            return Answer(read, signature.write(result), None)
        except Exception as error:
            return Answer(read, b"", error)

    def _run_steps(self, draft: Any, earlier: Earlier, steps: Sequence[bytes]) -> Exception | None:
        """Run steps on a draft, and note them in `earlier`. Return the exception of the first that raises."""
        for method, arguments in map(self._check_step, steps):
            earlier.add(method.command, arguments)
            try:
                method.signature.function(draft, *arguments)
            except Exception as error:
                return error
        return None

    def _run_on_kept_draft(self, call: _Call, ask: Ask, past_state: PastState) -> Answer:
        """Continue the draft that the ask names, and keep it under its next name unless the call has failed."""
        name, *new_steps = ask.earlier
        draft, earlier = self._take_draft(past_state, name)
        answer = self._run(call, draft, earlier, new_steps)
        if answer.error is None:
            if ask.query is None:  # the command itself has run on the draft too
                earlier.add(call.method, call.arguments)
                new_steps.append(ask.data)
            past_state.drafts[draft_after(name, new_steps)] = draft, earlier
        return answer

    def _take_draft(self, past_state: PastState, name: bytes) -> tuple[Any, Earlier]:
        """Remove the kept draft of this name and return it, or begin one. Raises `ConfigError` if it is gone."""
        if len(name) == NEW_DRAFT_BYTES:
            self._undo_log.evict_draft_if_full()
            return Draft(past_state.target).at(self._next_entry(past_state.target), past_state).begin(), Earlier()
        if name not in past_state.drafts:
            raise _no_draft_error()
        found: tuple[Any, Earlier] = past_state.drafts.pop(name)
        return found

    def _next_entry(self, target: Replicated) -> Entry:
        """Return a stand-in for the entry in which a transaction's steps will run on this object."""
        entry = self._progress.entry
        # In a quiet log the last entry may be old. `Dict.ttl` counts the time since, so a draft has to as well.
        idle_ns = round(self._eviction.idle_s() * 1e9) if ready_made_base(target.__class__) is Dict else 0
        return Entry(entry.index + 1, entry.term, b"", timestamp_ns=entry.timestamp_ns + idle_ns)


def _is_first_read_of_objects(request: ReadRequest) -> bool:
    """Whether an attempt asks about an object, and has so far read at most whether its idempotency key is used."""
    earlier_reads = request.earlier_reads
    return earlier_reads is not None and not reads_objects(earlier_reads) and reads_objects(request.asks)


def _while_they_fit(answers: Iterable[Answer]) -> list[Answer]:
    """Collect answers as they are computed. Raises `MemoryLimitError` once there is no memory to send them all.

    Many short answers count as a long one, because a transaction asks for each key of a `get_many` alone (rule B2).
    """
    found: list[Answer] = []
    size_bytes = checked_bytes = 0
    for answer in answers:
        if (size_bytes := size_bytes + len(answer.result)) > checked_bytes + UNCHECKED_BYTES:
            check_read((_COPIES - 1) * size_bytes, is_long=bool(found))
            checked_bytes = size_bytes
        found.append(answer)
    return found


def _no_draft_error() -> ConfigError:
    """Return the refusal of a draft that is not kept here. Earlier releases refuse any draft with this class too."""
    return ConfigError("this node does not have the transaction's draft: send all its steps")
