"""Sends the commands that need more than `Log.send`: an idempotency key, or steps on the caller.

A `Receipt` is an idempotency record: the index and the outcome that the first call with a key stores for its retries.
*Steps* are the calls that a caller makes around a command: see `_collections._caller_side_evaluation`.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, NamedTuple, Protocol, TypeVar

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
from ..._binding._wire._outcomes import replicated_error_of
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

F = TypeVar("F", bound=Callable[..., object])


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


def never_fenced(function: F) -> F:
    """Mark a command, below its `@command`, that only `holding=` fences, and not the lock around its caller."""
    function.__dict__["_is_never_fenced"] = True
    return function


def send_command(log: ObjectLog, call: Call, timeout: Timeout, guards: Guards | None) -> Coroutine[Any, Any, Any]:
    """Send a command without its caller-side steps, and return its result."""
    if guards is None:
        return log.base.send(call, timeout)
    if guards.idempotency is None:
        return log.base.send(call, timeout, guards.holding)
    return _call_with_key(log, call, timeout, guards.idempotency, guards.holding)


async def _call_with_key(
    log: ObjectLog, call: Call, timeout: Timeout, idempotency: Idempotency, holding: Holding | None
) -> Any:
    """Send a command with an idempotency key, and return its result, or that of the key's first call."""
    target, command, args, kwargs = call
    versions = target._schema().commands[command]
    newest = versions[max(versions)]
    try:
        deadline = Deadline(resolve_timeout(timeout, log.config.propose_timeout))
        request = idempotency.digest_request(newest, args, kwargs)
        version, receipt = await _KeyedCall(log, pin_arguments(call), idempotency, holding, request, deadline).run()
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
        target, command, _, _ = self.call
        kwargs = dict(zip(self.signature.hints, args, strict=True))
        return send_command(self.log, (target, command, (), kwargs), self.deadline.seconds(), self.guards)


@dataclasses.dataclass
class _KeyedCall:
    """One call of a command with an idempotency key.

    A retry gets the outcome of its key's first call, even if it could not be applied now. Most calls are not retries,
    so the idempotency record is looked up only when the command cannot be sent, or its result is missing.
    """

    log: ObjectLog
    call: Call
    idempotency: Idempotency
    holding: Holding | None
    request: bytes
    """From `Idempotency.digest_request`."""
    deadline: Deadline

    async def run(self) -> tuple[int | None, Receipt]:
        """Return the version that was sent, if any, and the idempotency record."""
        backend = self.log.current()
        target, command, _, _ = self.call
        digest = digest_key(self.idempotency.key, f"{target._name}/{command}")  # one id can serve several commands
        key = RequestKey(digest, await backend.route.key_lifetime(self.deadline))
        if backend.agreed(target, command) is None and (first := await self._find_first_call(key, None)):
            return first
        retry_deadline = Deadline(key.lifetime_s / 2)
        while True:
            try:
                return await self._send(key)
            except (NotCommittedError, LockLostError, AppliedWithoutResultError) as error:
                if first := await self._find_first_call(key, error):
                    return first
                # If its entry has left no idempotency record, the command has raised and changed nothing: it can be
                # sent again.
                if not isinstance(error, AppliedWithoutResultError) or retry_deadline.seconds() == 0:
                    raise

    async def _send(self, key: RequestKey) -> tuple[int | None, Receipt]:
        log = self.log
        target, command, args, kwargs = self.call
        holding = self.holding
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

    async def _find_first_call(self, key: RequestKey, error: RaftError | None) -> tuple[int | None, Receipt] | None:
        """Look up the key's idempotency record, and return it as `run` does; None if there is none.

        `error` is what sending has raised, if it was tried. It is raised again if the records cannot be read.
        """
        log = self.log
        target, command, _, _ = self.call
        signature = max(target._schema().commands[command].items())[1]
        call_digest = self.idempotency.digest_call(self.call, self.request)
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
        if isinstance(cause := replicated_error_of(error), KeyReusedError):
            raise KeyReusedError(f"{what}: {cause}", index)
        if isinstance(cause, AppliedWithoutResultError):
            raise _not_kept_error(f"{what} was rejected at index {index}; {cause}", index, accepted=False)
        raise ApplyError(f"{what} has raised when it was first called with this key", index) from cause
    try:
        if result is not None:
            return read(result)
        why = (
            f"was not kept, because it had more than {RESULT_BYTES_MAX} bytes, or was neither JSON data nor of the "
            "function's return type, which a lambda cannot declare"
        )
    except ValueError:
        why = "does not match the type that this build declares"
    raise _not_kept_error(
        f"{what} was applied at index {index}; its result {why}: read the state", index, accepted=True
    )


def _not_kept_error(message: str, index: int, *, accepted: bool) -> AppliedWithoutResultError:
    error = AppliedWithoutResultError(message, index)
    error.accepted = accepted
    return error
