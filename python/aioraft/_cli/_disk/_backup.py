"""`aioraft backup` saves a cluster's state to a file or a pipe. `restore` makes the first data directory of a new
cluster from it, or only checks it.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import os
import shutil
import sys
from collections.abc import Mapping
from typing import Any, Final, TypeAlias, TypedDict, cast

from aioraft import _core
from aioraft._binding._cluster._env_settings import command_variable
from aioraft._binding._cluster._restored_directory import marked_early
from aioraft._binding._compat.previous_release import is_only_missing_report
from aioraft._binding._errors import ConfigError, RaftError, format_bytes
from aioraft._binding._wire._admin import AdminError

from .._command import CommandError, ExitStatus, Subcommand
from .._connect import add_node_arguments, call_cluster, parse_cluster
from .._output import exact_time, format_groups, plural, printable, write_notice
from .._parser import node_id
from .._temp_files_and_progress import PIPE, as_regular_file, display_name, is_pipe, progress, size_of, temporary_path
from ._file_ownership import keeping_owner
from ._point_in_time_backup import (
    Figures,
    add_point_in_time_arguments,
    check_point_in_time_arguments,
    write_point_in_time_backup,
)

Kept: TypeAlias = tuple[str, str] | None
"""The new path of the previous backup, and why it was not replaced."""

_USE_THAT_BUILD: Final = (
    "a restored node replays the entries since the base backup, and the results of your own code are not verified: "
    "start it with the build that ran at the target time"
)

NEXT_STEPS: Final = (
    "start the node, and then new members: with seeds they join automatically, otherwise use `aioraft add`, `aioraft "
    "promote`"
)


class Backup(TypedDict):
    """The file that `aioraft backup` has written."""

    file: str
    index: int
    """The index of the last entry of the main log that the backup includes."""
    bytes: int
    checksum: str
    """CRC-32: 8 hexadecimal digits."""
    groups: int
    """How many groups are in it."""
    groups_without_copy: list[tuple[str, str]]
    """Kind and name of the groups that it lacks: with `--stale`, those that no node could save; with `--base`, those
    that have been removed since the target time, or that `--group` has left out."""
    time: str | None
    """The time of its last entry. None without `--base`, or if the log no longer has that entry."""
    kept: str | None
    """The new path of the previous backup in `file`; None if that was replaced, or there was none."""


class Restored(TypedDict):
    """The first node of a new cluster."""

    id: int
    cluster: str
    index: int
    """The index of the last entry in the backup."""
    begin: int
    """The new log begins after this index."""
    former: list[int]
    """The members' ids at the time of the backup."""
    groups: int
    """How many groups were restored with their state."""
    groups_without_copy: list[tuple[str, str]]
    """Kind and name of the groups that the backup lacks. The new cluster does not have them."""
    has_tail: bool
    """Whether `aioraft backup --base` has written the backup. The node then applies entries at its first start."""


class Checked(TypedDict):
    """A backup that `aioraft restore --check` has found to be whole."""

    file: str
    cluster: str | None
    """The name of the cluster that it was taken from; None if an earlier release has written it."""
    index: int
    """The index of the last entry in the backup."""
    former: list[int]
    """The members' ids at the time of the backup."""
    groups: int
    """How many groups are in it."""
    groups_without_copy: list[tuple[str, str]]
    """Kind and name of the groups that it lacks."""
    has_tail: bool
    """Whether `aioraft backup --base` has written it."""


def _state_in(backup: Backup | Checked | Restored) -> str:
    groups = f" and {plural(backup['groups'], 'group')}" if backup["groups"] else ""
    return f"the state after entry {backup['index']}{groups}"


def _add_backup_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("file", metavar="FILE", help="the output file; - for a pipe")
    add_node_arguments(parser, timeout=60)
    parser.add_argument(
        "--stale",
        action="store_true",
        help="for a cluster without a quorum: back up the nodes' local state without querying the leaders for newer "
        "entries, and omit groups that no node can save",
    )
    add_point_in_time_arguments(parser)


def _back_up(arguments: argparse.Namespace) -> ExitStatus:
    check_point_in_time_arguments(arguments)
    if arguments.file != PIPE:
        sys.stdout.write(_report_backup(_download(arguments, arguments.file), arguments))
        return ExitStatus.OK
    if sys.stdout.isatty():
        raise CommandError("a backup is not written to a terminal: add a pipe, or name a file", ExitStatus.USAGE)
    with contextlib.ExitStack() as stack:
        # The beginning of a backup is written last, so it cannot be streamed. The file is removed before it is copied,
        # because a reader that closes the pipe kills this process.
        with temporary_path("backup") as path:
            backup = _download(arguments, path)
            file = stack.enter_context(open(path, "rb"))
        with progress(lambda: f"{format_bytes(file.raw.tell())} of {format_bytes(backup['bytes'])} written"):
            shutil.copyfileobj(file, sys.stdout.buffer)
            sys.stdout.buffer.flush()
    sys.stderr.write(_report_backup(backup, arguments))
    return ExitStatus.OK


