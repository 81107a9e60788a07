"""Warns of a record that will not come back as it was put. Only the first value of each class is tried."""

from __future__ import annotations

import functools
import typing
from collections.abc import Callable, Mapping
from typing import Any, TypeAlias

from ..._binding._codec._schemas import schema_of
from ..._binding._codec._type_hints import fill_in, hints_of, parameters, style_of
from ..._binding._codec._validation import roles_of
from ..._binding._usage_warnings import warn_of_usage
from .._codec._round_trip import CONTAINERS, Change, change_of
from ._signature import Signature

_Check: TypeAlias = Callable[[Any], None]


class RoundTripWarnings:
    """The round-trip checks for the commands of one class of objects, with its type parameters."""

    def __init__(self, kind: Any, commands: Mapping[str, Mapping[int, Signature]]) -> None:
        self._known = parameters(kind)
        self._tried: dict[str, set[object]] = {}
        """For each declared type of keys or values, the classes that have been tried as it."""
        self.arguments = {
            name: found for name, versions in commands.items() if (found := self._arguments_of(versions[max(versions)]))
        }
        """The arguments that could change, for the commands that have any."""

    def check(self, command: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        """Check the arguments of a call. Call this while the caller's line is on the stack.

        Raises `UsageWarning` if that warning is configured as an error.
        """
        for at, name, check in self.arguments.get(command, ()):
            check(args[at] if at < len(args) else kwargs.get(name))

    def _arguments_of(self, signature: Signature) -> list[tuple[int, str, _Check]]:
        """Return the position, name and check of each argument that could be read back changed."""
        hints = hints_of(signature.function, signature.what)
        looked_up = roles_of(signature.function)
        return [
            (position, name, check)
            for position, name in enumerate(signature.hints)
            if name not in looked_up and (check := self._check_for(hints.get(name, Any), signature.what)) is not None
        ]

    def _check_for(self, written: Any, what: str) -> _Check | None:
        """Return the check for an argument, or None if it needs none. `written` still has its type variables."""
        if typing.get_origin(written) in (list, dict):  # as for `update`: each item counts as a put
            checks = [self._check_for(it, what) for it in typing.get_args(written)]
            return functools.partial(_check_items, checks) if any(checks) else None
        hint = fill_in(written, self._known)
        if not any(it.style for it in schema_of(hint).walk()):
            return None
        tried = self._tried.setdefault(repr(hint), {type(None)})

        def check(value: Any) -> None:
            if (kind := value.__class__) in tried or (kind in CONTAINERS and not value):
                return
            try:
                change = change_of(value, hint)
            except Exception:
                if style_of(kind):  # the call refuses it, so the next value is the first
                    return
                change = None  # builtin types that only the call's validators can convert
            if change is not None:
                warn_of_usage(f"{what}: {change.text}. {_advice(change)}")
            tried.add(kind)  # only now: as an error, the warning refuses each such call

        return check


def _check_items(checks: list[_Check | None], items: Any) -> None:
    if issubclass(items.__class__, CONTAINERS):
        columns = (items, items.values()) if issubclass(items.__class__, dict) else (items,)
        for check, column in zip(checks, columns, strict=False):
            if check is not None:
                for item in {value.__class__: value for value in column}.values():
                    check(item)


def _advice(change: Change) -> str:
    """Return the sentence of the warning that says how to avoid the change."""
    if change.is_stored:
        return "Declare the type that the field really has, or convert its value to the declared one"
    return (
        "Only fields are stored: make it a field, compute it in model_post_init, __post_init__ or a cached_property, "
        "or copy the fields into a plain model"
    )
