"""`Parser`, which parses the command line, and the types of arguments that many commands have."""

from __future__ import annotations

import argparse
import datetime
import math
import os
import re
import time
from collections.abc import Callable, Sequence
from typing import Any, Final, NoReturn, TypeVar

from aioraft._binding._config import check_id, is_utf8, parse_address, warn_if_milliseconds
from aioraft._binding._durations import UNITS, parse_duration
from aioraft._binding._errors import ConfigError, contains_pem, safe_repr
from aioraft._binding._paths import expand_path

from ._output import printable

_SECONDS_MAX = 1e6

_TIME: Final = re.compile(
    r"""
    \d{4}-?(\d\d-?\d\d|W\d\d(-?\d)?)          # the date, which matches alone so that its error can suggest a time
    (
        \D\d\d:?\d\d(:?\d\d([.,]\d+)?)?       # hours and minutes, perhaps with seconds
        (\s*(Z|[+-]\d\d(:?\d\d){0,2}))?       # the zone
    )?
    """,
    re.VERBOSE,
)
"""`fromisoformat` alone is too lenient. It reads "14-05" as 14:00 in the zone -05:00. Depending on the Python version,
it also reads "14.05" as 14:00:00.05, and skips text before the zone, such as "PM"."""

_ZONE_OFFSETS_H: Final = frozenset({*range(-12, 0), -9.5, -4.5, -3.5, -2.5, *(quarters / 4 for quarters in range(57))})
"""The UTC offsets that are accepted: each quarter of an hour up to +14:00, but only the negative ones of real zones,
because a range such as "10:00-10:30" has the same form."""


def count(text: str) -> int:
    if text.isascii() and text.isdigit() and int(text) > 0:
        return int(text)
    raise argparse.ArgumentTypeError(f"{text!r} is not a positive integer")


def seconds(text: str, most: float = _SECONDS_MAX, *, may_be_zero: bool = False) -> float:
    """Parse a number of seconds, or a number with its unit."""
    duration = parse_duration(text)
    if duration is not None:
        warn_if_milliseconds(text, duration)  # for a `timedelta` it only records that later checks are not to warn
    try:
        value = float(text) if duration is None else duration.total_seconds()
    except ValueError:
        value = math.nan
    if may_be_zero and value == 0:
        return 0.0
    if not 0 < value < math.inf:
        raise argparse.ArgumentTypeError(
            f"{text!r} is not a positive number of seconds, nor such a number with one unit ({UNITS})"
        )
    if value > most:
        raise argparse.ArgumentTypeError(f"{text!r} is too long: give {most:.0f} seconds at most")
    return value


def wall_time_ns(text: str) -> int:
    """Parse a time with its zone, and return it in nanoseconds since 1970."""
    iso = re.sub(r"(?<!\s)\s*UTC\Z", "Z", text.strip().upper())
    example = datetime.datetime.now().astimezone().isoformat(timespec="minutes")
    try:
        instant = datetime.datetime.fromisoformat(iso)
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not a date, a time and a zone, such as {example}") from None
    if not _TIME.fullmatch(iso):
        raise argparse.ArgumentTypeError(
            f"{text!r} must have only a date, hours and minutes on a 24-hour clock, and a zone, as in {example}"
        )
    if not 1971 <= instant.year < 2500:  # the Rust code counts nanoseconds in 64 bits
        raise argparse.ArgumentTypeError(f"{text!r} is not between the years 1971 and 2499")
    offset = instant.utcoffset()
    if offset is None:
        raise argparse.ArgumentTypeError(
            f"{text!r} has no time zone: write {instant.astimezone().isoformat()} for local time, or "
            f"{instant.isoformat()}Z for UTC"
        )
    if offset / datetime.timedelta(hours=1) not in _ZONE_OFFSETS_H:
        raise argparse.ArgumentTypeError(
            f"{text!r} does not end with a time zone offset: give one time, not a range, as in {example}"
        )
    return (instant - datetime.datetime.fromtimestamp(0, datetime.UTC)) // datetime.timedelta(microseconds=1) * 1000


def wall_time_or_age_ns(text: str) -> int:
    """Like `wall_time_ns`, but also take a duration with its unit, which counts back from now."""
    age = parse_duration(text)
    if age is not None:
        return max(0, time.time_ns() - age // datetime.timedelta(microseconds=1) * 1000)
    if re.fullmatch(r"-?[0-9.]{1,7}[A-Za-z ]*", text):  # too short for a date
        raise argparse.ArgumentTypeError(f"{text!r} is not a duration such as 5min, with one unit ({UNITS})")
    return wall_time_ns(text)


_WIDTH_MAX: Final = 80


def _hanging_indent(line: str) -> int:
    """An indented line continues below its second column, if it has one."""
    first_column = re.match(r" +\S+  +", line)
    return first_column.end() if first_column else 5 * line.startswith(" ")


class _HelpFormatter(argparse.RawDescriptionHelpFormatter):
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
                subsequent_indent=indent + " " * _hanging_indent(line),
                break_long_words=False,
                break_on_hyphens=False,
            )
            for line in paragraphs
        ]
        return "".join(f"{line}\n" for line in wrapped)


