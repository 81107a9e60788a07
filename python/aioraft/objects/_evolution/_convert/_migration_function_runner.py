"""`MigrationRunner`: runs the application's migrations, and turns what goes wrong into errors that show no value."""

from __future__ import annotations

import contextlib
import functools
import logging
import traceback
from collections.abc import Callable, Hashable
from pathlib import Path
from typing import Any, Final

from ...._binding._codec._lowering import revealing_encoder
from ...._binding._codec._schemas import TAG, Migrations, Schema
from ...._binding._codec._type_hints import style_of
from ...._binding._codec._values import builtin, encoder, writer
from ...._binding._errors import ConfigError, safe_repr
from ...._binding._state_machine import LOCAL_ERRORS
from .._describe._error_hints import missing_migration_message
from .._describe._migrations import TypeChanged
from ._migration_call import MigrationCall
from ._removed_field_errors import error_location, merely_rejects_fields
from ._value_traversal import is_map

_PACKAGE_FOLDER: Final = Path(__file__).parents[3]


class MigrationRunner:
    """Runs migrations, and checks once for each function that it is deterministic."""

    def __init__(self, *, is_dry_run: bool = False) -> None:
        """`is_dry_run`: the build is new, and may still be refused."""
        self._is_dry_run = is_dry_run
        self._checked_errors: set[Hashable] = set()
        """The `error_location` of each error that `_check_error_with_removed_fields` has let pass."""
        self._repeatable: set[Callable[[Any], Any]] = set()
        """The functions that have given the same result twice for their first value."""

    def run_for_type(self, call: MigrationCall, local: Schema, version: int, *, is_last: bool) -> Any:
        """Call `run` with the name and the migrations of `local`, one of this build's types."""
        return self.run(call, local.name, local.migrations, version, has_secrets=local.has_secrets, is_last=is_last)

    def run(
        self, call: MigrationCall, name: str, migrations: Migrations, version: int, *, has_secrets: bool, is_last: bool
    ) -> Any:
        """Run the migration of the type `name` from `version` to the next, and return the result as builtin types.

        `is_last`: no further migration gets the result. Raises `TypeChanged`. If the type `has_secrets`, that has no
        cause, because the function's own error may quote the value.
        """
        function = migrations.get(version + 1)
        if function is None:
            raise TypeChanged(missing_migration_message(name, version))
        subject = f"the migration of {name} to version {version + 1}"
        try:
            data = _encode_result(call.call(function))
            is_repeatable = function in self._repeatable or data == _encode_result(call.call(function))
        except LOCAL_ERRORS:  # such as a lack of memory, which says nothing about the value
            raise
        except Exception as error:
            cause = None if has_secrets else error
            raise TypeChanged(f"{subject} failed with {_describe_failure(error)}: correct it") from cause
        if not is_repeatable:
            raise TypeChanged(
                f"{subject} returns different results for one value, so the nodes would differ: derive new fields from "
                "the value, for example with uuid.uuid5, and use no clock"
            )
        self._repeatable.add(function)
        self._check_error_with_removed_fields(call, function, subject)

        result = call.finish(builtin(data), is_last=is_last)
        second_call = call.with_hidden_listed()
        if second_call is not None:
            with contextlib.suppress(TypeError, ValueError, OverflowError):  # a hidden value does not fit its new place
                call.add_moved_values(result, builtin(_encode_result(second_call.call(function))))
        return result

    def _check_error_with_removed_fields(
        self, call: MigrationCall, function: Callable[[Any], Any], subject: str
    ) -> None:
        """Raise `TypeChanged` in a dry run if a migration has succeeded only because it was given less data.

        An accepted build must go on reading what it has read, so it only gets a warning.
        """
        error = call.error_with_removed_fields
        # A function that rejects the fields does so for every value. One look at each of its lines is enough.
        if error is None or error_location(error) in self._checked_errors:
            return
        if not merely_rejects_fields(call, function, error):
            problem = f"{subject} failed with {_describe_failure(error)}"
            if self._is_dry_run:
                raise TypeChanged(f"{problem}: correct it")
            _warn_once(f"{problem}, and was run again without the removed fields of inner records: correct it")
        self._checked_errors.add(error_location(error))


@functools.cache
def _warn_once(message: str) -> None:
    """Log a warning, unless this process has. Each stored schema has a runner of its own, which would repeat it."""
    logging.getLogger("aioraft.objects").warning("%s", message)


def _describe_failure(error: Exception) -> str:
    """Return the class of a migration's error and its line. That goes into logs, and its text may quote the value."""
    for frame in traceback.extract_tb(error.__traceback__):
        file = Path(frame.filename)
        if _PACKAGE_FOLDER not in file.parents:
            return f"{type(error).__name__} in line {frame.lineno} of {file.name}"
    # aioraft has raised it itself: the migration is retired, or its result cannot be encoded. These name no value.
    if isinstance(error, ConfigError | TypeError):
        return safe_repr(error)
    return type(error).__name__


def _encode_result(value: object) -> bytes:
    """Encode what a migration has returned: builtin types, or an instance of a class with fields."""
    kind: Any = type(value)
    if style_of(kind) is None:
        return revealing_encoder()(value)  # unlike the usual encoder, it writes the real value of a secret
    data = _writer_of(kind)(value)
    fields = builtin(data)
    if not is_map(fields):  # a named tuple has no place for the name of its class
        return data
    # The instance may be of another member of a union, so it names its class, without a generic model's parameters.
    return encoder()({TAG: kind.__name__.partition("[")[0], **fields})


@functools.cache
def _writer_of(kind: type) -> Callable[[object], bytes]:
    """Return the encoder for the instances of a class. It is cached, since a migration runs at every read."""
    return writer(kind)
