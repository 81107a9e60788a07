"""`aioraft clear`: empties a ready-made object, without the application's code."""

from __future__ import annotations

import argparse
import asyncio
import sys
from typing import Any

from aioraft import objects
from aioraft._binding._cluster._calls import Calls
from aioraft._binding._errors import format_bytes
from aioraft._binding._wire._inventory_rows import ListedObject

from .._client import add_client_arguments, call_log
from .._command import CommandError, ExitStatus, Subcommand
from .._connect import add_group_argument
from .._output import is_confirmed
from ._object_kinds import KINDS
from ._objects import list_contents


def _add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("name", metavar="NAME", help="the object name, as listed by `aioraft objects`")
    parser.add_argument("--yes", action="store_true", help="do not prompt for confirmation")
    add_group_argument(parser)
    add_client_arguments(parser, timeout=30)


def _find(arguments: argparse.Namespace, group: str | None, what: str) -> ListedObject:
    listing = asyncio.run(list_contents(arguments, ""))
    for found in listing["objects"]:
        if (found["group"], found["name"]) == (group, arguments.name):
            return found
    reasons = "; ".join(listing["troubles"]) or "`aioraft objects` lists all"
    raise CommandError(f"no object {what} was found: {reasons}", ExitStatus.REFUSED)


def _run(arguments: argparse.Namespace) -> ExitStatus:
    name = arguments.name
    group = arguments.group and "/".join(arguments.group)
    what = repr(name) + ("" if group is None else f" of group {group!r}")
    found = _find(arguments, group, what)
    if (kind := found.get("ready_made", found["kind"])) is None or kind not in KINDS:
        raise CommandError(f"{what} is a {found['kind']}, which only its own commands can empty", ExitStatus.REFUSED)
    size = f"entries: {found['entries']:,}, {format_bytes(found['size_bytes'] or 0)}"
    prompt = f"This permanently empties the {kind} {what} ({size}). Type its name to continue: "
    if not (arguments.yes or is_confirmed(prompt, name)):
        raise CommandError("nothing was changed: type the object's name, or add --yes", ExitStatus.REFUSED)
    cls = getattr(objects, kind)

    async def clear(calls: Calls[Any]) -> None:
        target = cls.on(calls, name)
        await (target.set(0) if cls is objects.Counter else target.clear())

    call_log(arguments, clear, lambda: objects.Objects({name: cls()}))
    sys.stdout.write(f"{what} is empty\n")
    return ExitStatus.OK


COMMANDS = (
    Subcommand(
        name="clear",
        summary="empty a ready-made object, even when the store is full",
        description="""\
Permanently deletes all data in a ready-made object, on every node. It shows the object's size and prompts for
confirmation first. `aioraft export` saves the data.

The object and its limits remain. A Queue also loses its running and failed jobs, and a Counter is set to 0.
""",
        add_arguments=_add_arguments,
        run=_run,
    ),
)
