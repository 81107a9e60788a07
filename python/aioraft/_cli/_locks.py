"""`aioraft locks`: shows who holds what, and releases locks."""

from __future__ import annotations

import argparse
import dataclasses
import json
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

from aioraft.coordination._holders import (
    LockHolder,
    holder_from_core,
)

from ._command import CommandError, ExitStatus, Subcommand
from ._connect import (
    add_group_argument,
    add_node_arguments,
    call_cluster,
)
from ._output import columns

if TYPE_CHECKING:
    pass

__all__ = ["COMMANDS", "HOLDERS_MAX"]


HOLDERS_MAX = 5000
"""How many holders to ask a node for. This is more than one answer can hold, so the node sends as many as fit."""

_KINDS = ("lock", "semaphore", "election", "every", "cron")


def _listing_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("text", metavar="TEXT", nargs="?", default="", help="list only locks with this in their names")
    add_node_arguments(parser, timeout=5)
    parser.add_argument("--release", metavar="NAME", help="release this lock, which its holder then loses")
    add_group_argument(parser)
    parser.add_argument(
        "--kind",
        choices=_KINDS,
        default="lock",
        help="what is to be released (default: %(default)s)",
    )
    parser.add_argument("--token", type=int, help="the fencing token of the holder, where there are several")
    parser.add_argument(
        "--with-others",
        action="store_true",
        help="release it even if its holder is a client, which then loses all its other locks",
    )


def _show_locks(arguments: argparse.Namespace) -> ExitStatus:
    if arguments.release is not None:
        if arguments.text:
            raise CommandError(f"--release takes one name, and {arguments.text!r} is another", ExitStatus.USAGE)
        return _release(arguments)
    held, is_truncated = _fetch_matching(arguments, arguments.text)
    if arguments.json:
        lines = [json.dumps({"locks": [dataclasses.asdict(it) for it in held], "more": is_truncated}, indent=2)]
    else:
        none = f"no lock with {arguments.text!r} in its name is held" if arguments.text else "no lock is held"
        lines = columns(_table_of_locks(held)) if held else [none]
        lines += ["and more: the list is truncated"] if is_truncated else []
    sys.stdout.write("".join(f"{line}\n" for line in lines))
    return ExitStatus.OK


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
    return [holder_from_core(row) for row in rows], is_truncated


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
            f"{what} has {len(matching)} holders: say which one loses it, {token_hints}", ExitStatus.REFUSED
        )
    holder = matching[0]  # several can match: a semaphore's holders share a token if one entry granted it to them
    call_cluster(
        arguments,
        lambda client, timeout: client.release(name, holder.token, arguments.with_others, timeout, arguments.group),
        changes=True,
    )
    released = json.dumps({"released": dataclasses.asdict(holder)}, indent=2)
    sys.stdout.write(f"{released if arguments.json else f'{what} is released; it was held by {holder}'}\n")
    return ExitStatus.OK


def _table_of_locks(held: list[LockHolder]) -> Iterator[tuple[object, ...]]:
    yield ("kind", "name", "holder", "held for", "waiting", "token", "note")
    for it in held:
        since = "not known" if it.held_s is None else f"{it.held_s:.0f} s"
        yield (it.kind, it.name, it.who, since, it.waiting, it.token, it.note)


_LOCKS = Subcommand(
    name="locks",
    summary="show who holds which lock in a running cluster, or release one",
    description="""\
Shows who holds which lock, semaphore, election or timer, as far as the node that is asked knows.

With --release the holder loses a lock, and the next waiter gets it. The holder's work is cancelled, but the next
holder may already have begun: so what the lock protects has to check the fencing token.
A lock that was taken less than its time to live ago is not released yet: the error says when to try again.
""",
    add_arguments=_listing_arguments,
    run=_show_locks,
)


COMMANDS = (_LOCKS,)
