"""Extracts the fenced code blocks of the documents, so that tests can run them unchanged."""

from __future__ import annotations

import pathlib
import re
import subprocess
import sys

ROOT = pathlib.Path(__file__).parents[3]
_PAGES = (*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/**/*.md"))
DOCUMENTS = sorted(path.relative_to(ROOT).as_posix() for path in _PAGES)
_FILE_NAME = re.compile(r"# (\w+\.py)\n")


def blocks(document: str, language: str) -> list[str]:
    """Return the blocks of `language` in a document, in order, except its `files`."""
    return [block for block in _fenced(document, language) if not _FILE_NAME.match(block)]


def files(document: str) -> dict[str, str]:
    """Return the programs whose first line names their file, by that name. test_lessons.py runs them."""
    return {found[1]: block for block in _fenced(document, "python") if (found := _FILE_NAME.match(block))}


def _fenced(document: str, language: str) -> list[str]:
    text = (ROOT / document).read_text(encoding="utf-8")
    return re.findall(rf"^```{language}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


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
        timeout=110,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
