"""`using` gives the commands of an object an idempotency key or a fence."""

from __future__ import annotations

import functools
from typing import Any, NamedTuple, TypeVar, cast

from ..._binding._errors import ConfigError, describe_type
from ..._binding._log._fences import Holding
from ..._binding._wire._entries import check_key
from .._classes._bound_command import Method
from .._classes._commands import Command
from .._classes._keyed_and_fenced_commands import Guards
from .._classes._replicated import GUARDS, Replicated, members_of
from .._classes._signature import Signature
from .._log._backend import Call
from .._wire._type_ids import NO_MIGRATIONS
from ._idempotency_fingerprints import digest_fingerprint, digest_of_command, request_digest, with_request_digest
from ._request_data import data_of_command

T = TypeVar("T", bound=Replicated)


def using(
    target: T, *, key: str | None = None, holding: Holding | None = None, fingerprint: str | bytes | None = None
) -> T:
    """Return the commands of an object, with an idempotency key or a fence for each call.

    ```python
    total = await aioraft.using(hits, key=request_id).add(1)
    ```

    `key`: among all calls to the same command on this object with the same key, on any node or client, only the first
    is applied. For `Config.key_lifetime`, a retry gets its outcome, or `AppliedWithoutResultError` if that exceeds
    64 KiB. A call with other arguments raises `KeyReusedError`. If a ready-made command raises, it has changed nothing,
    and its key stays unused. A command of a custom class raises `ApplyError` each time.

    `fingerprint`: what identifies the request, such as its body, if a retry may carry a new ID or time. If both calls
    have one, it is compared instead of the arguments. They must still name the same key of a ready-made object.

    `holding`: as for `Node.propose`. Commands also take `holding=` themselves, unless they have such an argument.

    It also accepts `aioraft.sync` objects. Queries and other methods raise `ConfigError`.
    """
    idempotency = None if key is None else _Idempotency(key, digest_fingerprint(fingerprint))
    return cast(T, _Using(target, Guards(idempotency, holding)))


class _Using:
    """What `using` returns: a proxy that passes its `Guards` to each command of the object."""

    def __init__(self, target: object, guards: Guards) -> None:
        self.__target = target
        self.__guards = guards

    def __getattr__(self, name: str) -> Any:
        method = getattr(self.__target, name)
        # A test may have replaced the object's method by a mock. Its class then still has the command.
        if not (_is_command(method) or _is_command(members_of(type(self.__target)).get(name))):
            raise ConfigError(
                f"using({describe_type(self.__target)}).{name}: only commands take a key or a fence: call this method "
                "on the object itself"
            )
        return functools.partial(method, **{GUARDS: self.__guards})


def _is_command(method: object) -> bool:
    """Whether `@command` has made this method. The decorators leave themselves in its attribute `made_by`."""
    return isinstance(getattr(method, "made_by", None), Command)


class _Idempotency(NamedTuple):
    """Implements `Idempotency`."""

    key: str
    fingerprint: bytes | None

    def digest_request(self, signature: Signature, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        data = data_of_command(check_key(self.key), signature, args, kwargs)
        request = request_digest(data, has_fingerprint=self.fingerprint is not None)
        return with_request_digest(self.fingerprint, request)

    def digest_call(self, call: Call, request: bytes) -> bytes:
        target, command, args, kwargs = call
        version, signature = next(iter(target._schema().commands[command].items()))
        method = Method(target, command, version, signature, NO_MIGRATIONS)
        return digest_of_command(method, lambda: signature.encode(args, kwargs), request)
