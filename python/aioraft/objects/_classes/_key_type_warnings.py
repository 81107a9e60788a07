"""Warns of a `Set` or `Table` whose declared keys it cannot store.

The types are not refused, because a command that converts its keys, as with `str(key)`, works with them.
"""

from __future__ import annotations

import re
from typing import Any, Final

from ..._binding._codec._schemas import Schema, schema_of
from ..._binding._errors import ConfigError
from ..._binding._usage_warnings import warn_of_usage

_REPR_OF_STR_OR_INT: Final = re.compile(r"""['"].*|-?\d+""")
"""The schema of a `Literal` has only the `repr` of each value."""


def warn_of_set_elements(name: str, hint: Any) -> None:
    if not _can_be_stored(hint, takes_enums=True):
        warn_of_usage(
            f"{name} is a Set[{_name_of(hint)}], but a Set stores only str and int, so adding another element raises: "
            f"use Map[{_name_of(hint)}, None]"
        )


def warn_of_table_keys(table: str, hint: Any) -> None:
    if not _can_be_stored(hint, takes_enums=False):
        warn_of_usage(
            f"{table} is a Table[{_name_of(hint)}, ...], but a Table takes only str and int as keys. A write with "
            "another key raises, and the command's earlier changes remain: declare and write str or int keys, or use "
            f"a Map[{_name_of(hint)}, ...] as a separate object"
        )


def _name_of(hint: Any) -> str:
    return hint.__name__ if isinstance(hint, type) else repr(hint)


def _can_be_stored(hint: Any, *, takes_enums: bool) -> bool:
    """Whether all values of a type can be keys, as far as the type shows. A `Set` stores the values of an enum."""
    try:
        members = schema_of(hint).members
    except ConfigError:
        return False
    return all(_is_key_schema(member, takes_enums=takes_enums) for member in members)


def _is_key_schema(schema: Schema, *, takes_enums: bool) -> bool:
    if schema.kind == "literal":
        are_str_or_int = all(_REPR_OF_STR_OR_INT.fullmatch(value) for value in schema.detail["values"])
        return are_str_or_int and (takes_enums or not schema.is_foreign)  # it is foreign if it has members of an enum
    return schema.kind == "Any" or schema.cls in (str, int, object) or (takes_enums and schema.kind == "enum")
