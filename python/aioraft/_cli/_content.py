"""The content of ready-made replicated objects as JSON: `aioraft get`, `put`, `delete` and `watch` for keys, `export`
and `import` for whole objects, one line for each value.

A value that JSON cannot express becomes an object with one key that begins with `$`: `{"$bytes": "aGk="}`,
`{"$float": "nan"}`, `{"$time": "2026-01-31T12:00:00+00:00"}`. A dict becomes `{"$dict": [[key, value], ...]}` if one of
its keys is not a string, or begins with `$`.
"""

from __future__ import annotations

import argparse
import asyncio
import base64
import contextlib
import functools
import json
import math
import os
import signal
import sys
import threading
from collections.abc import Awaitable, Callable, Generator, Iterator
from datetime import datetime
from typing import TYPE_CHECKING, Any, ClassVar, Final, TypeAlias, cast

from aioraft import _client, _core
from aioraft._config import Config
from aioraft._errors import AppliedWithoutResultError, ApplyError, Outcome, RaftError

from ._command import (
    CommandError,
    ExitStatus,
    Subcommand,
    add_cluster_arguments,
    add_group_argument,
    add_node_arguments,
    call_cluster,
    client_addresses,
    connect_client,
    exit_status_of,
    printable,
    require_modules,
    seconds,
    tls_from_arguments,
)

if TYPE_CHECKING:
    from aioraft.objects import Dict, Replicated, Update

__all__ = ["COMMANDS", "LineError", "Record", "from_json", "ready_made_classes", "records", "to_hashable", "to_json"]

_PAGE_SIZE = 1000
"""How many keys one query returns at most."""


def _key_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--object",
        metavar="NAME",
        default="keys",
        help="the Dict to use, by its name in objects= of the nodes (default: keys, as `aioraft serve` has it)",
    )
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        default=10.0,
        help="give up after this time (default: %(default)g)",
    )
    add_cluster_arguments(parser, role="client", addresses=client_addresses)


def _with_keys(
    action: Callable[[Dict[Any], argparse.Namespace], Awaitable[ExitStatus]], arguments: argparse.Namespace
) -> ExitStatus:
    """Connect to the cluster, and call `action` with the dictionary. Raises CommandError."""
    require_modules("msgspec")
    from aioraft.objects import Dict  # most commands do not need it

    async def main() -> ExitStatus:
        tls, seconds = tls_from_arguments(arguments), arguments.timeout
        config = Config(tls=tls, propose_timeout=seconds, read_timeout=seconds)
        async with connect_client(arguments, config, seconds) as client:
            return await action(Dict[Any].on(client, arguments.object), arguments)

    try:
        return asyncio.run(main())
    except ApplyError as error:
        raise CommandError(str(error.__cause__ or error), ExitStatus.REFUSED) from error
    except (RaftError, TypeError) as error:
        raise CommandError(str(error), exit_status_of(error)) from error


# get


def _get_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("key", metavar="KEY", nargs="?", help="the key to read; without it, all keys are listed")
    parser.add_argument("--prefix", metavar="TEXT", default="", help="print only keys that begin with this")
    parser.add_argument(
        "--stale", action="store_true", help="read the local copy of one node; works without a majority"
    )
    parser.add_argument("--json", action="store_true", help="print JSON")
    _key_arguments(parser)


async def _get(keys: Dict[Any], arguments: argparse.Namespace) -> ExitStatus:
    if arguments.key is None:
        await _list(keys, arguments)
        return ExitStatus.OK
    value = await keys.get(arguments.key, stale=arguments.stale)
    if value is None:
        raise CommandError(f"there is no key {arguments.key!r}", ExitStatus.REFUSED)
    sys.stdout.write(f"{_format_value(value, as_json=arguments.json)}\n")
    return ExitStatus.OK


async def _list(keys: Dict[Any], arguments: argparse.Namespace) -> None:
    all_keys: list[str] = []
    while page := await keys.keys(
        arguments.prefix, all_keys[-1] if all_keys else None, _PAGE_SIZE, stale=arguments.stale
    ):
        all_keys += page
    text = (
        json.dumps(all_keys, indent=2) + "\n" if arguments.json else "".join(f"{printable(key)}\n" for key in all_keys)
    )
    sys.stdout.write(text)


