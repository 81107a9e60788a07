"""Formats a command's results as tables or JSON, and writes its warnings and errors to standard error."""

from __future__ import annotations

import argparse
import contextlib
import json
import sys
import time
from collections.abc import Iterable, Sequence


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


def sections(parts: Iterable[tuple[str, Sequence[str]]]) -> list[str]:
    """Put lines to the right of their titles; a title without lines is left out."""
    parts = [(title, lines) for title, lines in parts if lines]
    width = max(len(title) for title, _ in parts)
    return [
        f"{'' if number else title:{width}}  {printable(line)}"
        for title, lines in parts
        for number, line in enumerate(lines)
    ]


def is_confirmed(prompt: str, expected: str) -> bool:
    """Ask the user to type `expected`. Control characters in it may be typed in the escaped form of the prompt."""
    try:
        return input(printable(prompt)) in (expected, printable(expected))
    except EOFError:
        sys.stdout.write("\n")
        return False


def plural(count: int, noun: str) -> str:
    return f"{count} {noun}{'' if count == 1 else 's'}"


def format_groups(groups: list[tuple[str, str]]) -> str:
    return ", ".join(f"{kind} {name!r}" for kind, name in groups)


def format_duration(seconds: float) -> str:
    """Return a duration in the largest unit of which it has two."""
    units = ("d", 86_400), ("h", 3600), ("min", 60)
    unit, size = next((it for it in units if seconds >= 2 * it[1]), ("s", 1))
    return f"{round(seconds / size, 1):g} {unit}"


def local_time(unix_s: float | None) -> str:
    return "-" if unix_s is None else time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(unix_s))


def exact_time(unix_ns: int) -> str:
    """Return a time in this machine's zone, as options such as `--at` take it. It is rounded up to a microsecond, so
    that a backup as of an entry's printed time includes that entry.
    """
    import datetime  # most commands do not need it

    seconds, microseconds = divmod(-(-unix_ns // 1000), 1_000_000)
    instant = datetime.datetime.fromtimestamp(seconds, datetime.UTC).replace(microsecond=microseconds)
    return instant.astimezone().isoformat(timespec="microseconds")


def printable(text: str) -> str:
    """Escape control characters: text from outside could contain commands for the terminal."""
    return "".join(letter if letter.isprintable() else ascii(letter)[1:-1] for letter in text)


def write_lines(lines: Iterable[str]) -> None:
    sys.stdout.write("".join(f"{line}\n" for line in lines))


def write_result(arguments: argparse.Namespace, as_json: object, *lines: str, indent: int | None = None) -> None:
    """Write a command's result for people, or with `--json` for scripts."""
    if arguments.json:
        write_lines([json.dumps(as_json, indent=indent)])
    else:
        write_lines(printable(line) for text in lines for line in text.split("\n"))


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
