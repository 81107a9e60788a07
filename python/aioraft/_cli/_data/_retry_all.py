"""`aioraft failed --retry-all`: puts back the failed jobs of one queue, or of all."""

from __future__ import annotations

import argparse
import asyncio
from typing import Any, TypedDict

from aioraft._binding._cluster._client import Client
from aioraft._binding._errors import RaftError
from aioraft._binding._wire._inventory_rows import ListedObject
from aioraft.objects import Objects, Queue

from .._client import client_config, connect_client, exit_status_of, open_log
from .._command import CommandError, ExitStatus
from .._connect import parse_group
from .._output import plural, printable, write_result
from ._objects import in_group, list_contents


class RetriedQueue(TypedDict):
    """A queue whose failed jobs were put back."""

    name: str
    group: str | None
    """KIND/NAME, or None for the main log."""
    retried: int


class RetriedJobs(TypedDict):
    """What `aioraft failed --retry-all` has done."""

    queues: list[RetriedQueue]
    troubles: list[str]
    """One message for each node that did not answer, and for each queue whose call has failed."""


def retry_all(arguments: argparse.Namespace) -> ExitStatus:
    """Requeue the failed jobs, and print the result.

    Each queue gets one command, which puts back the jobs that are failed at that entry, however many they are. So this
    ends even if they fail again at once.
    """
    result = RetriedJobs(queues=[], troubles=[])
    errors = asyncio.run(_retry_queues(arguments, result))
    lines = [
        f"retried {plural(queue['retried'], 'job')} of {in_group(queue['name'], queue['group'])}"
        for queue in result["queues"]
    ]
    if not lines and not errors:
        lines.append("no failed job was found")
    as_json = RetriedJobs(queues=result["queues"], troubles=[*result["troubles"], *map(str, errors)])
    write_result(arguments, as_json, *map(printable, lines + result["troubles"]), indent=2)
    if errors:
        others = f"; {plural(len(errors) - 1, 'more call')} failed too" if errors[1:] else ""
        raise CommandError(f"{errors[0]}{others}", errors[0].status)
    return ExitStatus.OK


async def _retry_queues(arguments: argparse.Namespace, result: RetriedJobs) -> list[CommandError]:
    """Return the errors of single queues. A group without a leader must not keep the others' jobs waiting."""
    group = None if arguments.group is None else "/".join(arguments.group)
    listing = await list_contents(arguments, "")
    result["troubles"] = listing["troubles"]
    queues = [it for it in listing["objects"] if it["jobs"] is not None]
    if arguments.name is not None or group is not None:
        queues = [it for it in queues if it["group"] == group and arguments.name in (None, it["name"])]
        if not queues:
            name = "" if arguments.name is None else f" {arguments.name!r}"
            where = "" if group is None else f" in group {group!r}"
            reasons = (
                "; ".join(listing["troubles"]) or "`aioraft objects` lists all, and a queue in a group needs --group"
            )
            raise CommandError(f"no queue{name} was found{where}: {reasons}", ExitStatus.REFUSED)
    errors: list[CommandError] = []
    async with connect_client(arguments, client_config(arguments), arguments.timeout) as client:
        for queue in filter(_has_failed_jobs, queues):
            try:
                retried = await _retry_queue(client, queue["name"], queue["group"])
            except (RaftError, TypeError, CommandError) as error:
                status = error.status if isinstance(error, CommandError) else exit_status_of(error)
                errors.append(CommandError(f"{in_group(queue['name'], queue['group'])}: {error}", status))
            else:
                result["queues"].append(RetriedQueue(name=queue["name"], group=queue["group"], retried=retried))
    return errors


def _has_failed_jobs(listed: ListedObject) -> bool:
    return listed["jobs"] is not None and listed["jobs"]["failed"] > 0


async def _retry_queue(client: Client, name: str, group: str | None) -> int:
    if group is None:
        return await Queue[Any].on(client, name).retry_failed()
    calls = await open_log(client, parse_group(group), lambda: Objects({name: Queue[Any]()}))
    return await Queue[Any].on(calls, name).retry_failed()