# put


def _put_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("key", metavar="KEY", help="where the value is put")
    parser.add_argument("value", metavar="VALUE", help="a string; - reads it from standard input")
    parser.add_argument("--json", action="store_true", help="VALUE is JSON, as `aioraft get` prints it")
    any_seconds = functools.partial(seconds, most=math.inf)
    parser.add_argument("--ttl", metavar="SECONDS", type=any_seconds, help="delete the key after this time")
    parser.add_argument("--absent", action="store_true", help="only if there is no such key")
    _key_arguments(parser)


async def _put(keys: Dict[Any], arguments: argparse.Namespace) -> ExitStatus:
    text = sys.stdin.read() if arguments.value == "-" else arguments.value
    try:
        value = from_json(json.loads(text), typed=True) if arguments.json else text
    except json.JSONDecodeError as error:
        raise CommandError(f"VALUE is not JSON: {error}", ExitStatus.USAGE) from error
    except (ValueError, RecursionError) as error:
        raise CommandError(f"VALUE cannot be read: {error}", ExitStatus.USAGE) from error
    if value is None:
        raise CommandError(
            "VALUE is null, which `aioraft get` cannot tell from a key that is not there", ExitStatus.USAGE
        )
    if not arguments.absent:
        await keys.put(arguments.key, value, arguments.ttl)
    elif not await keys.compare_and_set(arguments.key, None, value, arguments.ttl):
        raise CommandError(f"there is a key {arguments.key!r} already, and it stays as it is", ExitStatus.REFUSED)
    return ExitStatus.OK


# delete


def _delete_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("key", metavar="KEY", help="the key to delete")
    _key_arguments(parser)


async def _delete(keys: Dict[Any], arguments: argparse.Namespace) -> ExitStatus:
    if not await keys.delete(arguments.key):
        raise CommandError(f"there is no key {arguments.key!r}", ExitStatus.REFUSED)
    return ExitStatus.OK


# watch


def _watch_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("prefix", metavar="PREFIX", nargs="?", default="", help="only keys that begin with this")
    parser.add_argument("--json", action="store_true", help="print one line of JSON for each change")
    _key_arguments(parser)


async def _watch(keys: Dict[Any], arguments: argparse.Namespace) -> ExitStatus:
    async for update in keys.watch(arguments.prefix):
        sys.stdout.write(_update_as_json(update) if arguments.json else _update_as_lines(update))
        sys.stdout.flush()
    return ExitStatus.OK


def _update_as_json(update: Update[Any]) -> str:
    """Format an update as JSON, with the fields of `aioraft.objects.Update`."""
    items = {key: to_json(value) for key, value in update.items.items()}
    fields = {"index": update.index, "items": items, "gone": sorted(update.gone)}
    return json.dumps({**fields, "is_whole": update.is_whole}) + "\n"


def _update_as_lines(update: Update[Any]) -> str:
    present = [
        f"{printable(key)} = {printable(_format_value(value, as_json=False))}\n" for key, value in update.items.items()
    ]
    return "".join([*present, *(f"{printable(key)} is gone\n" for key in sorted(update.gone))])


def _format_value(value: Any, *, as_json: bool) -> str:
    """Return a string as it is, unless `as_json` is set, and everything else as JSON."""
    return value if isinstance(value, str) and not as_json else json.dumps(to_json(value))


def _key_command(
    name: str,
    summary: str,
    description: str,
    add_arguments: Callable[[argparse.ArgumentParser], None],
    action: Callable[[Dict[Any], argparse.Namespace], Awaitable[ExitStatus]],
) -> Subcommand:
    return Subcommand(
        name=name,
        summary=summary,
        description=description,
        add_arguments=add_arguments,
        run=lambda arguments: _with_keys(action, arguments),
    )


def _export_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("objects", metavar="OBJECT", nargs="*", help="names of the objects (default: all)")
    add_node_arguments(parser, timeout=60, json=False)
    add_group_argument(parser)


