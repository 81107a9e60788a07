"""`aioraft show` and `aioraft failed`: page through an object, or through the failed jobs of a queue."""

from __future__ import annotations

import argparse
import json
import shlex
from typing import Any

from aioraft._binding._cluster._calls import Calls
from aioraft._binding._errors import format_bytes
from aioraft.objects import Objects, Queue
from aioraft.objects._log._backend import backend_of
from aioraft.objects._wire._queries import Browse
from aioraft.objects._wire._row_pages import FAILED, Page, Row

from .._client import add_client_arguments, call_log
from .._command import CommandError, ExitStatus, Subcommand
from .._connect import add_group_argument
from .._output import local_time, printable, write_result
from .._parser import count
from ._retry_all import retry_all


def _page_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--start", metavar="PLACE", default="", help="start at this position, as printed by the previous page"
    )
    parser.add_argument(
        "--limit", metavar="COUNT", type=count, default=25, help="rows per page, up to 100 (default: 25)"
    )
    parser.add_argument(
        "--json", action="store_true", help="print JSON, whose keys are in docs/reference/cli.md#json-output"
    )
    add_group_argument(parser)
    add_client_arguments(parser, timeout=10)


def _print_page(arguments: argparse.Namespace, part: str, prefix: str) -> ExitStatus:
    request = Browse(arguments.name, part, prefix, arguments.start, arguments.limit)
    page: Page = call_log(
        arguments, lambda calls: calls._log.on_route(lambda route: backend_of(route).browse(request)), is_stale=True
    )
    lines = [line for row in page["rows"] for line in _lines_of(row)] or ["nothing was found"]
    if page["next"] is not None:
        lines.append(f"the next page: --start={shlex.quote(page['next'])}")
    if not part and page["parts"][1:]:
        lines.append(f"--part also takes {', '.join(map(shlex.quote, page['parts'][1:]))}")
    write_result(arguments, page, *map(printable, lines), indent=2)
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
    parser.add_argument("name", metavar="NAME", help="the object name, as listed by `aioraft objects`")
    _page_arguments(parser)
    parser.add_argument("--prefix", metavar="TEXT", default="", help="show only keys with this prefix")
    parser.add_argument("--part", metavar="NAME", default="", help="the table, if the object has several")


def _failed_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("name", metavar="NAME", nargs="?", help="the queue name, as listed by `aioraft objects`")
    _page_arguments(parser)
    change = parser.add_mutually_exclusive_group()
    change.add_argument("--retry", metavar="ID", help="requeue this job")
    change.add_argument(
        "--retry-all", action="store_true", help="requeue all failed jobs; without NAME, in every queue"
    )
    change.add_argument("--delete", metavar="ID", help="permanently delete this job")


def _run_failed(arguments: argparse.Namespace) -> ExitStatus:
    if arguments.retry_all:
        return retry_all(arguments)
    if arguments.name is None:
        raise CommandError("NAME is missing: name a queue listed by `aioraft objects`", ExitStatus.USAGE)
    if arguments.retry is None and arguments.delete is None:
        return _print_page(arguments, FAILED, "")
    done, job = ("deleted", arguments.delete) if arguments.retry is None else ("retried", arguments.retry)

    async def change(calls: Calls[Any]) -> bool:
        queue = Queue[Any].on(calls, arguments.name)
        if arguments.retry is not None:
            return await queue.retry(job)
        status = await queue.status(job)  # `delete` would also take the result of a job that is done
        return status is not None and status.state == "failed" and await queue.delete(job)

    if not call_log(arguments, change, lambda: Objects({arguments.name: Queue[Any]()})):
        raise CommandError(f"{arguments.name!r} has no failed job {job!r}", ExitStatus.REFUSED)
    write_result(arguments, {done: job}, f"job {job!r} is {done}")
    return ExitStatus.OK


COMMANDS = (
    Subcommand(
        name="show",
        summary="page through the keys and values of any object",
        description="""\
Prints a page of an object's keys, with their values as JSON. Fields that are a SecretStr or SecretBytes are hidden.

It reads one node's replica, which may be slightly stale. The values of a page share 128 KiB: a larger value is omitted
unless you lower --limit.
""",
        add_arguments=_show_arguments,
        run=lambda arguments: _print_page(arguments, arguments.part, arguments.prefix),
    ),
    Subcommand(
        name="failed",
        summary="list the failed jobs of a queue with their errors, or retry or delete them",
        description="""\
Prints a page of a queue's dead-lettered jobs: the job ID, the item as in `aioraft show`, and the last error. Error
messages may contain secrets, because not all secrets can be detected.

--retry-all without NAME covers all queues, including those in groups; with --group, all queues of that group. Each job
is requeued once, with its attempt count reset.
""",
        add_arguments=_failed_arguments,
        run=_run_failed,
    ),
)
