"""What all commands share: how arguments are parsed, how a command ends, and how results are formatted for people."""

from __future__ import annotations

import argparse
import dataclasses
import enum
import math
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NoReturn

from aioraft._errors import holds_pem

__all__ = [
    "CommandError",
    "ExitStatus",
    "Parser",
    "Subcommand",
    "columns",
    "count",
    "near",
    "need",
    "of_bytes",
    "printable",
    "seconds",
    "sections",
]


_SECONDS_MAX = 1e6


class ExitStatus(enum.IntEnum):
    """The exit status of a command. Scripts rely on these numbers: none of them ever gets another meaning."""

    OK = 0
    UNWELL = 1
    USAGE = 2
    UNREADABLE = 3
    UNREACHABLE = 4
    REFUSED = 5
    LATE = 6
    UNKNOWN = 7
    STOPPED = 8
    EXPELLED = 9

    @property
    def meaning(self) -> str:
        return _MEANINGS[self]


_MEANINGS = {
    ExitStatus.OK: "success",
    ExitStatus.UNWELL: "a problem was found: no leader, or a data directory that a node would not start from",
    ExitStatus.USAGE: "the arguments are wrong",
    ExitStatus.UNREADABLE: "a file or directory cannot be used: missing, no permission, a newer format, or in use",
    ExitStatus.UNREACHABLE: (
        "no node accepted the request: unreachable, of another cluster, or closed to commands from this machine"
    ),
    ExitStatus.REFUSED: "it was refused, with the reason",
    ExitStatus.LATE: "it was not done in time",
    ExitStatus.UNKNOWN: "it may have been done, or may still be: check before you repeat it",
    ExitStatus.STOPPED: "the node has stopped after an error, or could not start: correct that, then start it again",
    ExitStatus.EXPELLED: "the node is no longer a member of its cluster: a restart would end the same way",
}


class CommandError(Exception):
    """Ends a command: one sentence that says what happened and what to do, and the exit status."""

    def __init__(self, message: str, status: ExitStatus) -> None:
        super().__init__(message)
        self.status = status


@dataclasses.dataclass(frozen=True, kw_only=True)
class Subcommand:
    """A command of `aioraft`."""

    name: str
    """What the user types."""
    summary: str
    """One line for the list of commands."""
    description: str
    """What it does, for its `--help`."""
    add_arguments: Callable[[argparse.ArgumentParser], None]
    """Adds the arguments to a parser."""
    run: Callable[[argparse.Namespace], int]
    """Runs the command. Returns an `ExitStatus`, or that of a program that it has run. Raises CommandError."""


def count(text: str) -> int:
    if text.isascii() and text.isdigit() and int(text) > 0:
        return int(text)
    raise argparse.ArgumentTypeError(f"{text!r} is no whole number from 1 on")


def seconds(text: str) -> float:
    try:
        value = float(text)
    except ValueError:
        value = math.nan
    if not 0 < value <= _SECONDS_MAX:
        raise argparse.ArgumentTypeError(f"{text!r} is no number of seconds above 0")
    return value


def need(*modules: str) -> None:
    """Raise CommandError if one of `modules`, which come with an extra, is missing."""
    import importlib.util  # most commands do not need it

    for module in modules:
        if importlib.util.find_spec(module) is None:
            raise CommandError(f"{module} is not installed: pip install 'aioraft[cli]' brings it", ExitStatus.USAGE)


_WIDTH_MAX: Final = 80


class _Help(argparse.RawDescriptionHelpFormatter):
    """Wraps the text of descriptions, and keeps indented lines separate."""

    def __init__(self, prog: str) -> None:
        import shutil  # as argparse does it

        super().__init__(prog, width=min(_WIDTH_MAX, shutil.get_terminal_size().columns) - 1)

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        import textwrap  # as argparse does it

        paragraphs: list[str] = []
        for line in text.strip("\n").splitlines():
            # A line continues the paragraph of the line before, unless one of the two is indented or empty.
            if line[:1].strip() and paragraphs and paragraphs[-1][:1].strip():
                paragraphs[-1] += f" {line}"
            else:
                paragraphs.append(line)
        wrapped = [
            textwrap.fill(
                line,
                width,
                initial_indent=indent,
                subsequent_indent=indent + ("     " if line.startswith(" ") else ""),
                break_long_words=False,
                break_on_hyphens=False,
            )
            for line in paragraphs
        ]
        return "".join(f"{line}\n" for line in wrapped)


class Parser(argparse.ArgumentParser):
    """Parses the command line. Its errors suggest the nearest known name, and never contain the text of a key."""

    typed: Sequence[str] = ()
    """The arguments that are being parsed."""

    def __init__(self, **settings: Any) -> None:
        """Accept only whole names of options: in the next version an abbreviation may mean another option."""
        # Newer versions of Python pass more settings to subparsers, such as `color` since 3.14.
        super().__init__(**settings, formatter_class=_Help, allow_abbrev=False)

    def error(self, message: str) -> NoReturn:
        """Print the error and the usage, and exit with status 2."""
        typed = list(self.typed)
        own = typed[: typed.index("--")] if "--" in typed else typed
        if any(holds_pem(word) for word in own):
            message = "the text of a key or certificate is among the arguments: give the path of its file"
        else:
            known = self._option_string_actions
            options = [word.partition("=")[0] for word in own if word.startswith("--")]
            unknown = next((option for option in options if option not in known), None)
            if unknown is not None:
                message = f"there is no option {unknown}{near(unknown, known)}"
        super().error(message)


def near(word: str, known: Sequence[str] | dict[str, argparse.Action]) -> str:
    """Return a hint at the known word that is most like `word`, or "" if none is."""
    import difflib  # only mistakes need it

    found = difflib.get_close_matches(word, known, 1)
    return f": did you mean {found[0]}?" if found else ""


# Output for people

_UNITS = ("B", "KiB", "MiB", "GiB", "TiB")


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


def printable(text: str) -> str:
    """Escape control characters: text from outside could contain commands for the terminal."""
    return "".join(letter if letter.isprintable() else ascii(letter)[1:-1] for letter in text)


def of_bytes(count: int) -> str:
    size, unit = float(count), 0
    while size >= 1024 and unit < len(_UNITS) - 1:
        size, unit = size / 1024, unit + 1
    return f"{count} B" if unit == 0 else f"{size:.1f} {_UNITS[unit]}"
