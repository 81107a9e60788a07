"""An *adapter* runs the methods of a registered object for the callers with one schema.

It gives the values in their arguments the prefix of that schema, and translates the values in results into it. In
between, the ready-made class moves them without decoding them.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
from collections.abc import Callable, Sequence
from typing import Any, Union, cast

from ...._binding._codec._lowering import unchanged
from ...._binding._codec._schemas import UNSET_BYTES, Schema
from ...._binding._codec._values import builtin, decoder, encoder, raw, trusting_writer
from ...._binding._wire._outcomes import ENVELOPE, Encoded, Envelope
from ..._classes._replicated import ClassSchema
from ..._classes._signature import Signature
from ..._collections._increment import Numbers
from ..._collections._ready_made import Set
from ..._collections._unknown_keys import MembersSignature
from ..._collections._value_signature import ValueSignature, each_value
from ..._tables._large_results import Listing
from .._convert._opaque_values import TOKEN, unreadable_error
from .._convert._schema_history import SchemaHistory
from .._convert._schema_prefix import NIL, has_prefix, prefix_of, split_prefix, with_prefix
from .._convert._translation import Misfit, Mode, NeedsReadersCode
from .._describe._error_hints import WHOLE_VALUE
from .._describe._losses import SCALARS, losses
from ._declarations import declaration_of


class SchemaAdapter:
    """The adapter for callers that have the schema as a type in their code, and have checked their values by it."""

    is_typed = True
    mode = Mode.PLAIN

    def __init__(
        self,
        replica_class_schema: ClassSchema,
        history: SchemaHistory,
        number: int,
        local_class_schema: ClassSchema | None,
    ) -> None:
        """`number` is the callers' revision.

        `local_class_schema` is this build's class for the object, if it has one.
        """
        self.replica_class_schema = replica_class_schema
        self.history = history
        self.number = number
        self.prefix = prefix_of((number,))
        self._has_unset: bool = getattr(replica_class_schema.cls, "_aioraft_keeps_unset", False)
        """Whether stored models may list their unset fields."""
        if self._has_unset and self.is_typed:
            self.mode = Mode.KEEPS_UNSET
        local = None if local_class_schema is None else declaration_of(local_class_schema)
        has_callers_schema = local is not None and local.fingerprint == history.revisions[number].fingerprint
        self._local_class_schema = local_class_schema if has_callers_schema else None
        self._signatures: dict[tuple[str, int], Signature] = {}

    @property
    def stores_as_sent(self) -> bool:
        """Whether `to_stored` changes nothing, so that it need not be called."""
        return not self.prefix

    @property
    def has_one_schema(self) -> bool:
        """Whether this adapter takes only values of the revision `number`."""
        return True

    def signature(self, method: str, version: int = 0) -> Signature | None:
        """Return a command in this version, or without a version a query. None if the ready-made class lacks it."""
        if (method, version) not in self._signatures:
            on_replica = _signature_in(self.replica_class_schema, method, version)
            if on_replica is None:
                return None
            local = (
                None if self._local_class_schema is None else _signature_in(self._local_class_schema, method, version)
            )
            self._signatures[method, version] = AdaptedSignature(self, method, on_replica, local)
        return self._signatures[method, version]

    def to_stored(self, data: bytes) -> bytes:
        """Return a caller's value as it is stored."""
        return self.prefix + data

    def check(self, data: bytes) -> None:
        """Raise ValueError for a value that must not enter the log."""

    def to_caller(self, stored: bytes) -> bytes:
        """Return a stored value in the callers' schema. Raises `Misfit`."""
        has_this_schema = stored.startswith(self.prefix) if self.prefix else not has_prefix(stored)
        if has_this_schema:
            return stored[len(self.prefix) :]
        writers, data = split_prefix(stored)
        return self.history.translation(writers, self.number, self.mode).of(data)


