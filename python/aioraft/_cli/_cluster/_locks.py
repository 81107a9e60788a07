"""`aioraft locks`: shows who holds what, and releases locks."""

from __future__ import annotations

import argparse
import dataclasses
from collections.abc import Iterator
from typing import TypeAlias, cast

from aioraft import _core
from aioraft._binding._log._claims import LockHolder, holder_from_driver
from aioraft._binding._wire._admin import AdminError

from .._command import CommandError, ExitStatus, Subcommand
from .._connect import add_group_argument, add_node_arguments, call_cluster
from .._output import columns, printable, write_result
from ._members import Members, NodeStatus
from ._peer_status import query_peers

HOLDERS_MAX = 5000
"""How many holders to ask a node for. This is more than one answer can hold, so the node sends as many as fit."""

HeldIn: TypeAlias = tuple[str | None, LockHolder]
"""A group as "kind/name", or None for the main log, and the holder of a lock in it."""

_GroupLocks: TypeAlias = tuple[list[tuple[str, int, tuple[str, int, int, int | None, int, str]]], bool, bool]

_KINDS = ("lock", "semaphore", "election", "every", "cron", "presence", "share", "shard")


def _listing_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "text", metavar="TEXT", nargs="?", default="", help="list only locks whose name contains this string"
    )
    add_node_arguments(parser, timeout=5)
    parser.add_argument("--release", metavar="NAME", help="forcibly release this lock from its holder")
    add_group_argument(parser)
    parser.add_argument(
        "--kind",
        choices=_KINDS,
        metavar="KIND",
        default="lock",
        help="the kind of lock to release: %(choices)s (default: %(default)s)",
    )
    parser.add_argument("--token", type=int, help="the holder's fencing token, if there are several holders")
    parser.add_argument(
        "--with-others",
        action="store_true",
        help="release it even if its holder is a client, which then loses all its other locks",
    )


def _show_locks(arguments: argparse.Namespace) -> ExitStatus:
    if arguments.release is not None:
        if arguments.text:
            raise CommandError(f"--release takes one name, but {arguments.text!r} was also given", ExitStatus.USAGE)
        return _release(arguments)
    own, is_truncated = _fetch_matching(arguments, arguments.text)
    held: list[HeldIn] = [(arguments.group and "/".join(arguments.group), it) for it in own]
    errors: list[str] = []
    if arguments.group is None:
        in_groups, has_more, errors = fetch_group_holders(arguments, arguments.text)
        held, is_truncated = held + in_groups, is_truncated or has_more
    none = f"no lock with {arguments.text!r} in its name is held" if arguments.text else "no lock is held"
    has_groups = len(held) > len(own)
    lines = columns(row if has_groups else row[1:] for row in _table_of_locks(held)) if held else [none]
    lines += ["and more: the list is truncated"] if is_truncated else []
    locks = [{**dataclasses.asdict(it), "group": group} for group, it in held]
    result = {"locks": locks, "more": is_truncated} | ({"troubles": errors} if errors else {})
    write_result(arguments, result, *lines, *map(printable, errors), indent=2)
    return ExitStatus.OK


def fetch_group_holders(arguments: argparse.Namespace, text: str) -> tuple[list[HeldIn], bool, list[str]]:
    """Return the holders in all groups of the locks with `text` in their names, whether some may be missing, and
    which nodes did not answer.
    """
    failure = "did not report the locks in its groups"

    def query(client: _core.AdminClient, timeout: float) -> _GroupLocks:
        return client.group_locks(text, timeout)

    def query_all(client: _core.AdminClient, timeout: float) -> tuple[dict[int, _GroupLocks], list[str]]:
        status = cast("NodeStatus", client.status(timeout))
        node = status["id"]
        counts = status["groups"]
        if counts is None or not counts["known"]:
            return {}, []
        own: dict[int, _GroupLocks] = {}
        own_errors: list[str] = []
        try:
            own[node] = query(client, timeout)
        except AdminError as error:
            own_errors.append(f"node {node} {failure}: {error}")
        if own and counts["copies"] >= counts["known"]:
            return own, []
        others, errors = query_peers(arguments, cast("Members", client.members(timeout)), node, query, failure)
        return own | others, own_errors + errors

    answers, errors = call_cluster(arguments, query_all, changes=False)
    held: list[HeldIn] = []
    sources: dict[str, tuple[int, int]] = {}
    for node, (rows, _, _) in answers.items():
        for group, source, row in rows:
            # A report that a node relays is older than the source's own answer. Use one replica for each group.
            if (source == node or source not in answers) and sources.setdefault(group, (node, source)) == (
                node,
                source,
            ):
                held.append((group, holder_from_driver(row)))
    has_more = any(is_cut or (errors and lacks_reported) for _, is_cut, lacks_reported in answers.values())
    return sorted((it for it in held if text in it[1].name), key=lambda it: it[0] or ""), has_more, errors


