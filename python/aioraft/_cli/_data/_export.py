"""`aioraft export`: the content of ready-made replicated objects, as one line of JSON for each item."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterator
from typing import Any

from aioraft import _core, objects
from aioraft._binding._codec._values import builtin, decoder
from aioraft._binding._errors import RaftError
from aioraft._binding._replica._snapshots import OBJECTS_MAGIC
from aioraft.objects import Replicated
from aioraft.objects._codec._json import to_json
from aioraft.objects._evolution._own_classes._methods import Methods
from aioraft.objects._former.announcements import lists_class
from aioraft.objects._former.snapshots import read_chunks, todays_head
from aioraft.objects._wire._type_ids import MIGRATION_FACTOR

from .._command import CommandError, ExitStatus, Subcommand
from .._connect import add_group_argument, add_node_arguments, call_cluster
from .._disk._backup import describe_download
from .._files import progress, temporary_path
from .._output import write_notice
from ._content import Record
from ._export_values import ExportedValues
from ._import_types import exported_types
from ._kinds import KINDS, Stored


def _export_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("objects", metavar="OBJECT", nargs="*", help="names of the objects (default: all)")
    add_node_arguments(parser, timeout=60, json=False)
    add_group_argument(parser)


def _run_export(arguments: argparse.Namespace) -> ExitStatus:
    backup = _download_objects(arguments)
    unknown = [name for name in arguments.objects if name not in backup.names]
    if unknown:
        raise CommandError(
            f"the nodes have no object {unknown[0]!r}: they have {_format_names(backup.names)}", ExitStatus.REFUSED
        )
    wanted = arguments.objects or sorted(backup.names)
    left_out = [name for name in wanted if name not in backup.targets]
    if left_out and arguments.objects:
        raise CommandError(_not_exportable_message(left_out), ExitStatus.REFUSED)
    for name in wanted:
        for record in backup.records(name):
            sys.stdout.write(f"{json.dumps(record)}\n")
    if left_out:
        raise CommandError(f"{_not_exportable_message(left_out)}; all others are written", ExitStatus.REFUSED)
    return ExitStatus.OK


def _download_objects(arguments: argparse.Namespace) -> _BackupObjects:
    """Read the objects from a temporary backup, so that all of them are as of the same log entry."""
    group: tuple[str, str] | None = arguments.group
    with temporary_path("export") as file:
        try:
            with progress(lambda: describe_download(file)):
                *_, groups = call_cluster(
                    arguments, lambda client, timeout: client.backup(file, False, False, timeout, group), changes=False
                )
            if groups:
                write_notice(
                    "aioraft export",
                    f"groups are left out (there are {len(groups)}): --group KIND/NAME writes one, and "
                    "`aioraft backup` saves all",
                )
            chunks, now_ns = _core.read_backup(file, group is not None)
            return _BackupObjects(iter(chunks), now_ns, "the nodes have" if group is None else f"{'/'.join(group)} has")
        except (OSError, RaftError) as error:
            raise CommandError(str(error), ExitStatus.UNREADABLE) from error


def _format_names(names: set[str]) -> str:
    return ", ".join(map(repr, sorted(names))) or "none"


def _not_exportable_message(names: list[str]) -> str:
    return (
        f"{_format_names(set(names))} cannot be exported: this command knows only the ready-made classes of its own "
        "version; `aioraft backup` saves everything"
    )


class _BackupObjects:
    """The objects in a backup."""

    def __init__(self, chunks: Iterator[bytes], now_ns: int, error_prefix: str) -> None:
        """`now_ns` is the backup's replicated time. Raises `CommandError` if the backup has no replicated objects; its
        message begins with `error_prefix`.
        """
        first_chunk = next(chunks, b"")
        if not first_chunk.startswith(OBJECTS_MAGIC):
            raise CommandError(
                f"{error_prefix} no replicated objects: `aioraft backup` saves any state", ExitStatus.REFUSED
            )
        header = todays_head(decoder(Any)(first_chunk[len(OBJECTS_MAGIC) :]))
        self._now = now_ns / 1e9
        self._described: dict[str, bytes] = header["types"]["own"]
        self._changed_fields: dict[str, set[str]] = {}
        """The fields that do not have their initial values, by the names of their objects."""
        self.targets: dict[str, Replicated] = {}
        """The objects of ready-made classes, by their names."""
        versions_by_name: dict[str, Any] = {}
        for versions in header["nodes"].values():
            versions_by_name |= versions
        registry = header["catalog"]
        self._registered = {name: ExportedValues(*it) for name, it in registry.get("held", {}).items()}
        self.names = {*versions_by_name, *self._registered} - {*registry.get("dropped", ())}
        for name in sorted(self.names):
            if name in self._registered:
                self.targets[name] = self._registered[name].target
            else:
                self._create_target(name, versions_by_name[name])
            self._fill(name, header["new"].get(name, {}))
        for chunk in read_chunks(chunks):
            match chunk:
                case ["object", name, _, fields]:
                    self._fill(name, fields)
                    self._changed_fields[name] = set(fields)
                case ["rows", name, table, keys, values]:
                    self._fill(name, {}, table)
                    if name in self.targets:
                        getattr(self.targets[name], table)._restore(keys, values)
                case _:  # the remaining chunks belong to transactions, or to the application's own state machine
                    break

    def _create_target(self, name: str, versions: Any) -> None:
        """Add the object `name` to `targets` if it is of a ready-made class, as its commands show."""
        # Each migration of a value's type lists all commands again, with higher versions.
        versions = {
            name: {at: it for at, it in known.items() if at < MIGRATION_FACTOR} for name, known in versions.items()
        }
        for kind in KINDS:
            target = getattr(objects, kind)()
            if lists_class(versions, kind, Methods({"": target}).versions()[""]):
                target._name = name
                for table in getattr(target, "_value_tables", ()):
                    getattr(target, table)._read = builtin
                self.targets[name] = target

    def _fill(self, name: str, fields: dict[str, bytes], *tables: str) -> None:
        """Set fields of the object `name`. Drop it from `targets` if the ready-made class lacks a field or table."""
        self.names.add(name)
        target = self.targets.get(name)
        if target is None:
            return
        schema = target._schema()
        known = {"", *schema.fields, *schema.tables}  # the field "" holds the result of `Replicated.save`
        if name not in self._registered and not known >= {*fields, *tables}:
            del self.targets[name]
            return
        for field, data in fields.items():
            if field and field in known:
                setattr(target, field, schema.fields[field](data))

    def records(self, name: str) -> Iterator[Record]:
        """Yield the exported lines of the object `name`. Raises `CommandError` for a value that cannot be written."""
        if name not in self.targets:
            return
        target, kind = self.targets[name], type(self.targets[name]).__name__
        registered = self._registered.get(name)
        types = exported_types(kind, self._described.get(name)) if registered is None else None
        for record in KINDS[kind].records(Stored(target, self._now, self._changed_fields.get(name, set()))):
            if registered is not None and "value" in record:
                record["value"], types = registered.decode(record["value"])
            # Lines that the first format can express have no number, so that earlier releases import them.
            number = {"format": 2} if record.keys() & {"attempts", "failed", "limits"} else {}
            number = {"format": 3} if "job" in record else number
            try:
                fields = {key: to_json(value) for key, value in record.items()}
                if types is not None:
                    number, fields["types"], types = {"format": 3}, types, None
                yield {"object": name, "kind": kind, **number, **fields}
            except TypeError as error:
                raise CommandError(f"{name!r} cannot be exported: {error}", ExitStatus.REFUSED) from error


_EXPORT = Subcommand(
    name="export",
    summary="write replicated objects as lines of JSON",
    description="""\
Writes the content of ready-made replicated objects to standard output, a line of JSON for each item: all of them as of
one moment, with everything that was committed before.

With --group it writes the objects of that group. A state that is a single object has the name "state".
""",
    add_arguments=_export_arguments,
    run=_run_export,
)

COMMANDS = (_EXPORT,)
