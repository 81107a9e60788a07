"""Defines `Subcommand`, and how a command ends: `CommandError` and `ExitStatus`."""

from __future__ import annotations

import argparse
import dataclasses
import enum
from collections.abc import Callable


class ExitStatus(enum.IntEnum):
    """The exit status of a command. Scripts rely on these numbers: none of them ever gets another meaning."""

    OK = 0
    PROBLEM_FOUND = 1
    USAGE = 2
    UNREADABLE = 3
    UNREACHABLE = 4
    REFUSED = 5
    TIMED_OUT = 6
    UNKNOWN = 7
    STOPPED = 8
    REMOVED = 9

    @property
    def meaning(self) -> str:
        return _MEANINGS[self]


_MEANINGS = {
    ExitStatus.OK: "success",
    ExitStatus.PROBLEM_FOUND: (
        "a problem was found: no leader, a hung disk, a stalled application, diverged replicas, or a data directory "
        "that a node would not start from"
    ),
    ExitStatus.USAGE: "invalid arguments",
    ExitStatus.UNREADABLE: (
        "a file or directory cannot be used: missing, no permission, a newer format, in use, or too large for memory"
    ),
    ExitStatus.UNREACHABLE: (
        "no node accepted the request: unreachable, in another cluster, or closed to commands from this machine"
    ),
    ExitStatus.REFUSED: "the request was rejected; the error gives the reason",
    ExitStatus.TIMED_OUT: "the operation timed out",
    ExitStatus.UNKNOWN: "unknown outcome: it may have taken effect, or still may; check before retrying",
    ExitStatus.STOPPED: "the node stopped after an error, or could not start: fix the cause, then restart it",
    ExitStatus.REMOVED: "the node is no longer a member of its cluster: a restart would fail in the same way",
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
    """Runs the command. Returns an `ExitStatus`, or the exit status of a program that it ran. Raises CommandError."""


def require_modules(*modules: str) -> None:
    """Raise CommandError if one of `modules` is not installed. They are optional dependencies, in the extra `cli`."""
    import importlib.util  # most commands do not need it

    for module in modules:
        if importlib.util.find_spec(module) is None:
            raise CommandError(f"{module} is not installed: run pip install 'aioraft[cli]'", ExitStatus.USAGE)
