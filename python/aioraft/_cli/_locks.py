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
    ask,
    checked,
    client_addresses,
    columns,
    connected,
    connecting,
    need,
    printable,
    seconds,
    tls_of,
)

if TYPE_CHECKING:
    from aioraft import _core

    from ._members import Member, Members

__all__ = ["COMMANDS"]

_NOTE_MAX = 200
"""The maximum number of characters in the default note, which contains the path of a program."""

_GRACE_OF_TTL = 0.08
"""How long a command may take to end when its lock is lost, as a share of the time to live. Then it is killed,
because another machine can get the lock a tenth of the time to live after the loss."""


def _holding_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("name", metavar="NAME", type=_name, help="the name of the lock, or of the election")
    parser.add_argument("argv", metavar="COMMAND", nargs="+", help="what to run, after --, with its arguments")
    add_cluster_arguments(parser, role="client", addresses=client_addresses)
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=lambda text: 0.0 if text == "0" else seconds(text),
        help="give up if the lock was not free in this time; 0 takes it only if it is free (default: wait for ever)",
    )
    parser.add_argument("--note", metavar="TEXT", type=_note, help="who wants it and why (default: host and command)")
    parser.add_argument(
        "--ttl",
        metavar="SECONDS",
        type=lambda text: checked(lambda: check_ttl(seconds(text))),
        default=DEFAULT_TTL,
        help="the lock is free this long after the last contact with this machine (default: %(default)g)",
    )


def _name(text: str) -> str:
    if "\0" in text:
        raise argparse.ArgumentTypeError("NAME holds a zero byte")
    return checked(lambda: check_name(text))


def _note(text: str) -> str:
    return checked(lambda: check_note(text))


def _default_note(program: str) -> str:
    # A path need not be UTF-8.
    return f"{default_note()}: {program.encode(errors='replace').decode()}"[:_NOTE_MAX]


def _run_holding(kind: str, arguments: argparse.Namespace) -> int:
    need("msgspec")
    config = Config(tls=tls_of(arguments), release_locks_on_exit=False)  # the command can outlive this process
    child = LockedCommand(arguments.argv, arguments.ttl * _GRACE_OF_TTL)  # it forks: there must be no other threads yet
    try:
        return asyncio.run(_hold(kind, arguments, config, child))
    finally:
        child.close()


async def _hold(kind: str, arguments: argparse.Namespace, config: Config, child: LockedCommand) -> int:
    with _signals(child) as stopped:
        working = asyncio.create_task(_work(kind, arguments, config, child))
        await asyncio.wait([working, stopped], return_when=asyncio.FIRST_COMPLETED)
        if not working.done():
            working.cancel()
            await asyncio.wait([working])
    if working.cancelled():
        return 128 + stopped.result()
    try:
        return working.result()
    except LockTimeoutError as error:
        raise CommandError(str(error), ExitStatus.LATE) from error
    except LockLostError as error:
        raise CommandError(
            f"{kind} {arguments.name!r} was lost, so the command was ended", ExitStatus.UNKNOWN
        ) from error
    except RaftError as error:
        raise CommandError(str(error), ExitStatus.REFUSED) from error


@contextlib.contextmanager
def _signals(child: LockedCommand) -> Generator[asyncio.Future[int]]:
    """Pass signals on to the command. If one arrives before the command has begun, the future is resolved with its
    number.
    """
    loop = asyncio.get_running_loop()
    stopped: asyncio.Future[int] = loop.create_future()

    def take(number: signal.Signals) -> None:
        if child.has_begun:
            child.is_stopping |= number != signal.SIGHUP  # SIGHUP often means "reload"
            child.send(number, from_terminal=number == signal.SIGINT)
        elif not stopped.done():
            stopped.set_result(number)

    numbers = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # under nohup it is ignored, and stays so
        numbers.append(signal.SIGHUP)
    for number in numbers:
        loop.add_signal_handler(number, take, number)
    try:
        yield stopped
    finally:
        for number in numbers:
            loop.remove_signal_handler(number)
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # asyncio has restored Python's own handler


async def _work(kind: str, arguments: argparse.Namespace, config: Config, child: LockedCommand) -> int:
    async with connected(arguments, config) as client:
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
                await child.end_rest(arguments.ttl)
            except asyncio.CancelledError:
                await child.end()
                raise
            return status


