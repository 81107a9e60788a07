"""Formats results and notices for people."""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Iterable, Sequence

__all__ = ["NOT_EXECUTABLE", "columns", "local_time", "printable", "report_not_run", "sections", "write_notice"]


def columns(rows: Iterable[Sequence[object]]) -> list[str]:
    """Align rows of the same length in columns, with numbers to the right."""
    rows = [[cell if isinstance(cell, int) else printable(str(cell)) for cell in row] for row in rows]
    widths = [max(len(str(cell)) for cell in column) for column in zip(*rows, strict=True)]
    lines: list[str] = []
    for row in rows:
        cells = [
            str(cell).rjust(width) if isinstance(cell, int) else str(cell).ljust(width)
            for cell, width in zip(row, widths, strict=True)
        ]
        lines.append("  ".join(cells).rstrip())
    return lines


def sections(parts: Iterable[tuple[str, Sequence[str]]]) -> str:
    """Put lines to the right of their titles; a title without lines is left out."""
    parts = [(title, lines) for title, lines in parts if lines]
    width = max(len(title) for title, _ in parts)
    text = ""
    for title, lines in parts:
        for number, line in enumerate(lines):
            text += f"{title if number == 0 else '':{width}}  {printable(line)}\n"
    return text


def local_time(unix_s: float | None) -> str:
    return "-" if unix_s is None else time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(unix_s))


def printable(text: str) -> str:
    """Escape control characters: text from outside could contain commands for the terminal."""
    return "".join(letter if letter.isprintable() else ascii(letter)[1:-1] for letter in text)


def write_notice(source: str, text: object) -> None:
    """Write one line to standard error. `source` is "aioraft", with the command's name if it is known."""
    sys.stderr.write(f"{source}: {printable(str(text))}\n")


NOT_EXECUTABLE, _NOT_FOUND = 126, 127  # the exit statuses that shells use


def report_not_run(program: str, error: OSError) -> int:
    """Say why another program cannot be run, and return the exit status for that."""
    with contextlib.suppress(OSError):
        sys.stderr.write(f"aioraft: {printable(program)} cannot be run: {error.strerror}\n")
        sys.stderr.flush()
    return _NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_EXECUTABLE
