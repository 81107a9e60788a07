"""Translates docstrings from Markdown to reStructuredText for autodoc. It supports only the syntax that they use."""

from __future__ import annotations

import re
from collections.abc import Iterator

from sphinx.application import Sphinx

FENCE = re.compile(r"( *)```(\w*)$")
ITEM = re.compile(r" *(-|\d+\.) ")
ROW = re.compile(r"\| (.*)\|$")
RULE = re.compile(r"\|[-:|]+\|$")
CODE = re.compile(r"(`[^`]+`)(?=\w)")


def setup(app: Sphinx) -> dict[str, bool]:
    app.connect("autodoc-process-docstring", translate)
    return {"parallel_read_safe": True}


def translate(_app: Sphinx, what: str, _name: str, _object: object, _options: object, lines: list[str]) -> None:
    if what == "module":  # drop the text from "Inside, " on, which describes private modules
        lines[:] = lines[: next((position for position, line in enumerate(lines) if line.startswith("Inside, ")), None)]
    if what == "class" and "Fields:" in lines:  # the list for `help`; autodoc shows the fields itself
        del lines[lines.index("Fields:") :]
    lines[:] = to_rst(lines)


def to_rst(lines: list[str]) -> Iterator[str]:
    """Yield a docstring's lines as reStructuredText. Sphinx's default role turns `names` into links."""
    is_code, previous = False, ""
    for line in lines:
        if fence := FENCE.match(line):
            is_code = not is_code
            if is_code:
                yield from ("", f"{fence[1]}.. code-block:: {fence[2] or 'text'}")
            yield ""
        elif is_code:
            yield f"   {line}"
        elif row := ROW.match(line):
            if not ROW.match(previous) and not RULE.match(previous):
                yield from (".. list-table::", "   :header-rows: 1", "")
            for position, cell in enumerate(row[1].split("|")):
                yield f"   {' ' if position else '*'} - {CODE.sub(ESCAPED_SPACE, cell.strip())}"
        elif not RULE.match(line):
            if ITEM.match(line) and previous and not previous.startswith(" ") and not ITEM.match(previous):
                yield ""
            yield CODE.sub(ESCAPED_SPACE, line)
        previous = line


ESCAPED_SPACE = r"\1\\ "
"""Adds an escaped space, which reStructuredText needs between a name and letters that follow it, as in `Entry`s."""
