"""Extracts the fenced code blocks of the documents, so that tests can run them unchanged."""

from __future__ import annotations

import functools
import pathlib
import re
import subprocess
import sys

from tests import ROOT

_PAGES = (*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/**/*.md"))
DOCUMENTS = sorted(path.relative_to(ROOT).as_posix() for path in _PAGES)
_FILE_NAME = re.compile(r"# (\w+\.py)\n")


@functools.cache
def sections(page: pathlib.Path) -> dict[str, str]:
    """Return the text below each heading, with its subsections, by the heading's anchor."""
    text = page.read_text(encoding="utf-8")
    headings = [it for it in re.finditer(r"^```(?s:.*?)^```$|^(#+) (.*)", text, re.MULTILINE) if it[1]]
    found: dict[str, str] = {}
    for place, heading in enumerate(headings, 1):
        end = next((it.start() for it in headings[place:] if len(it[1]) <= len(heading[1])), None)
        found.setdefault(re.sub(r"[^\w -]", "", heading[2].lower()).replace(" ", "-"), text[heading.end() : end])
    return found


def text_of(document: str) -> str:
    """A document is the path of a page. With `#anchor`, it is only that section."""
    path, _, anchor = document.partition("#")
    return sections(ROOT / path)[anchor] if anchor else (ROOT / path).read_text(encoding="utf-8")


def blocks(document: str, language: str) -> list[str]:
    """Return the blocks of `language` in a document, in order, except its `files`."""
    return [block for block in _fenced(document, language) if not _FILE_NAME.match(block)]


def files(document: str) -> dict[str, str]:
    """Return the programs whose first line names their file, by that name. test_lessons.py runs them."""
    return {found[1]: block for block in _fenced(document, "python") if (found := _FILE_NAME.match(block))}


def _fenced(document: str, language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", text_of(document), re.MULTILINE | re.DOTALL)


def commands(document: str) -> list[str]:
    """Return the lines of a document's shell blocks, without their comments."""
    lines = "".join(blocks(document, "sh")).splitlines()
    return [command for line in lines if (command := line.partition("#")[0].strip())]


def check_programs(programs: dict[str, str], folder: pathlib.Path) -> None:
    """Check `programs` (source by file name) with `mypy --strict`. Functions need no annotations."""
    for name, program in programs.items():
        (folder / name).write_text(program, encoding="utf-8")
    arguments = [
        "--strict",
        "--allow-untyped-defs",
        "--allow-incomplete-defs",
        "--cache-dir",
        str(ROOT / ".mypy_cache"),
    ]
    arguments += [str(folder / name) for name in programs]
    done = subprocess.run(
        [sys.executable, "-m", "mypy", *arguments],
        cwd=ROOT / "python",
        capture_output=True,
        text=True,
        timeout=590,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