def _fetch_matching(arguments: argparse.Namespace, text: str) -> tuple[list[LockHolder], bool]:
    """Return the holders of the locks with `text` in their names, and whether some may be missing."""
    held, is_truncated = fetch_holders(arguments, "")
    held = [it for it in held if text in it.name]
    if text and is_truncated:  # a node finds a whole name even beyond the end of its list
        exact = [it for kind in _KINDS for it in fetch_holders(arguments, f"{kind}:{text}")[0]]
        held = exact + [it for it in held if it.name != text]
    return held, is_truncated


def fetch_holders(arguments: argparse.Namespace, name: str) -> tuple[list[LockHolder], bool]:
    """Return the holders of the lock `name`, or of all locks if `name` is empty, and whether some are missing."""
    group: tuple[str, str] | None = arguments.group
    rows, is_truncated = call_cluster(
        arguments, lambda client, timeout: client.locks(HOLDERS_MAX, name, timeout, group), changes=False
    )
    return [holder_from_driver(row) for row in rows], is_truncated


def _release(arguments: argparse.Namespace) -> ExitStatus:
    what, name = f"{arguments.kind} {arguments.release!r}", f"{arguments.kind}:{arguments.release}"
    held, _ = fetch_holders(arguments, name)
    matching = [it for it in held if arguments.token in (None, it.token)]
    token_hints = "; ".join(f"--token {it.token} for {it}" for it in held)
    if not held:
        raise CommandError(f"{what}: no node or client holds it", ExitStatus.REFUSED)
    if not matching:
        raise CommandError(f"{what}: no holder has the token {arguments.token}; give {token_hints}", ExitStatus.REFUSED)
    if len(matching) > 1 and arguments.token is None:
        raise CommandError(
            f"{what} has {len(matching)} holders: choose the one to release with {token_hints}", ExitStatus.REFUSED
        )
    holder = matching[0]  # several can match: a semaphore's holders share a token if one entry granted it to them
    call_cluster(
        arguments,
        lambda client, timeout: client.release(name, holder.token, arguments.with_others, timeout, arguments.group),
        changes=True,
    )
    result = {"released": dataclasses.asdict(holder)}
    write_result(arguments, result, f"{what} is released; it was held by {holder}", indent=2)
    return ExitStatus.OK


def _table_of_locks(held: list[HeldIn]) -> Iterator[tuple[object, ...]]:
    yield ("group", "kind", "name", "holder", "held for", "waiting", "token", "note")
    for group, it in held:
        since = "not known" if it.held_s is None else f"{it.held_s:.0f} s"
        yield (group or "-", it.kind, it.name, it.who, since, it.waiting, it.token, it.note)


_LOCKS = Subcommand(
    name="locks",
    summary="list the locks and their holders, or release a lock",
    description="""\
Lists the holders of locks, semaphores, elections and timers, in the main log and in all groups. For groups without a
replica on the queried node, the other nodes are queried as well.

--release takes a lock away from its holder and grants it to the next waiter; add --group for a lock in a group. The
holder's work is cancelled, but the next holder may already have started, so the protected resource must check the
fencing token. A lock that was acquired less than its time to live ago cannot be released yet: the error reports when to
retry.
""",
    add_arguments=_listing_arguments,
    run=_show_locks,
)


COMMANDS = (_LOCKS,)
