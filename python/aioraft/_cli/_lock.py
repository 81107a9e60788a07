"""`aioraft lock` and `elect`: run a command under a lock of the cluster, or while this machine is elected."""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import functools
import os
import signal
import sys
from collections.abc import Generator, Mapping
from typing import NoReturn, Protocol

from aioraft._config import Config
from aioraft._errors import LockLostError, LockTimeoutError, RaftError
from aioraft.coordination._holders import DEFAULT_TTL, check_name, check_note, check_ttl, default_note
from aioraft.coordination._lock import Lock

from ._command import (
    CommandError,
    ExitStatus,
    Subcommand,
    add_cluster_arguments,
    checked,
    client_addresses,
    connected,
    need,
    seconds,
    tls_of,
)

__all__ = ["COMMANDS"]


_NOTE_MAX = 200
"""Characters of the default note: the path of a program may be long."""

_TO_END = 0.08
"""How long a command may take to end when its lock is lost, as a share of the time to live. After that, another machine
may have the lock."""


def _add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("name", metavar="NAME", type=_name, help="the name of the lock, or of the election")
    parser.add_argument("argv", metavar="COMMAND", nargs="+", help="what to run, behind --, with its arguments")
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


def _run(kind: str, arguments: argparse.Namespace) -> int:
    need("msgspec")
    config = Config(tls=tls_of(arguments))
    under = Under(arguments.argv)  # it forks, so there must be no other threads yet
    try:
        return asyncio.run(_hold(kind, arguments, config, under))
    finally:
        under.close()


async def _hold(kind: str, arguments: argparse.Namespace, config: Config, under: Under) -> int:
    with _signals(under) as stopped:
        working = asyncio.create_task(_work(kind, arguments, config, under))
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
def _signals(under: Under) -> Generator[asyncio.Future[int]]:
    """Pass signals on to the command. If one arrives before the command has begun, the future is resolved with its
    number.
    """
    loop = asyncio.get_running_loop()
    stopped: asyncio.Future[int] = loop.create_future()

    def take(number: signal.Signals) -> None:
        if under.has_begun:
            under.send(number, from_terminal=number == signal.SIGINT)
        elif not stopped.done():
            stopped.set_result(number)

    numbers = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # as it is under nohup
        numbers.append(signal.SIGHUP)
    for number in numbers:
        loop.add_signal_handler(number, take, number)
    try:
        yield stopped
    finally:
        for number in numbers:
            loop.remove_signal_handler(number)
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # asyncio has restored Python's own handler


async def _work(kind: str, arguments: argparse.Namespace, config: Config, under: Under) -> int:
    async with connected(arguments, config) as client:
        # For an election this is enough, too: it is a lock of another kind, whose holder everyone can watch.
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
            under.begin({"AIORAFT_LOCK": arguments.name, "AIORAFT_TOKEN": str(grant.token)})
            try:
                return await under.wait()
            except asyncio.CancelledError:
                await under.end(arguments.ttl * _TO_END)
                raise


_ENDING = """
The exit status is that of the command, or 128 and the number of the signal that has ended it. If the lock is lost, the
command gets SIGTERM, then SIGKILL. Signals to `aioraft lock` are passed on to it. AIORAFT_TOKEN in its environment is
the fencing token, which grows from one holder to the next: let the system that it writes to refuse smaller ones.
"""


def _command(name: str, kind: str, summary: str, description: str) -> Subcommand:
    return Subcommand(
        name=name,
        summary=summary,
        description=description + _ENDING,
        add_arguments=_add_arguments,
        run=functools.partial(_run, kind),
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
)


_NOT_EXECUTABLE, _NOT_FOUND = 126, 127  # as shells have them


class Under:
    """A child process that becomes `command` at `begin`, and ends by itself if this process ends before.

    Create it while this process has one thread only. Without a terminal the command gets a process group, so that
    everything that a script has started ends with it.
    """

    def __init__(self, command: list[str]) -> None:
        self._has_group = not sys.stdin.isatty()
        reading, self._writing = os.pipe()
        self._pid = os.fork()
        if self._pid == 0:
            os.close(self._writing)
            _become(command, reading, has_group=self._has_group)
        os.close(reading)
        if self._has_group:  # both processes do it, since either may be first
            with contextlib.suppress(PermissionError):
                os.setpgid(self._pid, self._pid)
        self._guard = OrphanGuard(self._pid, not_kept=self._writing) if needs_guard else None
        self._ended = watch(self._pid)
        self.has_begun = False
        """Whether `begin` was called."""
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

    async def end(self, seconds: float) -> None:
        """Ask the command to end, and kill it after `seconds`."""
        self.send(signal.SIGTERM)
        try:
            async with asyncio.timeout(seconds):
                await self.wait()
        except TimeoutError:
            pass
        finally:
            self.send(signal.SIGKILL)  # processes that it has started may still run

    def send(self, number: signal.Signals, *, from_terminal: bool = False) -> None:
        """Send a signal to the command. One from the terminal has reached it already if it is in the same process
        group.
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
        if self._guard is not None:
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
        end_with_parent()  # also if the parent is killed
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

needs_guard = sys.platform != "linux"
"""Whether a `OrphanGuard` is needed, because `end_with_parent` does nothing here."""

_PR_SET_PDEATHSIG = 1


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
    """Have this process get SIGTERM when its parent ends, however that ends."""
    if not needs_guard:
        import ctypes  # no other command needs it

        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGTERM)


class OrphanGuard:
    """A process that sends SIGTERM to the process `guarded` if this one ends without having called `close`.

    Create it while this process has one thread only.
    """

    def __init__(self, guarded: int, *, not_kept: int) -> None:
        """`not_kept` is the writing end of a pipe whose reader waits for EOF, so the guard closes its copy."""
        reading, self._writing = os.pipe()
        self._pid = os.fork()
        if self._pid == 0:
            _stand_guard(guarded, reading, (self._writing, not_kept))
        os.close(reading)

    def close(self) -> None:
        """Kill the guard before its pipe is closed, so that it sends nothing."""
        os.kill(self._pid, signal.SIGKILL)
        os.waitpid(self._pid, 0)
        os.close(self._writing)


def _stand_guard(guarded: int, reading: int, not_kept: tuple[int, ...]) -> None:
    try:
        os.setpgid(0, 0)  # Ctrl-C in the terminal must not end the guard
        for descriptor in not_kept:
            os.close(descriptor)
        nothing = os.open(os.devnull, os.O_RDWR)
        for descriptor in range(3):  # the guard must not keep open a pipe that reads the command's output
            os.dup2(nothing, descriptor)
        os.read(reading, 1)  # nothing is ever written: this returns when the pipe is closed
        os.kill(guarded, signal.SIGTERM)
    finally:
        os._exit(0)