_ENDING = """
The exit status is that of the command, or 128 plus the number of the signal that has ended it. If the lock is lost, the
command gets SIGTERM, then SIGKILL. Signals to `aioraft lock` are passed on to it. After SIGTERM or SIGINT without a
terminal, processes that it leaves behind have --ttl seconds to end under the lock, and are then killed. AIORAFT_TOKEN
in its environment is the fencing token, which grows from one holder to the next: let the system that it writes to
refuse smaller ones.
"""


def _command(name: str, kind: str, summary: str, description: str) -> Subcommand:
    return Subcommand(
        name=name,
        summary=summary,
        description=description + _ENDING,
        add_arguments=_holding_arguments,
        run=functools.partial(_run_holding, kind),
    )


_NOT_EXECUTABLE, _NOT_FOUND = 126, 127  # as shells have them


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
        reading, self._writing = os.pipe()
        self._pid = os.fork()
        if self._pid == 0:
            os.close(self._writing)
            _become(command, reading, has_group=self._has_group)
        os.close(reading)
        if self._has_group:  # parent and child both create the group, since either may run first
            with contextlib.suppress(PermissionError):
                os.setpgid(self._pid, self._pid)
        self._guard = OrphanGuard(-self._pid if self._has_group else self._pid, grace, not_kept=self._writing)
        self._ended = watch(self._pid)
        self.has_begun = False
        """Whether `begin` was called."""
        self.is_stopping = False
        """Whether the command was asked to end by a signal that this process has passed on."""
        self._status: int | None = None

    def begin(self, environment: Mapping[str, str]) -> None:
        """Run the command, with `environment` added to the environment of this process."""
        self.has_begun = True
        os.write(self._writing, "\0".join(f"{name}={value}" for name, value in environment.items()).encode() + b"\0")
        os.close(self._writing)

    async def wait(self) -> int:
        """Wait until the command has ended, and return its exit status: 128 plus the number of the signal if one has
        ended it.
        """
        if self._status is None:
            loop, ended = asyncio.get_running_loop(), asyncio.Event()
            loop.add_reader(self._ended, ended.set)
            try:
                await ended.wait()
            finally:
                loop.remove_reader(self._ended)
        return self._reap()

    async def end_rest(self, seconds: float) -> None:
        """After SIGTERM or SIGINT, wait up to `seconds` for the processes that the command has started, then kill them.

        A shell ends at once, while its children may still be at work, or may have missed the signal.
        """
        if not (self.is_stopping and self._has_group):
            return
        deadline = time.monotonic() + seconds
        while self._has_rest():
            if time.monotonic() >= deadline:
                self.send(signal.SIGKILL)
                return
            await asyncio.sleep(_GUARD_POLL_S)

    def _has_rest(self) -> bool:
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

        A signal `from_terminal` is not sent again to a command in our process group, which has received it already.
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
            os.close(self._writing)
            self._reap()
        self._guard.close()
        self._ended.close()

    def _reap(self) -> int:
        if self._status is None:
            _, status = os.waitpid(self._pid, 0)
            code = os.waitstatus_to_exitcode(status)
            self._status = 128 - code if code < 0 else code
        return self._status


def _become(command: list[str], reading: int, *, has_group: bool) -> NoReturn:
    """Wait in the child process for `begin`, then run the command."""
    status = _NOT_EXECUTABLE
    try:
        if has_group:
            os.setpgid(0, 0)
        end_with_parent()  # in case the `OrphanGuard` is killed together with the parent
        environment = b""
        while part := os.read(reading, 4096):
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
"""How often to check whether processes of the command have ended. Only their parent could wait for them instead."""


class ExitWatch(Protocol):
    """Lets an event loop wait for the end of a process."""

    def fileno(self) -> int:
        """Return a descriptor that is readable once the process has ended."""
        ...

    def close(self) -> None:
        """Close the descriptor."""


if sys.platform == "darwin":
    import select

    def watch(child: int) -> ExitWatch:
        """Watch a child of this process."""
        queue = select.kqueue()
        end = select.kevent(child, select.KQ_FILTER_PROC, select.KQ_EV_ADD, select.KQ_NOTE_EXIT)
        queue.control([end], 0)
        return queue
else:

    def watch(child: int) -> ExitWatch:
        """Watch a child of this process."""
        return open(os.pidfd_open(child), "rb", buffering=0)


