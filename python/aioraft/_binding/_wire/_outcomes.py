"""Encodes the results and errors of clients' calls on a node, and decodes them in the client.

msgspec encodes results as MessagePack. The client decodes them without their types, and gets builtin ones, such as
lists for tuples and dicts for dataclasses. Exceptions are encoded as JSON.
"""

from __future__ import annotations

import builtins
import contextlib
import functools
import hashlib
import json
import sys
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ..._core import LongAnswer, import_errors
from .. import _errors
from .._codec._lowering import lower_untyped
from .._codec._type_hints import msgspec
from .._codec._values import raw
from .._compat.errors import module_on_wire
from .._database import UNFINISHED
from .._errors import ApplyError, ConfigError, NotCommittedError, RemoteError
from ._declared_errors import describe, is_declared, revive_refusal
from ._entries import APPLICATION

if TYPE_CHECKING:
    from ..._core import DriverHandle, QueryCaller
    from .._state_machine import StateMachine


_RESULT: Final = b"\0"
_ERROR: Final = b"\1"

ENVELOPE: Final = b"\xc1"
"""No MessagePack begins with this byte."""

ANSWER_BYTES_MAX: Final = (128 << 20) - (256 << 10) - 32
"""As in src/core/messages/client.rs."""

SHORT_ANSWER_BYTES: Final = 16 << 10
"""Such a result of a read is never refused for lack of memory."""

_SHARED_ERROR_MODULES: Final = {"builtins": builtins, module_on_wire(ConfigError): _errors}
"""Modules whose exceptions every client has, by their names on the wire."""

_ERROR_BYTES_MAX: Final = 64 * 1024 * 1024
_TRUNCATED_CHARS: Final = 10_000
"""How many characters remain of an error's text that is too long to send."""

_PROCESS_LOCAL_ERRORS: Final = (OSError, MemoryError, RecursionError, BaseExceptionGroup)
"""Errors of the node's process. If a client raised them as they are, they would look like errors of its own process."""

IMMUTABLE: Final = frozenset({type(None), bool, int, float, str, bytes})
"""Results of these types need no copy, and a client gets them as they are."""

NO_OBJECTS: Final = "these nodes have no replicated objects"
"""Every release answers a wait with these words, so they must stay."""


class Envelope(NamedTuple):
    """A result with values that its reader has to convert. It follows `ENVELOPE`."""

    history: bytes
    reader: int
    key: Any
    """That of the call, if it has one."""
    result: bytes


class Encoded:
    """A result that cannot be encoded without its declared type. A client gets `data`, a caller on the node `value`."""

    __slots__ = ("_read", "data", "returned")

    def __init__(self, value: object, data: bytes, read: Callable[[bytes], object] | None = None) -> None:
        """With `read`, only the node that was called makes the value, from `data`."""
        self.returned, self.data, self._read = value, data, read

    @property
    def value(self) -> object:
        return self.returned if self._read is None else self._read(self.data)

    def __repr__(self) -> str:
        return repr(self.value)


def encode_result(value: object) -> bytes:
    return value.data if type(value) is Encoded else _encoder()(value)


class CopiedResult(NamedTuple):
    """A result as it was right after its `apply`. The value itself may be a part of the state, and change later."""

    value: object
    encoded: bytes | Exception
    """The exception if it cannot be encoded."""


def copy_result(value: object) -> CopiedResult:
    """Called by the core for a proposal with `result=`, before it applies the next entry."""
    try:
        return CopiedResult(value, encode_result(value))
    except Exception as error:
        return CopiedResult(value, error)


def outcome_of(value: object) -> bytes:
    """Encode a result as a client gets it. Unlike `of_result`, this raises if it cannot be encoded."""
    return _RESULT + encode_result(value)


# On a node. These functions do not raise: they encode any Exception for the client.


def of_result(value: object) -> bytes:
    """Encode a result. `PyStateMachine::encode_directly` in the bridge does so, if there is no error."""
    try:
        return _RESULT + encode_result(value)
    except Exception as error:
        return of_error(TypeError(f"the result is a {type(value).__name__}, which cannot be sent to a client: {error}"))


def is_result(outcome: bytes) -> bool:
    """Whether an encoded outcome is a result, and no error."""
    return outcome[:1] == _RESULT


def of_error(error: BaseException) -> bytes:
    kind = type(error)
    module = module_on_wire(kind)
    try:
        text = repr(error)
    except Exception:
        text = kind.__name__
    try:
        args = describe(error) if module not in _SHARED_ERROR_MODULES and is_declared(error) else error.args
        payload = json.dumps([module, kind.__qualname__, text, args])
    except Exception:  # JSON cannot encode its arguments
        payload = json.dumps([module, kind.__qualname__, text, None])
    if len(payload) > _ERROR_BYTES_MAX:
        payload = json.dumps([module, kind.__qualname__, f"{text[:_TRUNCATED_CHARS]}...", None])
    return _ERROR + payload.encode()


