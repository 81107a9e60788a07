"""`Admission`: checks the entry of a transaction, or of a guarded command, before a node proposes it."""

from __future__ import annotations

import asyncio
import contextlib
import functools
from typing import TYPE_CHECKING, Any, Final

from ..._codec._values import encoder
from ..._errors import ConfigError, ProposalTooLargeError, RaftError
from ..._memory import ROW_BYTES
from ..._transactions._scopes import ready_made_methods
from ..._wire._entries import OBJECT
from ..._wire._headers import split_header
from ..._wire._transactions import (
    COMMIT,
    KEYS_LEVEL,
    READS_MAX,
    RECEIPTS,
    STEPS_MAX,
    UNLIMITED,
    Commit,
    Guarded,
    decoder_of,
    fingerprint_error,
    own_command_error,
    steps_of,
)
from ...objects._classes._builds import has_unknown_fields
from ...objects._classes._growth import check_decodable
from .._contents._lookup import Lookup
from .._drafts._draft import NoSuchStateError

if TYPE_CHECKING:
    from ...objects._classes._methods import Method
    from .._builds._agreement import Agreement
    from .._transactions._ledger import Ledger, Step

__all__ = ["Admission"]

_RESULT_BYTES: Final = 1024
"""What the result of a command counts for until it is known."""

_OF_COMMIT: Final[Any] = tuple[Commit]
_OF_GUARDED: Final[Any] = tuple[Guarded]


class Admission:
    """An entry that some member could not apply, or has no memory for, would stop that member."""

    def __init__(self, ledger: Ledger, lookup: Lookup, agreement: Agreement) -> None:
        self._ledger = ledger
        self._lifting: asyncio.Future[Any] | None = None
        self._lookup = lookup
        self._agreement = agreement

    def check_own(self, record: Commit | Guarded) -> int | str:
        """Return the bytes that an entry counts for while it is in flight, or why it has to wait. Raises
        `MemoryLimitError`.
        """
        steps = [(self._method(data), data) for data in steps_of(record)]
        for method, data in steps:
            if lacking := self._agreement.lacking(method):
                self._agreement.note_wait(method, lacking)
                return self._agreement.explain_wait(method, lacking)
            if (loss := self._agreement.loss(method, data)) is not None:
                self._agreement.note_wait(method, *loss)
                return loss[1]
        for name, _, _ in record.reads if isinstance(record, Commit) else ():
            if name != RECEIPTS and (lacking := self._agreement.lacking_object(self._lookup.target(name))):
                return f"node {lacking[0]} has not reported the object {name!r}: start it with this build"
        what = "the transaction" if isinstance(record, Commit) else steps[0][0].signature.what
        size_bytes = self._agreement.gate.check_together(
            what, steps, 0 if record.key is None else self._check_key(record)
        )
        return "earlier commands may take the memory that is left" if size_bytes is None else size_bytes

    def _check_key(self, record: Commit | Guarded) -> int:
        """Return the bytes of the receipt. The limit on keys is lifted only when it is near: that ends the way back."""
        former = functools.partial(self._agreement.site.nodes_below, KEYS_LEVEL)
        if self._ledger.receipts.nears_limit and (self._lifting is None or self._lifting.done()) and not former():
            self._lifting = asyncio.ensure_future(self._lift_limit())
        if isinstance(record, Commit):
            return 2 * ROW_BYTES + len(record.result or b"")
        if record.fingerprint is not None and (nodes := former()):
            raise fingerprint_error(f"node {nodes[0]}")
        return 2 * ROW_BYTES + _RESULT_BYTES

    async def _lift_limit(self) -> None:
        with contextlib.suppress(RaftError):  # the next call with a key tries again
            site = self._agreement.site
            await site.core.propose(UNLIMITED + encoder()(()), site.config.propose_timeout, OBJECT)

    def admit(self, data: bytes, *, is_unchecked: bool = False) -> str | None:
        """Reserve memory for a client's entry, or return why it has to wait. Raises if it is invalid.

        `is_unchecked`: the client has not compared its values with the types of the members.
        """
        head, body = split_header(data)
        check_decodable(body, "a transaction")
        record: Commit | Guarded = decoder_of(_OF_COMMIT if head == COMMIT else _OF_GUARDED)(body)[0]
        if isinstance(record, Commit) and (len(record.steps) > STEPS_MAX or len(record.reads) > READS_MAX + 1):
            raise ProposalTooLargeError(f"a transaction has at most {STEPS_MAX} commands and {READS_MAX} reads")
        if isinstance(verdict := self.check_own(record), str):
            return verdict
        decode = self.check_step if isinstance(record, Commit) else self._decode
        for step in steps_of(record):
            method = self._method(step)
            if not method.is_kept or self._lookup.is_outdated(method):
                self._lookup.check_generation(method.target._name, method.generation)
            _, arguments = decode(step)
            if method.is_kept or not is_unchecked:
                continue
            if method.as_sent(step) != step:
                return "it has a time whose offset a member would drop"
            if has_unknown_fields(method, step[len(method.head) :], arguments):
                return "it has a field that this node does not know"
        self._agreement.gate.budget.promise([data], [verdict])
        return None

    def check_step(self, data: bytes) -> Step:
        """Decode a step that is not in the log yet. Raises `ConfigError` or TypeError."""
        method, _ = step = self._decode(data)
        if method.command not in ready_made_methods(method.target.__class__):
            raise own_command_error(method.signature.what)
        return step

    def check_trial(self, data: bytes) -> Step:
        """As `check_step`, before it runs on a draft. Its client may have agreed on it before the last upgrade."""
        method, _ = step = self.check_step(data)
        if self._agreement.registrar.request_mends(method):
            raise NoSuchStateError  # the transaction runs again
        return step

    def _decode(self, data: bytes) -> Step:
        method = self._method(data)
        arguments = data[len(method.head) :]
        check_decodable(arguments, method.signature.what, method.signature.surplus)
        return method, method.signature.read_arguments(arguments)

    def _method(self, data: bytes) -> Method:
        head = data[: data[0] + 1]
        if (method := self._lookup.command(head)) is None:
            raise ConfigError(
                f"this node does not know {head[1:].decode(errors='replace')!r} (object/command/version): use the same "
                "classes, and upgrade nodes before their clients"
            )
        return method
