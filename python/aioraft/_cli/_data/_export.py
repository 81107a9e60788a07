"""`aioraft export`: the content of ready-made replicated objects, as one line of JSON for each item."""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import gc
import json
import sys
from collections.abc import Iterable
from typing import Final

from aioraft import _core
from aioraft._binding._errors import ConfigError, RaftError
from aioraft._binding._wire._entries import plain_index

from .._command import CommandError, ExitStatus, Subcommand
from .._connect import add_group_argument, add_node_arguments, call_cluster
from .._disk._backup import describe_download, doubt_about_state
from .._output import format_groups, write_notice
from .._parser import Parser
from .._temp_files_and_progress import as_regular_file, display_name, progress, temporary_path
from ._backup_objects import BackupObjects
from ._json_lines import Record
from ._object_kinds import KINDS

_REASONS_MAX: Final = 10
"""How many of the parts that an export leaves out its error names. There may be thousands of groups."""


def _export_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "objects", metavar="OBJECT", nargs="*", help="names of the objects (default: all, and all groups)"
    )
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


@dataclasses.dataclass
class _Contents:
    """What an export reads from a backup."""

    objects: BackupObjects
    """The objects of the main log, or of the group that `--group` names."""
    groups: dict[tuple[str, str], BackupObjects] = dataclasses.field(
        default_factory=dict[tuple[str, str], BackupObjects]
    )
    """The objects of each group, if everything is exported."""
    missing_groups: list[tuple[str, str]] = dataclasses.field(default_factory=list[tuple[str, str]])
    """The groups that belong to the export, and that the backup lacks."""


def _export(arguments: argparse.Namespace) -> ExitStatus:
    if arguments.file is None:
        contents = _download_contents(arguments)
    elif arguments.nodes:
        raise CommandError("give either --from or --node", ExitStatus.USAGE)
    else:
        contents = _read_file(arguments)
    _check_selection(arguments, contents)
    if arguments.objects:
        _write_named(arguments, contents.objects)
        return ExitStatus.OK

    left_out = _write_all(contents.objects, arguments.prefix, None)
    for group, objects in contents.groups.items():
        left_out += [f"in group {format_groups([group])}, {it}" for it in _write_all(objects, arguments.prefix, group)]
    if contents.missing_groups:
        left_out.append(f"the backup lacks these groups: {format_groups(contents.missing_groups)}")
    if len(left_out) > _REASONS_MAX:
        left_out[_REASONS_MAX:] = [f"{len(left_out) - _REASONS_MAX} more parts are left out"]
    if left_out:
        advice = "all others are written. To export only a part, name its objects or its --group"
        raise CommandError("; ".join([*left_out, advice]), ExitStatus.REFUSED)
    return ExitStatus.OK


def _check_selection(arguments: argparse.Namespace, contents: _Contents) -> None:
    """Raise `CommandError` if there is nothing to export, or a named object does not exist."""
    has = "the nodes have" if arguments.file is None else "the backup has"
    has_instead = "they have" if arguments.file is None else "it has"
    if arguments.group is not None:
        has = f"{'/'.join(arguments.group)} has"
        has_instead = "it has"
    names = contents.objects.names
    if not names and not contents.groups and not contents.missing_groups:
        raise CommandError(f"{has} no replicated objects: `aioraft backup` saves any state", ExitStatus.REFUSED)
    if unknown := [name for name in arguments.objects if name not in names]:
        raise CommandError(f"{has} no object {unknown[0]!r}: {has_instead} {_format(names)}", ExitStatus.REFUSED)


def _write_named(arguments: argparse.Namespace, backup: BackupObjects) -> None:
    """Write the objects that the user has named, or raise `CommandError` before the first line."""
    if left_out := _why_left_out(backup, arguments.objects):
        raise CommandError("; ".join(left_out), ExitStatus.REFUSED)
    for name in arguments.objects:
        kind = type(backup.targets[name]).__name__
        if arguments.prefix is not None and KINDS[kind].key_field is None:
            raise CommandError(f"{name!r} is a {kind}, which has no keys: omit --prefix", ExitStatus.USAGE)
    for name in arguments.objects:
        _write_records(backup.records(name, arguments.prefix), None)
        if name in backup.custom_state:
            fields = _format(backup.custom_state[name])
            write_notice(
                "aioraft export", f"{name!r} is written without {fields}, which only its custom class can read"
            )


