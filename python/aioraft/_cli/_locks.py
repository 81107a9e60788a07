"""Commands for locks: `aioraft lock` and `elect` run a command under one; `locks` and `clients` show who holds what,
and release locks.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import dataclasses
import functools
import json
import os
import signal
import sys
import time
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple, NoReturn, Protocol, TypedDict, cast

from aioraft._admin import AdminError
from aioraft._config import Config
from aioraft._errors import LockLostError, LockTimeoutError, RaftError
from aioraft.coordination._holders import (
    DEFAULT_TTL,
    LockHolder,
    check_name,
    check_note,
    check_ttl,
    default_note,
    holder_from_core,
)
from aioraft.coordination._lock import Lock

from ._command import (
    CommandError,
    ExitStatus,
    Subcommand,
    add_cluster_arguments,
    add_group_argument,
    add_node_arguments,
    admin_client_factory,
    call_cluster,
    check_argument,
    client_addresses,
    columns,
    connect_client,
    printable,
    require_modules,
    seconds,
    tls_from_arguments,
)

if TYPE_CHECKING:
    from aioraft import _core

    from ._members import Member, Members

__all__ = ["COMMANDS"]

_NOTE_MAX = 200
"""The maximum number of characters in the default note, which contains the path of a program."""

_GRACE_TTL_FRACTION = 0.08
"""How long a command may take to end when its lock is lost, as a fraction of the lock's `ttl`. Then the command is
killed. The client treats the lock as lost `ttl / 10` seconds before another machine can get it."""


def _add_lock_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("name", metavar="NAME", type=_parse_name, help="the name of the lock, or of the election")
    parser.add_argument("argv", metavar="COMMAND", nargs="+", help="what to run, after --, with its arguments")
    add_cluster_arguments(parser, role="client", addresses=client_addresses)
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=lambda text: 0.0 if text == "0" else seconds(text),
        help="give up if the lock was not free in this time; 0 takes it only if it is free (default: wait for ever)",
    )
    parser.add_argument(
        "--note", metavar="TEXT", type=_parse_note, help="who requests the lock and why (default: host and command)"
    )
    parser.add_argument(
        "--ttl",
        metavar="SECONDS",
        type=lambda text: check_argument(lambda: check_ttl(seconds(text))),
        default=DEFAULT_TTL,
        help="the lock is free this long after the last contact with this machine (default: %(default)g)",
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
    require_modules("msgspec")
    config = Config(
        tls=tls_from_arguments(arguments), release_locks_on_exit=False
    )  # the command can outlive this process
    # This forks, so there must be no other threads yet.
    child = LockedCommand(arguments.argv, arguments.ttl * _GRACE_TTL_FRACTION)
    try:
        return asyncio.run(_run_with_signals(kind, arguments, config, child))
    finally:
        child.close()


async def _run_with_signals(kind: str, arguments: argparse.Namespace, config: Config, child: LockedCommand) -> int:
    with _forward_signals(child) as early_signal:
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
            f"{kind} {arguments.name!r} was lost, so the command was ended", ExitStatus.UNKNOWN
        ) from error
    except RaftError as error:
        raise CommandError(str(error), ExitStatus.REFUSED) from error


@contextlib.contextmanager
def _forward_signals(child: LockedCommand) -> Generator[asyncio.Future[int]]:
    """Forward signals to the command. If a signal arrives before the command has begun, the yielded future is resolved
    with the signal's number.
    """
    loop = asyncio.get_running_loop()
    early_signal: asyncio.Future[int] = loop.create_future()

    def on_signal(number: signal.Signals) -> None:
        if child.has_begun:
            child.is_stopping |= number != signal.SIGHUP  # SIGHUP often means "reload"
            child.send(number, from_terminal=number == signal.SIGINT)
        elif not early_signal.done():
            early_signal.set_result(number)

    numbers = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # under nohup it is ignored, and stays so
        numbers.append(signal.SIGHUP)
    for number in numbers:
        loop.add_signal_handler(number, on_signal, number)
    try:
        yield early_signal
    finally:
        for number in numbers:
            loop.remove_signal_handler(number)
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # asyncio has restored Python's own handler


async def _acquire_and_run(kind: str, arguments: argparse.Namespace, config: Config, child: LockedCommand) -> int:
    async with connect_client(arguments, config) as client:
        # `Lock` serves for elections, too: an election is a lock of another kind, whose holder others can watch.
        lock = Lock(
            client._claims,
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
The exit status is that of the command, or 128 plus the number of the signal that has ended it. If the lock is lost, the
command gets SIGTERM, then SIGKILL. Signals to `aioraft lock` are passed on to it. If standard input is not a terminal,
then after SIGTERM or SIGINT, processes that the command leaves behind have --ttl seconds to end under the lock, and are
then killed. AIORAFT_TOKEN in its environment is the fencing token, which grows from one holder to the next: let the
system that it writes to refuse smaller ones.
"""