def _download(arguments: argparse.Namespace, path: str) -> Backup:
    stale = arguments.stale
    wall_ns = None
    kept: Kept = None
    attempts = itertools.count(1)

    def back_up(client: _core.AdminClient, timeout: float) -> tuple[Figures, Kept]:
        """A stalled application cannot take a snapshot, so prefer the next node."""
        is_last_node = next(attempts) >= len(arguments.nodes)
        status = client.status(timeout)
        if (stall := status["stall"]) is not None:
            if not is_last_node:
                raise AdminError(f"its application is stalled in {stall}", "turned-away")
            write_notice("aioraft backup", f"waiting for the node's application, which is stalled in {stall}")
        doubt = doubt_about_state(status, stale=stale)
        saved = client.backup(path, stale, True, timeout, is_disputed=doubt is not None)
        if doubt is not None:
            write_notice("aioraft backup", doubt)
        return saved

    try:
        if arguments.base is not None:
            with as_regular_file(arguments.base) as base, progress(lambda: f"{format_bytes(_written(path))} written"):
                (index, size, checksum, groups, lacking), wall_ns = write_point_in_time_backup(arguments, base, path)
        else:
            with progress(lambda: describe_download(path)):
                (index, size, checksum, groups, lacking), kept = call_cluster(arguments, back_up, changes=False)
    except OSError as error:
        raise CommandError(str(error), ExitStatus.UNREADABLE) from error
    except CommandError as error:
        if error.status == ExitStatus.TIMED_OUT and arguments.base is None:
            advice = "a large state needs a longer --timeout"
            advice += "" if stale else ", and without a quorum --stale backs up the node's local state"
            raise CommandError(f"{error}; {advice}", error.status) from error
        raise
    kept_path = None
    if kept is not None:
        kept_path, reason = kept
        write_notice("aioraft backup", f"the previous backup {reason}, so it is kept as {kept_path}")
    return Backup(
        file=arguments.file,
        index=index,
        bytes=size,
        checksum=f"{checksum:08x}",
        groups=groups,
        groups_without_copy=lacking,
        time=None if wall_ns is None else exact_time(wall_ns),
        kept=kept_path,
    )


def doubt_about_state(status: Mapping[str, Any], *, stale: bool) -> str | None:
    """Return a warning if a backup through the node with this status may have a diverged state; otherwise None.

    Unless the backup is `stale`, a replica that differs from a majority leaves it to a member of that majority.
    """
    difference = status["difference"]
    if difference is None or is_only_missing_report(difference):
        return None
    if status["standing"] == "majority" or (status["standing"] == "minority" and not stale):
        return None
    return (
        f"warning: the replicas have diverged, and this is the state of node {status['id']}, which no majority is "
        f"known to share. The node reports: {difference}"
    )


def describe_download(path: str) -> str:
    """Return how far the download of a backup to `path` is."""
    size = _written(path)
    return f"{format_bytes(size)} received" if size else "waiting for the node's snapshot"


def _written(path: str) -> int:
    return size_of(f"{os.path.realpath(path)}.part")


def _report_backup(backup: Backup, arguments: argparse.Namespace) -> str:
    if arguments.json:
        return f"{json.dumps(backup)}\n"
    where = "standard output" if backup["file"] == PIPE else printable(backup["file"])
    size = f"{format_bytes(backup['bytes'])}, CRC-32 {backup['checksum']}"
    if arguments.base is None:
        return f"{where} holds {_state_in(backup)}: {size}\n{_lacking(backup, 'no node could save')}"
    of_time = f", as of {backup['time']}" if backup["time"] else ""
    if arguments.no_groups:
        state, lacking = _state_in(backup), "it has no group\n"
    elif arguments.group is None:
        state, lacking = _state_in(backup), _lacking(backup, "have been removed since then")
    else:
        state = f"the state of {printable('/'.join(arguments.group))} after its entry {backup['index']}"
        lacking = "it has no other group, and the main log's state is as in the base backup\n"
    return f"{where} holds {state}{of_time}: {size}\n{lacking}{_USE_THAT_BUILD}\n"


def _lacking(backup: Backup | Checked, reason: str) -> str:
    lacking = format_groups(backup["groups_without_copy"])
    return f"it omits these groups, which {reason}: {lacking}\n" if lacking else ""


def _add_restore_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("file", metavar="FILE", help="a file written by `aioraft backup`; - for standard input")
    data_dir = parser.add_argument(
        "data_dir", metavar="DATA_DIR", help="the first node's data directory; must be empty or not exist"
    )
    data_dir.required = False  # with nargs="?", argparse would not find it after an option
    parser.add_argument("--check", action="store_true", help="only verify every byte of the backup; needs no DATA_DIR")
    add_first_node_arguments(parser)