def digest_of(result: bytes) -> bytes:
    return hashlib.blake2b(result, digest_size=16).digest()


def too_long(size_bytes: int, max_bytes: int) -> bytes:
    """Encode the error that replaces a result or an answer that is too long for a message to a client."""
    return of_error(too_long_error(size_bytes, max_bytes))


def too_long_error(size_bytes: int, max_bytes: int) -> ValueError:
    return ValueError(
        f"the result has {size_bytes} bytes or more, and a client is sent {max_bytes} at most: return it in parts, as "
        "scan() does"
    )


def ask(machine: StateMachine[Any], kind: int, question: bytes, caller: QueryCaller) -> bytes | LongAnswer | None:
    """Run a client's query, `question`, on the state machine or on its replica, and encode the answer.

    Return None if a thread finishes the query.
    """
    try:
        replica = getattr(machine, "route", None)
        if kind == APPLICATION and replica is not None and replica.database_queries is not None:
            if (result := replica.database_queries.begin_for_client(question, caller)) is UNFINISHED:
                return None
        elif kind == APPLICATION:
            result = machine.query(question)
        elif replica is None:
            raise ConfigError(NO_OBJECTS)
        elif type(result := replica.answer(question)) is LongAnswer:
            result.prepend(_RESULT)
            return result
        if len(answer := of_result(result)) > SHORT_ANSWER_BYTES and replica is not None:
            replica.check_answer(len(answer))
    except Exception as error:
        return of_error(error)
    return answer


def admits(machine: Any, commands: list[bytes]) -> bool:
    """Return whether all these commands of a client may be proposed. If not, the client asks for the reason."""
    try:
        return bool(machine.route.applier.admits(commands))
    except Exception:
        return False


def wait(machine: Any, driver: DriverHandle, caller: QueryCaller, question: bytes | None) -> None:
    """Begin a client's wait at the replica. Without a `question`, end it."""
    if (replica := getattr(machine, "route", None)) is not None:
        replica.client_waits.handle(caller, question)
    elif question is not None:
        driver.answer_wait(caller.token, of_error(ConfigError(NO_OBJECTS)))


# On a client


class DeclinedError(NotCommittedError):
    """The node has not admitted an unchecked command. The call then negotiates, so applications never see this."""


def unwrap_result(outcome: bytes) -> bytes:
    """Return a result, still encoded; raise the error if the call has failed.

    Builtin exceptions and those of aioraft are raised as they are, others as `RemoteError`.
    """
    if outcome[:1] == _RESULT:
        return outcome[1:]
    raise error_of(outcome)


def error_of(outcome: bytes) -> Exception:
    """Undo `of_error`."""
    return _decode_error(*json.loads(outcome[1:]))


def _decode_error(module: str, name: str, text: str, args: list[Any] | dict[str, Any] | None) -> Exception:
    kind = getattr(_SHARED_ERROR_MODULES.get(module), name, None)
    if (
        args is not None
        and isinstance(kind, type)
        and issubclass(kind, Exception)
        and not issubclass(kind, _PROCESS_LOCAL_ERRORS)
    ):
        with contextlib.suppress(TypeError):  # its constructor takes other arguments than `args`
            return kind(*args)
    error = RemoteError(text, f"{module}.{name}")
    if isinstance(args, dict):
        error._details = args
    return error


def decode(outcome: bytes) -> Any:
    """Return a result of a state machine as builtin types; raise the error if the call has failed."""
    if outcome[:1] == _RESULT:
        return _decoder()(outcome[1:])
    raise revive_refusal(error_of(outcome))


async def await_query(pending: Awaitable[Any]) -> Any:
    """Wait for the answer to a query. If the query raised on the node, raise that exception, not an `ApplyError`."""
    try:
        return await pending
    except ApplyError as error:
        raise (error.__cause__ or error) from None


@functools.cache
def _encoder() -> Callable[[object], bytes]:
    encode: Callable[[object], bytes] = msgspec().msgpack.Encoder(enc_hook=_lower).encode
    return encode


def _lower(value: object) -> object:
    """Return what to encode for a value of a class that msgspec does not know."""
    if type(value) is Encoded:
        return raw()(value.data)
    if isinstance(value, getattr(sys.modules.get("sqlite3"), "Row", ())):  # a program with rows has imported sqlite3
        return _row_as_dict(value)
    return lower_untyped(value)


def _row_as_dict(row: Any) -> dict[str, object]:
    names: list[str] = row.keys()
    columns = dict(zip(names, row, strict=True))
    if len(columns) < len(names):
        duplicate = next(name for name in names if names.count(name) > 1)
        raise TypeError(f"a row has several columns named {duplicate!r}: rename them with AS")
    return columns


@functools.cache
def _decoder() -> Callable[[bytes], Any]:
    decode: Callable[[bytes], Any] = msgspec().msgpack.Decoder().decode
    return decode


import_errors()  # here, because `DeclinedError` is the last of the core's exceptions to be defined
