"""Sends the commands that need more than `Log.send`: an idempotency key, a fence, or steps on the caller.

A `Receipt` is an idempotency record: the index and the outcome that the first call with a key stores for its retries.
*Steps* are the calls that a caller makes around a command: see `_collections._caller_side_evaluation`.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, Protocol

from ..._binding._codec._values import decoder_of
from ..._binding._config import Timeout, resolve_timeout
from ..._binding._errors import (
    AppliedWithoutResultError,
    ApplyError,
    ConfigError,
    KeyReusedError,
    LockLostError,
    NotCommittedError,
    RaftError,
    ReadTimeoutError,
)
from ..._binding._log._fences import Holding, claim_of
from ..._binding._log._route import not_sent_error
from ..._binding._runtime._deadline import Deadline
from ..._binding._runtime._failure_backoff import back_off_after_failures, with_failure_backoff
from ..._binding._wire._declared_errors import revive_cause
from ..._binding._wire._outcomes import error_of
from .._evolution._convert._stored_results import is_typed
from .._log._backend import Call, Compound, copy_arguments, pin_arguments
from .._log._object_log import ObjectLog
from .._wire._queries import OTHER_TYPES
from .._wire._transactions import (
    AS_PARCEL,
    RECEIPTS,
    RESULT_BYTES_MAX,
    Ask,
    Guarded,
    ReadRequest,
    Receipt,
    RequestKey,
    digest_key,
)
from .._wire._type_ids import ByFingerprint
from ._signature import Signature


class Idempotency(Protocol):
    """An idempotency key, and the digests that distinguish a retry from a different call with that key."""

    @property
    def key(self) -> str: ...

    def digest_request(self, signature: Signature, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        """Return the `Guarded.fingerprint` of a call. Raises TypeError if the command does not take the arguments."""
        ...

    def digest_call(self, call: Call, request: bytes) -> bytes:
        """Return what a replica would compare with the key's record, if `request` came in an entry."""
        ...


class Guards(NamedTuple):
    """The idempotency key and the fence of a command."""

    idempotency: Idempotency | None
    holding: Holding | None


async def call_guarded(log: ObjectLog, call: Call, timeout: Timeout, guards: Guards) -> Any:
    """Send a command with an idempotency key or a fence, and return its result, or that of the key's first call."""
    target, command, args, kwargs = call
    versions = target._schema().commands[command]
    newest = versions[max(versions)]
    try:
        deadline = Deadline(resolve_timeout(timeout, log.config.propose_timeout))
        request = b"" if guards.idempotency is None else guards.idempotency.digest_request(newest, args, kwargs)
        version, receipt = await _GuardedCall(log, pin_arguments(call), guards, request, deadline).run()
        signature = versions[version] if version else newest
        return result_of(receipt, signature.what, signature.read)
    except Exception as error:
        if isinstance(error, ApplyError):
            revive_cause(error, newest.raises)
        await back_off_after_failures()
        raise


@with_failure_backoff
async def call_in_steps(
    log: ObjectLog, call: Call, timeout: Timeout, guards: Guards | None, signature: Signature
) -> Any:
    """Run the caller-side steps of a command, which send the command itself, and return its result."""
    deadline = Deadline(resolve_timeout(timeout, log.config.propose_timeout))
    call = copy_arguments(call)
    caller = _Caller(log, call, guards, deadline, signature)
    args = signature.bind(*call[2:])
    return await (caller.send(args) if signature.steps is None else signature.steps(caller, signature, args))


@dataclasses.dataclass
class _Caller:
    """Implements `Caller` outside of a transaction. All steps share one deadline."""

    log: ObjectLog
    call: Call
    guards: Guards | None
    deadline: Deadline
    signature: Signature

    def is_registered(self) -> bool:
        return isinstance(self.log.current().type_id(self.call[0]), ByFingerprint)

    async def query(self, name: str, *args: Any) -> Any:
        try:
            return await self.log.query((self.call[0], name, args, {}), self.deadline.seconds(), False)
        except ReadTimeoutError as error:
            raise not_sent_error(self.signature.what, str(error)) from error

    def command(self, name: str, *args: Any) -> Awaitable[Any]:
        return self.log.base.send((self.call[0], name, args, {}), self.deadline.seconds())

    def send(self, args: tuple[Any, ...]) -> Awaitable[Any]:
        call, seconds = (
            (*self.call[:2], (), dict(zip(self.signature.hints, args, strict=True))),
            self.deadline.seconds(),
        )
        return (
            self.log.base.send(call, seconds)
            if self.guards is None
            else call_guarded(self.log, call, seconds, self.guards)
        )


