"""`aioraft show` and `aioraft failed`: page through an object, or through the failed jobs of a queue."""

from __future__ import annotations

import argparse
import asyncio
import json
import shlex
import sys
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, TypeVar

from aioraft._errors import RaftError, format_bytes
from aioraft._wire._contents import FAILED, Page, Row

from .._command import CommandError, ExitStatus, Subcommand
from .._connect import (
    add_client_arguments,
    add_group_argument,
    client_config,
    connect_client,
    exit_status_of,
    open_group,
)
from .._output import local_time, printable
from .._parser import count

if TYPE_CHECKING:
    from aioraft._cluster._calls import Calls

__all__ = ["COMMANDS"]

T = TypeVar("T")


def _page_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("name", metavar="NAME", help="the object, as `aioraft objects` names it")
    parser.add_argument("--start", metavar="PLACE", default="", help="begin here: each page names the next one's place")
    parser.add_argument("--limit", metavar="COUNT", type=count, default=25, help="rows, up to 100 (default: 25)")
    parser.add_argument("--json", action="store_true", help="print JSON, whose keys are in docs/reference/json.md")
    add_group_argument(parser)
    add_client_arguments(parser, timeout=10)


def _call(arguments: argparse.Namespace, action: Callable[[Calls[Any]], Awaitable[T]], *, is_stale: bool) -> T:
    """Call `action` with a client, or its group."""
    from aioraft.objects import Objects, Queue  # most commands do not need them

    async def main() -> T:
        config, group = client_config(arguments), arguments.group
        async with connect_client(arguments, config, arguments.timeout, is_stale=is_stale and not group) as client:
            if group is None:
                return await action(client)
            return await action(
                await open_group(client, group, lambda: Objects({arguments.name: Queue[Any]()}), creates=False)
            )

    try:
        return asyncio.run(main())
    except (RaftError, TypeError, UnicodeError, OverflowError) as error:
        raise CommandError(str(error), exit_status_of(error)) from error


def _print_page(arguments: argparse.Namespace, part: str, prefix: str) -> ExitStatus:
    from aioraft._wire._questions import Browse  # only clients need it

    question = Browse(arguments.name, part, prefix, arguments.start, arguments.limit)
    page: Page = _call(arguments, lambda calls: calls._log.on_route(lambda it: it.browse(question)), is_stale=True)
    if arguments.json:
        sys.stdout.write(json.dumps(page, indent=2) + "\n")
        return ExitStatus.OK
    lines = [line for row in page["rows"] for line in _lines_of(row)] or ["nothing was found"]
    if page["next"] is not None:
        lines.append(f"the next page: --start={shlex.quote(page['next'])}")
    if not part and page["parts"][1:]:
        lines.append(f"--part also takes {', '.join(map(shlex.quote, page['parts'][1:]))}")
    sys.stdout.write("".join(f"{printable(line)}\n" for line in lines))
    return ExitStatus.OK


def _lines_of(row: Row) -> list[str]:
    key = row["key"] if isinstance(row["key"], str) else json.dumps(row["key"], ensure_ascii=False)
    if "value" in row:
        lines = [f"{key} = {json.dumps(row['value'], ensure_ascii=False)}"]
    else:
        lines = [f"{key} has {format_bytes(row['size_bytes'])}: try --limit 1 --start={shlex.quote(row['start'])}"]
    if "error" in row:
        lines.append(f"    failed at {local_time(row.get('failed_at'))}, attempts: {row.get('attempts') or '-'}")
        lines += [f"    {line}" for line in (row["error"] or "").splitlines()]
    return lines


def _show_arguments(parser: argparse.ArgumentParser) -> None:
    _page_arguments(parser)
    parser.add_argument("--prefix", metavar="TEXT", default="", help="only keys that begin with this")
    parser.add_argument("--part", metavar="NAME", default="", help="the table, if the object has several")


def _failed_arguments(parser: argparse.ArgumentParser) -> None:
    _page_arguments(parser)
    change = parser.add_mutually_exclusive_group()
    change.add_argument("--retry", metavar="ID", help="put this job back into the queue")
    change.add_argument("--delete", metavar="ID", help="delete this job for good")


def _run_failed(arguments: argparse.Namespace) -> ExitStatus:
    if arguments.retry is None and arguments.delete is None:
        return _print_page(arguments, FAILED, "")
    done, job = ("deleted", arguments.delete) if arguments.retry is None else ("retried", arguments.retry)

    async def change(calls: Calls[Any]) -> bool:
        from aioraft.objects import Queue

        queue = Queue[Any].on(calls, arguments.name)
        if arguments.retry is not None:
            return await queue.retry(job)
        status = await queue.status(job)  # `delete` would also take the result of a job that is done
        return status is not None and status.state == "failed" and await queue.delete(job)

    if not _call(arguments, change, is_stale=False):
        raise CommandError(f"{arguments.name!r} has no failed job {job!r}", ExitStatus.REFUSED)
    sys.stdout.write(json.dumps({done: job}) + "\n" if arguments.json else f"job {job!r} is {done}\n")
    return ExitStatus.OK


COMMANDS = (
    Subcommand(
        name="show",
        summary="page through the keys and values of any object",
        description="""\
Prints a page of an object's keys, with their values as JSON. Fields that are a SecretStr or SecretBytes are hidden.

It reads one node's copy, which may be a moment behind. The values of a page share 128 KiB: a larger one is left out,
unless you lower --limit.
""",
        add_arguments=_show_arguments,
        run=lambda arguments: _print_page(arguments, arguments.part, arguments.prefix),
    ),
    Subcommand(
        name="failed",
        summary="list the failed jobs of a queue with their errors, or retry or delete one",
        description="""\
Prints a page of the jobs that a queue has set aside: the id, the item as in `aioraft show`, and the last error.
""",
        add_arguments=_failed_arguments,
        run=_run_failed,
    ),
)
