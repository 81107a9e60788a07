"""A *view* runs the methods of an object in the catalog for the callers with one shape.

It tags the values in their arguments, and shows the values in results in that shape. In between, the ready-made class
moves them without decoding them.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
from collections.abc import Callable, Sequence
from typing import Any, Union, cast

from ...._binding._codec._lowering import unchanged
from ...._binding._codec._shapes import Shape
from ...._binding._codec._values import builtin, decoder, encoder, raw, trusting_writer
from ...._binding._wire._outcomes import ENVELOPE, Encoded, Envelope
from ..._classes._replicated import Schema
from ..._classes._signature import Signature
from .._convert._history import NIL, Lineage, is_tagged, prefix_of, split, tagged
from .._describe._losses import SCALARS, losses
from .._convert._translation import WHOLE, Manner, Misfit, NeedsReader
from ..._collections._numbers import Numbers
from ..._collections._ready_made import Set
from ..._collections._unknown_keys import MembersSignature
from ..._collections._value_signature import ValueSignature, each_value
from ._declaring import declaration_of
from .._convert._stored_values import TOKEN, unreadable_error
from ..._tables._listing import Listing


class View:
    """For callers that have the shape as a type of their own, and have checked their values by it."""

    is_typed = True
    manner = Manner.PLAIN

    def __init__(self, held: Schema, lineage: Lineage, number: int, declared: Schema | None) -> None:
        """`held` is that of `held_class`. `declared` is this build's class for the object, if it has one."""
        self.held, self.lineage, self.number = held, lineage, number
        self.prefix = prefix_of((number,))
        own = None if declared is None else declaration_of(declared)
        self.declared = declared if own is not None and own.stamp == lineage.links[number].stamp else None
        self._signatures: dict[tuple[str, int], Signature] = {}

    @property
    def stores_as_sent(self) -> bool:
        return not self.prefix

    @property
    def has_one_shape(self) -> bool:
        """Whether it takes only values of the shape `number`."""
        return True

    def signature(self, method: str, version: int = 0) -> Signature | None:
        """Return a command in this version, or without one a query."""
        if (found := self._signatures.get((method, version))) is None:
            if (held := _signature_in(self.held, method, version)) is None:
                return None
            typed = None if self.declared is None else _signature_in(self.declared, method, version)
            found = self._signatures[method, version] = ViewSignature(self, method, held, typed)
        return found

    def take(self, data: bytes) -> bytes:
        """Return a caller's value as it is stored."""
        return self.prefix + data

    def check(self, data: bytes) -> None:
        """Raise ValueError for a value that must not enter the log."""

    def show(self, stored: bytes) -> bytes:
        """Return a stored value in this shape. Raises `Misfit`."""
        if stored.startswith(self.prefix) if self.prefix else not is_tagged(stored):
            return stored[len(self.prefix) :]
        tag, data = split(stored)
        return self.lineage.translation(tag, self.number, self.manner).of(data)


class UntypedView(View):
    """For the command line and `Dict[Any]`, which read and write in the shape of their host."""

    is_typed = False

    @property
    def stores_as_sent(self) -> bool:
        return [it.kind for it in self.lineage.shapes] in (["Any"], ["bytes"], ["int"], ["str"])

    def take(self, data: bytes) -> bytes:
        return self.prefix + self._canonical(self.number, data)

    def check(self, data: bytes) -> None:
        if (problem := self._problem(self.number, data)) is not None:
            raise ValueError(f"the nodes' build {problem}")

    def _problem(self, number: int, data: bytes) -> str | None:
        shape = self.lineage.shapes[number]
        found = () if shape.kind == "Any" else losses(builtin(data), Shape("Any"), shape, WHOLE)
        return next((f"{it.problem}, and would lose it" if it.is_silent else it.problem for it in found), None)

    def _canonical(self, number: int, data: bytes) -> bytes:
        try:
            return self.lineage.translation((number,), number, Manner.CANONICAL).of(data)
        except Misfit:  # its readers will say so
            return data


