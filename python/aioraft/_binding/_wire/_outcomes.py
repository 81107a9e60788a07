"""Encodes the results and errors of clients' calls on a node, and decodes them in the client.

msgspec encodes results as MessagePack. The client decodes them without their types, and gets builtin ones, such as
lists for tuples and dicts for dataclasses. Exceptions are encoded as JSON.

An *outcome* is either of these, after one byte that says which. The driver (the Rust side) calls several functions here
by name, such as `ask`, `admits` and `wait` for the requests of clients.
"""

from __future__ import annotations

import builtins
import contextlib
import functools
import hashlib
import json
import sys
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, TypeVar

from ..._core import LongAnswer, import_errors
from .. import _errors
from .._codec._lowering import lower_untyped
from .._codec._type_hints import msgspec
from .._codec._values import raw
from .._compat.wire_errors import module_on_wire
from .._embedded_database import UNFINISHED
from .._errors import ApplyError, ConfigError, NotCommittedError, RemoteError, cause_or_self, exception_text
from ._declared_errors import describe, is_declared, loaded_class, revive_refusal
from ._entries import APPLICATION
from ._remote_tracebacks import decode_trailer

if TYPE_CHECKING:
    from ..._core import DriverHandle, QueryCaller

T = TypeVar("T")

_RESULT: Final = b"\0"
_ERROR: Final = b"\1"

ENVELOPE: Final = b"\xc1"
"""The first byte of a result that is wrapped in an `Envelope`. No MessagePack begins with this byte."""

ANSWER_BYTES_MAX: Final = (128 << 20) - (256 << 10) - 32
"""The longest answer that fits into a message to a client. src/core/messages/client.rs has the same limit."""

SHORT_ANSWER_BYTES: Final = 16 << 10
"""An answer up to this size is never rejected for lack of memory."""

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
    """Wraps a replicated object's result whose values have other schemas than its reader's, which has to
    convert them.
    """

    history: bytes
    reader: int
    key: Any
    """The key that the call has named, if it has one."""
    result: bytes


class Encoded:
    """A result that cannot be encoded without its declared type. A client gets `data`, a caller on the node `value`."""

    __slots__ = ("_read", "data", "returned")

    def __init__(self, value: object, data: bytes, read: Callable[[bytes], object] | None = None) -> None:
        """With `read`, the value is decoded from `data` when it is needed, which is only on the node that
        was called.
        """
        self.returned = value
        self.data = data
        self._read = read

    @property
    def value(self) -> object:
        """The result for a caller on this node: decoded from `data` if there is a `read` function, or else
        as returned.
        """
        return self.returned if self._read is None else self._read(self.data)

    def __repr__(self) -> str:
        return repr(self.value)


def encode_result(value: object) -> bytes:
    """Return a result as MessagePack, without the first byte of an outcome. Raises if it cannot be encoded."""
    return value.data if type(value) is Encoded else _encoder()(value)


class CopiedResult(NamedTuple):
    """A result as it was right after its `apply`. The value itself may be a part of the state, and change later."""

    value: object
    encoded: bytes | Exception
    """The exception if it cannot be encoded."""


def encode_for_typed_call(value: object) -> CopiedResult:
    """Encode a result now, before the next entry can change it. The driver calls this for a proposal with `result=`."""
    try:
        return CopiedResult(value, encode_result(value))
    except Exception as error:
        return CopiedResult(value, error)


def outcome_of(value: object) -> bytes:
    """Return the outcome for a result, as a client gets it. Unlike `of_result`, this raises if it cannot be encoded."""
    return _RESULT + encode_result(value)


# On a node. These functions do not raise: they encode any Exception for the client.


def of_result(value: object) -> bytes:
    """Return the outcome for a result, or that for a TypeError if the result cannot be encoded.

    `PyStateMachine::encode_directly` in the bridge produces the same bytes, if there is no error.
    """
    try:
        return _RESULT + encode_result(value)
    except Exception as error:
        return of_error(TypeError(f"the result is a {type(value).__name__}, which cannot be sent to a client: {error}"))


def is_result(outcome: bytes) -> bool:
    """Whether an encoded outcome is a result, and no error."""
    return outcome[:1] == _RESULT


def of_error(error: BaseException) -> bytes:
    """Return the outcome for an exception: JSON with its module, class, `exception_text` and arguments.

    A declared exception also gets its attributes. Arguments that cannot be encoded, or are too long, are left out.
    `_remote_tracebacks` adds the frames for a client.
    """
    return _encode_error(error, exception_text(error))


