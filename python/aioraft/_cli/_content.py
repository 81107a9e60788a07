"""The content of ready-made replicated objects as JSON, and the commands for keys: `aioraft get`, `put`, `delete` and
`watch`.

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
import sys
from collections.abc import Awaitable, Callable, Iterator, Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final, TypeAlias, cast

from aioraft._config import Config
from aioraft._errors import ApplyError, RaftError

from ._command import (
    CommandError,
    ExitStatus,
    Subcommand,
    add_cluster_arguments,
    client_addresses,
    connect_client,
    exit_status_of,
    printable,
    require_modules,
    seconds,
    tls_from_arguments,
)
from ._files import LineError, decode_text

if TYPE_CHECKING:
    from aioraft.objects import Dict, Update

__all__ = ["COMMANDS", "Record", "from_json", "records", "to_hashable", "to_json"]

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
        async with connect_client(arguments, config, seconds, is_stale=getattr(arguments, "stale", False)) as client:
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
    parser.add_argument(
        "--prefix",
        metavar="TEXT",
        nargs="?",
        const=True,
        default="",
        help="list only keys that begin with TEXT; after KEY, print the keys that begin with KEY, with their values",
    )
    parser.add_argument(
        "--stale", action="store_true", help="read the local copy of one node; works without a majority"
    )
    parser.add_argument("--json", action="store_true", help="print JSON")
    _key_arguments(parser)


async def _get(keys: Dict[Any], arguments: argparse.Namespace) -> ExitStatus:
    if arguments.prefix is True or arguments.key is None:
        await _list(keys, arguments)
        return ExitStatus.OK
    value = await keys.get(arguments.key, stale=arguments.stale)
    if value is None:
        raise CommandError(f"there is no key {arguments.key!r}", ExitStatus.REFUSED)
    sys.stdout.write(f"{_format_value(value, as_json=arguments.json)}\n")
    return ExitStatus.OK


async def _list(keys: Dict[Any], arguments: argparse.Namespace) -> None:
    if arguments.prefix is True:
        items = dict(sorted((await keys.items(arguments.key or "", stale=arguments.stale)).items()))
        as_json = {key: to_json(value) for key, value in items.items()}
        sys.stdout.write(json.dumps(as_json, indent=2) + "\n" if arguments.json else _items_as_lines(items))
        return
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
    condition = parser.add_mutually_exclusive_group()
    condition.add_argument("--absent", action="store_true", help="only if there is no such key")
    condition.add_argument("--expected", metavar="OLD", help="only if the key has this value; JSON with --json")
    _key_arguments(parser)


async def _put(keys: Dict[Any], arguments: argparse.Namespace) -> ExitStatus:
    key, as_json = arguments.key, arguments.json
    text = _read_standard_input(as_json=as_json) if arguments.value == "-" else arguments.value
    value = _parse_value("VALUE", text) if as_json else text
    if arguments.expected is not None:
        expected = _parse_value("--expected", arguments.expected) if as_json else arguments.expected
        if not await keys.compare_and_set(key, expected, value, arguments.ttl):
            raise CommandError(f"{key!r} does not have the expected value, and stays as it is", ExitStatus.REFUSED)
    elif not arguments.absent:
        await keys.put(key, value, arguments.ttl)
    elif not await keys.compare_and_set(key, None, value, arguments.ttl):
        raise CommandError(f"there is a key {key!r} already, and it stays as it is", ExitStatus.REFUSED)
    return ExitStatus.OK


def _read_standard_input(*, as_json: bool) -> str:
    data = sys.stdin.buffer.read()
    try:
        return decode_text(data, may_have_zeros=not as_json)
    except LineError as error:
        with contextlib.suppress(UnicodeDecodeError):  # the locale may have another encoding
            return data.decode(sys.stdin.encoding)
        raise CommandError(f"standard input, {error}", ExitStatus.USAGE) from error


def _parse_value(what: str, text: str) -> Any:
    try:
        value = from_json(json.loads(text), typed=True)
    except json.JSONDecodeError as error:
        raise CommandError(f"{what} is not JSON: {error}", ExitStatus.USAGE) from error
    except (ValueError, RecursionError) as error:
        raise CommandError(f"{what} cannot be read: {error}", ExitStatus.USAGE) from error
    if value is None:
        raise CommandError(
            f"{what} is null, which `aioraft get` cannot tell from a key that is not there", ExitStatus.USAGE
        )
    return value


# delete


def _delete_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("key", metavar="KEY", help="the key to delete")
    parser.add_argument("--prefix", action="store_true", help="delete all keys that begin with KEY; print how many")
    _key_arguments(parser)


async def _delete(keys: Dict[Any], arguments: argparse.Namespace) -> ExitStatus:
    if arguments.prefix:
        if not arguments.key:  # as from a shell variable that is not set
            raise CommandError("KEY is empty, so every key would be deleted: give a prefix", ExitStatus.USAGE)
        sys.stdout.write(f"{await keys.delete_prefix(arguments.key)}\n")
    elif not await keys.delete(arguments.key):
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
    return _items_as_lines(update.items) + "".join(f"{printable(key)} is gone\n" for key in sorted(update.gone))


def _items_as_lines(items: Mapping[str, Any]) -> str:
    return "".join(f"{printable(key)} = {printable(_format_value(it, as_json=False))}\n" for key, it in items.items())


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


Record: TypeAlias = dict[str, Any]
"""The JSON object in a line."""

_TAG_PREFIX: Final = "$"

_TAGS: Final = ("$bytes", "$dict", "$float", "$time")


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
    for number, line in enumerate(decode_text(data).split("\n"), start=1):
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

  aioraft get --prefix app/     the keys that begin with app/
  aioraft get app/ --prefix     these keys with their values, as of one moment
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
        "delete a key, or all with a prefix",
        """\
Deletes a key of `aioraft serve`, or of any Dict of a cluster. If there is no such key, it ends with status 5.
With --prefix, all matching keys are deleted in one step, and there need not be any.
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
)
