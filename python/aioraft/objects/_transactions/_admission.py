"""`Admission`: checks the entry of a transaction, or of a guarded command, before a node proposes it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ..._errors import ConfigError, ProposalTooLargeError
from ..._memory import ROW_BYTES
from .._builds import has_unknown_fields
from .._growth import check_decodable
from .._headers import split_header
from .._lookup import check_generation, find_target
from ._records import COMMIT, READS_MAX, RECEIPTS, RESULT_BYTES_MAX, STEPS_MAX, Commit, Guarded, decoder_of
from ._scopes import ready_made_methods

if TYPE_CHECKING:
    from .._caller import Caller
    from .._methods import Method, Methods
    from ._ledger import Host, Step

__all__ = ["Admission", "own_command_error", "steps_of"]

_RECEIPT_BYTES_MAX: Final = 3 * ROW_BYTES + RESULT_BYTES_MAX


class Admission:
    """An entry that some member could not apply, or has no memory for, would stop that member."""

    def __init__(self, host: Host, methods: Methods, caller: Caller) -> None:
        self._host = host
        self._methods = methods
        self._caller = caller

    def check_own(self, record: Commit | Guarded) -> int | str:
        """Return the bytes that an entry counts for while it is in flight, or why it has to wait. Raises
        `MemoryLimitError`.
        """
        steps = [(self._method(data), data) for data in steps_of(record)]
        for method, data in steps:
            if lacking := self._caller.lacking(method):
                return self._caller.explain_wait(method, lacking)
            if (loss := self._caller.loss(method, data)) is not None:
                return loss[1]
        for name, _, _ in record.reads if isinstance(record, Commit) else ():
            if name != RECEIPTS and (lacking := self._caller.lacking_object(find_target(self._host.targets, name))):
                return f"node {lacking[0]} has not reported the object {name!r}: start it with this build"
        what = "the transaction" if isinstance(record, Commit) else steps[0][0].signature.what
        size_bytes = self._caller.gate.check_together(what, steps, 0 if record.key is None else _RECEIPT_BYTES_MAX)
        return "earlier commands may take the memory that is left" if size_bytes is None else size_bytes

    def admit(self, data: bytes, *, is_unchecked: bool = False) -> str | None:
        """Reserve memory for a client's entry, or return why it has to wait. Raises if it is invalid.

        `is_unchecked`: the client has not compared its values with the types of the members.
        """
        head, body = split_header(data)
        check_decodable(body, "a transaction")
        record: Commit | Guarded = decoder_of(tuple[Commit] if head == COMMIT else tuple[Guarded])(body)[0]
        if isinstance(record, Commit) and (len(record.steps) > STEPS_MAX or len(record.reads) > READS_MAX):
            raise ProposalTooLargeError(f"a transaction has at most {STEPS_MAX} commands and {READS_MAX} reads")
        if isinstance(verdict := self.check_own(record), str):
            return verdict
        decode = self.check_step if isinstance(record, Commit) else self._decode
        for step in steps_of(record):
            method = self._method(step)
            check_generation(method.target, method.generation)
            _, arguments = decode(step)
            if is_unchecked and has_unknown_fields(method, step[len(method.head) :], arguments):
                return "it has a field that this node does not know"
        self._caller.gate.budget.promise([data], [verdict])
        return None

    def check_step(self, data: bytes) -> Step:
        """Decode a step that is not in the log yet. Raises `ConfigError` or TypeError."""
        method, _ = step = self._decode(data)
        if method.command not in ready_made_methods(method.target.__class__):
            raise own_command_error(method.signature.what)
        return step

    def _decode(self, data: bytes) -> Step:
        method = self._method(data)
        arguments = data[len(method.head) :]
        check_decodable(arguments, method.signature.what, method.signature.surplus)
        return method, method.signature.read_arguments(arguments)

    def _method(self, data: bytes) -> Method:
        head = data[: data[0] + 1]
        if head not in self._methods.by_head:
            raise ConfigError(
                f"this node does not know {head[1:].decode(errors='replace')!r} (object/command/version): use the same "
                "classes, and upgrade nodes before their clients"
            )
        return self._methods.by_head[head]


def steps_of(record: Commit | Guarded) -> list[bytes]:
    return record.steps if isinstance(record, Commit) else [record.step]


def own_command_error(what: str) -> ConfigError:
    return ConfigError(
        f"{what} cannot be part of a transaction: only the commands of ready-made objects can be tried first. Keep "
        "this data in a Dict or another ready-made object, or call the command outside of the transaction"
    )