def _signature_in(schema: Schema, method: str, version: int) -> Signature | None:
    return schema.commands.get(method, {}).get(version) if version else schema.queries.get(method)


class ViewSignature(Signature):
    """It encodes arguments and decodes results as this build's class does, and everything else as a replica."""

    def __init__(self, view: View, method: str, held: Signature, typed: Signature | None) -> None:
        is_ready_made = typed is not None and inspect.unwrap(typed.function) is inspect.unwrap(held.function)
        self._typed = typed if is_ready_made else None
        self._describe_as(self._typed or held)
        self.decode, self.check, self.surplus = held.decode, held.check, held.surplus
        self.view = view
        self._places = held.takes_values if isinstance(held, ValueSignature) else []
        self.writes_values = bool(self._places) or method == "increment"
        self._returns_values = isinstance(held, ValueSignature) and held.returns_values
        if isinstance(held, ValueSignature) and self._places:
            self._split = held.decode_for_replica
            self.decode = self._split if view.stores_as_sent else self._decode
            self.check = self.decode if view.is_typed else self._check
        if isinstance(held, ValueSignature) and self._returns_values:
            self._encode_shown, self._held = trusting_writer(held.hint), held
            self.function, self.write, self.reply = self._showing(held), self._write, unchanged
            self.plain = frozenset({type(None)})
        elif isinstance(self._typed, MembersSignature):  # only the caller's build may judge the elements
            self.reply = lambda result: Encoded(result, held.write(result), self.read)
        elif view.held.cls is Set and method in ("add", "update") and self._typed is not None:
            self.check = self._check_elements
        elif method == "_recall":
            self.function = self._recall
        elif method == "increment":
            numbers = _StoredNumbers(view)

            def increment(target: Any, *args: Any) -> Any:
                return target._increment(numbers, *args)

            self.function = functools.wraps(held.function)(increment)

    def _describe_as(self, source: Signature) -> None:
        """`Signature.__init__` would build all codecs again, and without what a subclass has made of them."""
        self.what, self.function, self.raises, self.steps = source.what, source.function, source.raises, source.steps
        self.hints, self.arguments, self.has_migrations = source.hints, source.arguments, source.has_migrations
        self.count, self.required, self.defaults = source.count, source.required, source.defaults
        self.ttl_at, self.seconds_at = source.ttl_at, source.seconds_at
        self.expected_at, self.result_at = source.expected_at, source.result_at
        self.encode, self.bind = source.encode, source.bind  # type: ignore[method-assign]  # saves a call in each put
        self.write_arguments, self.is_mended_if_decoded = source.write_arguments, source.is_mended_if_decoded
        self.hint, self.plain, self.returns_values = source.hint, source.plain, source.returns_values
        self.write, self.read, self.reply = source.write, source.read, source.reply

    def _decode(self, data: bytes) -> Sequence[Any]:
        arguments = [*self._split(data)]
        for at in self._places:
            if not self._is_no_value(at, arguments[at]):
                arguments[at] = each_value(arguments[at], self._take)
        return arguments

    def _take(self, value: Any, key: object) -> Any:
        return raw()(self.view.take(bytes(value)))

    def _is_no_value(self, at: int, argument: Any) -> bool:
        return at == self.expected_at and bytes(argument).startswith((TOKEN, NIL))

    def _check(self, data: bytes) -> Sequence[Any]:
        """This build's class knows more than its shape, such as what a URL is."""
        if self._typed is not None and self.view.has_one_shape:
            self._typed.check(data)
            if not self.view.lineage.has_names:
                return self.decode(data)
        arguments = self._split(data)
        for at in self._places:
            if not self._is_no_value(at, arguments[at]):
                each_value(arguments[at], lambda value, _: self.view.check(bytes(value)))
        return self.decode(data)

    def _check_elements(self, data: bytes) -> Sequence[Any]:
        """The clients of a `Set` name no shape, so this build's type judges what they add."""
        cast("Signature", self._typed).check(data)
        return self.decode(data)

    def _showing(self, held: Signature) -> Callable[..., Any]:
        function, show, read = held.function, self._show, self.read
        has_key = next(iter(held.hints), None) in ("key", "index")
        query = getattr(function, "_removes", None) if len(self.view.lineage.shapes) > 1 else None
        peek = None if query is None else self.view.held.queries[query].function

        @functools.wraps(function)
        def run(target: object, *args: Any) -> Encoded | Listing | None:
            key = args[0] if has_key else None
            if peek is not None:
                each_value(peek(target, *args), self._check_readable, key)
            result = function(target, *args)
            return result if result is None or type(result) is Listing else Encoded(result, show(result, key), read)

        return run

    def _check_readable(self, value: Any, key: object) -> None:
        try:
            self.view.show(bytes(value))
        except NeedsReader:
            pass
        except Misfit as problem:
            raise unreadable_error(key, problem) from None

    def _write(self, result: Any) -> bytes:
        return result.data if type(result) is Encoded else self._show(result, None)

    def _show(self, result: Any, key: object) -> bytes:
        """Encode a result. This raises nothing, because its command has taken effect."""
        view, encoded = self.view, raw()
        if result.__class__ is encoded:
            try:
                return view.show(bytes(result))
            except Misfit:
                pass
        misfits: list[object] = []

        def show(value: Any, key: object) -> Any:
            try:
                return encoded(view.show(bytes(value)))
            except Misfit:
                misfits.append(key)
                return encoded(tagged(*split(bytes(value))))

        data = self._encode_shown(each_value(result, show))
        if not misfits:
            return data
        data = ENVELOPE + encoder()(Envelope(view.lineage.packed, view.number, key, data))
        if not view.is_typed and self._typed is not None:
            with contextlib.suppress(Exception):  # this host lends its migrations; if they fail, the caller says so
                return self._typed.write(self._typed.read(data))
        return data

    def copy(self, result: Any) -> Any:
        if isinstance(self._typed, MembersSignature):
            return self.read_answer(self.write(result))
        return self.read_answer(self._write(result)) if self._returns_values else super().copy(result)

    def for_receipt(self, result: Any, written: bytes) -> bytes:
        return self._encode_shown(result.returned) if type(result) is Encoded else written

    def from_receipt(self, kept: bytes) -> bytes | None:
        if not self._returns_values or kept == NIL:
            return kept
        try:
            return self._show(self._held.split_result(kept), None)
        except (IndexError, ValueError):  # it is from a dropped object of this name
            return None

    def _recall(self, target: object, command: str, kept: bytes) -> bytes | None:
        signature = self.view.signature(command, max(self.view.held.commands[command]))
        return kept if signature is None else signature.from_receipt(kept)

    def is_true(self, result: Any) -> bool:
        return result is not None if self._returns_values else super().is_true(result)


class _StoredNumbers(Numbers):
    def __init__(self, view: View) -> None:
        self._view, self._shape = view, view.lineage.shapes[view.number]
        kinds = [it.kind for it in self._shape.members]
        scalars = [SCALARS[it] for it in kinds if it in ("int", "float", "str", "bytes")]
        self._is_narrow = "literal" in kinds or any(it.traits for it in self._shape.members)
        hint = Any if "Any" in kinds or "literal" in kinds else cast("Any", Union)[*scalars, None]
        super().__init__(hint, decoder(hint))

    def load(self, key: str, stored: Any) -> object:
        try:
            return self._read(self._view.show(bytes(stored)))
        except Misfit as problem:
            raise unreadable_error(key, problem) from None
        except ValueError:
            return None

    def _to_store(self, value: object) -> object:
        for loss in losses(value, self._shape, self._shape, WHOLE) if self._is_narrow else ():
            raise ValueError(f"the caller's build {loss.problem}")
        return raw()(self._view.prefix + encoder()(self._read(encoder()(value))))
