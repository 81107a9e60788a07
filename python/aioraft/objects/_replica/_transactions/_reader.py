"""`Reader`: answers the reads of transactions, on a node's copy of the objects."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import repeat
from typing import Any, Final, TypeAlias

from ...._binding._codec._values import encoder
from ...._binding._errors import ConfigError
from ...._binding._memory import UNCHECKED_BYTES, check_read
from ...._binding._wire._entries import epoch_of
from ...._core import Entry
from ..._classes._growth import check_decodable
from ..._classes._replicated import Replicated
from ..._classes._signature import Signature
from ..._collections._dict import Dict
from ..._evolution._registry._lookup import Lookup
from ..._ready_made_bases import ready_made_base, ready_made_methods
from ..._tables._listing import Listing
from ..._transactions._scopes import Earlier, narrowed, read_of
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
    draft_after,
    has_draft,
    reads_objects,
)
from ..._wire._type_ids import ByFingerprint, TypeId, parse_type_number
from .._dispatcher import Step
from .._drafts._draft import Draft, NoSuchStateError
from .._drafts._past import Moment, Past
from .._upkeep import Upkeep
from ._ledger import Ledger

_COPIES: Final = 4
"""Results are copied into one answer, and that again on its way to a client."""

_Call: TypeAlias = tuple[Replicated, str, Signature, Sequence[Any], TypeId]
"""An object; a method, by its name and its signature; the arguments; and the caller's type id."""


class Reader:
    def __init__(
        self,
        ledger: Ledger,
        lookup: Lookup,
        past: Past,
        check_step: Callable[[bytes], Step],
        upkeep: Upkeep,
    ) -> None:
        self._ledger, self._lookup, self._past = ledger, lookup, past
        self._progress, self._registry = ledger.progress, ledger.registry
        self._check_step, self._upkeep = check_step, upkeep

    def read(self, index: int | None, reads: Collection[Read] | None, asks: Sequence[Ask]) -> Reading:
        """Answer `asks` from the same state that the earlier `reads` have shown, which is that after the entry `index`.

        The present state will do if either what is asked or what was read has not changed since. It is preferred,
        because only then can a writer commit. The caller may leave out `reads` at first, if they are many.
        """
        now, is_unchanged = self._progress.entry.index, self._ledger.is_unchanged
        if self._upkeep.hides_keys() and reads is not None and not reads_objects(reads) and reads_objects(asks):
            return None  # the caller asks again, until an entry has removed them (rule E10)
        index = now if index is None else index
        self._ledger.journal.on_read(index)
        try:
            if not any(map(has_draft, asks)):
                answers = _while_they_fit(map(self._answer, asks))
                if index == now or (asks and is_unchanged([it[0] for it in answers if it[0] is not None], index)):
                    return index, answers
                if reads is not None and index < now and is_unchanged(reads, index):
                    return now, answers
                if reads is None or not asks:
                    return None
            return index, _while_they_fit(map(self._answer_at, repeat(index), asks))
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
        target = self._registry.targets.get(ask.name)
        is_ready_made = ask.query is None or ask.query in ready_made_methods(target.__class__)
        if target is not None and is_ready_made and (moment := self._past.at(index, target)) is not None:
            return self._answer(ask, moment)
        if has_draft(ask):
            raise _no_draft_error()
        read, _, _ = answer = self._answer(ask)
        if read is not None and not self._ledger.is_unchanged([read], index):
            raise NoSuchStateError
        return answer

    def _answer(self, ask: Ask, moment: Moment | None = None) -> Answer:
        name, type_number, query, data, steps = ask
        if name == RECEIPTS:
            receipt = self._ledger.receipts.find(
                query, self._progress.entry.timestamp, data, as_parcel=type_number == AS_PARCEL
            )
            return (RECEIPTS, KEY, query), encoder()(receipt), None
        target, type_id = self._lookup.target(name), parse_type_number(type_number)
        self._ledger.journal.history(target)
        if query is None:
            self._lookup.check_type_id(name, type_id)
            method, arguments = self._check_step(data)
            called, signature = method.command, method.signature
        else:
            called, (_, signature) = query, self._lookup.query(name, query, type_id)
            signature = signature.unfiltered or signature  # a state must not change with this node's clock
            check_decodable(data, signature.what, signature.surplus)
            arguments = signature.read_arguments(data)
        call = target, called, signature, arguments, type_id
        if moment is None and query is not None and not steps:
            return self._run(call, target, None, ())
        if moment is None or not has_draft(ask):
            with self._ledger.draft(target).at(self._following(target), moment) as state:
                return self._run(call, state, Earlier(), steps)
        state, earlier = self._take_draft(moment, steps[0])
        if (answer := self._run(call, state, earlier, steps[1:]))[2] is None:
            if query is None:
                earlier.add(called, arguments)
            moment.drafts[draft_after(steps[0], steps[1:] if query else (*steps[1:], data))] = state, earlier
        return answer

    def _run(self, call: _Call, state: Any, earlier: Earlier | None, new_steps: Sequence[bytes]) -> Answer:
        """An exception is a result too: it tells the transaction something about the state."""
        target, called, signature, arguments, type_id = call
        if earlier is not None and (failure := self._run_steps(state, earlier, new_steps)) is not None:
            return (target._name, WHOLE, None), b"", failure
        read = read_of(target, called, arguments, earlier)
        if read is not None and read[1] == PREFIX and isinstance(type_id, ByFingerprint) and self._registry.is_in_use:
            read = narrowed(read, state, called, arguments, earlier)
        try:
            if type(result := signature.function(state, *arguments)) is Listing:
                return read, result.written_by(signature.write).encoded(copies=_COPIES), None
            return read, signature.write(result), None
        except Exception as error:
            return read, b"", error

    def _run_steps(self, state: Any, earlier: Earlier, steps: Sequence[bytes]) -> Exception | None:
        for method, arguments in map(self._check_step, steps):
            earlier.add(method.command, arguments)
            try:
                method.signature.function(state, *arguments)
            except Exception as error:
                return error
        return None

    def _take_draft(self, moment: Moment, name: bytes) -> tuple[Any, Earlier]:
        if len(name) == NEW_DRAFT_BYTES:
            self._past.make_room_for_draft()
            return Draft(moment.target).at(self._following(moment.target), moment).begin(), Earlier()
        if name not in moment.drafts:
            raise _no_draft_error()
        found: tuple[Any, Earlier] = moment.drafts.pop(name)
        return found

    def _following(self, target: Replicated) -> Entry:
        """Return a stand-in for the entry in which a transaction's steps will run on this object."""
        entry = self._progress.entry
        # In a quiet log the last entry may be old. `Dict.ttl` counts the time since, so a draft has to as well.
        idle_ns = round(self._upkeep.idle_s() * 1e9) if ready_made_base(target.__class__) is Dict else 0
        return Entry(entry.index + 1, entry.term, b"", timestamp_ns=entry.timestamp_ns + idle_ns)


def _while_they_fit(answers: Iterable[Answer]) -> list[Answer]:
    """A transaction asks for each key of a `get_many` alone. Raises `MemoryLimitError`."""
    found: list[Answer] = []
    size_bytes = checked_bytes = 0
    for answer in answers:
        if (size_bytes := size_bytes + len(answer[1])) > checked_bytes + UNCHECKED_BYTES:
            check_read((_COPIES - 1) * size_bytes, is_long=bool(found))
            checked_bytes = size_bytes
        found.append(answer)
    return found


def _no_draft_error() -> ConfigError:
    """Former releases answer any draft with this class too."""
    return ConfigError("this node does not have the transaction's draft: send all its steps")