def _run_export(arguments: argparse.Namespace) -> ExitStatus:
    require_modules("msgspec")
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
    import tempfile  # most commands do not need it

    group: tuple[str, str] | None = arguments.group
    with (
        _signals_as_exceptions(),
        # An interrupted download may still write for a moment.
        tempfile.TemporaryDirectory(prefix="aioraft-export-", ignore_cleanup_errors=True) as folder,
    ):
        file = os.path.join(folder, "backup")
        try:
            *_, groups = call_cluster(
                arguments, lambda client, timeout: client.backup(file, False, False, timeout, group), changes=False
            )
            if groups:
                sys.stderr.write(
                    f"aioraft export: groups are left out (there are {len(groups)}): --group KIND/NAME writes one, and "
                    "`aioraft backup` saves all\n"
                )
            chunks = iter(_core.read_backup(file, group is not None))
            return _BackupObjects(chunks, "the nodes have" if group is None else f"{'/'.join(group)} has")
        except (OSError, RaftError) as error:
            raise CommandError(str(error), ExitStatus.UNREADABLE) from error


@contextlib.contextmanager
def _signals_as_exceptions() -> Generator[None, None, None]:
    """Let Ctrl-C and SIGTERM end the command by an exception, after which temporary files are removed."""

    def exit_on_signal(number: int, _: object) -> None:
        raise SystemExit(128 + number)  # the status that a shell reports for a process that this signal has killed

    handlers = {signal.SIGINT: signal.default_int_handler, signal.SIGTERM: exit_on_signal}
    if threading.current_thread() is not threading.main_thread():
        handlers = {}
    previous_handlers = {number: signal.signal(number, handler) for number, handler in handlers.items()}
    try:
        yield
    finally:
        for number, handler in previous_handlers.items():
            signal.signal(number, handler)


def _format_names(names: set[str]) -> str:
    return ", ".join(map(repr, sorted(names))) or "none"


def _not_exportable_message(names: list[str]) -> str:
    return (
        f"{_format_names(set(names))} cannot be exported: this command knows only the ready-made classes of its own "
        "version; `aioraft backup` saves everything"
    )


