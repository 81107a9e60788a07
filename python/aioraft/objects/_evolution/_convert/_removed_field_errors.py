"""Tells apart two reasons for which a migration raises while its argument lists the removed fields of inner records.

It may merely *reject* fields that it does not know, as `Address(**old["address"])` does. Calling it again without them
is right then. Or it *uses* them, and has failed at a value: the second call then silently returns less data.

The class of the error does not say which, since `int(None)` and `Address(**fields)` both raise TypeError. So the
function is called with disguised fields. One that rejects unknown fields does so whatever their names and values are.
"""

from __future__ import annotations

import itertools
import traceback
from collections.abc import Callable
from typing import Any, Final, NoReturn

from ._migration_call import MigrationCall

_MADE_UP: Final = "aioraft_made_up"


class _TouchedError(Exception):
    pass


class _Untouchable:
    """A value that may be passed on, and raises `_TouchedError` if a function looks at it, even by `isinstance`."""

    def _touch(self, *arguments: object) -> NoReturn:
        raise _TouchedError

    __getattribute__ = __bool__ = __eq__ = __hash__ = __str__ = __format__ = _touch


def error_location(error: Exception) -> object:
    """Return the class of a migration's error, and the lines through which it has passed, from the function inwards."""
    frames = [(frame.f_code, line) for frame, line in traceback.walk_tb(error.__traceback__)]
    return type(error), tuple(frames[1:])  # the first frame is the caller's, which has caught the error


def merely_rejects_fields(call: MigrationCall, function: Callable[[Any], Any], error: Exception) -> bool:
    """Whether `error`, which `function` has raised in `call`, is only about the presence of the removed fields."""
    numbers = itertools.count()
    with_other_names = call.error_in_disguise(function, lambda key, value: (f"{_MADE_UP}_{next(numbers)}", value))
    # These names still begin as before, so a loop that picks fields by their names meets the made-up values.
    with_other_values = call.error_in_disguise(function, lambda key, value: (f"{key}_{_MADE_UP}", _MADE_UP))
    if with_other_names is None or with_other_values is None:
        return False  # it has no objection to unknown fields
    if not error_location(error) == error_location(with_other_names) == error_location(with_other_values):
        return False  # it has got further, or less far, so it looks at the names or the values
    if _MADE_UP in str(with_other_names):  # it complains of a field by its name
        return True
    if str(with_other_names) != str(with_other_values):  # a validator raises at one line, but quotes the value
        return False
    # With a constant text, it either counts the fields, or is a validator after all. Only the latter looks at them.
    with_untouchables = call.error_in_disguise(function, lambda key, value: (f"{key}_{_MADE_UP}", _Untouchable()))
    return with_untouchables is not None and error_location(with_untouchables) == error_location(error)
