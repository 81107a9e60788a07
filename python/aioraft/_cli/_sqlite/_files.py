"""`aioraft import-sqlite` starts a cluster from a SQLite file. `export-sqlite` turns a backup into one."""

from __future__ import annotations

import argparse
import os
import pathlib
import sqlite3
import tempfile
from typing import TypedDict

from aioraft import _core
from aioraft._binding._cluster._restored_directory import marked_early
from aioraft._binding._errors import ConfigError, RaftError, format_bytes
from aioraft._binding._system import files
from aioraft.sqlite._database._export import Export, export_backup
from aioraft.sqlite._database._import import prepare_state

from .._command import CommandError, ExitStatus, Subcommand
from .._disk._backup import NEXT_STEPS, add_first_node_arguments
from .._disk._file_ownership import keeping_owner
from .._output import plural, printable, write_notice, write_result
from .._temp_files_and_progress import (
    as_regular_file,
    display_name,
    is_pipe,
    progress,
    signals_as_exceptions,
    size_of,
    temporary_path,
)


class CopiedDatabase(TypedDict):
    """What `aioraft import-sqlite` or `export-sqlite` has written."""

    path: str
    """The data directory, or the SQLite file."""
    rows: dict[str, int]
    """The number of rows in each table, except the virtual ones."""


def _describe(rows: dict[str, int]) -> str:
    return f"{plural(sum(rows.values()), 'row')} in {plural(len(rows), 'table')}"


def _failure(what: str, error: Exception) -> CommandError:
    is_refused = isinstance(error, ConfigError | sqlite3.NotSupportedError)
    return CommandError(f"{what}: {error}", ExitStatus.REFUSED if is_refused else ExitStatus.UNREADABLE)


def _add_import_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("file", metavar="FILE", help="the SQLite database")
    parser.add_argument(
        "data_dir", metavar="DATA_DIR", help="the first node's data directory; must be empty or not exist"
    )
    add_first_node_arguments(parser)


def _import(arguments: argparse.Namespace) -> ExitStatus:
    data_dir = arguments.data_dir
    if is_pipe(arguments.file):
        raise CommandError("a SQLite database cannot be read from a pipe: name its file", ExitStatus.USAGE)
    warnings: list[str] = []
    try:
        with (
            keeping_owner(data_dir),
            marked_early(data_dir),
            temporary_path("import") as state,
            progress(lambda: f"copying and checking {format_bytes(size_of(state))}"),
        ):
            rows = prepare_state(pathlib.Path(arguments.file), pathlib.Path(state), warnings.append)
            _core.restore(state, data_dir, id=arguments.id, cluster=arguments.cluster, is_bare=True)
    except (OSError, UnicodeError, RaftError, sqlite3.Error) as error:
        is_full = getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL
        raise _failure(f"{arguments.file} cannot be {'copied to TMPDIR' if is_full else 'imported'}", error) from error
    for warning in warnings:
        write_notice("aioraft import-sqlite", f"warning: {warning}")
    summary = f"node {arguments.id} is the only member of a new cluster {arguments.cluster!r}, with {_describe(rows)}"
    write_result(arguments, CopiedDatabase(path=data_dir, rows=rows), summary, NEXT_STEPS)
    return ExitStatus.OK


def _add_export_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("backup", metavar="BACKUP", help="a file written by `aioraft backup`; - for standard input")
    parser.add_argument("file", metavar="FILE", help="the SQLite database to create")
    parser.add_argument("--json", action="store_true", help="print one JSON object")


def _export(arguments: argparse.Namespace) -> ExitStatus:
    if is_pipe(arguments.file):
        raise CommandError("a SQLite database cannot be written to a pipe: name a file", ExitStatus.USAGE)
    # SQLite would apply the journal of an earlier database to the new one.
    for path in (arguments.file + suffix for suffix in ("", "-wal", "-journal")):
        if os.path.lexists(path):
            raise CommandError(f"{path} already exists: remove it, or name another file", ExitStatus.REFUSED)
    try:
        with as_regular_file(arguments.backup) as backup:
            export = _write_file(backup, pathlib.Path(arguments.file).absolute())
    except (OSError, RaftError, sqlite3.Error) as error:
        raise _failure(f"{display_name(arguments.backup)} cannot be exported", error) from error
    if export.replay_errors:
        write_notice(
            "aioraft export-sqlite",
            f"{plural(len(export.replay_errors), 'write')} failed during the replay, first with "
            f"{export.replay_errors[0]}. If the nodes run SQLite {sqlite3.sqlite_version}, the same happened there. "
            "Otherwise rows may be missing: export on a node's machine",
        )
    summary = f"{printable(arguments.file)} has {_describe(export.row_counts)}"
    write_result(arguments, CopiedDatabase(path=arguments.file, rows=export.row_counts), summary)
    return ExitStatus.OK


def _write_file(backup: str, target: pathlib.Path) -> Export:
    """Export the backup to `target`. The file appears complete and durable, or not at all."""
    with (
        signals_as_exceptions(),
        tempfile.TemporaryDirectory(prefix=f"{target.name}.part-", dir=target.parent) as folder,
        progress(lambda: f"exporting {format_bytes(size_of(backup))}"),
    ):
        export = export_backup(backup, pathlib.Path(folder))
        export.path.chmod(0o600)
        with export.path.open("r+b") as file:
            files.sync_file(file.fileno())
        export.path.rename(target)
    files.sync_directory(target.parent)
    return export


COMMANDS = (
    Subcommand(
        name="import-sqlite",
        summary="start a new cluster from a SQLite file",
        description="""\
Creates the data directory for the first node of a new cluster, whose state machine is aioraft.sqlite.Database. Run it
on one machine only. The other nodes start with empty directories, as after `aioraft restore`.

The file is only read. It is copied to TMPDIR and checked there, and is rejected if it cannot be replicated.
""",
        add_arguments=_add_import_arguments,
        run=_import,
    ),
    Subcommand(
        name="export-sqlite",
        summary="turn a backup into a plain SQLite file",
        description="""\
Writes the database in a backup to a new SQLite file. It needs no node, and only reads the backup.

It accepts any backup of aioraft.sqlite.Database, including a point-in-time backup, and a plain backup of your own
SQLiteStateMachine.
""",
        add_arguments=_add_export_arguments,
        run=_export,
    ),
)
