"""The options with which `aioraft backup` writes a point-in-time backup, and the request for it (rule A2)."""

from __future__ import annotations

import argparse
import os
from typing import TypeAlias

from aioraft import _core
from aioraft._binding._wire._admin import AdminError

from .._command import CommandError, ExitStatus
from .._connect import call_cluster, parse_group
from .._output import exact_time
from .._parser import count, wall_time_ns
from .._temp_files_and_progress import PIPE

Figures: TypeAlias = tuple[int, int, int, int, list[tuple[str, str]]]
"""A backup's index, size, checksum and number of groups, and the groups that it lacks."""

Written: TypeAlias = tuple[Figures, int | None]
"""What `AdminClient.backup_point_in_time` returns."""


def add_point_in_time_arguments(parser: argparse.ArgumentParser) -> None:
    options = parser.add_argument_group("point-in-time backup")
    options.add_argument("--base", metavar="FILE", help="a backup of this cluster from before the target time")
    target = options.add_mutually_exclusive_group()
    target.add_argument(
        "--at", metavar="TIME", type=wall_time_ns, help="the target time, with a time zone: 2026-03-14T14:05+01:00"
    )
    target.add_argument("--at-index", metavar="INDEX", type=_index, help="the last entry to include, instead of --at")
    logs = options.add_mutually_exclusive_group()
    logs.add_argument(
        "--group",
        metavar="KIND/NAME",
        type=parse_group,
        help="apply --at or --at-index to this group only; INDEX refers to its log",
    )
    logs.add_argument("--no-groups", action="store_true", help="apply --at or --at-index to the main log only")


def _index(text: str) -> int:
    if (index := count(text)) >= 2**64:
        raise argparse.ArgumentTypeError(f"{text!r} is too large for an index")
    return index


def check_point_in_time_arguments(arguments: argparse.Namespace) -> None:
    """Raise `CommandError` for options that do not go together."""
    has_target = arguments.at is not None or arguments.at_index is not None
    problem = None
    if arguments.base is None:
        if has_target or arguments.group is not None or arguments.no_groups:
            problem = "--at, --at-index, --group and --no-groups need --base, a backup from before the target time"
    elif not has_target:
        problem = "--base needs a target: add --at or --at-index"
    elif arguments.stale:
        problem = (
            "--stale cannot be combined with --base: a point-in-time backup needs no quorum if the nodes are past the "
            "target time"
        )
    elif PIPE not in (arguments.file, arguments.base) and _is_same_file(arguments.file, arguments.base):
        problem = "FILE would replace the base backup, which other point-in-time backups also need: choose another name"
    if problem is not None:
        raise CommandError(problem, ExitStatus.USAGE)


def _is_same_file(first: str, second: str) -> bool:
    try:
        return os.path.samefile(first, second)
    except OSError:  # the first is new, and reading the second reports what is wrong with it
        return False


def write_point_in_time_backup(arguments: argparse.Namespace, base: str, path: str) -> Written:
    """Write the backup to `path`. Raises `CommandError`, and OSError for the two files."""
    is_index = arguments.at is None
    target = arguments.at_index if is_index else arguments.at

    def write(client: _core.AdminClient, timeout: float) -> Written:
        try:
            return client.backup_point_in_time(
                path, base, target, is_index, timeout, arguments.group, not arguments.no_groups
            )
        except AdminError as error:
            if error.reach is None:
                raise
            raise CommandError(f"{error}; {_describe_reach(*error.reach)}", ExitStatus.REFUSED) from error

    return call_cluster(arguments, write, changes=False)


def _describe_reach(node: int, since_ns: int, until_ns: int, has_retention: bool) -> str:
    times = (
        f"the log of node {node} reaches from {exact_time(since_ns)} to {exact_time(until_ns)}, so any point in that "
        "range can be recovered with a base backup from that range"
    )
    return times if has_retention else f"{times}; Config.log_retention extends the range"
