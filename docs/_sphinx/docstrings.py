"""Docstrings are Markdown, and autodoc takes reStructuredText: what differs in those that there are is translated."""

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
    if what == "module":  # what follows describes its private modules
        lines[:] = lines[: next((place for place, line in enumerate(lines) if line.startswith("Inside, ")), None)]
    lines[:] = translated(lines)


def translated(lines: list[str]) -> Iterator[str]:
    """Yield a docstring's lines; `names` in it lead to what they name, by Sphinx' default role."""
    is_code, last = False, ""
    for line in lines:
        if fence := FENCE.match(line):
            is_code = not is_code
            if is_code:
                yield from ("", f"{fence[1]}.. code-block:: {fence[2] or 'text'}")
            yield ""
        elif is_code:
            yield f"   {line}"
        elif row := ROW.match(line):
            if not ROW.match(last) and not RULE.match(last):
                yield from (".. list-table::", "   :header-rows: 1", "")
            for place, cell in enumerate(row[1].split("|")):
                yield f"   {' ' if place else '*'} - {CODE.sub(SEPARATE, cell.strip())}"
        elif not RULE.match(line):
            if ITEM.match(line) and last and not last.startswith(" ") and not ITEM.match(last):
                yield ""
            yield CODE.sub(SEPARATE, line)
        last = line


SEPARATE = r"\1\\ "
"""Where a name goes on as text, as in `Entry`s."""
