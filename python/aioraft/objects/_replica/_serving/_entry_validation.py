"""`Admission`: checks an entry before a node proposes it. One that a member could not apply would stop that member.

Whether it has one command or several, every serving member must know their versions and hold their values
(`Negotiator`), and every voter needs memory for them (`MemoryGate`). A client may run another build, so its arguments
are decoded too. Only the single commands of the node itself go to those two directly: they can wait there in their
order.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Sequence
from typing import Any, Final

from ...._binding._codec._values import decoder_of, encoder
from ...._binding._errors import ConfigError, ProposalTooLargeError, RaftError, UnknownFieldError
from ...._binding._memory import ROW_BYTES
from ...._binding._runtime._tasks import start_task
from ...._binding._wire._entries import OBJECT
from ..._classes._bound_command import Method
from ..._classes._memory_estimate import check_decodable
from ..._evolution._custom_classes._argument_losses import has_unknown_fields
from ..._evolution._registry._lookup import Lookup, unknown_method_error
from ..._evolution._registry._object_states import ObjectState
from ..._ready_made_bases import ready_made_methods
from ..._wire._headers import command_header, split_header
from ..._wire._queries import AdmitCall, Admitted, TryCall
from ..._wire._transactions import (
    COMMIT,
    GUARDED,
    READS_MAX,
    RECEIPTS,
    STEPS_MAX,
    UNLIMITED,
    Commit,
    Guarded,
    custom_command_error,
    steps_of,
)
from ..._wire._type_ids import NO_MIGRATIONS, ByFingerprint, split_version
from .._dispatcher import Step
from .._drafts._draft import NoSuchStateError
from .._memory_gate import NO_CAPACITY_YET
from .._running_replica import RunningReplica
from .._transactions._transaction_applier import Ledger
from ._lossy_overwrites import check_overwrites

_RESULT_BYTES: Final = 1024
"""What the result of a command counts for until it is known."""


class Admission:
    """Checks the entries of clients, and this node's transactions and guarded commands, before they are proposed."""

    def __init__(self, ledger: Ledger, lookup: Lookup, running: RunningReplica) -> None:
        self._ledger = ledger
        self._lifting: asyncio.Future[Any] | None = None
        self._lookup = lookup
        self._context = running.context
        self._gate = running.memory_gate
        self._negotiator = running.rollout.negotiator
        self._registrar = running.rollout.registrar
        self._decoders = decoder_of(tuple[Guarded]), decoder_of(tuple[Commit])

    def check_record(self, record: Commit | Guarded) -> int | str:
        """Return the bytes that an entry counts for while it is in flight, or why it has to wait. Raises
        `MemoryLimitError`.
        """
        return self._check_record(record, [(self._method(data), data) for data in steps_of(record)])

    def _check_record(self, record: Commit | Guarded, steps: list[tuple[Method, bytes]]) -> int | str:
        for method, data in steps:
            if (delay := self._negotiator.delay(method, data)) is not None:
                return delay[1]
        for name, _, _ in record.reads if isinstance(record, Commit) else ():
            is_everywhere = name in self._ledger.registry.objects or name == RECEIPTS
            if not is_everywhere and (lacking := self._negotiator.lacking_object(self._lookup.target(name))):
                return f"node {lacking[0]} has not reported the object {name!r}: start it with this build"
        check_overwrites(self._ledger, steps)
        what = "the transaction" if isinstance(record, Commit) else steps[0][0].signature.what
        size_bytes = self._gate.check(what, steps, 0 if record.key is None else self._check_key(record))
        return NO_CAPACITY_YET if size_bytes is None else size_bytes

    def check_overwrite(self, method: Method, data: bytes) -> None:
        """Raise `UnknownFieldError` if a single command would lose a field."""
        check_overwrites(self._ledger, [(method, data)])

    def _check_key(self, record: Commit | Guarded) -> int:
        """Return the bytes that the entry's idempotency record will take.

        This also lifts the limit on keys, but only when it is near, because that entry prevents a downgrade.
        """
        if self._ledger.receipts.nears_limit and (self._lifting is None or self._lifting.done()):
            self._lifting = start_task(self._lift_limit())
        if isinstance(record, Commit):
            return 2 * ROW_BYTES + len(record.result or b"")
        return 2 * ROW_BYTES + _RESULT_BYTES

    async def _lift_limit(self) -> None:
        with contextlib.suppress(RaftError):  # the next call with a key tries again
            context = self._context
            await context.driver.propose(UNLIMITED + encoder()(()), context.config.propose_timeout, OBJECT)

    # The entries of clients

    def admits_all(self, entries: list[bytes], *, is_dry_run: bool = False) -> bool:
        """Return whether every member can apply all these entries. After a dry run they are not proposed."""
        by_head = defaultdict[bytes, list[bytes]](list)
        for data in entries:
            by_head[data and data[: data[0] + 1]].append(data)
        promised = list[bytes]()
        try:
            for head, commands in by_head.items():
                if head in (COMMIT, GUARDED):
                    for data in commands:
                        if is_dry_run or self.admit_record(data, is_unchecked=True) is not None:
                            return False
                        promised.append(data)
                elif not self._admits_calls(head, commands, is_dry_run=is_dry_run):
                    return False
                elif not is_dry_run:
                    promised += commands
            promised.clear()
            return True
        finally:
            self._gate.budget.settle(promised)  # none is proposed, and the client asks again for each

    def _admits_calls(self, head: bytes, commands: list[bytes], *, is_dry_run: bool) -> bool:
        """Whether all these calls of one command may be proposed. If so, reserve memory for them.

        Nearly all commands of clients come this way, so what depends on their method is checked once for all.
        """
        method, negotiator = self._lookup.command(head), self._negotiator
        if method is None or method.needs_migration or self._lookup.is_outdated(method) or negotiator.lacking(method):
            return False
        sizes = self._gate.check_each(method, commands, is_dry_run=is_dry_run)  # first, because decoding takes memory
        if sizes is None:
            return False
        check, start = method.signature.check, len(head)
        try:
            for data in commands:
                arguments = check(data[start:])
                if not method.is_registered and (
                    _why_client_must_compare(method, data, arguments) or negotiator.loss(method, data)
                ):
                    return False
                if method.may_lose_fields and not is_dry_run:
                    self.check_overwrite(method, data)
        except (ValueError, UnknownFieldError):  # the client asks for each command again, and gets its error
            return False
        self._gate.budget.promise(commands, sizes)
        return True

    def admit_call(self, request: AdmitCall | TryCall) -> Admitted:
        """Choose the version of a command that `admits_all` has declined. Raises if it is invalid."""
        negotiator, known = self._negotiator, known_versions(self._lookup, request)
        if not known:
            return 0, negotiator.lacking_object(self._lookup.target(request.target))
        lacking = [negotiator.lacking(method) for method, _ in known]
        if all(lacking):
            negotiator.record_wait(known[0][0], lacking[0])
            return 0, lacking[0]
        method, data = command = known[lacking.index([])]
        size_bytes = self._gate.check(method.signature.what, [command], is_dry_run=isinstance(request, TryCall))
        if size_bytes is None:
            return 0, []  # the client asks again
        method.signature.read_arguments(data[len(method.head) :])
        if (delay := negotiator.delay(method, data)) is not None:
            return 0, delay[0]
        if isinstance(request, AdmitCall):  # a `TryCall` is for a step, which is checked with its whole transaction
            self.check_overwrite(method, data)
        self._gate.budget.promise([data], [size_bytes])
        return method.version, []

    def admit_record(self, data: bytes, *, is_unchecked: bool = False) -> str | None:
        """Reserve memory for a client's entry, or return why it has to wait. Raises if it is invalid.

        `is_unchecked`: the client has not compared its values with the types of the members.
        """
        head, body = split_header(data)
        check_decodable(body, "a transaction")
        record: Commit | Guarded = self._decoders[head == COMMIT](body)[0]
        if isinstance(record, Commit) and (len(record.steps) > STEPS_MAX or len(record.reads) > READS_MAX + 1):
            raise ProposalTooLargeError(f"a transaction has at most {STEPS_MAX} commands and {READS_MAX} reads")
        steps = [(self._method(step), step) for step in steps_of(record)]
        if isinstance(verdict := self._check_record(record, steps), str):
            return verdict
        for method, step in steps:
            if not method.is_registered or self._lookup.is_outdated(method):
                self._lookup.check_type_id(method.target._name, method.type_id)
            arguments = _decode(method, step, is_tried=head == COMMIT)
            if (
                is_unchecked
                and not method.is_registered
                and (reason := _why_client_must_compare(method, step, arguments))
            ):
                return reason
        self._gate.budget.promise([data], [verdict])
        return None

    def check_draft_step(self, data: bytes) -> Step:
        """Decode a step before it runs on a draft. Its client may have agreed on it before the last upgrade."""
        arguments = _decode(method := self._method(data), data, is_tried=True)
        if self._registrar.open_gates_for(method):
            raise NoSuchStateError  # the transaction runs again
        return method, arguments

    def _method(self, data: bytes) -> Method:
        head = data[: data[0] + 1]
        if (method := self._lookup.command(head)) is None:
            raise ConfigError(
                f"this node does not know {head[1:].decode(errors='replace')!r} (object/command/version): use the same "
                "classes, and upgrade nodes before their clients"
            )
        return method


