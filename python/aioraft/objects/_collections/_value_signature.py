"""`ValueSignature`: a caller's side of the methods that take or return the values of a ready-made object.

A replica shows a result in its caller's schema. If that needs a function, or is not possible, it sends an *envelope*
instead, in which those values have their prefixes, together with the history of their schemas. A *prefix* names the
schemas with which a value was written.
"""

from __future__ import annotations

import functools
import types
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, TypeVar

from ..._binding._codec._lowering import as_key
from ..._binding._codec._model_decoding import mirrored_check
from ..._binding._codec._schemas import schema_of
from ..._binding._codec._type_hints import fill_in, hints_of, msgspec
from ..._binding._codec._validation import Role, roles_of
from ..._binding._codec._values import PLAIN, argument_writer, builtin, decoder, decoder_of, encoder, raw
from ..._binding._compat.previous_release import with_short_calls
from ..._binding._errors import Outcome, UnreadableValueError
from ..._binding._state_machine import check_raises
from ..._binding._wire._outcomes import ENVELOPE, Envelope
from .._classes._memory_estimate import check_decodable
from .._classes._signature import Signature
from .._evolution._convert._opaque_values import unreadable_error
from .._evolution._convert._schema_history import unpack_history
from .._evolution._convert._schema_prefix import has_prefix, split_prefix
from .._evolution._convert._translation import Misfit, Mode
from .._evolution._describe._error_hints import WHOLE_VALUE
from .._evolution._describe._key_types import has_members
from .._watching._waiting import Update
from .._wire._expiry import least_seconds
from ._unknown_keys import raise_for_unknown_keys

K = TypeVar("K")
V = TypeVar("V")
F = TypeVar("F", bound=Callable[..., object])

_LEFT_OUT: Final = object()


def each_value(found: Any, change: Callable[[Any, Any], Any], key: Any = None) -> Any:
    """Return an argument or result with `change(value, key)` in the place of each encoded value."""
    kind = found.__class__
    if kind is raw():
        return change(found, key)
    if kind is dict:
        return {at: it for at, old in found.items() if (it := each_value(old, change, at)) is not _LEFT_OUT}
    if kind is list:
        items = (each_value(old, change, at if key is None else key) for at, old in enumerate(found))
        return [it for it in items if it is not _LEFT_OUT]
    if kind is Update:
        return Update(found.index, each_value(found.items, change), found.gone, found.is_whole)
    if not issubclass(kind, tuple):
        return found
    key = getattr(found, "lease", None) or getattr(found, "id", key)
    parts = [each_value(it, change, key) for it in found]
    return _LEFT_OUT if any(it is _LEFT_OUT for it in parts) else getattr(found, "_make", tuple)(parts)


def has_values(hint: Any) -> bool:
    """Whether an annotation of a ready-made class contains the type of its values."""
    return hint is V or V in getattr(hint, "__parameters__", ())


def fills(name: str, make: Callable[[], object], *, is_result: bool = False) -> Callable[[F], F]:
    """Mark a command whose caller replaces the default of an argument by `make()`, which replicas could not call.

    With `is_result`, the command returns that argument. So a transaction need not request its result.
    """

    def mark(function: F) -> F:
        vars(function).setdefault("_fills", []).append((name, make, is_result))
        return function

    return mark


