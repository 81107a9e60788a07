"""`aioraft get`, `put`, `delete` and `watch`: read and write the keys of a cluster."""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from aioraft._config import Config
from aioraft._errors import ApplyError, RaftError

from ._command import (
    CommandError,
    ExitStatus,
    Subcommand,
    add_cluster_arguments,
    client_addresses,
    connected,
    need,
    printable,
    seconds,
    status_of,
    tls_of,
)
from ._json_lines import from_json, to_json

if TYPE_CHECKING:
    from aioraft.objects import Dict, Update

__all__ = ["COMMANDS"]

_PAGE = 1000
"""How many keys one query returns at most."""


def _add_arguments(parser: argparse.ArgumentParser) -> None:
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


def _run(
    use: Callable[[Dict[Any], argparse.Namespace], Awaitable[ExitStatus]], arguments: argparse.Namespace
) -> ExitStatus:
    """Connect to the cluster, and call `use` with the dictionary. Raises CommandError."""
    need("msgspec")
    from aioraft.objects import Dict  # most commands do not need it

    async def main() -> ExitStatus:
        tls, seconds = tls_of(arguments), arguments.timeout
        async with connected(arguments, Config(tls=tls, propose_timeout=seconds, read_timeout=seconds), seconds) as it:
            return await use(Dict[Any].on(it, arguments.object), arguments)

    try:
        return asyncio.run(main())
    except ApplyError as error:
        raise CommandError(str(error.__cause__ or error), ExitStatus.REFUSED) from error
    except (RaftError, TypeError) as error:
        raise CommandError(str(error), status_of(error)) from error


# get


def _get_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("key", metavar="KEY", nargs="?", help="whose value is printed; without one all keys are")
    parser.add_argument("--prefix", metavar="TEXT", default="", help="print only keys that begin with this")
    parser.add_argument(
        "--stale", action="store_true", help="as the node that is asked has it, also without a majority"
    )
    parser.add_argument("--json", action="store_true", help="print JSON")
    _add_arguments(parser)


async def _get(keys: Dict[Any], arguments: argparse.Namespace) -> ExitStatus:
    if arguments.key is None:
        await _list(keys, arguments)
        return ExitStatus.OK
    value = await keys.get(arguments.key, stale=arguments.stale)
    if value is None:
        raise CommandError(f"there is no key {arguments.key!r}", ExitStatus.REFUSED)
    sys.stdout.write(f"{_written(value, as_json=arguments.json)}\n")
    return ExitStatus.OK


async def _list(keys: Dict[Any], arguments: argparse.Namespace) -> None:
    found: list[str] = []
    while page := await keys.keys(arguments.prefix, found[-1] if found else None, _PAGE, stale=arguments.stale):
        found += page
    text = json.dumps(found, indent=2) + "\n" if arguments.json else "".join(f"{printable(key)}\n" for key in found)
    sys.stdout.write(text)


# put


def _put_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("key", metavar="KEY", help="where the value is put")
    parser.add_argument("value", metavar="VALUE", help="a text; - reads it from standard input")
    parser.add_argument("--json", action="store_true", help="VALUE is JSON, as `aioraft get` prints it")
    parser.add_argument("--ttl", metavar="SECONDS", type=seconds, help="delete the key after this time")
    parser.add_argument("--absent", action="store_true", help="only if there is no such key")
    _add_arguments(parser)


async def _put(keys: Dict[Any], arguments: argparse.Namespace) -> ExitStatus:
    text = sys.stdin.read() if arguments.value == "-" else arguments.value
    try:
        value = from_json(json.loads(text), typed=True) if arguments.json else text
    except json.JSONDecodeError as error:
        raise CommandError(f"VALUE is no JSON: {error}", ExitStatus.USAGE) from error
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
    _add_arguments(parser)


async def _delete(keys: Dict[Any], arguments: argparse.Namespace) -> ExitStatus:
    if not await keys.delete(arguments.key):
        raise CommandError(f"there is no key {arguments.key!r}", ExitStatus.REFUSED)
    return ExitStatus.OK


# watch


def _watch_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("prefix", metavar="PREFIX", nargs="?", default="", help="only keys that begin with this")
    parser.add_argument("--json", action="store_true", help="print a JSON object a line, for each change")
    _add_arguments(parser)


async def _watch(keys: Dict[Any], arguments: argparse.Namespace) -> ExitStatus:
    async for update in keys.watch(arguments.prefix):
        sys.stdout.write(_as_object(update) if arguments.json else _as_lines(update))
        sys.stdout.flush()
    return ExitStatus.OK


def _as_object(update: Update[Any]) -> str:
    """Format an update as JSON, with the fields of `aioraft.objects.Update`."""
    items = {key: to_json(value) for key, value in update.items.items()}
    fields = {"index": update.index, "items": items, "gone": sorted(update.gone)}
    return json.dumps({**fields, "is_whole": update.is_whole}) + "\n"


def _as_lines(update: Update[Any]) -> str:
    there = [f"{printable(key)} = {printable(_written(value, as_json=False))}\n" for key, value in update.items.items()]
    return "".join([*there, *(f"{printable(key)} is gone\n" for key in sorted(update.gone))])


def _written(value: Any, *, as_json: bool) -> str:
    """Return a string as it is, unless `as_json` is set, and everything else as JSON."""
    return value if isinstance(value, str) and not as_json else json.dumps(to_json(value))


def _command(
    name: str,
    summary: str,
    description: str,
    add_arguments: Callable[[argparse.ArgumentParser], None],
    use: Callable[[Dict[Any], argparse.Namespace], Awaitable[ExitStatus]],
) -> Subcommand:
    return Subcommand(
        name=name,
        summary=summary,
        description=description,
        add_arguments=add_arguments,
        run=lambda arguments: _run(use, arguments),
    )


COMMANDS = (
    _command(
        "get",
        "print the value of a key, or all keys",
        """\
Prints the value of a key of `aioraft serve`, or of any Dict of a cluster; without KEY, all keys. It sees everything
that was written before.
""",
        _get_arguments,
        _get,
    ),
    _command(
        "put",
        "write the value of a key",
        """\
Writes the value of a key of `aioraft serve`, or of any Dict of a cluster. It is on the disks of a majority when this
ends with status 0.
""",
        _put_arguments,
        _put,
    ),
    _command(
        "delete",
        "delete a key",
        """\
Deletes a key of `aioraft serve`, or of any Dict of a cluster. If there is no such key, it ends with status 5.
""",
        _delete_arguments,
        _delete,
    ),
    _command(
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