_HIDDEN_DASHES: Final = "\0--"  # no argument of a process contains a zero byte
_PATHS: Final = ("BACKUP", "DATA_DIR", "DIR", "FILE")
"""The arguments that are paths. A shell leaves the `~` in `--copy=~/old`, and systemd runs no shell at all."""
_ANY_BYTES: Final = ("COMMAND", "DATA_DIR", "DIR", "FILE")
"""The arguments that go to the operating system, and so need not be UTF-8."""


class Parser(argparse.ArgumentParser):
    """Parses the command line. Its errors suggest the nearest known name, and never show a private key."""

    typed: Sequence[str] = ()
    """The arguments that are being parsed."""
    reads_file = False
    """Whether these arguments name a file that the command reads instead of asking a node."""

    def __init__(self, **settings: Any) -> None:
        """Accept only the full names of options: in the next version an abbreviation may mean another option."""
        # Newer versions of Python pass more settings to subparsers, such as `color` since 3.14.
        super().__init__(**settings, formatter_class=_HelpFormatter, allow_abbrev=False)

    def is_given(self, option: str) -> bool:
        return any(word.partition("=")[0] == option for word in self._own_arguments())

    def _own_arguments(self) -> Sequence[str]:
        return self.typed[: self.typed.index("--")] if "--" in self.typed else self.typed

    def _get_value(self, action: argparse.Action, arg_string: str) -> Any:
        """Convert one argument. Every argument passes through here, including defaults from the environment."""
        if action.nargs != argparse.PARSER:  # the command's own parser gets these later
            arg_string = "--" if arg_string == _HIDDEN_DASHES else arg_string
            if action.metavar not in _ANY_BYTES and not is_utf8(arg_string):
                reason = f"{safe_repr(os.fsencode(arg_string))[1:]} is not UTF-8: convert it, for example with iconv"
                raise argparse.ArgumentError(action, reason)
            if action.metavar in _PATHS:
                try:
                    arg_string = expand_path("the path", arg_string)
                except ConfigError as error:
                    raise argparse.ArgumentError(action, str(error)) from error
        return super()._get_value(action, arg_string)

    def error(self, message: str) -> NoReturn:
        """Print the error and the usage, and exit with status 2."""
        own_arguments = self._own_arguments()
        if any(contains_pem(word) for word in own_arguments):
            message = "an argument contains the text of a key or certificate: pass the path of its file instead"
        else:
            known = self._option_string_actions
            options = [word.partition("=")[0] for word in own_arguments if word.startswith("--")]
            unknown = next((option for option in options if option not in known), None)
            if unknown is not None:
                message = f"there is no option {unknown}{did_you_mean(unknown, known)}"
        super().error(printable(message.replace(_HIDDEN_DASHES, "--")))


def hide_dashes(arguments: Sequence[str]) -> list[str]:
    """Replace each `--` that is a value, since argparse would drop it. `Parser` restores them."""
    end = arguments.index("--") + 1 if "--" in arguments else len(arguments)
    own = [f"{it[:-2]}{_HIDDEN_DASHES}" if it[:2] == "--" and it.partition("=")[2] == "--" else it for it in arguments]
    return own[:end] + [_HIDDEN_DASHES if it == "--" else it for it in arguments[end:]]


def did_you_mean(word: str, known: Sequence[str] | dict[str, argparse.Action]) -> str:
    """Return a "did you mean" hint with the word of `known` that is closest to `word`, or "" if none is close."""
    import difflib  # only error messages need it

    matches = difflib.get_close_matches(word, known, 1)
    return f": did you mean {matches[0]}?" if matches else ""


T = TypeVar("T")


def node_address(text: str) -> str:
    """Check an argument "host:port", and return it."""
    return check_argument(lambda: parse_address("HOST:PORT", text) and text)


def node_id(text: str) -> int:
    if not text.isascii() or not text.isdigit():
        raise argparse.ArgumentTypeError(f"{text!r} is not a node ID, which must be a positive integer")
    return check_argument(lambda: check_id("ID", int(text)))


def member(text: str) -> int | str:
    """Parse the id or the name of a member."""
    return node_id(text) if text.lstrip("+-").isdigit() or not text else text


def check_argument(check: Callable[[], T]) -> T:
    """Return the result of `check`. Its `ConfigError` becomes an error about an argument."""
    try:
        return check()
    except ConfigError as error:
        raise argparse.ArgumentTypeError(str(error)) from error