class UntypedAdapter(SchemaAdapter):
    """The adapter for the command line and `Dict[Any]`, which read and write in the schema of their host."""

    is_typed = False

    @property
    def stores_as_sent(self) -> bool:
        """True for an object that has only ever had one type, whose values each have one encoding."""
        return [schema.kind for schema in self.history.schemas] in (["Any"], ["bytes"], ["int"], ["str"])

    def to_stored(self, data: bytes) -> bytes:
        return self.prefix + self._canonical(self.number, data)

    def to_caller(self, stored: bytes) -> bytes:
        """Return a stored value without the lists of unset fields, which builtin types would show as a field."""
        data = super().to_caller(stored)
        return self._canonical(self.number, data) if self._has_unset and UNSET_BYTES in data else data

    def check(self, data: bytes) -> None:
        problem = self._why_unfit(self.number, data)
        if problem is not None:
            raise ValueError(f"the nodes' build {problem}")

    def _why_unfit(self, number: int, data: bytes) -> str | None:
        """Return why a build with the revision `number` could not read a value, or would drop a part of it."""
        schema = self.history.schemas[number]
        if schema.kind == "Any":  # this saves decoding the value
            return None
        for loss in losses(builtin(data), Schema("Any"), schema, WHOLE_VALUE):
            return f"{loss.problem}, and would lose it" if loss.is_silent else loss.problem
        return None

    def _canonical(self, number: int, data: bytes) -> bytes:
        """Return a value as a typed writer with the revision `number` would have encoded it, with its defaults."""
        try:
            return self.history.translation((number,), number, Mode.CANONICAL).of(data)
        except Misfit:  # this runs in `apply`, where it is too late to refuse the value. Its readers will.
            return data


def _signature_in(class_schema: ClassSchema, method: str, version: int) -> Signature | None:
    """Return a version of a class's command. Commands count their versions from 1, so 0 asks for a query."""
    if version == 0:
        return class_schema.queries.get(method)
    return class_schema.commands.get(method, {}).get(version)


