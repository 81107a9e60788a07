"""`Reader`: answers the reads of transactions, on a node's copy of the objects."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Any

from .._codec._values import encoder
from .._core import Entry
from .._transactions._scopes import read_of
from .._wire._entries import epoch_of
from .._wire._transactions import KEY, RECEIPTS, WHOLE, Answer, Ask, Read, Reading
from ..objects._growth import check_decodable
from ._lookup import Lookup

if TYPE_CHECKING:
    from ..objects._signature import Signature
    from ._ledger import Ledger, Step

__all__ = ["Reader"]


class Reader:
    def __init__(self, ledger: Ledger, lookup: Lookup, check_step: Callable[[bytes], Step]) -> None:
        self._ledger, self._lookup = ledger, lookup
        self._host = ledger.host
        self._check_step = check_step

    def read(self, index: int | None, reads: Collection[Read] | None, asks: Sequence[Ask]) -> Reading:
        """Answer `asks` from the same state that the earlier `reads` have shown, which is that after the entry `index`.

        Only the present state exists. It will do if either what is asked or what was read has not changed since. The
        caller may leave out `reads` at first, if they are many.
        """
        now, answers = self._host.entry.index, [self._answer(ask) for ask in asks]
        if index is None or index == now:
            return now, answers
        first_changed = self._ledger.first_changed
        if asks and first_changed([read for read, _, _ in answers if read is not None], index) is None:
            return index, answers
        return (now, answers) if reads is not None and index < now and first_changed(reads, index) is None else None

    def was_applied(self, number: int, after: int) -> bool | None:
        """Return the verdict on a commit that this node has in its state, and that came after the entry `after`. None
        if that is forgotten.
        """
        rejected = self._ledger.rejected
        if rejected.index_of(number):
            return False
        return True if rejected.horizon <= after and epoch_of(after) == epoch_of(self._host.entry.index) else None

    def _answer(self, ask: Ask) -> Answer:
        name, generation, query, data, earlier = ask
        entry = self._host.entry
        if name == RECEIPTS:
            return (RECEIPTS, KEY, query), encoder()(self._ledger.receipts.find(query, entry.timestamp, data)), None
        target = self._lookup.target(name)
        self._ledger.history(target)
        if query is None:
            self._lookup.check_generation(name, generation)
            method, arguments = self._check_step(data)
            called, signature = method.command, method.signature
        else:
            called, (_, signature) = query, self._lookup.query(name, query, generation)
            check_decodable(data, signature.what, signature.surplus)
            arguments = signature.read_arguments(data)
            if not earlier:
                return _run(signature, target, arguments, read_of(target, called, arguments, ()))
        steps = [self._check_step(step) for step in earlier]
        read = read_of(target, called, arguments, [(method.command, args) for method, args in steps])
        following = Entry(entry.index + 1, entry.term, b"", timestamp_ns=entry.timestamp_ns)
        with self._ledger.draft(target).at(following) as draft:
            try:
                for method, args in steps:
                    method.signature.function(draft, *args)
            except Exception as error:
                return (target._name, WHOLE, None), b"", error
            return _run(signature, draft, arguments, read)


def _run(signature: Signature, target: object, arguments: Sequence[Any], read: Read | None) -> Answer:
    """An exception is a result too: it tells the transaction something about the state."""
    try:
        return read, signature.write(signature.function(target, *arguments)), None
    except Exception as error:
        return read, b"", error
