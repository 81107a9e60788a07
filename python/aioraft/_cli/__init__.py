"""The command line tool `aioraft`, which manages data directories and clusters.

Each module lists its commands in `COMMANDS`, and is imported when one of them is called.

| module | job |
|---|---|
| `_cluster` | the commands that show and change a running cluster |
| `_data` | the commands that read and write replicated objects |
| `_disk` | the commands for data directories and backups |
| `_lock_commands` | `aioraft lock` and `elect` |
| `_server` | `aioraft serve` |
| `_sqlite` | the commands for a replicated SQLite database |
| `_bench` | `aioraft bench` |
| `_completion` | `aioraft completion` |
| `_command_index` | maps each command to its module |
| `_command` | defines `Subcommand`, `CommandError` and the exit statuses |
| `_parser` | parses arguments |
| `_output` | writes tables, JSON and warnings |
| `_temp_files_and_progress` | temporary files, pipes and progress lines |
| `_logged_sql` | extracts the redacted SQL of a log entry |
| `_connect` | the connection options, and admin requests to a node |
| `_client` | connects to a cluster as a client |
| `_local_discovery` | finds the node of the application in the current directory |

A command writes its result to standard output, as a table or, with `--json`, for scripts. If it fails, it raises a
`CommandError`: one sentence for standard error, and an exit status that says what kind of error it is.
"""

from __future__ import annotations

import argparse
import io
import os
import signal
import sys
import warnings
from collections.abc import Sequence
from typing import NoReturn

import aioraft
from aioraft._binding._system import signals

from ._command import CommandError, ExitStatus, Subcommand
from ._command_index import MODULES, TASKS, commands
from ._output import write_notice
from ._parser import Parser, did_you_mean, hide_dashes

__all__ = ["MODULES", "commands", "main", "run"]


def run() -> NoReturn:
    """Run `aioraft` as the program of this process, and exit."""
    # Ctrl-C, and a pipe whose reader has ended, stop the process without a traceback, like any other command.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signals.on_broken_pipe(signal.SIG_DFL)
    _open_closed_streams()
    # Warnings are about command-line arguments here, so the default format, with a line of Python code, would not help.
    warnings.showwarning = _show_warning
    # A path may have characters that the terminal cannot show. An answer in another encoding is a wrong answer.
    for stream in (sys.stdin, sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            if sys.platform == "win32" and not stream.isatty():  # the default is a code page that lacks most characters
                stream.reconfigure(encoding="utf-8", newline=None if stream is sys.stdin else "\n")
            stream.reconfigure(errors="backslashreplace")
    try:
        status = main()
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # an event loop has restored Python's own handler
        sys.stdout.flush()
    except KeyboardInterrupt:  # asyncio has restored Python's own handler
        signals.end_as_interrupted()
        raise
    except OSError as error:  # for example because the disk is full
        sys.stderr.write(
            f"aioraft: cannot write the output: {error}; redirect standard output to a writable destination\n"
        )
        os.dup2(
            os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno()
        )  # otherwise Python tries to write again at exit, and reports another error
        status = ExitStatus.UNREADABLE
    sys.exit(status)


def _show_warning(message: Warning | str, *_: object, **__: object) -> None:
    write_notice("aioraft", message)


def _open_closed_streams() -> None:
    """Open /dev/null for each standard stream that the caller has closed.

    Otherwise the next file that is opened would get the stream's descriptor, and with it the stream's output.
    """
    while (opened := os.open(os.devnull, os.O_RDWR)) <= 2:
        pass
    os.close(opened)
    sys.stdin = sys.stdin or os.fdopen(0, closefd=False)
    sys.stdout = sys.stdout or os.fdopen(1, "w", closefd=False)
    sys.stderr = sys.stderr or os.fdopen(2, "w", closefd=False)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command that `arguments` name, by default those of the process, and return its exit status.

    Raises SystemExit for `--help`, `--version` and wrong arguments.
    """
    parsed = _parse_arguments(sys.argv[1:] if arguments is None else list(arguments))
    command: Subcommand = parsed.command
    try:
        return command.run(parsed)
    except CommandError as error:
        write_notice(f"aioraft {command.name}", error)
        return error.status


def _parse_arguments(arguments: list[str]) -> argparse.Namespace:
    parser, names = _parser(arguments), [name for names in MODULES.values() for name in names]
    if arguments and not arguments[0].startswith("-") and arguments[0] not in names:
        parser.typed = arguments[:1]  # otherwise `error` would report an unknown option instead of the command
        parser.error(
            f"there is no command {arguments[0]!r}{did_you_mean(arguments[0], names) or ': see aioraft --help'}"
        )
    parsed, unknown = parser.parse_known_args(hide_dashes(arguments))
    if unknown:
        subparser: Parser = parsed.parser
        subparser.error(f"unrecognized arguments: {' '.join(unknown)}")
    return parsed


def _parser(arguments: Sequence[str] = ()) -> Parser:
    statuses = "\n".join(f"  {status.value}  {status.meaning}" for status in ExitStatus)
    parser = Parser(
        prog="aioraft",
        description="Manages the nodes of an aioraft cluster and their data directories.",
        epilog=f"exit status:\n{statuses}",
    )
    parser.typed = arguments
    parser.add_argument("--version", action="version", version=f"aioraft {aioraft.__version__}")
    subparsers = parser.add_subparsers(
        metavar="COMMAND", required=True, help="one of the commands below; each has its own --help"
    )
    loaded = {it.name: it for it in ([] if arguments[:1] == ["--version"] else commands(arguments))}
    for task, names in TASKS.items():
        parser.add_argument_group(task, "\n".join(f" {it:13}  {loaded[it].summary}" for it in names if it in loaded))
    for command in loaded.values():
        subparser = subparsers.add_parser(command.name, description=command.description, epilog=parser.epilog)
        subparser.typed = arguments[1:]
        command.add_arguments(subparser)
        subparser.set_defaults(command=command, parser=subparser)
        # The commands with the option --cluster take defaults from the environment.
        if command.name in arguments[:1] and subparser.get_default("cluster") is not None:
            from ._connect import warn_of_variables  # that command has already imported it

            warn_of_variables(subparser)
    return parser
