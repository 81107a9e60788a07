"""`aioraft lock` and `elect`, which run a command under a lock."""

from __future__ import annotations

import argparse
import asyncio
import functools
import sys

from aioraft._binding._config import Config
from aioraft._binding._coordination._lock import Lock
from aioraft._binding._errors import LockLostError, LockTimeoutError, RaftError
from aioraft._binding._log._claims import DEFAULT_TTL, check_name, check_note, check_ttl, default_note

from .._client import client_addresses, connect_client, open_log
from .._command import CommandError, ExitStatus, Subcommand
from .._connect import add_cluster_arguments, add_group_argument, tls_from_arguments
from .._parser import check_argument, seconds

if sys.platform == "win32":
    from ._locked_command_windows import LockedCommand, forward_signals
else:
    from ._locked_command import LockedCommand, forward_signals


_NOTE_MAX = 200
"""The maximum number of characters in the default note, which contains the path of a program."""

_GRACE_TTL_FRACTION = 0.08
"""How long a command may take to end when its lock is lost, as a fraction of the lock's `ttl`. Then the command is
killed. The client treats the lock as lost `ttl / 10` seconds before another machine can get it."""


def _add_lock_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("name", metavar="NAME", type=_parse_name, help="the name of the lock or election")
    parser.add_argument("argv", metavar="COMMAND", nargs="+", help="the command to run and its arguments, after --")
    add_cluster_arguments(parser, role="client", addresses=client_addresses)
    add_group_argument(parser)
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=lambda text: seconds(text, may_be_zero=True),
        help="give up if the lock is not acquired in this time; 0 acquires it only if it is free (default: wait "
        "indefinitely)",
    )
    parser.add_argument(
        "--note", metavar="TEXT", type=_parse_note, help="who requests the lock and why (default: host and command)"
    )
    parser.add_argument(
        "--ttl",
        metavar="SECONDS",
        type=lambda text: check_argument(lambda: check_ttl(seconds(text))),
        default=DEFAULT_TTL,
        help="the lock expires this long after the last contact with this machine (default: %(default)g)",
    )


def _parse_name(text: str) -> str:
    if "\0" in text:
        raise argparse.ArgumentTypeError("NAME contains a zero byte")
    return check_argument(lambda: check_name(text))


def _parse_note(text: str) -> str:
    return check_argument(lambda: check_note(text))


def _default_note(program: str) -> str:
    # A path need not be UTF-8.
    return f"{default_note()}: {program.encode(errors='replace').decode()}"[:_NOTE_MAX]


def _run_locked(kind: str, arguments: argparse.Namespace) -> int:
    typed: list[str] = list(arguments.parser.typed)
    if "--" in typed and len(arguments.argv) > len(typed[typed.index("--") + 1 :]):
        # In `lock x rm -- -rf`, the `--` may or may not be meant for the command.
        raise CommandError(f"put -- before the command, {arguments.argv[0]}", ExitStatus.USAGE)
    config = Config(tls=tls_from_arguments(arguments))
    # This forks, so there must be no other threads yet.
    child = LockedCommand(arguments.argv, arguments.ttl * _GRACE_TTL_FRACTION)
    try:
        return asyncio.run(_run_with_signals(kind, arguments, config, child))
    finally:
        child.close()


async def _run_with_signals(kind: str, arguments: argparse.Namespace, config: Config, child: LockedCommand) -> int:
    with forward_signals(child) as early_signal:
        work_task = asyncio.create_task(_acquire_and_run(kind, arguments, config, child))
        await asyncio.wait([work_task, early_signal], return_when=asyncio.FIRST_COMPLETED)
        if not work_task.done():
            work_task.cancel()
            await asyncio.wait([work_task])
    if work_task.cancelled():
        return 128 + early_signal.result()
    try:
        return work_task.result()
    except LockTimeoutError as error:
        raise CommandError(str(error), ExitStatus.TIMED_OUT) from error
    except LockLostError as error:
        raise CommandError(
            f"{kind} {arguments.name!r} was lost, so the command was terminated", ExitStatus.UNKNOWN
        ) from error
    except RaftError as error:
        raise CommandError(str(error), ExitStatus.REFUSED) from error


async def _acquire_and_run(kind: str, arguments: argparse.Namespace, config: Config, child: LockedCommand) -> int:
    async with connect_client(arguments, config) as client:
        calls = await open_log(client, arguments.group)
        # `Lock` serves for elections, too: an election is a lock of another kind, whose holder others can watch.
        lock = Lock(
            calls._running_log,
            kind,
            arguments.name,
            permits=1,
            ttl=arguments.ttl,
            timeout=arguments.timeout,
            note=_default_note(arguments.argv[0]) if arguments.note is None else arguments.note,
        )
        async with lock as grant:
            child.begin({"AIORAFT_LOCK": arguments.name, "AIORAFT_TOKEN": str(grant.token)})
            try:
                status = await child.wait()
                await child.end_remaining_processes(arguments.ttl)
            except asyncio.CancelledError:
                await child.end()
                raise
            return status


_DESCRIPTION_END = """
The exit status is the command's exit status, or 128 plus the number of the signal that terminated it. If the lock is
lost, the command gets SIGTERM, then SIGKILL. The signals TERM, INT, QUIT, HUP, USR1 and USR2 are forwarded to it. If
standard input is not a terminal, then after TERM, INT or QUIT, processes that the command leaves behind have --ttl
seconds to exit while the lock is held, and are then killed. AIORAFT_TOKEN in its environment is the fencing token,
which increases from one holder to the next: the system that the command writes to should reject smaller tokens.
"""


def _lock_subcommand(name: str, kind: str, summary: str, description: str) -> Subcommand:
    return Subcommand(
        name=name,
        summary=summary,
        description=description + _DESCRIPTION_END,
        add_arguments=_add_lock_arguments,
        run=functools.partial(_run_locked, kind),
    )


COMMANDS = (
    _lock_subcommand(
        "lock",
        "lock",
        "run a command while holding a distributed lock",
        """\
Runs a command while holding a cluster-wide lock: `aioraft lock backup --node node-1:7400 --timeout 0 -- backup.sh`. It
uses the same locks as `Node.lock` and `Client.lock`.
""",
    ),
    _lock_subcommand(
        "elect",
        "election",
        "run a command on the machine that wins an election",
        """\
Campaigns in an election, as `Node.election` does, and runs a command once elected. Other processes can see who the
leader is.
""",
    ),
)
