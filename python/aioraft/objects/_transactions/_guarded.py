"""Commands of objects with an idempotency key or a fence."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar, cast

from ..._config import Timeout, resolve_timeout
from ..._errors import AppliedWithoutResultError, ApplyError, ConfigError, NotCommittedError, describe_type
from ..._fences import Holding, claim_of
from ..._moved import CopyMovedError
from ..._outcomes import error_of
from ..._pacing import Deadline, paced_call
from .._raised import revive
from .._replicated import GUARDS, Command, Guards, Replicated
from ._records import RESULT_BYTES_MAX, Guarded, Key, Receipt

if TYPE_CHECKING:
    from ._channels import Channel

__all__ = ["call_guarded", "result_of", "using"]

T = TypeVar("T", bound=Replicated)


def using(target: T, *, key: str | None = None, holding: Holding | None = None) -> T:
    """Return the commands of an object, with an idempotency key or a fence for each call.

    ```python
    total = await aioraft.using(hits, key=request_id).add(1)
    ```

    `key`: of all calls of one command of this object with the same key, on any node or client, only the first is
    applied. The others return its result, whatever their arguments are. If the result takes more than 1 KiB, they raise
    `AppliedWithoutResultError`. The cluster remembers a key for `Config.key_lifetime`. If a ready-made command raises,
    it has changed nothing, and its key stays unused. A command of your own class raises `ApplyError` each time.

    `holding`: as for `Node.propose`. Commands also take `holding=` themselves, unless they have such an argument.

    It takes the objects of `aioraft.sync` as well. Queries and other methods raise `ConfigError`.
    """
    return cast(T, _Using(target, Guards(key, holding)))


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
    # A request may use its id for several commands.
    key = None if guards.key is None else Key.of(guards.key, f"{target._name}/{command}", channel.config.key_lifetime)
    if guards.holding is not None:
        claim_of(guards.holding, channel.log)
    versions = target._schema().commands[command]
    try:
        method = channel.agreed(target, command) or await channel.negotiate(target, command, args, kwargs, deadline)
        step = method.head + method.signature.encode(args, kwargs)
        signature = versions[method.declared_version]
        receipt = await channel.propose(signature.what, Guarded(step, key), guards.holding, deadline)
        if isinstance(receipt, str):
            raise NotCommittedError(receipt)
        return result_of(receipt, signature.what, signature.read)
    except CopyMovedError as error:
        error.raise_if_sent()
        if target._home.current(target) is target:
            raise
        return await call_guarded(channel, target, command, args, kwargs, deadline.seconds(), guards)
    except ApplyError as error:
        error.__cause__ = error.__cause__ and revive(error.__cause__, versions[max(versions)].raises)
        raise


def result_of(receipt: Receipt, what: str, read: Callable[[bytes], Any]) -> Any:
    index, result, error = receipt
    if error is not None:
        raise ApplyError(f"{what} has raised when it was first called with this key", index) from error_of(error)
    try:
        if result is not None:
            return read(result)
        why = f"had more than {RESULT_BYTES_MAX} bytes, or not the declared type"
    except ValueError:
        why = "has another type than is declared here"
    raise AppliedWithoutResultError(f"{what} was applied at index {index}; its result {why}: read the state", index)
