"""`aioraft export`: the content of ready-made replicated objects, as one line of JSON for each item."""

from __future__ import annotations

import argparse
import contextlib
import gc
import json
import sys

from aioraft import _core
from aioraft._binding._errors import ConfigError, RaftError
from aioraft._binding._wire._entries import plain_index

from .._command import CommandError, ExitStatus, Subcommand
from .._connect import add_group_argument, add_node_arguments, call_cluster
from .._disk._backup import describe_download
from .._output import write_notice
from .._parser import Parser
from .._temp_files_and_progress import as_regular_file, display_name, progress, temporary_path
from ._backup_objects import BackupObjects
from ._object_kinds import KINDS


def _export_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("objects", metavar="OBJECT", nargs="*", help="names of the objects (default: all)")
    parser.add_argument(
        "--from", dest="file", metavar="FILE", help="read this backup instead of querying a node; - for standard input"
    )
    parser.add_argument("--prefix", metavar="TEXT", help="export only keys with this prefix")
    if isinstance(parser, Parser):
        parser.reads_file = parser.is_given("--from")
    add_node_arguments(parser, timeout=60, json=False)
    add_group_argument(parser)


def _run_export(arguments: argparse.Namespace) -> ExitStatus:
    with contextlib.suppress(MemoryError):
        return _export(arguments)
    gc.collect()  # the objects have cycles, and the message needs memory too
    raise CommandError(
        "the objects do not fit into this process's memory, so the output is incomplete: raise its limit, use a "
        "larger machine, or name fewer objects (a point-in-time backup needs memory for all objects, whichever are "
        "named)",
        ExitStatus.UNREADABLE,
    )


def _export(arguments: argparse.Namespace) -> ExitStatus:
    if arguments.file is None:
        backup = _download_objects(arguments)
        has = "the nodes have"
        has_instead = "they have"
    elif arguments.nodes:
        raise CommandError("give either --from or --node", ExitStatus.USAGE)
    else:
        backup = _read_objects(arguments)
        has = "the backup has"
        has_instead = "it has"
    if arguments.group is not None:
        has = f"{'/'.join(arguments.group)} has"
        has_instead = "it has"
    if not backup.names:
        raise CommandError(f"{has} no replicated objects: `aioraft backup` saves any state", ExitStatus.REFUSED)
    unknown = [name for name in arguments.objects if name not in backup.names]
    if unknown:
        others = f"{has_instead} {_format(backup.names)}"
        raise CommandError(f"{has} no object {unknown[0]!r}: {others}", ExitStatus.REFUSED)

    wanted = arguments.objects or sorted(backup.names)
    left_out = _why_left_out(backup, wanted)
    if left_out and arguments.objects:
        raise CommandError("; ".join(left_out), ExitStatus.REFUSED)
    exported = [name for name in wanted if name in backup.targets]
    # A file with all objects passes for a full copy, so a part of an object is written only if that object is named.
    if not arguments.objects and (in_part := backup.custom_state.keys() & exported):
        exported = [name for name in exported if name not in in_part]
        left_out.append(
            f"{_format(in_part)} cannot be exported completely: name it explicitly to export its items without its "
            "custom fields"
        )
    for name in exported:
        kind = type(backup.targets[name]).__name__
        if arguments.prefix is not None and arguments.objects and KINDS[kind].key_field is None:
            raise CommandError(f"{name!r} is a {kind}, which has no keys: omit --prefix", ExitStatus.USAGE)
    for name in exported:
        for record in backup.records(name, arguments.prefix):
            sys.stdout.write(f"{json.dumps(record)}\n")
        if name in backup.custom_state:
            fields = _format(backup.custom_state[name])
            write_notice(
                "aioraft export", f"{name!r} is written without {fields}, which only its custom class can read"
            )
    if left_out:
        raise CommandError("; ".join([*left_out, "all others are written"]), ExitStatus.REFUSED)
    return ExitStatus.OK


def _download_objects(arguments: argparse.Namespace) -> BackupObjects:
    """Read the objects from a temporary backup, so that all of them are as of the same log entry."""
    with temporary_path("export") as path:
        try:
            with progress(lambda: describe_download(path)):
                *_, groups = call_cluster(
                    arguments,
                    lambda client, timeout: client.backup(path, False, False, timeout, arguments.group),
                    changes=False,
                )
            _warn_of_omitted_groups(len(groups))
            chunks, tail, now_ns, _ = _core.read_backup(path, arguments.group)
            return BackupObjects(iter(chunks), tail, now_ns, arguments.objects)
        except (OSError, RaftError) as error:
            raise CommandError(str(error), ExitStatus.UNREADABLE) from error


def _read_objects(arguments: argparse.Namespace) -> BackupObjects:
    with as_regular_file(arguments.file) as path, progress(lambda: "reading the backup"):
        try:
            chunks, tail, now_ns, groups = _core.read_backup(path, arguments.group)
            _warn_of_omitted_groups(groups if arguments.group is None else 0)
            return BackupObjects(iter(chunks), tail, now_ns, arguments.objects)
        except RaftError as error:
            status = ExitStatus.REFUSED if isinstance(error, ConfigError) else ExitStatus.UNREADABLE
            raise CommandError(str(error).replace(path, display_name(arguments.file)), status) from error


def _warn_of_omitted_groups(count: int) -> None:
    if count:
        write_notice(
            "aioraft export",
            f"groups are omitted (there are {count}): --group KIND/NAME exports one, and `aioraft backup` saves all",
        )


def _format(names: set[str]) -> str:
    return ", ".join(map(repr, sorted(names)))


def _why_left_out(backup: BackupObjects, wanted: list[str]) -> list[str]:
    """Return a reason, with its remedy, for each kind of object among `wanted` that cannot be exported."""
    reasons: list[str] = []
    if unknown := {name for name in wanted if name in backup.unknown_since}:
        index = plain_index(min(backup.unknown_since[name] for name in unknown))
        reasons.append(
            f"{_format(unknown)} cannot be exported from this file: from entry {index} on, the state depends on the "
            "application's own code, as it does with a custom class or key type, or before `aioraft switch`; restore "
            "the file, start a node on it with the build that ran at that time, and export from that node"
        )
    if own := {name for name in wanted if name not in backup.targets} - unknown:
        reasons.append(
            f"{_format(own)} cannot be exported: this command supports only the ready-made classes of its own "
            "version, and their subclasses; `aioraft backup` saves everything"
        )
    return reasons


_EXPORT = Subcommand(
    name="export",
    summary="export replicated objects as JSON Lines",
    description="""\
Writes the contents of ready-made replicated objects to standard output, one line of JSON per item. The export is
consistent across all objects, and includes everything that was committed before it started.

With --from it reads a backup instead, which may be a point-in-time backup. This requires no node, no network and none
of your code. An object whose state at that point depends on your code is rejected.

For a subclass, it exports the data of the ready-made base class and reports the fields that it omits.

With --group it exports the objects in that group. A state that consists of a single object has the name "state".
""",
    add_arguments=_export_arguments,
    run=_run_export,
)

COMMANDS = (_EXPORT,)
