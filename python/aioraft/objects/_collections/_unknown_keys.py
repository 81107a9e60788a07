"""Reports the keys in a result of a `Map` or `Set` that the enum or literal of the caller's build lacks."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from ..._binding._codec._type_hints import fill_in, hints_of
from ..._binding._codec._values import builtin, decoder, encoder
from ..._binding._errors import Outcome, UnreadableValueError
from .._classes._signature import Signature
from .._evolution._convert._opaque_values import unreadable_error
from .._evolution._convert._schema_prefix import split_prefix
from .._evolution._convert._translation import Misfit


class MembersSignature(Signature):
    """The signature of a method that returns elements of a `Set`, which are of an enum or literal."""

    def __init__(self, function: Callable[..., Any], known: Mapping[Any, Any], what: str, element: Any) -> None:
        """`element` is the type parameter."""
        super().__init__(function, known, what)
        self._element = fill_in(element, dict(known))
        self._read_builtin = decoder(fill_in(hints_of(function, what)["return"], {element: str | int}))
        self._read_known, self.read = self.read, self._read

    def _read(self, data: bytes) -> Any:
        try:
            return self._read_known(data)
        except ValueError:
            raise_for_unknown_keys(self._read_builtin(data), self._element, self._read_known)
            raise


def raise_for_unknown_keys(result: Any, hint: Any, read: Callable[[bytes], Any]) -> None:
    """Raise `UnreadableValueError` as for values, if a key does not fit `hint`.

    `result` has builtin keys and encoded values: those of a query, a page with its cursor, or a popped element. `read`
    decodes the rest of it.
    """
    read_key, unread = decoder(hint), dict[Any, Any]()

    def fits(key: Any, value: Any = None) -> bool:
        try:
            read_key(encoder()(key))
        except ValueError:
            unread[key] = key if value is None else builtin(split_prefix(bytes(value))[1])
        return key not in unread

    found, *cursor = result if result.__class__ is tuple else [result]
    if found.__class__ is dict:
        rest: Any = {key: value for key, value in found.items() if fits(key, value)}
    else:
        rest = [*filter(fits, found if found.__class__ is list else [found])]
    if not unread:
        return
    error = unreadable_error(next(iter(unread)), Misfit("its type of keys lacks this one: add it", "the key"))
    error.values = unread
    if found.__class__ not in (dict, list):
        error.outcome = Outcome.APPLIED
        raise error from None
    try:
        error.rest = read(encoder()((rest, *cursor) if cursor else rest))
    except UnreadableValueError as further:
        error.values, error.rest = {**unread, **further.values}, further.rest
    raise error from None