class ValueSignature(Signature):
    """The `Signature` of a ready-made object's method. It also opens envelopes, and runs the migrations they need."""

    def __init__(
        self, function: Callable[..., Any], known: Mapping[Any, Any], what: str, *, is_command: bool, keeps_unset: bool
    ) -> None:
        """With `keeps_unset`, the models among the values keep their `model_fields_set`."""
        # Where replicas decode values, this ValueError refuses one. Clients must not get it as a `RemoteError`.
        super().__init__(function, known, what, check_raises(msgspec().ValidationError))
        hints = hints_of(function, what)
        self.value = fill_in(V, dict(known))
        self.takes_values = [at for at, name in enumerate(self.hints) if has_values(hints[name])]
        self.returns_values = has_values(hints["return"])
        self._encoded_hints = {name: _encoded(hint, known) for name, hint in hints.items()}
        self._is_command = is_command
        self._mode = Mode.KEEPS_UNSET if keeps_unset else Mode.PLAIN
        self.ttl_at = [*self.hints].index("ttl") if "ttl" in self.hints else None
        self.seconds_at = [
            (at, name, least_seconds(name)) for at, name in enumerate(self.hints) if hints[name] is float
        ]
        if (count := getattr(function, "_former_count", None)) is not None:
            later = tuple(self.defaults[name] for name in [*self.hints][count:])
            self.decode = self.check = self._check_written = with_short_calls(count, encoder()(later), self.decode)
        schema = schema_of(self.value)
        roles: list[Role | None] = [roles_of(function).get(name) for name in self.hints]
        self.expected_at = next((at for at in self.takes_values if roles[at] in ("expected", "key")), None)
        if (choose := getattr(function, "_choose_steps", None)) is not None:
            self.steps = choose(schema)
        if self.returns_values:
            self._read_plain, self.read = self.read, self._read
        key = fill_in(K, dict(known))
        if K in getattr(hints["return"], "__parameters__", ()) and has_members(schema_of(key)):
            split_keys = decoder(_encoded(hints["return"], {**known, K: Any}))
            self.read = functools.partial(self._read_with_members, key, split_keys)
        if self.takes_values:
            self._validate_and_write = argument_writer(self.arguments, roles, keeps_unset=keeps_unset)
            if any(it.style for it in schema.walk()):
                self._check_written = mirrored_check(schema_of(self.arguments), self.check)
            elif self.value is float or not any(self.value is it for it in (Any, raw(), *PLAIN)):
                write = self._validate_and_write  # no replica turns 1 into 1.0, or a text into a time
                self._validate_and_write = lambda args: self._reencode_arguments(write(args))
        for filled in getattr(function, "_fills", ()):
            self._fill(*filled)

    def _fill(self, name: str, make: Callable[[], object], is_result: bool) -> None:
        """Replace the default of the argument `name` by `make()` in each call: see `fills`."""
        write = self._validate_and_write
        at = [*self.hints].index(name)
        default = self.defaults[name]
        self._validate_and_write = lambda args: write(
            (*args[:at], make(), *args[at + 1 :]) if args[at] == default else args
        )
        if is_result:
            self.result_at = at

    @functools.cached_property
    def decode_for_replica(self) -> Callable[[bytes], Sequence[Any]]:
        """Decodes the arguments, but leaves the values encoded."""
        return decoder(types.GenericAlias(tuple, tuple(self._encoded_hints[name] for name in self.hints)))

    @functools.cached_property
    def split_result(self) -> Callable[[bytes], Any]:
        """Decodes a result, but leaves the values encoded."""
        return decoder(self._encoded_hints["return"])

    def _reencode_arguments(self, data: bytes) -> bytes:
        check_decodable(data, self.what)
        return self.write_arguments(self.decode(data))

    def _read(self, data: bytes) -> Any:
        return self._open_envelope(data) if data[:1] == ENVELOPE else self._read_plain(data)

    def _read_with_members(self, key: Any, split_keys: Callable[[bytes], Any], data: bytes) -> Any:
        try:
            return self._read(data)
        except ValueError:
            envelope = decoder_of(Envelope)(data[1:]) if data[:1] == ENVELOPE else None
            raise_for_unknown_keys(
                split_keys(data if envelope is None else envelope.result),
                key,
                lambda it: self._read(it if envelope is None else ENVELOPE + encoder()(envelope._replace(result=it))),
            )
            raise

    def _open_envelope(self, data: bytes) -> Any:
        """Decode the result in an envelope, and convert each value to this build's type.

        Raises `UnreadableValueError`.
        """
        envelope: Envelope = decoder_of(Envelope)(data[1:])
        history = unpack_history(envelope.history)
        read = decoder(self.value)
        errors = list[UnreadableValueError]()
        unread = dict[Any, Any]()

        def convert(value: Any, key: Any) -> Any:
            writers, stored = split_prefix(bytes(value))
            try:
                if not has_prefix(bytes(value)):
                    return read(stored)
                if self.value is Any:
                    return read(history.translation(writers, envelope.reader).of(stored))
                return read(history.migrating(writers, envelope.reader, schema_of(self.value), self._mode).of(stored))
            except ValueError as problem:
                unread[key] = builtin(stored)
                if not errors:
                    errors.append(unreadable_error(key, problem if isinstance(problem, Misfit) else _misfit(problem)))
                    errors[0].args, errors[0].__cause__ = (str(errors[0]), key, errors[0].field), problem.__cause__
                return _LEFT_OUT

        result = each_value(self.split_result(envelope.result), convert, as_key(envelope.key))
        for error in errors:
            error.values, error.rest = unread, None if result is _LEFT_OUT else result
            error.outcome = Outcome.APPLIED if self._is_command else None
            raise error
        return result


def _misfit(problem: ValueError) -> Misfit:
    place = str(problem).partition(" - at `$")[2].strip(".`")
    return Misfit(f"it does not fit after its conversion ({problem}): correct that", place or WHOLE_VALUE)


def _encoded(hint: Any, known: Mapping[Any, Any]) -> Any:
    """Return an annotation with `msgspec.Raw` for the values. That also takes None, and is not allowed in a union."""
    filled = fill_in(hint, {**known, V: raw()})
    return raw() if filled == raw() | None else filled
