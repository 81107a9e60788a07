"""Refuses a value that would be read back as another one, where no type is declared, not even `Any`."""

from __future__ import annotations

import datetime
import functools
import typing
from collections.abc import Callable, Collection
from typing import Annotated, Any, Final

from ._composite_decoding import native_decoder
from ._lowering import encoder
from ._schemas import Schema
from ._type_hints import msgspec

UNDECLARED: Final[Any] = Annotated[Any, "undeclared"]
"""Stands for a type parameter to which the application has given nothing, as in `Dict()`."""

_UNCHANGED: Final = frozenset({bool, bytes, float, int, str, type(None)})


def is_untyped(schema: Schema) -> bool:
    """Whether a type is `UNDECLARED`, or a container without parameters, such as a plain `dict`."""
    if schema.kind == "Any":
        return bool(schema.hint == UNDECLARED)
    return schema.kind in ("dict", "list") and not typing.get_args(schema.hint)


def check_untyped(value: Any) -> Any:
    """Return `value`. Raises ValueError if a part of it would come back unequal, other than a tuple as a list."""
    kind = value.__class__
    if kind in _UNCHANGED:
        return value
    if issubclass(kind, dict):
        _check_all(value)
        _check_all(value.values())
    elif issubclass(kind, (list, tuple)):
        _check_all(value)
    elif kind is not msgspec().Raw:
        _check_other(value)
    return value


def check_items(container: Any) -> Any:
    """As `check_untyped`, for a declared container: it may be given as another one, such as a set for a list."""
    if issubclass(container.__class__, (set, frozenset)):
        _check_all(container)
    elif issubclass(container.__class__, (dict, list, tuple)):
        check_untyped(container)
    return container


def _check_all(values: Collection[Any]) -> None:
    if not _UNCHANGED.issuperset(map(type, values)):
        for value in values:
            check_untyped(value)


def _check_other(value: object) -> None:
    back = _decoder()(encoder()(value))
    # An aware datetime comes back in UTC. In the hour that a time zone repeats, Python takes that for unequal.
    if isinstance(back, datetime.datetime) or back == value:
        return
    name = type(value).__name__
    raise ValueError(
        f"a {name} would come back as a {type(back).__name__}, because no type is declared for it: declare one where "
        f"the object is created, as in Dict[{name}]() or Queue[YourDataclass](), or convert the value first, as "
        'model_dump(mode="json") does. To accept the change, declare Any, as in Dict[Any]() or dict[str, Any]'
    )


@functools.cache
def _decoder() -> Callable[[bytes], Any]:
    return native_decoder(Any)