class _BackupObjects:
    """The objects in a backup."""

    def __init__(self, chunks: Iterator[bytes], error_prefix: str) -> None:
        """Raises `CommandError` if the backup has no replicated objects; its message begins with `error_prefix`."""
        from aioraft.objects._objects import _SNAPSHOT_MAGIC
        from aioraft.objects._values import decoder

        decode = decoder(Any)
        first_chunk = next(chunks, b"")
        if not first_chunk.startswith(_SNAPSHOT_MAGIC):
            raise CommandError(
                f"{error_prefix} no replicated objects: `aioraft backup` saves any state", ExitStatus.REFUSED
            )
        header = decode(first_chunk[len(_SNAPSHOT_MAGIC) :])
        self._now: float = header["timestamp_ns"] / 1e9
        self.targets: dict[str, Replicated] = {}
        """The objects of ready-made classes, by their names."""
        versions_by_name: dict[str, Any] = {}
        for versions in header["nodes"].values():
            versions_by_name |= versions
        self.names = set(versions_by_name)
        for name, versions in versions_by_name.items():
            self._create_target(name, versions)
            self._fill(name, header["new"].get(name, {}))
        for chunk in chunks:
            match decode(chunk):
                case ["object", name, _, fields]:
                    self._fill(name, fields)
                case ["rows", name, table, keys, values]:
                    self._fill(name, {}, table)
                    if name in self.targets:
                        getattr(self.targets[name], table)._restore(keys, values)
                case _:  # the remaining chunks belong to the application's own state machine
                    break

    def _create_target(self, name: str, versions: Any) -> None:
        """Add the object `name` to `targets` if it is of a ready-made class.

        The class is recognised by its commands: it must have exactly those that `versions` lists.
        """
        from aioraft.objects._caller import Methods

        for kind in ready_made_classes().values():
            target = kind()
            if Methods({"": target}).versions()[""] == versions:
                self.targets[name] = target

    def _fill(self, name: str, fields: dict[str, bytes], *tables: str) -> None:
        """Set fields of the object `name`. Drop it from `targets` if the ready-made class lacks a field or table."""
        self.names.add(name)
        target = self.targets.get(name)
        if target is None:
            return
        schema = target._schema()
        known = {"", *schema.fields, *schema.tables}  # the field "" holds the result of `Replicated.save`
        if not known >= {*fields, *tables}:
            del self.targets[name]
            return
        for field, data in fields.items():
            if field:
                setattr(target, field, schema.fields[field](data))

    def records(self, name: str) -> Iterator[Record]:
        """Yield the exported lines of the object `name`. Raises `CommandError` for a value that cannot be written."""
        if name not in self.targets:
            return
        target, kind = self.targets[name], type(self.targets[name]).__name__
        for record in self._items[kind](self, target):
            try:
                yield {"object": name, "kind": kind, **{key: to_json(value) for key, value in record.items()}}
            except TypeError as error:
                raise CommandError(f"{name!r} cannot be exported: {error}", ExitStatus.REFUSED) from error

    def _dict_records(self, target: Any) -> Iterator[Record]:
        for key, value in target._items.items():
            ttl = {"ttl": self._remaining_s(target._ends[key])} if key in target._ends else {}
            yield {"key": key, "value": value, **ttl}

    def _queue_records(self, target: Any) -> Iterator[Record]:
        """Return the items of a queue. Items that a worker has leased are included, since they are not done yet."""
        for number in sorted(target._items):
            priority, item = target._items[number]
            delay = {"delay": self._remaining_s(target._ends[number])} if number in target._delayed else {}
            yield {"value": item, "priority": priority, **delay}
        if target._failed:
            sys.stderr.write(
                f"aioraft export: {len(target._failed)} items of a queue that were set aside after too many attempts "
                "are left out: see Queue.retry_failed\n"
            )

    def _remaining_s(self, deadline: float) -> float:
        return max(deadline - self._now, 0.001)

    _items: ClassVar[dict[str, Callable[[_BackupObjects, Any], Iterator[Record]]]] = {
        "Counter": lambda _, target: iter([{"value": target.total}]),
        "Dict": _dict_records,
        "List": lambda _, target: (
            {"value": target._items[target._first + index]} for index in range(len(target._items))
        ),
        "Map": lambda _, target: ({"key": key, "value": value} for key, value in target._items.values()),
        "Queue": _queue_records,
        "Set": lambda _, target: ({"value": element} for element in target.elements),
    }
    """Functions that return the items of an object, by its class."""


_EXPORT = Subcommand(
    name="export",
    summary="write replicated objects as lines of JSON",
    description="""\
Writes the content of ready-made replicated objects to standard output, a line of JSON for each item: all of them as of
one moment, with everything that was committed before.

With --group it writes the state of that group, whose lines have the object name "state".
""",
    add_arguments=_export_arguments,
    run=_run_export,
)


_BATCH_LINES_MAX: Final = 500
_BATCH_CHARACTERS_MAX: Final = 64 * 1024
"""How many lines and characters one command contains at most, unless a single line is longer."""

_KEYS_BY_KIND: Final = {
    "Counter": ("value",),
    "Dict": ("key", "value", "ttl?"),
    "List": ("value",),
    "Map": ("key", "value"),
    "Queue": ("value", "priority?", "delay?"),
    "Set": ("value",),
}
"""The JSON keys of a line, by the class of its object. Keys that end with ? are optional."""


def _import_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("file", metavar="FILE", help="what `aioraft export` has written; - for standard input")
    add_cluster_arguments(parser, role="client", addresses=client_addresses)
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        default=30.0,
        help="give up after this time without progress (default: %(default)g)",
    )
    add_group_argument(parser)