def end_with_parent() -> None:
    """On Linux, have this process get SIGTERM when its parent ends, however that ends.

    The signal can come once for each thread of the parent, because Linux reparents this process to the next one.
    """
    if sys.platform == "linux":
        import ctypes  # no other command needs it

        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGTERM)


class OrphanGuard:
    """A second child process, which ends the command if the parent of both ends without having called `close`.

    `guarded` is a process id, or a negated process group id. It gets SIGTERM, and SIGKILL after `grace` seconds. On
    Linux the kernel sends SIGTERM to the command's first process, and the guard sends it to the others only once that
    process has ended. Create the guard while the parent has only one thread.
    """

    def __init__(self, guarded: int, grace: float, *, not_kept: int) -> None:
        """`not_kept` is the writing end of a pipe whose reader waits for EOF, so the guard closes its copy."""
        reading, self._writing = os.pipe()
        self._pid = os.fork()
        if self._pid == 0:
            _stand_guard(guarded, grace, reading, (self._writing, not_kept))
        os.close(reading)

    def close(self) -> None:
        """Kill the guard before its pipe is closed, so that it sends nothing."""
        os.kill(self._pid, signal.SIGKILL)
        os.waitpid(self._pid, 0)
        os.close(self._writing)


def _stand_guard(guarded: int, grace: float, reading: int, not_kept: tuple[int, ...]) -> None:
    try:
        os.setpgid(0, 0)  # Ctrl-C in the terminal must not end the guard
        for descriptor in not_kept:
            os.close(descriptor)
        nothing = os.open(os.devnull, os.O_RDWR)
        for descriptor in range(3):  # the guard must not keep open a pipe that reads the command's output
            os.dup2(nothing, descriptor)
        os.read(reading, 1)  # nothing is ever written: this returns when the pipe is closed
        deadline = time.monotonic() + grace
        # On Linux the command's first process has just got SIGTERM. Some programs quit at once if they get a second.
        if sys.platform != "linux" or _has_ended_by(abs(guarded), deadline):
            os.kill(guarded, signal.SIGTERM)
        if not _has_ended_by(guarded, deadline):
            os.kill(guarded, signal.SIGKILL)
    finally:
        os._exit(0)


def _has_ended_by(guarded: int, deadline: float) -> bool:
    try:
        while time.monotonic() < deadline:
            time.sleep(_GUARD_POLL_S)
            os.kill(guarded, 0)
    except ProcessLookupError:
        return True
    return False


HOLDERS = 5000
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
    held, is_cut = holders(arguments, "")
    if arguments.json:
        lines = [json.dumps({"locks": [dataclasses.asdict(it) for it in held], "more": is_cut}, indent=2)]
    else:
        lines = columns(_table_of_locks(held)) if held else ["no lock is held"]
        lines += ["and more, which have no room here"] if is_cut else []
    sys.stdout.write("".join(f"{line}\n" for line in lines))
    return ExitStatus.OK


def holders(arguments: argparse.Namespace, name: str) -> tuple[list[LockHolder], bool]:
    """Return the holders of the lock `name`, or of all locks if `name` is empty, and whether the list was cut."""
    group: tuple[str, str] | None = arguments.group
    rows, is_cut = ask(arguments, lambda client, timeout: client.locks(HOLDERS, name, timeout, group), changes=False)
    return [holder_from_core(row) for row in rows], is_cut