def _decode(method: Method, data: bytes, *, is_tried: bool) -> Sequence[Any]:
    """Return the arguments of a step that is not in the log yet. Raises `ConfigError` or TypeError."""
    signature, encoded = method.signature, data[len(method.head) :]
    check_decodable(encoded, signature.what, signature.surplus)
    arguments = signature.read_arguments(encoded)
    if is_tried and method.command not in ready_made_methods(method.target.__class__):
        raise custom_command_error(signature.what)
    return arguments


def known_versions(lookup: Lookup, request: AdmitCall | TryCall) -> list[tuple[Method, bytes]]:
    """Return a client's command in the versions that this node has; in none while its object awaits the registry."""
    name, command, calls = request
    target, known = lookup.target(name), list[tuple[Method, bytes]]()
    declared = target._schema().commands.get(command, {})
    for version, arguments in calls:
        type_id = NO_MIGRATIONS if version in declared else split_version(version)[0]
        lookup.check_type_id(target._name, type_id)
        if declared and isinstance(type_id, ByFingerprint) and lookup.state_of(target._name) is ObjectState.AWAITED:
            return []
        if (method := lookup.command(command_header(target._name, command, version))) is not None:
            known.append((method, method.head + arguments))
    if not known:
        raise unknown_method_error(target, command)
    return known


def _why_client_must_compare(method: Method, data: bytes, arguments: Sequence[object]) -> str | None:
    """Return why the client must compare its values with the members' types. Only it knows their defaults.

    Values that the replicas store as they are need no such check.
    """
    if has_unknown_fields(method, data[len(method.head) :], arguments):
        return "it has a field that this node does not know"
    return None