def _lock_subcommand(name: str, kind: str, summary: str, description: str) -> Subcommand:
    return Subcommand(
        name=name,
        summary=summary,
        description=description + _DESCRIPTION_END,
        add_arguments=_add_lock_arguments,
        run=functools.partial(_run_locked, kind),
    )


_NOT_EXECUTABLE, _NOT_FOUND = 126, 127  # the exit statuses that shells use


class LockedCommand:
    """Runs `command` under a lock. The child process is forked at once, and executes `command` when `begin` is
    called. The child is ended if this process ends first.

    Create this object while the process has only one thread. Without a terminal the command gets its own process group,
    so that everything that a script has started ends with it.
    """

    def __init__(self, command: list[str], grace: float) -> None:
        """`grace` is the seconds between SIGTERM and SIGKILL, when the command has to end."""
        self._grace = grace
        self._has_group = not sys.stdin.isatty()
        read_fd, self._write_fd = os.pipe()
        self._pid = os.fork()
        if self._pid == 0:
            os.close(self._write_fd)
            _wait_and_exec(command, read_fd, has_group=self._has_group)
        os.close(read_fd)
        if self._has_group:  # parent and child both create the group, since either may run first
            with contextlib.suppress(PermissionError):
                os.setpgid(self._pid, self._pid)
        self._guard = OrphanGuard(-self._pid if self._has_group else self._pid, grace, fd_to_close=self._write_fd)
        self._exit_watch = watch_exit(self._pid)
        self.has_begun = False
        """Whether `begin` was called."""
        self.is_stopping = False
        """Whether the command was asked to end by a signal that this process has passed on."""
        self._status: int | None = None

    def begin(self, environment: Mapping[str, str]) -> None:
        """Run the command, with `environment` added to the environment of this process."""
        self.has_begun = True
        os.write(self._write_fd, "\0".join(f"{name}={value}" for name, value in environment.items()).encode() + b"\0")
        os.close(self._write_fd)

    async def wait(self) -> int:
        """Wait until the command has ended, and return its exit status: 128 plus the number of the signal if one has
        ended it.
        """
        if self._status is None:
            loop, ended = asyncio.get_running_loop(), asyncio.Event()
            loop.add_reader(self._exit_watch, ended.set)
            try:
                await ended.wait()
            finally:
                loop.remove_reader(self._exit_watch)
        return self._reap()

    async def end_remaining_processes(self, seconds: float) -> None:
        """After SIGTERM or SIGINT, wait up to `seconds` for the processes that the command has started, then kill them.

        A shell ends at once, while its children may still be at work, or may have missed the signal.
        """
        if not (self.is_stopping and self._has_group):
            return
        deadline = time.monotonic() + seconds
        while self._has_remaining_processes():
            if time.monotonic() >= deadline:
                self.send(signal.SIGKILL)
                return
            await asyncio.sleep(_GUARD_POLL_S)

    def _has_remaining_processes(self) -> bool:
        with contextlib.suppress(ChildProcessError):  # as PID 1 of a container, this process must reap the orphans
            os.waitpid(-self._pid, os.WNOHANG)
        try:
            os.killpg(self._pid, 0)
        except (ProcessLookupError, PermissionError):
            return False
        return True

    async def end(self) -> None:
        """Ask the command to end, and kill it after `grace` seconds."""
        self.send(signal.SIGTERM)
        try:
            async with asyncio.timeout(self._grace):
                await self.wait()
        except TimeoutError:
            pass
        finally:
            self.send(signal.SIGKILL)  # processes that it has started may still run

    def send(self, number: signal.Signals, *, from_terminal: bool = False) -> None:
        """Send a signal to the command.

        A signal `from_terminal` is not sent if the command is in our process group: the terminal has sent it already.
        """
        if not self.has_begun or (from_terminal and not self._has_group):
            return
        try:
            if self._has_group:
                os.killpg(self._pid, number)
            elif self._status is None:
                os.kill(self._pid, number)
        except ProcessLookupError:
            pass

    def close(self) -> None:
        """End the child process if the command has not begun."""
        if not self.has_begun:
            os.close(self._write_fd)
            self._reap()
        self._guard.close()
        self._exit_watch.close()

    def _reap(self) -> int:
        if self._status is None:
            _, status = os.waitpid(self._pid, 0)
            code = os.waitstatus_to_exitcode(status)
            self._status = 128 - code if code < 0 else code
        return self._status


