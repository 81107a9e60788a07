"""`Signature` encodes and decodes the arguments and the result of a command or query, by its annotations."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import math
import re
import types
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from typing import Any, Final, Protocol, TypeAlias

from ..._binding._codec._composite_decoding import without_value
from ..._binding._codec._lowering import unchanged
from ..._binding._codec._schemas import schema_of
from ..._binding._codec._type_hints import fill_in, hints_of
from ..._binding._codec._utc_offsets import ZONED
from ..._binding._codec._validation import Validation, roles_of
from ..._binding._codec._values import (
    ARGUMENT_LEVELS_MAX,
    argument_writer,
    check_encodable,
    checked_decoder,
    decoder,
    decoder_of,
    encoder,
    plain_types,
    raw,
    writer,
)
from ..._binding._errors import ConfigError, MemoryLimitError, describe_type
from ..._binding._hook_detection import signature_of
from ..._binding._memory import check_read
from ..._binding._wire._outcomes import ENVELOPE, SHORT_ANSWER_BYTES, Encoded
from ..._core import weigh_msgpack
from .._codec._memory_overhead import Surplus, surplus_of
from .._evolution._convert._stored_results import PackedSchema, is_typed, packed_schema_of, result_decoder
from .._wire._expiry import seconds_on_wire, ttl_on_wire
from ._memory_estimate import SMALL_BYTES, check_decodable


@dataclasses.dataclass(frozen=True)
class Exactly:
    """An expected value that its caller has compared itself. The replica gets the token of the one that was equal."""

    expected: Any
    token: bytes


class PinnedArguments(tuple[Any, ...]):
    """The positional arguments of a call that may wait before it is encoded, and so has encoded itself in advance."""

    signature: Signature
    """The method's newest version."""
    encoded: bytes
    """All arguments in that version, including those with a keyword."""

    @classmethod
    def of(cls, args: tuple[Any, ...], signature: Signature, encoded: bytes) -> PinnedArguments:
        pinned = cls(args)
        pinned.signature = signature
        pinned.encoded = encoded
        return pinned

    def as_given(self, kwargs: dict[str, Any]) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Return the positional and the keyword arguments as they were when they were encoded, for another version.

        The caller's own objects are preferred, because decoding converts values to the newest version's types.
        """
        args = tuple(self)
        with contextlib.suppress(TypeError):
            if self.signature.encode(args, kwargs) == self.encoded:
                return args, kwargs
        decoded = self.signature.decode(self.encoded)
        by_name = dict(zip(self.signature.hints, decoded, strict=True))
        return tuple(decoded[: len(args)]), {name: by_name[name] for name in kwargs}


class Caller(Protocol):
    """One call of a command, by itself or in a transaction."""

    def is_registered(self) -> bool:
        """Whether the object is in the registry, as far as is known here."""
        ...

    def query(self, name: str, *args: Any) -> Awaitable[Any]: ...
    def command(self, name: str, *args: Any) -> Awaitable[Any]: ...
    def send(self, args: tuple[Any, ...]) -> Awaitable[Any]:
        """Call the command itself."""
        ...


Steps: TypeAlias = Callable[[Caller, Any, tuple[Any, ...]], Coroutine[Any, Any, Any]]
"""Makes a call in several steps. It gets the signature, and all arguments by position."""

_ARGUMENT_POSITION: Final = re.compile(r" - at `\$\[(\d+)\]")


class Signature:
    """Encodes and decodes the arguments of one method by its annotations, and converts its results to the declared
    type.
    """

    steps: Steps | None = None
    returns_values = False
    """Whether its result has stored values of a ready-made object."""
    is_gated_if_decoded = False
    """Whether it counts as `gated` outside of the registry."""
    unfiltered: Signature | None = None
    """Set on the copy of a query that hides overdue keys."""
    ttl_at: int | None = None
    seconds_at: Sequence[tuple[int, str, float]] = ()
    """The position, name and lowest value of a ready-made method's other durations. Entries have them in seconds."""
    result_at: int | None = None
    """The position of the argument that a ready-made command returns."""
    expected_at: int | None = None
    """The position of the argument that a ready-made command compares with stored values."""

    def __init__(
        self,
        function: Callable[..., Any],
        known: Mapping[Any, Any],
        what: str,
        raises: tuple[type[Exception], ...] = (),
    ) -> None:
        """`known` has the type parameters of the class. Raises `ConfigError`, which mentions `what`, for types that
        cannot be encoded.
        """
        hints = {name: fill_in(hint, dict(known)) for name, hint in hints_of(function, what).items()}
        signature = signature_of(function)
        _, *params = signature.parameters.values()
        keyword_only = [parameter.name for parameter in params if parameter.kind is parameter.KEYWORD_ONLY]
        for parameter in params:
            if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD, parameter.POSITIONAL_ONLY):
                raise ConfigError(f"{what}: its argument {parameter.name} must be an ordinary one, without * or /")
            check_encodable(hints.get(parameter.name, Any), f"{what}: its argument {parameter.name}")
        self.what = what
        self.raises = raises
        self.function = (
            _with_positional_args(function, len(params) - len(keyword_only), keyword_only) if keyword_only else function
        )
        """Takes the object, then all arguments by position."""
        self.count = len(params)
        self._names = [parameter.name for parameter in params]
        self.defaults = {param.name: param.default for param in params if param.default is not param.empty}
        # The defaults to append to a call's arguments, by the number of given ones. Calls with keyword arguments take
        # the slower `bind`.
        self._missing_defaults = {}
        if not keyword_only:
            defaults = tuple(self.defaults.values())
            self._missing_defaults = {
                len(params) - count: defaults[len(defaults) - count :] for count in range(len(defaults) + 1)
            }
        self._positional_count = len(params) - len(keyword_only)
        self._signature = signature.replace(parameters=params)
        self.hints = {name: hints.get(name, Any) for name in self._names}
        """The types of the arguments, by their names."""
        self.required = [name for name in self._names if name not in self.defaults]
        self.hint = hints.get("return", Any)
        """The type of the result."""
        check_encodable(self.hint, f"{what}: what it returns", sets=True)
        arguments = types.GenericAlias(tuple, tuple(hints.get(name, Any) for name in self._names))
        self.arguments = arguments
        """The type of all arguments together."""
        self.has_migrations = any(part.migrations for part in schema_of(arguments).walk())
        self.decode: Callable[[bytes], Sequence[Any]] = decoder(arguments)
        self.check = _checking(self.decode, arguments)
        """Decodes and validates arguments that are not in the log yet."""
        self._check_written: Callable[[bytes], object] = self.check
        self.write_arguments = writer(arguments, ARGUMENT_LEVELS_MAX, keeps_unset=True)
        self._validate_and_write: Callable[[Any], bytes] = argument_writer(
            arguments, [*map(roles_of(function).get, self._names)]
        )
        self.surplus = surplus_of(arguments)
        self.write = writer(self.hint)
        """Encodes a result."""
        self.read: Callable[[bytes], Any] = decoder(self.hint)
        """Decodes a result; raises ValueError if it has another type."""
        self.plain = plain_types(self.hint)
        """Results of these types need no `copy`."""
        result = schema_of(self.hint)
        self._needs_its_type = result.has_secrets or any(
            it.is_tagged or it.labels or it.has_hidden_fields for it in result.walk()
        )
        self.reply: Callable[[Any], Any] = (
            self._encode_result if self._needs_its_type or result.has_datetimes else self.copy
        )
        """Copies a result that a client may get, as `copy` does. It may return an `Encoded`."""

    def refuse_untyped_changes(self, known: Mapping[Any, Any]) -> None:
        """Refuse arguments that would be read back as other values. `known` has `UNDECLARED` for some parameters."""
        written = hints_of(self.function, self.what)
        filled = [fill_in(written.get(name, Any), dict(known)) for name in self._names]
        hints = tuple(Any if hint == self.hints[name] else hint for name, hint in zip(self._names, filled, strict=True))
        schema = schema_of(types.GenericAlias(tuple, hints))
        validation = Validation(schema, [*map(roles_of(self.function).get, self._names)], keeps_unset=False)
        check = validation.of(schema)
        write = self._validate_and_write

        def write_and_check(args: Any) -> bytes:
            data = write(args)  # first, because it limits the depth
            check(args)
            return data

        if check is not unchanged:
            self._validate_and_write = write_and_check

    def encode(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        """Encode the arguments of a call; raises TypeError if the method does not take them."""
        if type(args) is PinnedArguments:
            if args.signature is self:
                return args.encoded
            args, kwargs = args.as_given(kwargs)
        rest = None if kwargs else self._missing_defaults.get(len(args))
        args = self.bind(args, kwargs) if rest is None else args + rest
        if self.expected_at is not None and type(args[self.expected_at]) is Exactly:
            return self._encode_with_token(args, self.expected_at)
        try:
            if (at := self.ttl_at) is not None and args[at] is not None:
                args = *args[:at], ttl_on_wire(args[at]), *args[at + 1 :]
            for at, name, least in self.seconds_at:
                if type(args[at]) is not float or not least <= args[at] < math.inf:
                    args = *args[:at], seconds_on_wire(name, args[at]), *args[at + 1 :]
            data = self._validate_and_write(args)
            if len(data) > SMALL_BYTES:
                check_decodable(data, self.what, self.surplus)
            self._check_written(data)  # check now that its readers will be able to decode it
        except MemoryLimitError:
            raise
        except Exception as error:
            raise self._argument_error(error) from None
        return data

    def _encode_with_token(self, args: tuple[Any, ...], at: int) -> bytes:
        """Encode a call, with the token of the `Exactly` at position `at` in place of its expected value."""
        data = self.encode((*args[:at], args[at].expected, *args[at + 1 :]), {})
        parts = decoder_of(types.GenericAlias(list, (raw(),)))(data)
        parts[at] = raw()(args[at].token)
        return encoder()(parts)

    def read_arguments(self, data: bytes) -> Sequence[Any]:
        """Decode arguments from a client; raises TypeError if they do not fit the annotations on this node."""
        try:
            return self.check(data)
        except ValueError as error:
            raise self._argument_error(error) from None

    def read_answer(self, data: bytes) -> Any:
        """Decode the result of a query; raises TypeError if it has another type, and `MemoryLimitError`."""
        if len(data) > SHORT_ANSWER_BYTES:
            self.check_answer(data)
        try:
            return self.read(data)
        except ValueError as error:
            problem = without_value(error)
            raise TypeError(
                f"{self.what} returned a type that this client's class does not declare: {problem}"
            ) from None

    def check_answer(self, data: bytes) -> None:
        """Raise `MemoryLimitError` if a result cannot be decoded in this process, which may also run a node."""
        if data[:1] == ENVELOPE:
            check_read(2 * len(data))
        else:  # a weight is an upper bound: it counts the names of the fields for each record
            check_read(max(len(data), (weigh_msgpack(data)[0] + self._result_surplus(data)) // 2))

    @functools.cached_property
    def _result_surplus(self) -> Surplus:
        return surplus_of(self.hint)

    def copy(self, result: Any) -> Any:
        """Encode and decode a result: the copy has the declared type."""
        try:
            return self.read(self.write(result))
        except (TypeError, ValueError, OverflowError) as error:
            raise TypeError(
                f"{self.what} returned {describe_type(result)}, where {self.hint} is declared: {error}"
            ) from None

    def for_receipt(self, result: Any, written: bytes) -> bytes:
        """Return what an idempotency key keeps of a result, for callers of any build. `written` is from `write`."""
        return written

    def from_receipt(self, kept: bytes) -> bytes | None:
        """Convert a result from `for_receipt` to what `write` would return; None if its type is not known any more."""
        try:
            return self.write(result_decoder(self.hint)(kept)) if is_typed(kept) else kept
        except (TypeError, ValueError):
            return None

    @functools.cached_property
    def result_schema(self) -> PackedSchema:
        return packed_schema_of(self.hint)

    def is_true(self, result: Any) -> bool:
        """Whether `wait_until` may end with this result."""
        return bool(self.copy(result))

    def _encode_result(self, result: Any) -> Any:
        """Copy a result, and attach its encoding if a client needs the declared type or time zones."""
        value = self.copy(result)
        data = self.write(value)
        # An `Encoded` counts for nothing in the digest of results, which must be that of earlier releases.
        return Encoded(value, data) if self._needs_its_type or ZONED.search(data) else value

    def bind(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, ...]:
        """Return all arguments by position, including those given by name and the defaults."""
        unused = dict(kwargs)
        try:
            rest = [unused.pop(name) if name in unused else self.defaults[name] for name in self._names[len(args) :]]
            if not unused and len(args) <= self._positional_count:
                return (*args, *rest)
        except KeyError:  # an argument without a default is missing
            pass
        try:
            bound = self._signature.bind(*args, **kwargs)  # slow, but its error says what is wrong
        except TypeError as error:
            raise TypeError(f"{self.what}: {error}; nothing was sent") from None
        return tuple(bound.arguments.values())

    def _argument_error(self, error: Exception) -> TypeError:
        """Return the error for an argument that the codec rejects. msgspec gives only its position, and as text."""
        problem = without_value(error)
        if (position := _ARGUMENT_POSITION.search(problem)) is not None:
            problem = _ARGUMENT_POSITION.sub(f" - at `{list(self.hints)[int(position[1])]}", problem)
        return TypeError(f"{self.what}: {problem}; nothing was sent")


def _checking(decode: Callable[[bytes], Sequence[Any]], hint: Any) -> Callable[[bytes], Sequence[Any]]:
    """Return a decoder that also refuses a value without a field whose default would differ between the nodes."""
    if not (schema_of(hint).is_native and schema_of(hint).has_fresh_defaults) or schema_of(hint).has_hooks:
        return decode
    encode, decode_slowly = writer(hint), checked_decoder(hint)

    def check(data: bytes) -> Sequence[Any]:
        values = decode(data)
        if encode(values) != data:  # the decoder may have added a default
            decode_slowly(data)
        return values

    return check


def _with_positional_args(function: Callable[..., Any], count: int, keyword_only: list[str]) -> Callable[..., Any]:
    """Return a function that takes its keyword-only arguments by position, after the `count` others."""

    @functools.wraps(function)
    def call(target: object, *args: Any) -> Any:
        return function(target, *args[:count], **dict(zip(keyword_only, args[count:], strict=True)))

    return call