class AdaptedSignature(Signature):
    """A method of a registered object, for the callers of one adapter.

    It encodes arguments and decodes results as this build's class does, for this node's own calls. Everything else it
    does as a replica, on encoded values.
    """

    def __init__(self, adapter: SchemaAdapter, method: str, on_replica: Signature, local: Signature | None) -> None:
        """`on_replica` is the method of the class that leaves values encoded.

        `local` is that of this build's class, if that has the callers' schema.
        """
        # An override in a subclass may take and return other types, so only the ready-made method's own signature is
        # used.
        is_overridden = local is not None and inspect.unwrap(local.function) is not inspect.unwrap(on_replica.function)
        self._local = None if is_overridden else local
        self._copy_attributes(self._local or on_replica)
        self.decode = on_replica.decode
        self.check = on_replica.check
        self.surplus = on_replica.surplus
        self.adapter = adapter
        self._value_positions = on_replica.takes_values if isinstance(on_replica, ValueSignature) else []
        """The positions of the arguments that contain values of the application's type."""
        self.writes_values = bool(self._value_positions) or method == "increment"
        self._returns_values = isinstance(on_replica, ValueSignature) and on_replica.returns_values

        if isinstance(on_replica, ValueSignature) and self._value_positions:
            self._split_arguments = on_replica.decode_for_replica
            self.decode = self._split_arguments if adapter.stores_as_sent else self._decode_with_prefixes
            self.check = self.decode if adapter.is_typed else self._check_untyped

        if isinstance(on_replica, ValueSignature) and self._returns_values:
            self._on_replica, self._encode_result_as_is = on_replica, trusting_writer(on_replica.hint)
            # The function itself encodes its result for the callers, so a reply needs no further step.
            self.function, self.write, self.reply = self._translating_result(on_replica), self._write, unchanged
            self.plain = frozenset({type(None)})  # every other result must be decoded before a caller gets it
        elif isinstance(self._local, MembersSignature):  # only the caller's build may check the elements of a `Set`
            self.reply = lambda result: Encoded(result, on_replica.write(result), self.read)
        elif adapter.replica_class_schema.cls is Set and method in ("add", "update") and self._local is not None:
            self.check = self._check_elements
        elif method == "_recall":
            self.function = self._recall
        elif method == "increment":
            numbers = _StoredNumbers(adapter)

            def increment(target: Any, *args: Any) -> Any:
                return target._increment(numbers, *args)

            self.function = functools.wraps(on_replica.function)(increment)

    def _copy_attributes(self, source: Signature) -> None:
        """Take the attributes of another signature.

        `Signature.__init__` would build all codecs again instead, and without what a subclass has made of them.
        """
        self.what, self.function, self.raises, self.steps = source.what, source.function, source.raises, source.steps
        self.hints, self.arguments, self.has_migrations = source.hints, source.arguments, source.has_migrations
        self.count, self.required, self.defaults = source.count, source.required, source.defaults
        self.ttl_at, self.seconds_at = source.ttl_at, source.seconds_at
        self.expected_at, self.result_at = source.expected_at, source.result_at
        self.encode, self.bind = source.encode, source.bind  # type: ignore[method-assign]  # saves a call in each put
        self.write_arguments, self.is_gated_if_decoded = source.write_arguments, source.is_gated_if_decoded
        self.hint, self.plain, self.returns_values = source.hint, source.plain, source.returns_values
        self.write, self.read, self.reply = source.write, source.read, source.reply

    # Arguments

    def _decode_with_prefixes(self, data: bytes) -> Sequence[Any]:
        """Decode the arguments of an entry, and give each value in them the form in which it is stored."""
        arguments = [*self._split_arguments(data)]
        for position in self._value_positions:
            if not self._is_token_or_absence(position, arguments[position]):
                arguments[position] = each_value(arguments[position], self._to_stored)
        return arguments

    def _to_stored(self, value: Any, key: object) -> Any:
        """Return one encoded value as it is stored. `each_value` also passes its key, which does not matter here."""
        return raw()(self.adapter.to_stored(bytes(value)))

    def _is_token_or_absence(self, position: int, argument: Any) -> bool:
        """Whether an argument is no value of the caller's type, although it stands in the place of one.

        The value that `compare_and_set` expects may be None for a missing key, or a *token*: the digest of a stored
        value, which stands for it in any schema.
        """
        return position == self.expected_at and bytes(argument).startswith((TOKEN, NIL))

    def _check_untyped(self, data: bytes) -> Sequence[Any]:
        """Decode the arguments of a caller without types, before the log. Raises ValueError if one is unfit."""
        if self._local is not None and self.adapter.has_one_schema:
            self._local.check(data)  # this build's class knows more than its schema, such as what a URL is
            if not self.adapter.history.has_named_types:  # only records can have fields that it has silently dropped
                return self.decode(data)
        arguments = self._split_arguments(data)
        for position in self._value_positions:
            if not self._is_token_or_absence(position, arguments[position]):
                each_value(arguments[position], lambda value, _: self.adapter.check(bytes(value)))
        return self.decode(data)

    def _check_elements(self, data: bytes) -> Sequence[Any]:
        """Decode what a client adds to a `Set`. No schema describes the elements, so this build's type checks them."""
        cast("Signature", self._local).check(data)
        return self.decode(data)

    # Results

    def _translating_result(self, on_replica: Signature) -> Callable[..., Any]:
        """Return a function that runs a method, and encodes the values in its result in the callers' schema."""
        function, encode, read = on_replica.function, self._encode_for_caller, self.read
        has_key = next(iter(on_replica.hints), None) in ("key", "index")  # an error then names the first argument
        # A command such as `pop` must not remove a value that its caller cannot read. So the query that returns the
        # same values runs first. With one schema, every value is readable.
        peek_name = getattr(function, "_removes", None) if len(self.adapter.history.schemas) > 1 else None
        peek = None if peek_name is None else self.adapter.replica_class_schema.queries[peek_name].function

        @functools.wraps(function)
        def run(target: object, *args: Any) -> Encoded | Listing | None:
            key = args[0] if has_key else None
            if peek is not None:
                each_value(peek(target, *args), self._check_readable, key)
            result = function(target, *args)
            if result is None or type(result) is Listing:  # a long result is encoded later, in parts, by `write`
                return result
            return Encoded(result, encode(result, key), read)

        return run

    def _check_readable(self, value: Any, key: object) -> None:
        """Raise `UnreadableValueError` if the caller of a command could not read the value that it removes."""
        try:
            self.adapter.to_caller(bytes(value))
        except NeedsReadersCode:
            pass  # a caller with migrations has tried them by a query of its own, before it sent the command
        except Misfit as problem:
            raise unreadable_error(key, problem) from None

    def _write(self, result: Any) -> bytes:
        """Encode a result for the callers, unless the function from `_translating_result` has done so already."""
        return result.data if type(result) is Encoded else self._encode_for_caller(result, None)

    def _encode_for_caller(self, result: Any, key: object) -> bytes:
        """Encode a result with its values in the callers' schema. No value makes it fail: its command has taken effect.

        If a value cannot be translated here, the result goes into an *envelope*: such values keep their prefixes, and
        the object's history comes along, so that the caller can run its migrations, or say what is wrong.
        """
        adapter, encoded = self.adapter, raw()
        if result.__class__ is encoded:  # a single value, as from `get`, needs none of the following
            try:
                return adapter.to_caller(bytes(result))
            except Misfit:
                pass
        untranslated_keys: list[object] = []

        def translate(value: Any, key: object) -> Any:
            try:
                return encoded(adapter.to_caller(bytes(value)))
            except Misfit:
                untranslated_keys.append(key)
                return encoded(with_prefix(*split_prefix(bytes(value))))  # a value of revision 0 gets one too

        data = self._encode_result_as_is(each_value(result, translate))
        if not untranslated_keys:
            return data
        data = ENVELOPE + encoder()(Envelope(adapter.history.packed, adapter.number, key, data))
        if not adapter.is_typed and self._local is not None:
            # A caller without types has no migrations, so this host runs its own. If they fail, the caller gets the
            # envelope, and raises the error.
            with contextlib.suppress(Exception):
                return self._local.write(self._local.read(data))
        return data

    def copy(self, result: Any) -> Any:
        """Return a result for a call of this node, decoded by its build's types as a client would get it."""
        if isinstance(self._local, MembersSignature):
            return self.read_answer(self.write(result))
        return self.read_answer(self._write(result)) if self._returns_values else super().copy(result)

    def is_true(self, result: Any) -> bool:
        """Whether `wait_until` may end with this result. A stored value is not decoded here, so any one counts."""
        return result is not None if self._returns_values else super().is_true(result)

    # The results that idempotency keys remember. They keep their values as stored, since any build may repeat the call.

    def for_receipt(self, result: Any, written: bytes) -> bytes:
        """Return what an idempotency record keeps of a result: its values as they are stored, with their prefixes."""
        return self._encode_result_as_is(result.returned) if type(result) is Encoded else written

    def from_receipt(self, kept: bytes) -> bytes | None:
        """Return the result in an idempotency record in the callers' schema, or None if it cannot be read."""
        if not self._returns_values or kept == NIL:
            return kept
        try:
            return self._encode_for_caller(self._on_replica.split_result(kept), None)
        except (IndexError, ValueError):  # it is from a dropped object of this name, with other revisions
            return None

    def _recall(self, target: object, command: str, kept: bytes) -> bytes | None:
        """Take the place of the query `Collection._recall`: return a remembered result in the callers' schema."""
        newest_version = max(self.adapter.replica_class_schema.commands[command])
        signature = self.adapter.signature(command, newest_version)
        return kept if signature is None else signature.from_receipt(kept)


