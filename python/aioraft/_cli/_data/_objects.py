"""`aioraft objects`: lists the objects, queues, timers and builds of a cluster."""

from __future__ import annotations

import argparse
import asyncio
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Any, Final, TypedDict, TypeVar

from aioraft._binding._errors import RaftError, format_bytes
from aioraft._binding._wire._host_info_queries import ListContents
from aioraft._binding._wire._inventory_rows import (
    Contents,
    ListedBuild,
    ListedMember,
    ListedObject,
    ListedTimer,
    WaitingCommand,
)

from .._client import add_client_arguments, client_config, connect_client, exit_status_of
from .._command import CommandError, ExitStatus, Subcommand
from .._output import columns, local_time, printable, write_result

Named = TypeVar("Named", ListedObject, ListedTimer)

_POLL_S: Final = 0.01


class Listing(TypedDict):
    """What all nodes have answered."""

    objects: list[ListedObject]
    timers: list[ListedTimer]
    builds: list[ListedBuild]
    waiting: list[WaitingCommand]
    troubles: list[str]
    """One message for each node that did not answer."""


def _add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "text", metavar="TEXT", nargs="?", default="", help="filter by a substring of the name, kind or group"
    )
    parser.add_argument(
        "--json", action="store_true", help="print JSON, whose keys are in docs/reference/cli.md#json-output"
    )
    add_client_arguments(parser, timeout=10)


async def _fetch_contents(arguments: argparse.Namespace, addresses: list[str]) -> Contents:
    """Return the contents of the first of these nodes that can be reached. Raises CommandError."""
    at_node = argparse.Namespace(**{**vars(arguments), "nodes": addresses})
    answer: Any = 0
    try:
        async with connect_client(at_node, client_config(arguments), is_stale=True) as client:
            for _ in range(2 + int(arguments.timeout / _POLL_S)):
                answer = await client._session.ask(ListContents(answer), Any, arguments.timeout, stale=True)
                if not isinstance(answer, int):
                    contents: Contents = answer
                    return contents
                await asyncio.sleep(_POLL_S)
    except (RaftError, TypeError) as error:
        raise CommandError(str(error), exit_status_of(error)) from error
    except ValueError as error:
        raise CommandError(
            "the node's release cannot list objects: upgrade it, or query another node", ExitStatus.REFUSED
        ) from error
    raise CommandError("the node timed out while listing its objects", ExitStatus.TIMED_OUT)


async def list_contents(arguments: argparse.Namespace, text: str) -> Listing:
    """Query all members, and merge their listings.

    A node knows only its own replicas of groups, and only its own waiting commands.
    """
    answers = [await _fetch_contents(arguments, arguments.nodes)]
    troubles = list[str]()

    async def ask(member: ListedMember) -> None:
        try:
            if not member["connected"]:
                raise CommandError("it is not connected", ExitStatus.UNREACHABLE)
            answers.append(await _fetch_contents(arguments, [member["address"]]))
        except CommandError as error:
            troubles.append(f"objects hosted only on node {member['id']} are missing: {error}")

    await asyncio.gather(*(ask(it) for it in answers[0]["members"] if it["id"] != answers[0]["node"]))
    builds = {(it["group_kind"] or "", it["node"]): it for answer in reversed(answers) for it in answer["builds"]}
    return Listing(
        objects=_merge([(it["objects"], set(it["led"])) for it in answers], text),
        timers=_merge([(it["timers"], set(it["led"])) for it in answers], text),
        builds=[builds[key] for key in sorted(builds)],
        waiting=[it for answer in answers for it in answer["waiting"]],
        troubles=sorted(troubles),
    )


def _merge(answers: Iterable[tuple[list[Named], set[str | None]]], text: str) -> list[Named]:
    """Merge the nodes' rows that match `text`. Prefer the figures of each group's leader."""
    merged: dict[tuple[str, ...], Named] = {}
    for rows, led in answers:
        for row in rows:
            key = row["group"] or "", row["name"], row["kind"]
            if text.casefold() in " ".join(key).casefold() and (key not in merged or row["group"] in led):
                merged[key] = row
    return [merged[it] for it in sorted(merged)]


def in_group(name: str, group: str | None) -> str:
    return name if group is None else f"{name} in {group}"


def _objects(listing: Listing) -> Iterator[tuple[object, ...]]:
    yield "object", "kind", "entries", "size"
    for it in listing["objects"]:
        size = "-" if it["size_bytes"] is None else format_bytes(it["size_bytes"])
        yield in_group(it["name"], it["group"]), it["kind"], it["entries"], size


def _queues(listing: Listing) -> Iterator[tuple[object, ...]]:
    yield "queue", "waiting", "running", "delayed", "failed", "oldest"
    for it in listing["objects"]:
        if (jobs := it["jobs"]) is not None:
            age = "-" if not jobs["oldest_s"] else f"{jobs['oldest_s']:.0f} s"
            yield (
                in_group(it["name"], it["group"]),
                jobs["waiting"],
                jobs["running"],
                jobs["delayed"],
                jobs["failed"],
                age,
            )


def _timers(listing: Listing) -> Iterator[tuple[object, ...]]:
    yield "timer", "last tick", "next tick", "state"
    for it in listing["timers"]:
        state = (
            "no process runs it"
            if it["holder"] is None
            else f"{'runs' if it['is_running'] else 'waits'} on {it['holder']}"
        )
        yield in_group(it["name"], it["group"]), local_time(it["last_at"]), local_time(it["next_at"]), state


def _builds(listing: Listing) -> Iterator[tuple[object, ...]]:
    """Yield the table of builds. It has rows only where the members' builds differ."""
    yield "build", "nodes", "differs in"
    kinds = defaultdict[str | None, dict[str, list[ListedBuild]]](dict)
    for it in listing["builds"]:
        kinds[it["group_kind"]].setdefault(it["build"], []).append(it)
    for kind, builds in kinds.items():
        each = [members[0]["objects"] for members in builds.values()]
        names = sorted({name for one in each for name in one if any(it.get(name) != one[name] for it in each)})
        for build, members in builds.items() if len(builds) > 1 else ():
            yield (
                build,
                ",".join(str(it["node"]) for it in members),
                in_group(", ".join(names) or "no command or type", kind),
            )


def _waiting(listing: Listing) -> Iterator[tuple[object, ...]]:
    yield "waiting command", "at node", "for", "because"
    for it in listing["waiting"]:
        yield in_group(it["command"], it["group"]), it["node"], f"{it['waited_s']:.0f} s", it["reason"]


def _run(arguments: argparse.Namespace) -> ExitStatus:
    listing = asyncio.run(list_contents(arguments, arguments.text))
    tables = [columns(table(listing)) for table in (_objects, _queues, _timers, _builds, _waiting)]
    parts = ["\n".join(lines) for lines in tables if len(lines) > 1] or ["no object or timer was found"]
    write_result(arguments, listing, "\n\n".join([*parts, *map(printable, listing["troubles"])]), indent=2)
    return ExitStatus.OK


COMMANDS = (
    Subcommand(
        name="objects",
        summary="list the objects, queues and timers, and the builds during a deployment",
        description="""\
Lists the replicated objects with their sizes, the jobs of each queue, and the last and next tick of each timer,
including those in groups. While members run different builds, it lists the builds and the commands that are waiting for
a member.

It needs no quorum, and does not wake idle groups.
""",
        add_arguments=_add_arguments,
        run=_run,
    ),
)