class _Line:
    """A line of the imported file. The constructor makes all checks that do not need the cluster."""

    def __init__(self, number: int, record: Record) -> None:
        self.number = number
        self.object, self.kind = record.pop("object", None), record.pop("kind", None)
        if not isinstance(self.object, str):
            raise LineError(number, "it does not say which object it belongs to: see `aioraft export`")
        if not isinstance(self.kind, str) or self.kind not in _KEYS_BY_KIND:
            raise LineError(number, f"its kind is {self.kind!r}, and must be one of {', '.join(_KEYS_BY_KIND)}")
        allowed_keys = _KEYS_BY_KIND[self.kind]
        if not {it for it in allowed_keys if it[-1] != "?"} <= record.keys() <= {it.rstrip("?") for it in allowed_keys}:
            raise LineError(
                number, f"a line of a {self.kind} has object, kind, {', '.join(allowed_keys)} (? marks an optional key)"
            )
        try:
            self.decoded = {key: from_json(value) for key, value in record.items()}
            self.key = to_hashable(self.decoded.get("key"))
            self.needs_own_command = self.kind == "Queue" or "ttl" in self.decoded or not _is_hashable(self.key)
            """Whether this line needs a separate command, because it cannot be batched with others."""
            self.characters = len(json.dumps(record))
        except (ValueError, TypeError) as error:
            raise LineError(number, error) from error
        except RecursionError as error:
            raise LineError(number, "its values are nested too deeply") from error
        if self.kind == "Dict" and not isinstance(self.decoded["key"], str):
            raise LineError(number, "a key of a Dict must be a string: use a Map for other keys")


def _is_hashable(key: object) -> bool:
    try:
        hash(key)
    except TypeError:
        return False
    return True


_PUTS: Final[dict[str, Callable[[Any, list[dict[str, Any]]], Awaitable[Any]]]] = {
    "Counter": lambda target, rows: target.set(rows[-1]["value"]),
    "Dict": lambda target, rows: target.update({it["key"]: it["value"] for it in rows}, ttl=rows[0].get("ttl")),
    "List": lambda target, rows: target.extend([it["value"] for it in rows]),
    "Map": lambda target, rows: (
        target.update({to_hashable(it["key"]): it["value"] for it in rows}) if len(rows) > 1 else target.put(**rows[0])
    ),
    "Queue": lambda target, rows: target.put(**{"item" if key == "value" else key: it for key, it in rows[0].items()}),
    "Set": lambda target, rows: target.update([it["value"] for it in rows]),
}
"""Functions that put items into an object with one command, by its class."""


def _run_import(arguments: argparse.Namespace) -> ExitStatus:
    require_modules("msgspec")
    data = _read(arguments.file)
    kind_by_object: dict[str, str] = {}
    try:
        lines = [_Line(number, record) for number, record in records(data)]
        for line in lines:
            if kind_by_object.setdefault(line.object, line.kind) != line.kind:
                raise LineError(
                    line.number, f"{line.object!r} is a {line.kind}, and was a {kind_by_object[line.object]} before"
                )
    except LineError as error:
        raise CommandError(f"{error}; nothing was imported", ExitStatus.USAGE) from error
    names = ", ".join(map(repr, kind_by_object)) or "no object"
    if arguments.group is not None and lines:
        if len(kind_by_object) > 1:
            raise CommandError(
                f"a group has one object, and the file has {names}; nothing was imported", ExitStatus.USAGE
            )
        names = "/".join(arguments.group)
    if lines:
        asyncio.run(_put_lines(arguments, lines, kind_by_object))
    sys.stdout.write(f"{len(lines)} line{'s' if len(lines) != 1 else ''} imported, into {names}\n")
    return ExitStatus.OK


def _read(file: str) -> bytes:
    try:
        if file == "-":
            return sys.stdin.buffer.read()
        with open(file, "rb") as opened:
            return opened.read()
    except OSError as error:
        raise CommandError(f"{file} cannot be read: {error.strerror}", ExitStatus.UNREADABLE) from error