def _wait_and_exec(command: list[str], read_fd: int, *, has_group: bool) -> NoReturn:
    """Wait in the child process for `begin`, then run the command."""
    status = _NOT_EXECUTABLE
    try:
        if has_group:
            os.setpgid(0, 0)
        end_with_parent()  # in case the `OrphanGuard` is killed together with the parent
        environment = b""
        while part := os.read(read_fd, 4096):
            environment += part
        if environment:
            pairs = (pair.partition("=") for pair in os.fsdecode(environment).split("\0") if pair)
            os.environ.update({name: value for name, _, value in pairs})
            os.execvp(command[0], command)  # noqa: S606 - a shell is the caller's choice
    except OSError as error:
        status = _NOT_FOUND if isinstance(error, FileNotFoundError) else _NOT_EXECUTABLE
        sys.stderr.write(f"aioraft: {command[0]} cannot be run: {error.strerror}\n")
        sys.stderr.flush()
    finally:
        os._exit(status)


# How a process learns of the end of another one, on Linux and on macOS

_PR_SET_PDEATHSIG = 1

_GUARD_POLL_S = 0.02
"""How often to poll whether the command's processes have ended. Only their parent could `wait` for them."""


class ExitWatch(Protocol):
    """Lets an event loop wait for the end of a process."""

    def fileno(self) -> int:
        """Return a descriptor that is readable once the process has ended."""
        ...

    def close(self) -> None:
        """Close the descriptor."""


if sys.platform == "darwin":
    import select

    def watch_exit(child: int) -> ExitWatch:
        """Watch a child of this process."""
        queue = select.kqueue()
        end = select.kevent(child, select.KQ_FILTER_PROC, select.KQ_EV_ADD, select.KQ_NOTE_EXIT)
        queue.control([end], 0)
        return queue
else:

    def watch_exit(child: int) -> ExitWatch:
        """Watch a child of this process."""
        return open(os.pidfd_open(child), "rb", buffering=0)


def end_with_parent() -> None:
    """On Linux, ask the kernel to send SIGTERM to this process when its parent ends for any reason.

    The signal can come once for each thread of the parent. Linux sends it when the thread that is this process's parent
    ends, and then makes another of the parent's threads the parent.
    """
    if sys.platform == "linux":
        import ctypes  # no other command needs it

        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGTERM)


class OrphanGuard:
    """A second child process, which ends the command if the parent of both ends without having called `close`.

    `target` is a process id, or a negated process group id. It gets SIGTERM, and SIGKILL after `grace` seconds. On
    Linux the kernel sends SIGTERM to the command's first process, and the guard sends it to the others only once that
    process has ended. Create the guard while the parent has only one thread.
    """

    def __init__(self, target: int, grace: float, *, fd_to_close: int) -> None:
        """`fd_to_close` is the writing end of a pipe whose reader waits for EOF, so the guard closes its copy."""
        read_fd, self._write_fd = os.pipe()
        self._pid = os.fork()
        if self._pid == 0:
            _stand_guard(target, grace, read_fd, (self._write_fd, fd_to_close))
        os.close(read_fd)

    def close(self) -> None:
        """Kill the guard before its pipe is closed, so that it sends nothing."""
        os.kill(self._pid, signal.SIGKILL)
        os.waitpid(self._pid, 0)
        os.close(self._write_fd)