class _StoredNumbers(Numbers):
    """Reads and writes the numbers of `Dict.increment`, the only command that computes with a stored value."""

    def __init__(self, adapter: SchemaAdapter) -> None:
        self._adapter, self._schema = adapter, adapter.history.schemas[adapter.number]
        kinds = [member.kind for member in self._schema.members]
        self._has_constraints = "literal" in kinds or any(member.traits for member in self._schema.members)
        hint: Any = Any
        if "Any" not in kinds and "literal" not in kinds:
            scalars = [SCALARS[kind] for kind in kinds if kind in ("int", "float", "str", "bytes")]
            hint = cast("Any", Union)[*scalars, None]
        super().__init__(hint, decoder(hint))

    def load(self, key: str, stored: Any) -> object:
        try:
            return self._read(self._adapter.to_caller(bytes(stored)))
        except Misfit as problem:
            raise unreadable_error(key, problem) from None
        except ValueError:  # it is readable, but no number, which the command reports
            return None

    def _to_store(self, value: object) -> object:
        """Encode a sum as the callers would have written it. Raises ValueError if their type does not take it."""
        if self._has_constraints:  # the decoder below knows only the builtin types
            for loss in losses(value, self._schema, self._schema, WHOLE_VALUE):
                raise ValueError(f"the caller's build {loss.problem}")
        as_declared = self._read(encoder()(value))  # for a `float`, this turns 1 into 1.0
        return raw()(self._adapter.prefix + encoder()(as_declared))