def of_replicated_error(error: BaseException) -> bytes:
    """Like `of_error`, for the replicated state, whose bytes must be the same on every release (rule R2).

    Its text is the `repr`, which may quote a command. So decode it with `replicated_error_of`.
    """
    try:
        text = repr(error)
    except Exception:
        text = type(error).__name__
    return _encode_error(error, text)


def _encode_error(error: BaseException, text: str) -> bytes:
    kind = type(error)
    module = module_on_wire(kind)
    try:
        # For a class that `raises=` has declared, `describe` returns all that the client needs to rebuild it.
        args = describe(error) if module not in _SHARED_ERROR_MODULES and is_declared(error) else error.args
        payload = json.dumps([module, kind.__qualname__, text, args])
    except Exception:  # JSON cannot encode its arguments
        payload = json.dumps([module, kind.__qualname__, text, None])
    if len(payload) > _ERROR_BYTES_MAX:
        payload = json.dumps([module, kind.__qualname__, f"{text[:_TRUNCATED_CHARS]}...", None])
    return _ERROR + payload.encode()


def digest_of(result: bytes) -> bytes:
    """Return a hash of an encoded result, by which a watcher recognizes an answer that it already has."""
    return hashlib.blake2b(result, digest_size=16).digest()


def too_long(size_bytes: int, max_bytes: int) -> bytes:
    """Encode the error that replaces a result or an answer that is too long for a message to a client."""
    return of_error(too_long_error(size_bytes, max_bytes))


def too_long_error(size_bytes: int, max_bytes: int) -> ValueError:
    """Return the error for a result of `size_bytes`, which exceeds what a client may be sent."""
    return ValueError(
        f"the result has {size_bytes} bytes or more, and a client is sent {max_bytes} at most: return it in parts, as "
        "scan() does"
    )


class _DatabaseQueries(Protocol):
    """Runs the queries of a state machine that has a database."""

    def begin_for_client(self, question: bytes, caller: QueryCaller) -> object:
        """Return the answer to a query, or `UNFINISHED` if the client gets its outcome separately."""


class _Applier(Protocol):
    """Applies the entries of a replica."""

    def admits(self, commands: list[bytes]) -> bool:
        """Return whether all these unchecked commands for replicated objects may be proposed."""
        ...


class _ClientWaits(Protocol):
    """Serves the long polls of a replica's clients."""

    def handle(self, caller: QueryCaller, question: bytes | None) -> None:
        """Begin a client's long poll, or with None, end it."""


class ServingReplica(Protocol):
    """What the calls of clients need of a `Replica`, which is in a layer above this module."""

    @property
    def database_queries(self) -> _DatabaseQueries | None: ...

    @property
    def applier(self) -> _Applier: ...

    @property
    def client_waits(self) -> _ClientWaits: ...

    def answer(self, question: bytes) -> object:
        """Return the answer to a query about replicated objects or about the node."""

    def encode_query_error(self, error: Exception, *, is_of_machine: bool) -> bytes:
        """Return the outcome for the exception of a query, and log it if it is a bug of the application."""
        ...

    def check_answer(self, size_bytes: int) -> None:
        """Raise `MemoryLimitError` if there is no memory to send an answer of this size."""


class _AppliedState(Protocol):
    """The object to which the driver applies entries: the wrapper of a state machine, or the replicated objects."""

    def query(self, question: bytes) -> object:
        """Return the answer of the application's state machine."""


def ask(
    machine: _AppliedState, replica: ServingReplica | None, kind: int, question: bytes, caller: QueryCaller
) -> bytes | LongAnswer | None:
    """Run a client's encoded query, `question`, and return its outcome. Return None if the outcome is sent separately.

    A query of the `kind` `APPLICATION` goes to the state machine or its database, and any other to the replica.
    """
    try:
        if kind == APPLICATION and replica is not None and replica.database_queries is not None:
            result = replica.database_queries.begin_for_client(question, caller)
            if result is UNFINISHED:
                return None
        elif kind == APPLICATION:
            result = machine.query(question)
        elif replica is None:
            raise ConfigError(NO_OBJECTS)
        else:
            result = replica.answer(question)
            if type(result) is LongAnswer:  # already encoded
                result.prepend(_RESULT)
                return result
        answer = of_result(result)
        if len(answer) > SHORT_ANSWER_BYTES and replica is not None:
            replica.check_answer(len(answer))
    except Exception as error:
        return (
            of_error(error) if replica is None else replica.encode_query_error(error, is_of_machine=kind == APPLICATION)
        )
    return answer