def _write_all(backup: BackupObjects, prefix: str | None, group: tuple[str, str] | None) -> list[str]:
    """Write the objects of one log that can be exported completely. Return the reasons for the rest of its state."""
    left_out = _why_left_out(backup, sorted(backup.names))
    # A file with all objects passes for a full copy, so a part of an object is written only if that object is named.
    if in_part := backup.custom_state.keys() & backup.targets.keys():
        left_out.append(
            f"{_format(in_part)} cannot be exported completely: name it explicitly to export its items without its "
            "custom fields"
        )
    if backup.has_state_machine and prefix is None:  # a prefix selects only keys of objects
        left_out.append("the data of a state machine or a database cannot be exported: `aioraft backup` saves it")
    for name in sorted(backup.targets.keys() - in_part):
        _write_records(backup.records(name, prefix), group)
    return left_out


def _write_records(records: Iterable[Record], group: tuple[str, str] | None) -> None:
    for record in records:
        if group is not None:
            # With this format, earlier releases ask for an upgrade.
            record.update(format=4, group=list(group))
        sys.stdout.write(f"{json.dumps(record)}\n")


def _wants_everything(arguments: argparse.Namespace) -> bool:
    return not arguments.objects and arguments.group is None


def _download_contents(arguments: argparse.Namespace) -> _Contents:
    """Read the objects from a temporary backup, so that those of each log are as of the same entry."""

    def download(client: _core.AdminClient, timeout: float) -> None:
        doubt = doubt_about_state(client.status(timeout), stale=False)
        client.backup(path, False, _wants_everything(arguments), timeout, arguments.group)
        if doubt is not None:
            write_notice("aioraft export", doubt)

    with temporary_path("export") as path:
        try:
            with progress(lambda: describe_download(path)):
                call_cluster(arguments, download, changes=False)
            return _read_backup(arguments, path)
        except (OSError, RaftError) as error:
            raise CommandError(str(error), ExitStatus.UNREADABLE) from error


def _read_file(arguments: argparse.Namespace) -> _Contents:
    with as_regular_file(arguments.file) as path, progress(lambda: "reading the backup"):
        try:
            return _read_backup(arguments, path)
        except RaftError as error:
            status = ExitStatus.REFUSED if isinstance(error, ConfigError) else ExitStatus.UNREADABLE
            raise CommandError(str(error).replace(path, display_name(arguments.file)), status) from error


def _read_backup(arguments: argparse.Namespace, path: str) -> _Contents:
    reader = _core.BackupReader(path)
    chunks, tail, now_ns = reader.read(arguments.group)
    contents = _Contents(BackupObjects(iter(chunks), tail, now_ns, arguments.objects))
    if not _wants_everything(arguments):
        return contents
    for group in sorted(reader.groups()):
        try:
            chunks, tail, now_ns = reader.read(group)
        except ConfigError:
            contents.missing_groups.append(group)
        else:
            contents.groups[group] = BackupObjects(iter(chunks), tail, now_ns)
    return contents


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
consistent across the objects of the main log, and across those of each group. It includes everything that was committed
before it started. If it has to leave out data, such as that of a state machine, it exits with status 5.

With --from it reads a backup instead, which may be a point-in-time backup. This requires no node, no network and none
of your code. An object whose state at that point depends on your code is rejected.

For a subclass, it exports the data of the ready-made base class and reports the fields that it omits.

With --group it exports only the objects in that group. A state that consists of a single object has the name "state".
""",
    add_arguments=_export_arguments,
    run=_run_export,
)

COMMANDS = (_EXPORT,)