def _release(arguments: argparse.Namespace) -> ExitStatus:
    what, name = f"{arguments.kind} {arguments.release!r}", f"{arguments.kind}:{arguments.release}"
    held, _ = holders(arguments, name)
    found = [it for it in held if arguments.token in (None, it.token)]
    each = "; ".join(f"--token {it.token} for {it}" for it in held)
    if not held:
        raise CommandError(f"{what}: no node or client holds it", ExitStatus.REFUSED)
    if not found:
        raise CommandError(f"{what}: no holder has the token {arguments.token}; give {each}", ExitStatus.REFUSED)
    if len(found) > 1 and arguments.token is None:
        raise CommandError(f"{what} has {len(found)} holders: say which one loses it, {each}", ExitStatus.REFUSED)
    holder = found[0]  # holders that got it at the same time have the same token
    ask(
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

With --release the holder loses a lock, and the next in line gets it. The holder's work is cancelled, but the next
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
    """How long ago the client's session was last renewed, in replicated time; None from a node of an older version."""


class _FoundClients(NamedTuple):
    """The clients that one node knows."""

    node: int
    clients: list[tuple[int, int, tuple[str, int, int] | None]]
    is_cut: bool
    trouble: str | None = None
    """Why the node did not answer."""


def _show_clients(arguments: argparse.Namespace) -> ExitStatus:
    first, members, (rows, is_cut) = ask(arguments, _look, changes=False)
    others = [it for it in members["members"] if it["connected"] and it["id"] != first.node]
    found = [first, *_ask_others(others, connecting(arguments), arguments.timeout)]
    clients = _put_together(found, [holder_from_core(row) for row in rows])
    is_cut = is_cut or any(one.is_cut for one in found)
    troubles = [f"node {one.node} does not say which clients it has: {one.trouble}" for one in found if one.trouble]
    if arguments.json:
        lines = [json.dumps({"clients": clients, "more": is_cut, "troubles": troubles}, indent=2)]
    else:
        lines = columns(_table_of_clients(clients)) if clients else ["no client is known"]
        lines += ["and perhaps more, which have no room here"] if is_cut else []
        lines += [printable(trouble) for trouble in troubles]
    sys.stdout.write("".join(f"{line}\n" for line in lines))
    return ExitStatus.OK


def _look(
    client: _core.AdminClient, timeout: float
) -> tuple[_FoundClients, Members, tuple[list[tuple[str, int, int, int | None, int, str]], bool]]:
    number = cast("int", client.status(timeout)["id"])
    held = client.locks(HOLDERS, "", timeout)
    return _clients_of(number, client, timeout), cast("Members", client.members(timeout)), held


def _clients_of(number: int, client: _core.AdminClient, timeout: float) -> _FoundClients:
    try:
        return _FoundClients(number, *client.clients(timeout))
    except AdminError as error:
        return _FoundClients(number, [], is_cut=False, trouble=str(error))


def _ask_others(
    members: Sequence[Member], connect: Callable[[str], _core.AdminClient], timeout: float
) -> Iterator[_FoundClients]:
    """Ask all nodes at once, so that the timeouts of those that do not answer do not add up."""
    from concurrent.futures import ThreadPoolExecutor  # most commands do not need it

    def ask_one(member: Member) -> _FoundClients:
        return _clients_of(member["id"], connect(member["address"]), timeout)

    with ThreadPoolExecutor(max(1, len(members))) as threads:
        yield from threads.map(ask_one, members)


def _put_together(found: Sequence[_FoundClients], held: Sequence[LockHolder]) -> list[ListedClient]:
    clients: dict[int, ListedClient] = {}
    for one in found:
        for number, silent_ns, connection in one.clients:
            client = clients.setdefault(number, _unknown(number))
            client["heard_s"] = min(silent_ns / 1e9, client["heard_s"] or silent_ns / 1e9)
            if connection is not None:
                address, connected_ns, idle_ns = connection
                client["node"], client["address"] = one.node, address
                client["connected_s"], client["idle_s"] = connected_ns / 1e9, idle_ns / 1e9
    for it in held:
        if it.is_client:
            client = clients.setdefault(it.holder, _unknown(it.holder))
            client["note"] = it.note
            client["holds"].append(f"{it.kind} {it.name}")
    return sorted(clients.values(), key=lambda client: (client["node"] is None, client["node"] or 0, client["id"]))


def _unknown(number: int) -> ListedClient:
    return {
        "id": number,
        "note": "",
        "holds": [],
        "node": None,
        "address": None,
        "connected_s": None,
        "idle_s": None,
        "heard_s": None,
    }


def _table_of_clients(found: Sequence[ListedClient]) -> Iterator[tuple[object, ...]]:
    yield ("client", "node", "comes from", "connected for", "idle for", "holds", "note")
    for it in found:
        where = ("-" if it["node"] is None else str(it["node"]), it["address"] or "-")
        yield (it["id"], *where, _ago(it["connected_s"]), _ago(it["idle_s"]), ", ".join(it["holds"]), it["note"])


def _ago(seconds: float | None) -> str:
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
    _command(
        "lock",
        "lock",
        "run a command while no other machine does",
        """\
Runs a command under a lock of the cluster: `aioraft lock backup --node node-1:7400 --timeout 0 -- backup.sh`. The
same lock as that of `Node.lock` and `Client.lock`.
""",
    ),
    _command(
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