@dataclasses.dataclass
class _GuardedCall:
    """One call of a command with an idempotency key or a fence.

    A retry gets the outcome of its key's first call, even if it could not be applied now. Most calls are not retries,
    so the idempotency record is looked up only when the command cannot be sent, or its result is missing.
    """

    log: ObjectLog
    call: Call
    guards: Guards
    request: bytes
    """From `Idempotency.digest_request`; empty without a key."""
    deadline: Deadline

    async def run(self) -> tuple[int | None, Receipt]:
        """Return the version that was sent, if any, and the idempotency record."""
        if (idempotency := self.guards.idempotency) is None:
            return await self._send(None)
        backend = self.log.current()
        target, command, _, _ = self.call
        digest = digest_key(idempotency.key, f"{target._name}/{command}")  # one id can serve several commands
        key = RequestKey(digest, await backend.route.key_lifetime(self.deadline))
        if backend.agreed(target, command) is None and (first := await self._find_first_call(idempotency, key, None)):
            return first
        retry_deadline = Deadline(key.lifetime_s / 2)
        while True:
            try:
                return await self._send(key)
            except (NotCommittedError, LockLostError, AppliedWithoutResultError) as error:
                if first := await self._find_first_call(idempotency, key, error):
                    return first
                # If its entry has left no idempotency record, the command has raised and changed nothing: it can be
                # sent again.
                if not isinstance(error, AppliedWithoutResultError) or retry_deadline.seconds() == 0:
                    raise

    async def _send(self, key: RequestKey | None) -> tuple[int | None, Receipt]:
        log = self.log
        target, command, args, kwargs = self.call
        holding = self.guards.holding
        if holding is not None:
            claim_of(holding, log.id)
        method = log.current().agreed(target, command) or await log.on_backend(
            lambda backend: backend.agree(self.call, self.deadline)
        )
        guarded = Guarded(method.head + method.signature.encode(args, kwargs), key, self.request or None)
        receipt = await log.base.send(
            Compound(method.signature.what, guarded, [method]), self.deadline.seconds(), holding
        )
        if isinstance(receipt, str):
            raise NotCommittedError(receipt)
        return method.declared_version, receipt

    async def _find_first_call(
        self, idempotency: Idempotency, key: RequestKey, error: RaftError | None
    ) -> tuple[int | None, Receipt] | None:
        """Look up the key's idempotency record, and return it as `run` does; None if there is none.

        `error` is what sending has raised, if it was tried. It is raised again if the records cannot be read.
        """
        log = self.log
        target, command, _, _ = self.call
        signature = max(target._schema().commands[command].items())[1]
        call_digest = idempotency.digest_call(self.call, self.request)
        request = ReadRequest(None, [], [Ask(RECEIPTS, AS_PARCEL, key.digest, call_digest, ())])
        try:
            reading = await log.on_backend(lambda backend: backend.read(request, self.deadline))
            receipt: Receipt | None = None if reading is None else decoder_of(Receipt | None)(reading.answers[0].result)
            if receipt and receipt.result and is_typed(receipt.result):
                receipt = receipt._replace(result=signature.from_receipt(receipt.result))
            elif receipt and receipt.result and signature.returns_values:
                receipt = receipt._replace(result=await self._recall(receipt.result))
        except RaftError as failure:
            if error is not None:
                raise error from failure
            if isinstance(failure, ReadTimeoutError):
                raise not_sent_error(signature.what, str(failure)) from failure
            return None  # sending fails too, with an outcome
        return None if receipt is None else (None, receipt)

    async def _recall(self, kept: bytes) -> bytes | None:
        """Convert a stored result to this build's types, because another build may have made the first call."""
        target, command, _, _ = self.call
        try:
            shown: bytes | None = await self.log.query(
                (target, "_recall", (command, kept), {}), self.deadline.seconds(), False
            )
        except ConfigError as error:  # the host runs an earlier release, or has other migrations
            return None if OTHER_TYPES in error.args else kept
        return shown


def result_of(receipt: Receipt, what: str, read: Callable[[bytes], Any]) -> Any:
    """Return the result in an idempotency record, decoded by `read`, or raise the error that it stands for."""
    index, result, error = receipt
    if error is not None:
        if isinstance(cause := error_of(error), KeyReusedError):
            raise KeyReusedError(f"{what}: {cause}", index)
        if isinstance(cause, AppliedWithoutResultError):
            raise _not_kept_error(f"{what} was rejected at index {index}; {cause}", index, accepted=False)
        raise ApplyError(f"{what} has raised when it was first called with this key", index) from cause
    try:
        if result is not None:
            return read(result)
        why = f"had more than {RESULT_BYTES_MAX} bytes, or not the declared type"
    except ValueError:
        why = "does not match the type that this build declares"
    raise _not_kept_error(
        f"{what} was applied at index {index}; its result {why}: read the state", index, accepted=True
    )


def _not_kept_error(message: str, index: int, *, accepted: bool) -> AppliedWithoutResultError:
    error = AppliedWithoutResultError(message, index)
    error.accepted = accepted
    return error
