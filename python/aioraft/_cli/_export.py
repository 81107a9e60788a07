"""`aioraft export` and `aioraft import`: the content of ready-made replicated objects as lines of JSON."""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import os
import signal
import sys
import threading
from collections.abc import Awaitable, Callable, Generator, Iterator
from typing import TYPE_CHECKING, Any, ClassVar, Final

from aioraft import _client, _core
from aioraft._config import Config
from aioraft._errors import AppliedWithoutResultError, Outcome, RaftError

from ._command import (
    CommandError,
    ExitStatus,
    Subcommand,
    add_cluster_arguments,
    add_group_argument,
    add_node_arguments,
    ask,
    client_addresses,
    need,
    seconds,
    status_of,
    tls_of,
)
from ._json_lines import LineError, Record, from_json, hashable, kinds, records, to_json

if TYPE_CHECKING:
    from aioraft.objects import Replicated

__all__ = ["COMMANDS"]


def _export_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("objects", metavar="OBJECT", nargs="*", help="names of the objects (default: all)")
    add_node_arguments(parser, timeout=60, json=False)
    add_group_argument(parser)


def _run_export(arguments: argparse.Namespace) -> ExitStatus:
    need("msgspec")
    found = _take(arguments)
    unknown = [name for name in arguments.objects if name not in found.names]
    if unknown:
        raise CommandError(
            f"the nodes have no object {unknown[0]!r}: they have {_listed(found.names)}", ExitStatus.REFUSED
        )
    wanted = arguments.objects or sorted(found.names)
    left_out = [name for name in wanted if name not in found.targets]
    if left_out and arguments.objects:
        raise CommandError(_not_exportable(left_out), ExitStatus.REFUSED)
    for name in wanted:
        for record in found.records(name):
            sys.stdout.write(f"{json.dumps(record)}\n")
    if left_out:
        raise CommandError(f"{_not_exportable(left_out)}; all others are written", ExitStatus.REFUSED)
    return ExitStatus.OK


def _take(arguments: argparse.Namespace) -> _FoundObjects:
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
            *_, groups = ask(
                arguments, lambda client, timeout: client.backup(file, False, False, timeout, group), changes=False
            )
            if groups:
                sys.stderr.write(
                    f"aioraft export: groups are left out (there are {len(groups)}): --group KIND/NAME writes one, and "
                    "`aioraft backup` saves all\n"
                )
            chunks = iter(_core.read_backup(file, group is not None))
            return _FoundObjects(chunks, "the nodes have" if group is None else f"{'/'.join(group)} has")
        except (OSError, RaftError) as error:
            raise CommandError(str(error), ExitStatus.UNREADABLE) from error


@contextlib.contextmanager
def _signals_as_exceptions() -> Generator[None, None, None]:
    """Let Ctrl-C and SIGTERM end the command by an exception, after which temporary files are removed."""

    def end(number: int, _: object) -> None:
        raise SystemExit(128 + number)  # as a shell shows the end by this signal

    handlers = {signal.SIGINT: signal.default_int_handler, signal.SIGTERM: end}
    if threading.current_thread() is not threading.main_thread():
        handlers = {}
    before = {number: signal.signal(number, handler) for number, handler in handlers.items()}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _listed(names: set[str]) -> str:
    return ", ".join(map(repr, sorted(names))) or "none"


def _not_exportable(names: list[str]) -> str:
    return (
        f"{_listed(set(names))} cannot be exported: this command knows only the ready-made classes of its own version; "
        "`aioraft backup` saves everything"
    )