def _stand_guard(target: int, grace: float, read_fd: int, fds_to_close: tuple[int, ...]) -> None:
    try:
        os.setpgid(0, 0)  # Ctrl-C in the terminal must not end the guard
        for descriptor in fds_to_close:
            os.close(descriptor)
        devnull = os.open(os.devnull, os.O_RDWR)
        for descriptor in range(3):  # the guard must not keep open a pipe that reads the command's output
            os.dup2(devnull, descriptor)
        os.read(read_fd, 1)  # nothing is ever written: this returns when the pipe is closed
        deadline = time.monotonic() + grace
        # On Linux the command's first process has just got SIGTERM. Some programs quit at once if they get two.
        if sys.platform != "linux" or _has_ended_by(abs(target), deadline):
            os.kill(target, signal.SIGTERM)
        if not _has_ended_by(target, deadline):
            os.kill(target, signal.SIGKILL)
    finally:
        os._exit(0)


def _has_ended_by(target: int, deadline: float) -> bool:
    try:
        while time.monotonic() < deadline:
            time.sleep(_GUARD_POLL_S)
            os.kill(target, 0)
    except ProcessLookupError:
        return True
    return False


HOLDERS_MAX = 5000
"""How many holders to ask a node for. This is more than one answer can hold, so the node sends as many as fit."""