async def _put_lines(arguments: argparse.Namespace, lines: list[_Line], kind_by_object: dict[str, str]) -> None:
    group: tuple[str, str] | None = arguments.group
    targets: dict[str, Any] = (
        {name: ready_made_classes()[kind]() for name, kind in kind_by_object.items()} if group is None else {}
    )
    timeout, last_imported, last_sent = arguments.timeout, 0, 0
    tls = tls_from_arguments(arguments)
    try:
        config = Config(tls=tls, propose_timeout=timeout, read_timeout=timeout)
        async with _client.connect(
            arguments.nodes, cluster=arguments.cluster, config=config, objects=targets, timeout=timeout
        ) as client:
            if group is not None:
                [(name, kind)] = kind_by_object.items()
                targets[name] = (await client.groups(group[0], ready_made_classes()[kind]).open(group[1])).state
            for name, kind in kind_by_object.items():
                # A second import of the same file would add all items once more.
                if kind in ("List", "Queue") and (size := await targets[name].size()):
                    raise ValueError(
                        f"{name!r} has {size} items already, and these would be appended to them: empty it first"
                    )
            for batch in _batches(lines):
                last_sent = batch[-1].number
                with contextlib.suppress(AppliedWithoutResultError):
                    await _PUTS[batch[0].kind](targets[batch[0].object], [line.decoded for line in batch])
                last_imported = last_sent
    except (RaftError, TypeError, ValueError, OverflowError) as error:
        progress = f"the lines up to {last_imported} are imported" if last_imported else "nothing was imported"
        if last_sent > last_imported and isinstance(error, RaftError) and error.outcome is Outcome.UNKNOWN:
            progress = f"the lines up to {last_sent} may have been imported: check before you repeat it"
        raise CommandError(f"{error}; {progress}", exit_status_of(error)) from error


def _batches(lines: list[_Line]) -> Iterator[list[_Line]]:
    """Divide the lines into batches, one for each command."""
    batch: list[_Line] = []
    keys: set[Any] = set()
    characters = 0
    for line in lines:
        is_full = len(batch) >= _BATCH_LINES_MAX or characters + line.characters > _BATCH_CHARACTERS_MAX
        needs_new_batch = line.needs_own_command or (
            batch and (batch[-1].needs_own_command or line.object != batch[-1].object)
        )
        # A batch becomes a dict, in which 1, 1.0 and True would be one key. In a Map they are three.
        if batch and (is_full or needs_new_batch or (line.kind == "Map" and line.key in keys)):
            yield batch
            batch, characters = [], 0
            keys.clear()
        batch.append(line)
        if not line.needs_own_command:
            keys.add(line.key)
        characters += line.characters
    if batch:
        yield batch


_IMPORT = Subcommand(
    name="import",
    summary="put exported lines into replicated objects",
    description="""\
Puts the items that `aioraft export` has written into the objects of the same names. Values of existing keys are
replaced, and everything else stays.

With --group it puts them into the state of that group, which is created if there is none.
""",
    add_arguments=_import_arguments,
    run=_run_import,
)


Record: TypeAlias = dict[str, Any]
"""The JSON object in a line."""

_TAG_PREFIX: Final = "$"

_TAGS: Final = ("$bytes", "$dict", "$float", "$time")


def ready_made_classes() -> dict[str, Any]:
    """Return the ready-made classes of replicated objects by their names."""
    from aioraft import objects  # most commands do not need it

    ready_made = (objects.Counter, objects.Dict, objects.List, objects.Map, objects.Queue, objects.Set)
    return {kind.__name__: kind for kind in ready_made}


class LineError(ValueError):
    """An error in a line. Its text has the number of the line."""

    def __init__(self, number: int, problem: object) -> None:
        super().__init__(f"line {number}: {problem}")


def to_json(value: Any) -> Any:
    """Convert a decoded value to one that `json` can write. Raises TypeError for an unsupported type."""
    match value:
        case None | bool() | int() | str():
            return value
        case float():
            return value if math.isfinite(value) else {"$float": repr(value)}
        case bytes():
            return {"$bytes": base64.b64encode(value).decode()}
        case datetime():
            return {"$time": value.isoformat()}
        case list() | tuple():
            return [to_json(item) for item in cast("list[Any]", value)]
        case dict():
            mapping = cast("dict[object, Any]", value)
            if all(isinstance(key, str) and not key.startswith(_TAG_PREFIX) for key in mapping):
                return {key: to_json(item) for key, item in mapping.items()}
            return {"$dict": [[to_json(key), to_json(item)] for key, item in mapping.items()]}
        case _:
            raise TypeError(f"a {type(value).__name__} has no form in JSON")


