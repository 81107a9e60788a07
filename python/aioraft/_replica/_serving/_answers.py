"""`Answers` handles the read-only requests of clients about a node's objects: their *questions*.

A client has no copy of the objects, and may run another build of the application. So its node checks a command before
it proposes it: an entry that some node could not apply would stop that node. So could one for which
a node has no memory.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Any, Final

from ..._errors import MemoryLimitError, NodeClosedError
from ..._former.errors import to_client
from ..._wire._catalog import STAMP_MIN, split_version
from ..._wire._headers import command_header
from ..._wire._outcomes import of_error
from ..._wire._questions import (
    AdmitCall,
    AdmitEntries,
    AdmitRecord,
    Admitted,
    Browse,
    Convert,
    Introduce,
    ListBuilds,
    ObjectQuestion,
    ReadTogether,
    ReportWait,
    RunQuery,
    TryCall,
    TryEntries,
    WasApplied,
    decode_object_question,
)
from ..._wire._transactions import COMMIT, GUARDED, Reading
from ...objects._classes._builds import has_unknown_fields
from ...objects._classes._growth import check_decodable
from ...objects._classes._replicated import Replicated
from ...objects._classes._signature import Signature
from .._builds._agreement import Agreement
from .._contents._lookup import Lookup, unknown_method_error
from .._drafts._past import Past
from .._transactions._ledger import Ledger
from .._transactions._reader import Reader
from ._admission import Admission
from ._browsing import browse
from ._imported import convert_exported

__all__ = ["Answers"]

_REASON_CHARS_MAX: Final = 1000


class Answers:
    """Answers a client's read-only requests: runs its queries, and checks its commands before they are proposed."""

    def __init__(self, lookup: Lookup, ledger: Ledger) -> None:
        self._ledger = ledger
        self.lookup = lookup

    def attach(self, agreement: Agreement, past: Past) -> None:
        self.admission = Admission(self._ledger, self.lookup, agreement)
        self.reader = Reader(self._ledger, self.lookup, past, self.admission.check_trial)

    def answer(self, question: bytes, agreement: Agreement | None) -> Any:
        """Return the answer. Exceptions are sent to the client. `agreement` is None before the node has started."""
        try:
            return self._answer(decode_object_question(question), agreement)
        except MemoryLimitError as error:
            raise to_client(error) from None

    def _answer(self, question: ObjectQuestion, agreement: Agreement | None) -> Any:
        match question:
            case RunQuery():
                return self.run_query(*question)
            case AdmitCall() | TryCall():
                return self._admit(question, agreement)
            case Introduce():
                return self.lookup.introduce(question)
            case ListBuilds(head):
                method = self.lookup.command(head)
                return [] if agreement is None or method is None else [*agreement.holders(method).items()]
            case Convert(target, exported):
                return convert_exported(self.lookup, target, exported)
            case Browse(target):
                return browse(self.lookup.target(target), self.lookup.held(target), question)
            case ReportWait(head, reason):
                if agreement is not None and (method := self.lookup.command(head)) is not None:
                    agreement.note_wait(method, [], reason[:_REASON_CHARS_MAX])
                return None
            case AdmitEntries(entries) | TryEntries(entries):
                is_trial = isinstance(question, TryEntries)
                return agreement is not None and self.admits_all(entries, agreement, is_trial=is_trial)
            case _ if agreement is None:
                raise NodeClosedError("a transaction: the node of this object is not started yet")
            case AdmitRecord(entry):
                return self.admission.admit(entry)
            case WasApplied():
                return self.reader.was_applied(*question)
            case ReadTogether():
                return self.read_together(question)

    def run_query(self, name: str, query: str, arguments: bytes, generation: int) -> Any:
        found, signature = self.find_query(name, query, arguments, generation)
        result = signature.function(found, *signature.read_arguments(arguments))
        return result if type(result) in signature.plain else signature.reply(result)

    def read_together(self, question: ReadTogether) -> Reading:
        if (reading := self.reader.read(*question)) is None:
            return None
        return reading[0], [it if it[2] is None else (*it[:2], of_error(it[2])) for it in reading[1]]

    def admits_all(self, entries: list[bytes], agreement: Agreement, *, is_trial: bool = False) -> bool:
        """Return whether every member can apply all these commands of a client. After a trial they are not proposed."""
        by_head = defaultdict[bytes, list[bytes]](list)
        for data in entries:
            by_head[data and data[: data[0] + 1]].append(data)
        promised = list[bytes]()
        try:
            for head, commands in by_head.items():
                if head in (COMMIT, GUARDED):
                    for data in commands:
                        if is_trial or self.admission.admit(data, is_unchecked=True) is not None:
                            return False
                        promised.append(data)
                elif not self._admits_calls(head, commands, agreement, is_trial=is_trial):
                    return False
                elif not is_trial:
                    promised += commands
            promised.clear()
            return True
        finally:
            agreement.gate.budget.settle(promised)  # none is proposed, and the client asks again for each

    def _admits_calls(self, head: bytes, commands: list[bytes], agreement: Agreement, *, is_trial: bool) -> bool:
        """As `admits_all`, for calls of one method."""
        method = self.lookup.command(head)
        if method is None or method.is_former or self.lookup.is_outdated(method) or agreement.lacking(method):
            return False
        sizes = agreement.gate.check_all(method, commands, is_trial=is_trial)  # first, because decoding takes memory
        if sizes is None:
            return False
        check, start = method.signature.check, len(head)
        try:
            for data in commands:
                arguments = check(data[start:])
                if method.is_kept:  # its values are stored as they are
                    continue
                if method.as_sent(data) != data:
                    return False
                # Only the client knows whether an unknown field has its default: it asks for the "builds".
                if has_unknown_fields(method, data[start:], arguments) or agreement.loss(method, data):
                    return False
        except ValueError:
            return False
        agreement.gate.budget.promise(commands, sizes)
        return True

    def _admit(self, question: AdmitCall | TryCall, agreement: Agreement | None) -> Admitted:
        target, (_, command, calls) = self.lookup.target(question.target), question
        for version, _ in calls:
            is_known = command in target._schema().commands
            generation = 0 if is_known and version in target._schema().commands[command] else split_version(version)[0]
            self.lookup.check_generation(target._name, generation)
            if is_known and generation >= STAMP_MIN and self.lookup.is_awaited(target._name):
                return 0, [] if agreement is None else agreement.lacking_object(target)
        known = [
            (method, arguments)
            for version, arguments in calls
            if (method := self.lookup.command(command_header(target._name, command, version))) is not None
        ]
        if not known:
            raise unknown_method_error(target, command)
        if agreement is None:
            return 0, []
        lacking = [agreement.lacking(method) for method, _ in known]
        for (method, arguments), nodes in zip(known, lacking, strict=True):
            if not nodes:
                size_bytes = agreement.gate.check(method, method.head + arguments, is_trial=type(question) is TryCall)
                if size_bytes is None:
                    return 0, []  # the client asks again
                method.signature.read_arguments(arguments)
                if (loss := agreement.loss(method, method.head + arguments)) is not None:
                    agreement.note_wait(method, *loss)
                    return 0, loss[0]
                if isinstance(question, AdmitCall):
                    agreement.gate.budget.promise([method.head + arguments], [size_bytes])
                return method.version, []
        agreement.note_wait(known[0][0], lacking[0])
        return 0, lacking[0]

    def find_query(self, name: str, query: str, arguments: bytes, generation: int = 0) -> tuple[Replicated, Signature]:
        """Return the object and the query that a client names, if this node can run it with these arguments."""
        target, signature = self.lookup.query(name, query, generation)
        check_decodable(arguments, signature.what, signature.surplus)
        return target, signature
