"""Converts rows to the class given as `row=`.

A column is parsed as JSON only after its field has rejected the text. So a field that accepts text, such as
`str | list[str]` or one with its own validator, gets it unchanged, and rows without JSON pay nothing.
"""

from __future__ import annotations

import functools
import json
import sys
import typing
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import msgspec
import msgspec.inspect

from ..._binding._codec._type_hints import fields_of, is_model, style_of
from ..._binding._errors import ConfigError, UnreadableValueError, safe_repr

if TYPE_CHECKING:
    from pydantic import ValidationError

Row: TypeAlias = dict[str, Any]

_CONTAINER_TYPES: Final = (
    msgspec.inspect.CollectionType,
    msgspec.inspect.DataclassType,
    msgspec.inspect.DictType,
    msgspec.inspect.NamedTupleType,
    msgspec.inspect.StructType,
    msgspec.inspect.TupleType,
    msgspec.inspect.TypedDictType,
)

_CONTAINER_ERRORS: Final = frozenset(
    {"dict_type", "mapping_type", "dataclass_type", "model_type", "model_attributes_type"}
    | {"list_type", "set_type", "frozen_set_type", "tuple_type", "sequence_str", "arguments_type", "named_tuple_type"}
)
"""pydantic's errors for text in a field that needs a JSON object or array."""


def convert_rows(rows: list[Row], kind: Any) -> list[Any]:
    """Return the rows as instances of `kind`, or unchanged if that is None. Raises `UnreadableValueError`.

    SQLite has no booleans, dates or UUIDs, so the conversion is lenient.
    """
    if kind is None:
        return rows
    try:
        if is_model(kind):
            return _validate_rows(rows, kind, kind.model_validate)
        if hasattr(kind, "__pydantic_validator__"):  # a pydantic dataclass
            return _validate_rows(rows, kind, sys.modules["pydantic"].TypeAdapter(kind).validate_python)
        try:
            return msgspec.convert(rows, list[kind], strict=False)
        # Two failures have a remedy: a named tuple needs its values by position, and a container field may have been
        # given JSON text. `style_of` names the kind of a class with fields, and is None for other types.
        except msgspec.ValidationError:
            style = style_of(typing.get_origin(kind) or kind)
            if style == "named tuple":
                return _convert_to_named_tuples(rows, kind)
            if style is None or not _container_fields(kind):
                raise
        return _convert_with_json(rows, kind)
    except (TypeError, ValueError, NameError, ConfigError, msgspec.ValidationError) as cause:
        error = UnreadableValueError(f"a row does not fit row={safe_repr(kind)}: {cause}")
        error.values = {None: rows}
        raise error from cause


def _parse_json(row: Row, columns: list[str]) -> Row:
    """Return a copy of the row in which these columns are parsed."""
    parsed = row.copy()
    for column in columns:
        try:
            parsed[column] = json.loads(row[column])
        except (ValueError, RecursionError) as error:
            raise ValueError(f"column {column!r} must contain valid JSON: {error}") from error
    return parsed


# pydantic


def _validate_rows(rows: list[Row], kind: Any, validate: Callable[[Row], object]) -> list[Any]:
    """Validate each row. If a field rejects text that may be JSON, parse that, and validate the row again."""
    # A validator of the whole model may modify its input, and a second attempt needs the original.
    decorators = kind.__pydantic_decorators__
    needs_copy = decorators.model_validators or decorators.root_validators
    models: list[Any] = []
    for row in rows:
        try:
            models.append(validate(row.copy() if needs_copy else row))
        except sys.modules["pydantic_core"].ValidationError as error:
            columns = _rejected_text_columns(row, error)
            if not columns:
                raise
            models.append(validate(_parse_json(row, columns)))
    return models


def _rejected_text_columns(row: Row, error: ValidationError) -> list[str]:
    """Return the columns whose text pydantic has rejected because their field needs an object or an array."""
    columns: list[str] = []
    for problem in error.errors(include_url=False):
        if problem["type"] in _CONTAINER_ERRORS and problem["loc"]:
            column = problem["loc"][0]
            if isinstance(column, str) and isinstance(row.get(column), str) and row[column] == problem["input"]:
                columns.append(column)
    return columns


# msgspec


def _convert_with_json(rows: list[Row], kind: Any) -> list[Any]:
    """Convert the rows, after parsing as JSON each text that its container field rejects."""
    fields = _container_fields(kind)
    parsed: list[Row] = []
    for row in rows:
        columns = [column for column, hint in fields.items() if _is_rejected_text(row.get(column), hint)]
        parsed.append(_parse_json(row, columns))
    return msgspec.convert(parsed, list[kind], strict=False)


def _is_rejected_text(value: object, hint: Any) -> bool:
    """Whether `value` is text that a field of the type `hint` does not accept, so that it may be meant as JSON."""
    if not isinstance(value, str):
        return False
    try:
        msgspec.convert(value, hint, strict=False)
    except msgspec.ValidationError:
        return True
    return False


@functools.lru_cache(maxsize=128)
def _container_fields(kind: Any) -> dict[str, Any]:
    """Return the type of each field that can hold a JSON object or array, by its column."""
    found: dict[str, Any] = {}
    for field in fields_of(kind):
        hint = field.hint
        # `ReadOnly` is in `typing` only from Python 3.13 on.
        while getattr(typing.get_origin(hint), "__name__", None) in ("Required", "NotRequired", "ReadOnly"):
            [hint] = typing.get_args(hint)
        if _is_container(msgspec.inspect.type_info(hint)):
            found[field.key] = hint
    return found


def _is_container(info: msgspec.inspect.Type) -> bool:
    """Whether a type, or a member of its union, is filled from a JSON object or array."""
    if isinstance(info, msgspec.inspect.Metadata):
        return _is_container(info.type)
    if isinstance(info, msgspec.inspect.UnionType):
        return any(map(_is_container, info.types))
    return isinstance(info, _CONTAINER_TYPES)


def _convert_to_named_tuples(rows: list[Row], kind: Any) -> list[Any]:
    """Convert to structs first: msgspec fills those by name, but named tuples by position."""
    structs = _convert_with_json(rows, _equivalent_struct(kind))
    return [kind._make(msgspec.structs.astuple(struct)) for struct in structs]


@functools.lru_cache(maxsize=128)
def _equivalent_struct(kind: Any) -> type[msgspec.Struct]:
    """Return a struct with the fields, types and defaults of a named tuple."""
    fields: list[Any] = []
    for field in fields_of(kind):
        if field.default is None:
            fields.append((field.name, field.hint))
        else:
            default = functools.partial(kind._field_defaults.get, field.name)
            fields.append((field.name, field.hint, msgspec.field(default_factory=default)))
    return msgspec.defstruct(kind.__name__, fields)