class _FoundObjects:
    """The objects in a backup."""

    def __init__(self, chunks: Iterator[bytes], who_has: str) -> None:
        """Raises `CommandError` if there are none. `who_has` begins its message."""
        from aioraft.objects._objects import _BEGINNING
        from aioraft.objects._values import decoder

        decode = decoder(Any)
        beginning = next(chunks, b"")
        if not beginning.startswith(_BEGINNING):
            raise CommandError(f"{who_has} no replicated objects: `aioraft backup` takes all", ExitStatus.REFUSED)
        head = decode(beginning[len(_BEGINNING) :])
        self._now: float = head["timestamp_ns"] / 1e9
        self.targets: dict[str, Replicated] = {}
        """The objects of ready-made classes, by their names."""
        known: dict[str, Any] = {}
        for versions in head["nodes"].values():
            known |= versions
        self.names = set(known)
        for name, versions in known.items():
            self._begin(name, versions)
            self._fill(name, head["new"].get(name, {}))
        for chunk in chunks:
            match decode(chunk):
                case ["object", name, _, fields]:
                    self._fill(name, fields)
                case ["rows", name, table, keys, values]:
                    self._fill(name, {}, table)
                    if name in self.targets:
                        getattr(self.targets[name], table)._restore(keys, values)
                case _:  # the state machine beside the objects
                    break

    def _begin(self, name: str, versions: Any) -> None:
        """Create the object, if a ready-made class has exactly these commands."""
        from aioraft.objects._caller import Methods

        for kind in kinds().values():
            target = kind()
            if Methods({"": target}).versions()[""] == versions:
                self.targets[name] = target

    def _fill(self, name: str, fields: dict[str, bytes], *tables: str) -> None:
        """Set fields. An object with fields or tables that its class lacks is not a ready-made one."""
        self.names.add(name)
        target = self.targets.get(name)
        if target is None:
            return
        schema = target._schema()
        known = {"", *schema.fields, *schema.tables}  # the field "" is for what `save` returns
        if not known >= {*fields, *tables}:
            del self.targets[name]
            return
        for field, data in fields.items():
            if field:
                setattr(target, field, schema.fields[field](data))

    def records(self, name: str) -> Iterator[Record]:
        """Return the lines of an object. Raises `CommandError` for a value that cannot be written."""
        if name not in self.targets:
            return
        target, kind = self.targets[name], type(self.targets[name]).__name__
        for record in self._items[kind](self, target):
            try:
                yield {"object": name, "kind": kind, **{key: to_json(value) for key, value in record.items()}}
            except TypeError as error:
                raise CommandError(f"{name!r} cannot be exported: {error}", ExitStatus.REFUSED) from error

    def _of_dict(self, target: Any) -> Iterator[Record]:
        for key, value in target._items.items():
            ends = {"ttl": self._left(target._ends[key])} if key in target._ends else {}
            yield {"key": key, "value": value, **ends}

    def _of_queue(self, target: Any) -> Iterator[Record]:
        """Return the items of a queue. Leased ones are not done, so they are included."""
        for number in sorted(target._items):
            priority, item = target._items[number]
            later = {"delay": self._left(target._ends[number])} if number in target._delayed else {}
            yield {"value": item, "priority": priority, **later}
        if target._failed:
            sys.stderr.write(
                f"aioraft export: {len(target._failed)} items of a queue that were set aside after too many attempts "
                "are left out: see Queue.retry_failed\n"
            )

    def _left(self, ends: float) -> float:
        return max(ends - self._now, 0.001)

    _items: ClassVar[dict[str, Callable[[_FoundObjects, Any], Iterator[Record]]]] = {
        "Counter": lambda _, target: iter([{"value": target.total}]),
        "Dict": _of_dict,
        "List": lambda _, target: (
            {"value": target._items[target._first + index]} for index in range(len(target._items))
        ),
        "Map": lambda _, target: ({"key": key, "value": value} for key, value in target._items.values()),
        "Queue": _of_queue,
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


_LINES_TOGETHER: Final = 500
_CHARACTERS_TOGETHER: Final = 64 * 1024
"""How many lines and characters one command contains at most, unless a single line is longer."""

_TAKES: Final = {
    "Counter": ("value",),
    "Dict": ("key", "value", "ttl?"),
    "List": ("value",),
    "Map": ("key", "value"),
    "Queue": ("value", "priority?", "delay?"),
    "Set": ("value",),
}
"""The keys in a line, by the class of its object; those with ? may be missing."""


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
    """A line of the file. It is checked as far as possible without the cluster."""

    def __init__(self, number: int, record: Record) -> None:
        self.number = number
        self.object, self.kind = record.pop("object", None), record.pop("kind", None)
        if not isinstance(self.object, str):
            raise LineError(number, "it does not say which object it belongs to: see `aioraft export`")
        if self.kind not in _TAKES:
            raise LineError(number, f"its kind is {self.kind!r}, and must be one of {', '.join(_TAKES)}")
        takes = _TAKES[self.kind]
        if not {it for it in takes if it[-1] != "?"} <= record.keys() <= {it.rstrip("?") for it in takes}:
            raise LineError(number, f"a line of a {self.kind} has object, kind, {', '.join(takes)} (? may be missing)")
        try:
            self.given = {key: from_json(value) for key, value in record.items()}
            self.key = hashable(self.given.get("key"))
            self.is_alone = self.kind == "Queue" or "ttl" in self.given or not _has_hash(self.key)
            """Whether it needs a command of its own."""
            self.characters = len(json.dumps(record))
        except (ValueError, TypeError) as error:
            raise LineError(number, error) from error
        except RecursionError as error:
            raise LineError(number, "its values are nested too deeply") from error
        if self.kind == "Dict" and not isinstance(self.given["key"], str):
            raise LineError(number, "a key of a Dict is a text: other keys are for a Map")


def _has_hash(key: object) -> bool:
    try:
        hash(key)
    except TypeError:
        return False
    return True


_PUTS: Final[dict[str, Callable[[Any, list[dict[str, Any]]], Awaitable[Any]]]] = {
    "Counter": lambda target, given: target.set(given[-1]["value"]),
    "Dict": lambda target, given: target.update({it["key"]: it["value"] for it in given}, ttl=given[0].get("ttl")),
    "List": lambda target, given: target.extend([it["value"] for it in given]),
    "Map": lambda target, given: (
        target.update({hashable(it["key"]): it["value"] for it in given}) if len(given) > 1 else target.put(**given[0])
    ),
    "Queue": lambda target, given: target.put(
        **{"item" if key == "value" else key: it for key, it in given[0].items()}
    ),
    "Set": lambda target, given: target.update([it["value"] for it in given]),
}
"""Functions that put items into an object with one command, by its class."""


def _run_import(arguments: argparse.Namespace) -> ExitStatus:
    need("msgspec")
    data = _read(arguments.file)
    found: dict[str, str] = {}
    try:
        lines = [_Line(number, record) for number, record in records(data)]
        for line in lines:
            if found.setdefault(line.object, line.kind) != line.kind:
                raise LineError(line.number, f"{line.object!r} is a {line.kind}, and was a {found[line.object]} before")
    except LineError as error:
        raise CommandError(f"{error}; nothing was imported", ExitStatus.USAGE) from error
    names = ", ".join(map(repr, found)) or "no object"
    if arguments.group is not None and lines:
        if len(found) > 1:
            raise CommandError(
                f"a group has one object, and the file has {names}; nothing was imported", ExitStatus.USAGE
            )
        names = "/".join(arguments.group)
    if lines:
        asyncio.run(_put(arguments, lines, found))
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


async def _put(arguments: argparse.Namespace, lines: list[_Line], found: dict[str, str]) -> None:
    group: tuple[str, str] | None = arguments.group
    targets: dict[str, Any] = {name: kinds()[kind]() for name, kind in found.items()} if group is None else {}
    timeout, done, last = arguments.timeout, 0, 0
    tls = tls_of(arguments)
    try:
        config = Config(tls=tls, propose_timeout=timeout, read_timeout=timeout)
        async with _client.connect(
            arguments.nodes, cluster=arguments.cluster, config=config, objects=targets, timeout=timeout
        ) as client:
            if group is not None:
                [(name, kind)] = found.items()
                targets[name] = (await client.groups(group[0], kinds()[kind]).open(group[1])).state
            for name, kind in found.items():
                # A second import of the same file would add all items once more.
                if kind in ("List", "Queue") and (size := await targets[name].size()):
                    raise ValueError(
                        f"{name!r} has {size} items already, and these would come behind them: empty it first"
                    )
            for together in _together(lines):
                last = together[-1].number
                with contextlib.suppress(AppliedWithoutResultError):
                    await _PUTS[together[0].kind](targets[together[0].object], [line.given for line in together])
                done = last
    except (RaftError, TypeError, ValueError, OverflowError) as error:
        so_far = f"the lines up to {done} are imported" if done else "nothing was imported"
        if last > done and isinstance(error, RaftError) and error.outcome is Outcome.UNKNOWN:
            so_far = f"the lines up to {last} may be imported: compare before you repeat it"
        raise CommandError(f"{error}; {so_far}", status_of(error)) from error


def _together(lines: list[_Line]) -> Iterator[list[_Line]]:
    """Divide the lines into batches, one for each command."""
    batch: list[_Line] = []
    keys: set[Any] = set()
    characters = 0
    for line in lines:
        is_full = len(batch) >= _LINES_TOGETHER or characters + line.characters > _CHARACTERS_TOGETHER
        is_other = line.is_alone or (batch and (batch[-1].is_alone or line.object != batch[-1].object))
        # To Python 1, 1.0 and True are the same key, and to a Map different ones.
        if batch and (is_full or is_other or (line.kind == "Map" and line.key in keys)):
            yield batch
            batch, characters = [], 0
            keys.clear()
        batch.append(line)
        if not line.is_alone:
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

COMMANDS = (_EXPORT, _IMPORT)
