"""Shows the docstrings of a dataclass's fields in `help`. Python discards them, so they are read from the source."""

from __future__ import annotations

import ast
import dataclasses
import inspect
import itertools
import textwrap
from collections.abc import Iterable


def field_docs(kind: type) -> dict[str, str]:
    """Return the docstring of each field, as one line. Empty if the source is not installed, as in a frozen program."""
    try:
        [definition] = ast.parse(inspect.getsource(kind)).body
    except (OSError, SyntaxError, ValueError):  # the file may also have been replaced since its import
        return {}
    found: dict[str, str] = {}
    for pair in itertools.pairwise(ast.iter_child_nodes(definition)):
        match pair:
            case ast.AnnAssign(target=ast.Name(id=name)), ast.Expr(value=ast.Constant(value=str(text))):
                found[name] = " ".join(text.split())
            case _:
                pass
    return found


class _Docstring:
    """A `__doc__` that is completed when it is read, so that importing aioraft parses no source."""

    def __init__(self, kind: type) -> None:
        self._kind = kind
        self._text = kind.__doc__ or ""

    def __get__(self, _instance: object, _owner: object = None) -> str:
        fields = [
            textwrap.fill(f"- `{name}`: {text}", 116, subsequent_indent="  ")
            for name, text in field_docs(self._kind).items()
        ]
        return "\n".join([inspect.cleandoc(self._text), "", "Fields:", "", *fields]) if fields else self._text


def explain_fields(values: Iterable[object]) -> None:
    """Append the fields to the docstring of each dataclass among `values`."""
    for value in values:
        if isinstance(value, type) and dataclasses.is_dataclass(value):
            type.__setattr__(value, "__doc__", _Docstring(value))
