"""`BackupObjects`: the ready-made objects in a backup, read without the application's code.

The *tail* of a point-in-time backup is the log entries that follow its base snapshot.
"""

from __future__ import annotations

import itertools
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

from aioraft import _core, objects
from aioraft._binding._codec._values import builtin
from aioraft._binding._errors import BuildRefusal
from aioraft.objects import Replicated
from aioraft.objects._codec._json import to_json
from aioraft.objects._compat.old_announcement_format import lists_class
from aioraft.objects._evolution._custom_classes._methods import Methods

from .._command import CommandError, ExitStatus
from ._export_values import ExportedValues
from ._import_types import exported_types
from ._json_lines import Record
from ._object_kinds import KINDS, Stored
from ._offline_replay import OfflineReplay, read_snapshot


class BackupObjects:
    def __init__(
        self, chunks: Iterator[bytes], tail: Iterable[_core.Entry] | None, now_ns: int, wanted: Collection[str] = ()
    ) -> None:
        """The first three arguments are from `_core.BackupReader.read`. Only `wanted` objects are kept, if any.

        A `tail` needs all objects in memory, because a transaction in it may depend on any of them.

        Raises `CommandError`, MemoryError, and `RaftError` for a damaged file.
        """
        self._wanted = wanted
        self._now = now_ns / 1e9
        self._described: dict[str, bytes] = {}
        self._registered: dict[str, ExportedValues] = {}
        self._changed_fields: dict[str, set[str]] = {}
        """The fields that do not have their initial values, by the names of their objects."""
        self.names: set[str] = set()
        """The names of all objects, wanted or not."""
        self.targets: dict[str, Replicated] = {}
        """The wanted objects that can be exported, as instances of the ready-made classes that they are or extend."""
        self.custom_state: dict[str, set[str]] = {}
        """The fields and tables with data that a subclass adds. Only its own code could import them."""
        self.unknown_since: dict[str, int] = {}
        """The objects whose state depends on the application's code, each with the index of the first such entry."""
        self.has_state_machine = False
        """Whether an application's own state machine has state here, which only its code can read."""
        if tail is None:
            first = next(chunks, b"")
            if (snapshot := read_snapshot(itertools.chain([first], chunks))) is not None:
                self._read(*snapshot)
            else:
                self.has_state_machine = bool(first) or any(chunks)
            return
        try:
            replay = OfflineReplay(chunks)
            for entry in tail:
                replay.apply(entry)
        except (BuildRefusal, ValueError) as error:
            raise CommandError(
                f"the entries in the backup cannot be applied, so use the aioraft release that the nodes run: {error}",
                ExitStatus.UNREADABLE,
            ) from error
        self.has_state_machine = replay.has_state_machine
        self._read(*replay.result())
        for name in self.names:
            if (index := replay.unknown_since(name)) is not None and self.targets.pop(name, None) is not None:
                self.unknown_since[name] = index

    def _read(self, head: dict[str, Any], contents: Iterator[Any]) -> None:
        self._described = head["types"]["own"]
        commands_by_name: dict[str, Any] = {}
        for commands in head["nodes"].values():
            commands_by_name |= commands
        registry = head["catalog"]
        self._registered = {name: ExportedValues(*it) for name, it in registry.get("held", {}).items()}
        self.names = {*commands_by_name, *self._registered} - {*registry.get("dropped", ())}
        for name in sorted(self.names.intersection(self._wanted or self.names)):
            initial_fields = head["new"].get(name, {})
            if name in self._registered:
                self.targets[name] = self._registered[name].target
            elif (target := _ready_made_for(name, commands_by_name[name], initial_fields)) is not None:
                self.targets[name] = target
            self._set_fields(name, initial_fields)
        for content in contents:
            match content:
                case ["object", name, _, fields]:
                    self.names.add(name)
                    self._changed_fields[name] = set(fields)
                    self._record_custom_state(name, self._set_fields(name, fields))
                case ["rows", name, table, keys, values]:
                    self.names.add(name)
                    if name in self.targets and table in self.targets[name]._schema().tables:
                        getattr(self.targets[name], table)._restore(keys, values)
                    elif keys:
                        self._record_custom_state(name, {table})
                case ["machine", *_]:  # the remaining chunks belong to the application's own state machine
                    self.has_state_machine = True
                    break
                case _:  # of transactions
                    pass

    def _set_fields(self, name: str, fields: dict[str, bytes]) -> set[str]:
        """Set the fields that the ready-made class has, and return the names of the others."""
        if (target := self.targets.get(name)) is None:
            return set()
        known = target._schema().fields
        try:
            for field in fields.keys() & known.keys():
                setattr(target, field, known[field](fields[field]))
        except ValueError:  # its class only has the same names as a ready-made one
            del self.targets[name]
        return fields.keys() - known.keys() - {""}  # the field "" holds the result of `Replicated.save`

    def _record_custom_state(self, name: str, parts: set[str]) -> None:
        if parts and name in self.targets and name not in self._registered:
            self.custom_state.setdefault(name, set()).update(parts)

    def records(self, name: str, prefix: str | None) -> Iterator[Record]:
        """Yield the exported lines of one of the `targets`, or only those whose keys begin with `prefix`.

        Raises `CommandError` for a value that cannot be written.
        """
        target, kind = self.targets[name], type(self.targets[name]).__name__
        registered = self._registered.get(name)
        types = exported_types(kind, self._described.get(name)) if registered is None else None
        for record in KINDS[kind].records(Stored(target, self._now, self._changed_fields.get(name, set()))):
            if prefix is not None and not KINDS[kind].has_prefix(record, prefix):
                continue
            if registered is not None and "value" in record:
                record["value"], types = registered.decode(record["value"])
            # Lines that the first format can express have no number, so that earlier releases import them.
            number = {"format": 2} if record.keys() & {"attempts", "failed", "limits"} else {}
            number = {"format": 3} if "job" in record else number
            try:
                fields = {key: to_json(value) for key, value in record.items()}
                if types is not None and "value" in record:
                    number, fields["types"] = {"format": 3}, types
                yield {"object": name, "kind": kind, **number, **fields}
            except TypeError as error:
                raise CommandError(f"{name!r} cannot be exported: {error}", ExitStatus.REFUSED) from error


def _ready_made_for(name: str, commands: Mapping[str, Any], initial_fields: Mapping[str, bytes]) -> Replicated | None:
    """Return an instance of the ready-made class that an object outside of the registry is or extends.

    A backup does not name the class. It has the commands and fields that the nodes have announced, and a subclass
    inherits all of these. A `Dict` also has all of a `Map`, so the class with the most equal commands counts.
    """
    candidates: list[tuple[int, Replicated]] = []
    for kind in KINDS:
        target = getattr(objects, kind)()
        inherited = Methods({"": target}).versions().get("", {})
        may_be_subclass = target._schema().fields.keys() <= initial_fields.keys()
        if (may_be_subclass or commands.keys() <= inherited.keys()) and lists_class(commands, kind, inherited):
            equal = [it for it, versions in inherited.items() if versions.items() <= commands.get(it, {}).items()]
            candidates.append((len(equal), target))
    equal_count, target = max(candidates, key=lambda it: it[0], default=(0, None))
    if target is None or equal_count == 0:
        return None
    target._name = name
    for table in getattr(target, "_value_tables", ()):
        getattr(target, table)._read = builtin
    return target