def from_json(value: Any, *, typed: bool = False) -> Any:
    """Reverse `to_json`, but return lists for tuples. Raises ValueError for JSON that `to_json` never returns.

    `typed`: a user has typed the value. Then an object such as `{"$ref": "a"}`, whose key is not in `_TAGS`, is an
    ordinary dict.
    """
    if isinstance(value, list):
        return [from_json(item, typed=typed) for item in cast("list[object]", value)]
    if not isinstance(value, dict):
        return value
    mapping = cast("dict[str, Any]", value)
    tags = [key for key in mapping if key.startswith(_TAG_PREFIX)]
    if not tags or (typed and (len(mapping) > 1 or tags[0] not in _TAGS)):
        return {key: from_json(item, typed=typed) for key, item in mapping.items()}
    if len(mapping) > 1:
        raise ValueError(f"{tags[0]} must be the only key of its object: write such a dict as a $dict")
    try:
        return _decode_tagged(tags[0], mapping[tags[0]], typed=typed)
    except (TypeError, AttributeError) as error:
        raise ValueError(f"{tags[0]} has a value of another type than it takes") from error


def _decode_tagged(tag: str, value: Any, *, typed: bool) -> Any:
    match tag:
        case "$bytes":
            return base64.b64decode(value, validate=True)
        case "$time":
            return datetime.fromisoformat(value)
        case "$float" if value in ("nan", "inf", "-inf"):
            return float(value)
        case "$dict":
            return {to_hashable(from_json(key, typed=typed)): from_json(item, typed=typed) for key, item in value}
        case _:
            raise ValueError(f"{tag} is an unknown tag, or has a wrong value: write a dict with this key as a $dict")


def to_hashable(key: Any) -> Any:
    return tuple(to_hashable(part) for part in cast("list[object]", key)) if isinstance(key, list) else key


def records(data: bytes) -> Iterator[tuple[int, Record]]:
    """Yield the number and the object of each line. The file may have a byte-order mark, UTF-16, UTF-32 or CRLF.

    Raises `LineError`.
    """
    try:
        text = data.decode(json.detect_encoding(data))
    except UnicodeDecodeError as error:
        line_number = data.count(b"\n", 0, error.start) + 1
        raise LineError(line_number, "it is not in UTF-8: save the file as UTF-8") from error
    for number, line in enumerate(text.split("\n"), start=1):
        if line.strip():
            yield number, _parse_record(number, line)


def _parse_record(number: int, line: str) -> Record:
    try:
        parsed = json.loads(line, parse_constant=_refuse_constant, object_pairs_hook=_refuse_duplicate_keys)
    except (ValueError, RecursionError) as error:
        raise LineError(number, f"it is not JSON: {error}") from error
    if not isinstance(parsed, dict):
        raise LineError(number, 'it must be an object, such as {"object": "hits", "kind": "Counter", "value": 5}')
    return cast("Record", parsed)


def _refuse_constant(constant: str) -> Any:
    raise ValueError(f'{constant} is not a JSON value: write {{"$float": "{float(constant)!r}"}}')


def _refuse_duplicate_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    mapping = dict(pairs)
    if len(mapping) < len(pairs):
        raise ValueError("a key occurs twice in an object")
    return mapping


COMMANDS = (
    _key_command(
        "get",
        "print the value of a key, or all keys",
        """\
Prints the value of a key of `aioraft serve`, or of any Dict of a cluster; without KEY, all keys. It sees everything
that was written before.
""",
        _get_arguments,
        _get,
    ),
    _key_command(
        "put",
        "write the value of a key",
        """\
Writes the value of a key of `aioraft serve`, or of any Dict of a cluster. It is on the disks of a majority when this
ends with status 0.
""",
        _put_arguments,
        _put,
    ),
    _key_command(
        "delete",
        "delete a key",
        """\
Deletes a key of `aioraft serve`, or of any Dict of a cluster. If there is no such key, it ends with status 5.
""",
        _delete_arguments,
        _delete,
    ),
    _key_command(
        "watch",
        "print keys and values, then each change",
        """\
Prints keys and their values, and then each change as it is made, until Ctrl-C. If its node fails, it continues
with another one that --node names.
""",
        _watch_arguments,
        _watch,
    ),
    _EXPORT,
    _IMPORT,
)