def add_first_node_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of a command that creates the first data directory of a cluster."""
    parser.add_argument(
        "--id", metavar="ID", type=node_id, default=1, help="the node ID in the new cluster (default: 1)"
    )
    parser.add_argument(
        "--cluster",
        metavar="NAME",
        type=parse_cluster,
        default=command_variable(os.environ, "AIORAFT_CLUSTER") or "default",
        help="the new cluster's name (default: AIORAFT_CLUSTER, or 'default')",
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object")


def _restore(arguments: argparse.Namespace) -> ExitStatus:
    if arguments.check == (arguments.data_dir is not None):
        raise CommandError("give either a DATA_DIR to restore into, or --check", ExitStatus.USAGE)
    name = display_name(arguments.file)
    with contextlib.ExitStack() as stack:
        if is_pipe(arguments.file) and not arguments.check:  # reading it may take longer than the restore
            stack.enter_context(keeping_owner(arguments.data_dir))
            stack.enter_context(marked_early(arguments.data_dir))
        path = stack.enter_context(as_regular_file(arguments.file))
        try:
            text = _check(arguments, path, name) if arguments.check else _write_data_dir(arguments, path)
        except RaftError as error:
            status = ExitStatus.REFUSED if isinstance(error, ConfigError) else ExitStatus.UNREADABLE
            raise CommandError(str(error).replace(path, name), status) from error
    sys.stdout.write(text)
    return ExitStatus.OK


def _check(arguments: argparse.Namespace, path: str, name: str) -> str:
    with progress(lambda: f"checking {format_bytes(size_of(path))}"):
        found = _core.check_backup(path)
    checked = cast("Checked", {"file": arguments.file, "cluster": _core.cluster_of_backup(path), **found})
    if arguments.json:
        return f"{json.dumps(checked)}\n"
    of = "" if checked["cluster"] is None else f" of cluster {checked['cluster']!r}"
    reason = "were removed after the target time, or excluded" if checked["has_tail"] else "no node could save"
    state, lacking = _state_in(checked), _lacking(checked, reason)
    return f"{printable(name)} is a whole backup{of}, with {state}\n{lacking}"


def _write_data_dir(arguments: argparse.Namespace, path: str) -> str:
    def describe() -> str:
        files = (os.path.join(folder, name) for folder, _, names in os.walk(str(arguments.data_dir)) for name in names)
        written = sum(map(size_of, files))
        size = format_bytes(size_of(path))
        return f"{format_bytes(written)} written, from a backup of {size}" if written else f"checking {size}"

    old_cluster = _core.cluster_of_backup(path)
    if old_cluster not in (None, arguments.cluster):
        write_notice(
            "aioraft restore",
            f"the backup is of cluster {old_cluster!r}, and the new one is named {arguments.cluster!r}: to keep the "
            f"name, restore it into an empty directory with --cluster {old_cluster}",
        )
    with keeping_owner(arguments.data_dir), progress(describe):
        done = cast("Restored", _core.restore(path, arguments.data_dir, id=arguments.id, cluster=arguments.cluster))
    if "SUDO_USER" in os.environ and os.stat(arguments.data_dir).st_uid == 0:
        write_notice(
            "aioraft restore", "the directory belongs to root: if the service runs as another user, `chown -R` it"
        )
    return f"{json.dumps(done)}\n" if arguments.json else _report_restored(done)


def _report_restored(done: Restored) -> str:
    lacking = format_groups(done["groups_without_copy"])
    lost = f"\nthese groups are lost, because the backup does not contain them: {lacking}" if lacking else ""
    state, build = _state_in(done), f"\n{_USE_THAT_BUILD}" if done["has_tail"] else ""
    return f"""\
node {done["id"]} is the only member of a new cluster {done["cluster"]!r}, with {state}{lost}
the log continues after entry {done["begin"]}{build}
{NEXT_STEPS}
"""


COMMANDS = (
    Subcommand(
        name="backup",
        summary="back up the entire state of a cluster to a file",
        description="""\
Writes the entire state to a file, including all groups and everything that was committed before the request. The file
is written atomically and durably. Connect to a follower if you can, because the leader is busier.

A previous backup in FILE is replaced only by a later state of the same cluster. Otherwise it is kept as FILE.kept-1,
FILE.kept-2 and so on, which the command reports on standard error.

With --base and --at it writes a point-in-time backup instead. It combines a base backup from before the target time
with the later entries in the nodes' logs, which requires Config.log_retention. The cluster is not modified, and FILE
is always replaced. `aioraft log` helps you find the target time.

With - as FILE, the backup goes to standard output, through a temporary file in TMPDIR, and the report to standard
error.

`aioraft restore` creates a new cluster from a backup, and `aioraft restore --check` verifies one.
""",
        add_arguments=_add_backup_arguments,
        run=_back_up,
    ),
    Subcommand(
        name="restore",
        summary="create a new cluster from a backup, or verify a backup",
        description="""\
Creates the data directory for the first node of a new cluster, with the state and the groups of a backup. Nodes of the
old cluster cannot join the new one, and its clients get new sessions.

Writes committed after the backup are lost. If any node's disk survived, `aioraft recover` may lose less.
""",
        add_arguments=_add_restore_arguments,
        run=_restore,
    ),
)
