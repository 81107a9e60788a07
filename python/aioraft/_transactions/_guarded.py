"""Commands of objects with an idempotency key or a fence."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar, cast

from .._config import Timeout, resolve_timeout
from .._errors import (
    AppliedWithoutResultError,
    ApplyError,
    ConfigError,
    KeyReusedError,
    LockLostError,
    NotCommittedError,
    RaftError,
    ReadTimeoutError,
    describe_type,
)
from .._log._fences import Holding, claim_of
from .._replica._caller import not_sent_error
from .._runtime._pacing import Deadline, paced_call
from .._wire._moved import CopyMovedError
from .._wire._outcomes import error_of
from .._wire._transactions import RESULT_BYTES_MAX, Guarded, Key, Receipt, digest_key
from ..objects._methods import Method
from ..objects._raised import revive
from ..objects._replicated import GUARDS, Command, Guards, Replicated
from ._marks import digest_fingerprint, mark_of_command

if TYPE_CHECKING:
    from ._channels import Channel

__all__ = ["call_guarded", "result_of", "using"]

T = TypeVar("T", bound=Replicated)


def using(
    target: T, *, key: str | None = None, holding: Holding | None = None, fingerprint: str | bytes | None = None
) -> T:
    """Return the commands of an object, with an idempotency key or a fence for each call.

    ```python
    total = await aioraft.using(hits, key=request_id).add(1)
    ```

    `key`: of all calls of one command of this object with the same key, on any node or client, only the first is
    applied. The others return its result, or raise `AppliedWithoutResultError` if that takes more than 64 KiB. Their
    arguments may differ, but a call for another key of the object raises `KeyReusedError`. The cluster remembers a key
    for `Config.key_lifetime`. If a ready-made command raises, it has changed nothing, and its key stays unused. A
    command of your own class raises `ApplyError` each time.

    `fingerprint`: what a repeat must have too, such as the request's body. Otherwise it raises `KeyReusedError`.

    `holding`: as for `Node.propose`. Commands also take `holding=` themselves, unless they have such an argument.

    It takes the objects of `aioraft.sync` as well. Queries and other methods raise `ConfigError`.
    """
    return cast(T, _Using(target, Guards(key, holding, None if key is None else digest_fingerprint(fingerprint))))


class _Using:
    def __init__(self, target: object, guards: Guards) -> None:
        self.__target = target
        self.__guards = guards

    def __getattr__(self, name: str) -> Any:
        method = getattr(self.__target, name)
        if not isinstance(getattr(method, "made_by", None), Command):
            raise ConfigError(
                f"using({describe_type(self.__target)}).{name}: only commands take a key or a fence: call this method "
                "on the object itself"
            )
        return functools.partial(method, **{GUARDS: self.__guards})


@paced_call
async def call_guarded(
    channel: Channel,
    target: Replicated,
    command: str,
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
    timeout: Timeout,
    guards: Guards,
) -> Any:
    """Do what `Home.call_guarded` says."""
    if (current := target._home.current(target)) is not target:
        return await current._home.call_guarded(current, command, args, kwargs, timeout, guards)
    deadline = Deadline(resolve_timeout(timeout, channel.config.propose_timeout))
    versions = target._schema().commands[command]
    try:
        method, receipt = await _GuardedCall(channel, target, command, args, kwargs, guards, deadline).run()
        signature = versions[method.declared_version]
        return result_of(receipt, signature.what, signature.read)
    except CopyMovedError as error:
        error.raise_if_sent()
        if target._home.current(target) is target:
            raise
        return await call_guarded(channel, target, command, args, kwargs, deadline.seconds(), guards)
    except ApplyError as error:
        error.__cause__ = error.__cause__ and revive(error.__cause__, versions[max(versions)].raises)
        raise


@dataclasses.dataclass
class _GuardedCall:
    """A repeat gets the outcome of its key's first call, whatever would keep it from being applied now. Most calls are
    no repeats, so the receipt is looked up only when something is in the way.
    """

    channel: Channel
    target: Replicated
    command: str
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    guards: Guards
    deadline: Deadline

    async def run(self) -> tuple[Method, Receipt]:
        if self.guards.key is None:
            return await self._send(None)
        digest = digest_key(self.guards.key, f"{self.target._name}/{self.command}")  # one id can serve several commands
        key = Key(digest, await self.channel.key_lifetime(self.deadline))
        if self.channel.agreed(self.target, self.command) is None and (first := await self._first_call(key, None)):
            return first
        remembered = Deadline(key.lifetime_s / 2)
        while True:
            try:
                return await self._send(key)
            except (NotCommittedError, LockLostError, AppliedWithoutResultError) as error:
                if first := await self._first_call(key, error):
                    return first
                # If its entry has left no receipt, the command has raised and changed nothing: it can be sent again.
                if not isinstance(error, AppliedWithoutResultError) or remembered.seconds() == 0:
                    raise

    async def _send(self, key: Key | None) -> tuple[Method, Receipt]:
        channel, (_, holding, fingerprint) = self.channel, self.guards
        if holding is not None:
            claim_of(holding, channel.log)
        method = channel.agreed(self.target, self.command) or await channel.negotiate(
            self.target, self.command, self.args, self.kwargs, self.deadline
        )
        record = Guarded(method.head + method.signature.encode(self.args, self.kwargs), key, fingerprint)
        receipt = await channel.propose(method.signature.what, record, holding, self.deadline)
        if isinstance(receipt, str):
            raise NotCommittedError(receipt)
        return method, receipt

    async def _first_call(self, key: Key, error: RaftError | None) -> tuple[Method, Receipt] | None:
        """Raises `error` if the receipts cannot be read."""
        version, signature = next(iter(self.target._schema().commands[self.command].items()))
        method = Method(self.target, self.command, version, signature, 0)
        mark = mark_of_command(method, lambda: signature.encode(self.args, self.kwargs), self.guards.fingerprint)
        try:
            receipt = await self.channel.find_receipt(key.digest, mark, self.deadline)
        except RaftError as failure:
            if error is not None:
                raise error from failure
            if isinstance(failure, ReadTimeoutError):
                raise not_sent_error(signature.what, str(failure)) from failure
            return None  # sending fails too, with an outcome
        return None if receipt is None else (method, receipt)


def result_of(receipt: Receipt, what: str, read: Callable[[bytes], Any]) -> Any:
    index, result, error = receipt
    if error is not None:
        if isinstance(cause := error_of(error), KeyReusedError):
            raise KeyReusedError(f"{what}: {cause}", index)
        raise ApplyError(f"{what} has raised when it was first called with this key", index) from cause
    try:
        if result is not None:
            return read(result)
        why = f"had more than {RESULT_BYTES_MAX} bytes, or not the declared type"
    except ValueError:
        why = "has another type than is declared here"
    raise AppliedWithoutResultError(f"{what} was applied at index {index}; its result {why}: read the state", index)