def admits(replica: ServingReplica | None, commands: list[bytes]) -> bool:
    """Return whether all these commands of a client may be proposed unchecked.

    If not, the client asks for the reason.
    """
    try:
        return replica is not None and replica.applier.admits(commands)
    except Exception:
        return False


def wait(replica: ServingReplica | None, driver: DriverHandle, caller: QueryCaller, question: bytes | None) -> None:
    """Begin a client's long poll for the encoded request `question`. With None, end it."""
    if replica is not None:
        replica.client_waits.handle(caller, question)
    elif question is not None:
        driver.answer_wait(caller.token, of_error(ConfigError(NO_OBJECTS)))


# On a client


class DeclinedError(NotCommittedError):
    """The node has declined a command that the client sent without checking it against the members' builds first.

    The call then makes that check, so applications never see this error. A client also declines its pending waits when
    it moves to the successor of its cluster, and they begin again.
    """


def unwrap_result(outcome: bytes) -> bytes:
    """Return a result, still encoded; raise the error if the call has failed.

    Builtin exceptions and those of aioraft are raised as they are, others as `RemoteError`.
    """
    if outcome[:1] == _RESULT:
        return outcome[1:]
    raise error_of(outcome)


def error_of(outcome: bytes) -> Exception:
    """Return the exception in an outcome that `of_error` has encoded, with any frames of the node as its cause."""
    error = _decode_error(*json.loads(outcome[1:]))
    if (frames := decode_trailer(outcome)) is not None:
        error.__cause__ = frames
    return error


def replicated_error_of(outcome: bytes) -> Exception:
    """Undo `of_replicated_error`. A `RemoteError` gets the stored `repr` only if that amounts to the message."""
    module, name, text, args = json.loads(outcome[1:])
    short_name = name.rpartition(".")[2]
    shows_only_args = repr(args).startswith("[") and text == f"{short_name}({repr(args)[1:-1]})"
    # The message consists of the arguments, unless the class has its own `__str__`.
    kind = loaded_class(module, name) or Exception
    if not shows_only_args or kind.__str__ not in (BaseException.__str__, KeyError.__str__):
        text = f"{short_name}(...)"
    return _decode_error(module, name, text, args)


def _decode_error(module: str, name: str, text: str, args: list[Any] | dict[str, Any] | None) -> Exception:
    """Rebuild an exception from the fields of `of_error`: as itself if every client has its class, or as a
    `RemoteError`.

    If `args` is a dict, it describes a declared exception, and is kept for `_declared_errors.revive`.
    """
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
    # An exception that the state machine has declared with `raises=` is raised with its own class.
    raise revive_refusal(error_of(outcome))


async def await_query(pending: Awaitable[T]) -> T:
    """Wait for the answer to a query. If the query raised on the node, raise that exception, not an `ApplyError`."""
    try:
        return await pending
    except ApplyError as error:
        cause = cause_or_self(error)
        raise cause from cause.__cause__


@functools.cache
def _encoder() -> Callable[[object], bytes]:
    """Return the MessagePack encoder for results. It is made at its first use, which imports msgspec."""
    encode: Callable[[object], bytes] = msgspec().msgpack.Encoder(enc_hook=_lower).encode
    return encode


def _lower(value: object) -> object:
    """Return what to encode for a value of a class that msgspec does not know."""
    if type(value) is Encoded:
        # `raw()` is `msgspec.Raw`, whose bytes the encoder inserts unchanged.
        return raw()(value.data)
    if isinstance(value, getattr(sys.modules.get("sqlite3"), "Row", ())):  # a program with rows has imported sqlite3
        return _row_as_dict(value)
    # This converts pydantic models, paths, URLs and similar classes, and raises TypeError for any other.
    return lower_untyped(value)


def _row_as_dict(row: Any) -> dict[str, object]:
    """Return an SQLite row as a dict by column name. Raises TypeError if two columns have the same name."""
    names: list[str] = row.keys()
    columns = dict(zip(names, row, strict=True))
    if len(columns) < len(names):
        duplicate = next(name for name in names if names.count(name) > 1)
        raise TypeError(f"a row has several columns named {duplicate!r}: rename them with AS")
    return columns


@functools.cache
def _decoder() -> Callable[[bytes], Any]:
    """Return the MessagePack decoder that gives builtin types. It is made at its first use, which imports msgspec."""
    decode: Callable[[bytes], Any] = msgspec().msgpack.Decoder().decode
    return decode


import_errors()  # here, because `DeclinedError` is the last of the driver's exceptions to be defined