def _listing_arguments(parser: argparse.ArgumentParser) -> None:
    add_node_arguments(parser, timeout=5)
    parser.add_argument("--release", metavar="NAME", help="release this lock, which its holder then loses")
    add_group_argument(parser)
    parser.add_argument(
        "--kind",
        choices=("lock", "semaphore", "election", "every", "cron"),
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
        return _release(arguments)
    held, is_truncated = fetch_holders(arguments, "")
    if arguments.json:
        lines = [json.dumps({"locks": [dataclasses.asdict(it) for it in held], "more": is_truncated}, indent=2)]
    else:
        lines = columns(_table_of_locks(held)) if held else ["no lock is held"]
        lines += ["and more: the list is truncated"] if is_truncated else []
    sys.stdout.write("".join(f"{line}\n" for line in lines))
    return ExitStatus.OK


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


class ListedClient(TypedDict):
    """A client of the cluster."""

    id: int
    note: str
    """The note of its locks: by default its machine and its process."""
    holds: list[str]
    """The kind and name of each lock, election or timer."""
    node: int | None
    """The node that it is connected to; None if that is not known, or it is not connected."""
    address: str | None
    """Its address, as that node sees it: "10.0.0.5:41234", or "process 4711" of the node's machine."""
    connected_s: float | None
    """How long it has been connected to that node."""
    idle_s: float | None
    """How long ago it sent its last command or query. Renewals of its locks do not count."""
    heard_s: float | None
    """How long ago the client's session was last renewed, by the leaders' timestamps in the log (replicated time).
    None from a node of an older version."""


class _NodeClients(NamedTuple):
    """The clients that one node knows."""

    node: int
    clients: list[tuple[int, int, tuple[str, int, int] | None]]
    is_truncated: bool
    error: str | None = None
    """Why the node did not answer."""


def _show_clients(arguments: argparse.Namespace) -> ExitStatus:
    first, members, (rows, is_truncated) = call_cluster(arguments, _query_first_node, changes=False)
    others = [it for it in members["members"] if it["connected"] and it["id"] != first.node]
    answers = [first, *_ask_others(others, admin_client_factory(arguments), arguments.timeout)]
    clients = _merge_clients(answers, [holder_from_core(row) for row in rows])
    is_truncated = is_truncated or any(answer.is_truncated for answer in answers)
    errors = [
        f"node {answer.node} does not say which clients it has: {answer.error}" for answer in answers if answer.error
    ]
    if arguments.json:
        lines = [json.dumps({"clients": clients, "more": is_truncated, "troubles": errors}, indent=2)]
    else:
        lines = columns(_table_of_clients(clients)) if clients else ["no client is known"]
        lines += ["and perhaps more: the list is truncated"] if is_truncated else []
        lines += [printable(error) for error in errors]
    sys.stdout.write("".join(f"{line}\n" for line in lines))
    return ExitStatus.OK


def _query_first_node(
    client: _core.AdminClient, timeout: float
) -> tuple[_NodeClients, Members, tuple[list[tuple[str, int, int, int | None, int, str]], bool]]:
    node_id = cast("int", client.status(timeout)["id"])
    held = client.locks(HOLDERS_MAX, "", timeout)
    return _clients_of(node_id, client, timeout), cast("Members", client.members(timeout)), held


def _clients_of(node_id: int, client: _core.AdminClient, timeout: float) -> _NodeClients:
    try:
        return _NodeClients(node_id, *client.clients(timeout))
    except AdminError as error:
        return _NodeClients(node_id, [], is_truncated=False, error=str(error))


def _ask_others(
    members: Sequence[Member], connect: Callable[[str], _core.AdminClient], timeout: float
) -> Iterator[_NodeClients]:
    """Ask all nodes at once, so that the timeouts of those that do not answer do not add up."""
    from concurrent.futures import ThreadPoolExecutor  # most commands do not need it

    def ask_one(member: Member) -> _NodeClients:
        return _clients_of(member["id"], connect(member["address"]), timeout)

    with ThreadPoolExecutor(max(1, len(members))) as threads:
        yield from threads.map(ask_one, members)


def _merge_clients(answers: Sequence[_NodeClients], held: Sequence[LockHolder]) -> list[ListedClient]:
    clients: dict[int, ListedClient] = {}
    for answer in answers:
        for client_id, silent_ns, connection in answer.clients:
            client = clients.setdefault(client_id, _empty_client(client_id))
            client["heard_s"] = min(silent_ns / 1e9, client["heard_s"] or silent_ns / 1e9)
            if connection is not None:
                address, connected_ns, idle_ns = connection
                client["node"], client["address"] = answer.node, address
                client["connected_s"], client["idle_s"] = connected_ns / 1e9, idle_ns / 1e9
    for it in held:
        if it.is_client:
            client = clients.setdefault(it.holder, _empty_client(it.holder))
            client["note"] = it.note
            client["holds"].append(f"{it.kind} {it.name}")
    return sorted(clients.values(), key=lambda client: (client["node"] is None, client["node"] or 0, client["id"]))


def _empty_client(client_id: int) -> ListedClient:
    return {
        "id": client_id,
        "note": "",
        "holds": [],
        "node": None,
        "address": None,
        "connected_s": None,
        "idle_s": None,
        "heard_s": None,
    }


def _table_of_clients(clients: Sequence[ListedClient]) -> Iterator[tuple[object, ...]]:
    yield ("client", "node", "comes from", "connected for", "idle for", "holds", "note")
    for it in clients:
        where = ("-" if it["node"] is None else str(it["node"]), it["address"] or "-")
        yield (
            it["id"],
            *where,
            _format_seconds(it["connected_s"]),
            _format_seconds(it["idle_s"]),
            ", ".join(it["holds"]),
            it["note"],
        )


def _format_seconds(seconds: float | None) -> str:
    return "-" if seconds is None else f"{seconds:.0f} s"


_CLIENTS = Subcommand(
    name="clients",
    summary="show the clients of a cluster, and what they hold",
    description="""\
Shows the clients of the cluster: where each comes from, how long it has been connected, how long ago it sent its last
command or query, and the locks, elections and timers that it holds, with their note.

Each node knows this of its own clients, so all nodes are asked. "-" means not known: the client's node does not answer,
or the client is gone.
""",
    add_arguments=lambda parser: add_node_arguments(parser, timeout=5),
    run=_show_clients,
)


COMMANDS = (
    _lock_subcommand(
        "lock",
        "lock",
        "run a command while no other machine does",
        """\
Runs a command under a lock of the cluster: `aioraft lock backup --node node-1:7400 --timeout 0 -- backup.sh`. The
same lock as that of `Node.lock` and `Client.lock`.
""",
    ),
    _lock_subcommand(
        "elect",
        "election",
        "run a command on the machine that is elected",
        """\
Stands for election, and runs a command when it is elected, as `Node.election` does: others see who leads.
""",
    ),
    _LOCKS,
    _CLIENTS,
)
