"""The child process of `aioraft lock` and `elect`: how it is started, gets signals, and ends with its parent.

Python's builds differ in their optional functions, such as `os.pidfd_open`, so this module needs none.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Generator, Mapping
from typing import Final, NoReturn

from .._output import NOT_EXECUTABLE, report_not_run

assert sys.platform != "win32"  # noqa: S101 - for type checkers; Windows has `_locked_command_windows`


_STOPPING_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT)
_OTHER_SIGNALS: Final = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)  # these often mean "reload"
_KEYBOARD_SIGNALS: Final = (signal.SIGINT, signal.SIGQUIT)
"""A terminal sends these to its whole foreground process group."""


@contextlib.contextmanager
def forward_signals(child: LockedCommand) -> Generator[asyncio.Future[int]]:
    """Forward signals to the command. If a signal arrives before the command has begun, the yielded future is resolved
    with the signal's number. Enter this while the process has only one thread.
    """
    loop = asyncio.get_running_loop()
    early_signal: asyncio.Future[int] = loop.create_future()

    def on_signal(number: signal.Signals, from_terminal: bool) -> None:
        if child.has_begun:
            child.is_stopping |= number in _STOPPING_SIGNALS
            child.send(number, from_terminal=from_terminal)
        elif not early_signal.done():
            early_signal.set_result(number)

    # Under nohup SIGHUP is ignored, and stays so.
    is_nohup = signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
    numbers = [it for it in (*_STOPPING_SIGNALS, *_OTHER_SIGNALS) if not (it == signal.SIGHUP and is_nohup)]
    for number in numbers:
        loop.add_signal_handler(number, on_signal, number, number in _KEYBOARD_SIGNALS)
    try:
        with contextlib.nullcontext() if child.has_group else _keyboard_signals_with_sender(on_signal):
            yield early_signal
    finally:
        for number in numbers:
            loop.remove_signal_handler(number)
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # asyncio has restored Python's own handler


@contextlib.contextmanager
def _keyboard_signals_with_sender(on_signal: Callable[[signal.Signals, bool], None]) -> Generator[None]:
    """Receive `_KEYBOARD_SIGNALS` in a thread, which can distinguish the terminal's from those of `kill`.

    Without `sigwaitinfo`, as on macOS, this does nothing, and all of them count as the terminal's.
    """
    wait = getattr(signal, "sigwaitinfo", None)
    if wait is None:
        yield
        return
    loop = asyncio.get_running_loop()
    is_over = False

    def receive() -> None:
        while True:
            info = wait(_KEYBOARD_SIGNALS)
            if is_over:
                return
            loop.call_soon_threadsafe(on_signal, signal.Signals(info.si_signo), info.si_code > 0)  # from the kernel

    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _KEYBOARD_SIGNALS)  # threads that start later inherit this
    thread = threading.Thread(target=receive, name="aioraft-signals", daemon=True)
    thread.start()
    try:
        yield
    finally:
        is_over = True
        os.kill(os.getpid(), signal.SIGINT)
        thread.join()
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


class LockedCommand:
    """Runs `command` under a lock. The child process is forked at once, and executes `command` when `begin` is
    called. The child is ended if this process ends first.

    Create this object while the process has only one thread. Without a terminal the command gets its own process group,
    so that everything that a script has started ends with it.
    """

    def __init__(self, command: list[str], grace: float) -> None:
        """`grace` is the seconds between SIGTERM and SIGKILL, when the command has to end."""
        self._grace = grace
        self.has_group = not sys.stdin.isatty()
        """Whether the command has a process group of its own."""
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # while it is ignored, the system discards exit statuses
        read_fd, self._write_fd = os.pipe()
        self._pid = os.fork()
        if self._pid == 0:
            os.close(self._write_fd)
            _wait_and_exec(command, read_fd, has_group=self.has_group)
        os.close(read_fd)
        if self.has_group:  # parent and child both create the group, since either may run first
            with contextlib.suppress(PermissionError):
                os.setpgid(self._pid, self._pid)
        self._guard = OrphanGuard(-self._pid if self.has_group else self._pid, grace, fd_to_close=self._write_fd)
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
        loop, changed = asyncio.get_running_loop(), asyncio.Event()
        loop.add_signal_handler(signal.SIGCHLD, changed.set)
        try:
            while (status := self._reap(os.WNOHANG)) is None:
                await changed.wait()
                changed.clear()
        finally:
            loop.remove_signal_handler(signal.SIGCHLD)
        return status

    async def end_remaining_processes(self, seconds: float) -> None:
        """After a signal to stop, wait up to `seconds` for the processes that the command has started, then kill them.

        A shell ends at once, while its children may still be at work, or may have missed the signal.
        """
        if not (self.is_stopping and self.has_group):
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
        return _send(-self._pid, 0)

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
        if not self.has_begun or (from_terminal and not self.has_group):
            return
        if self.has_group or self._status is None:
            _send(-self._pid if self.has_group else self._pid, number)

    def close(self) -> None:
        """End the child process if the command has not begun."""
        if not self.has_begun:
            os.close(self._write_fd)
            self._reap()
        self._guard.close()

    def _reap(self, options: int = 0) -> int | None:
        if self._status is None:
            pid, status = os.waitpid(self._pid, options)
            if pid:
                code = os.waitstatus_to_exitcode(status)
                self._status = 128 - code if code < 0 else code
        return self._status


def _wait_and_exec(command: list[str], read_fd: int, *, has_group: bool) -> NoReturn:
    """Wait in the child process for `begin`, then run the command."""
    status = NOT_EXECUTABLE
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
        status = report_not_run(command[0], error)
    finally:
        os._exit(status)


def _send(target: int, number: int) -> bool:
    """Send a signal to a process, or to a negated process group id. Return whether a process got it."""
    try:
        if target < 0:
            os.killpg(-target, number)
        else:
            os.kill(target, number)
    except (ProcessLookupError, PermissionError):  # macOS reports the latter for a group that has only zombies
        return False
    return True


# How the command ends with its parent

_PR_SET_PDEATHSIG = 1

_GUARD_POLL_S = 0.02
"""How often to poll whether the command's processes have ended. Only their parent could `wait` for them."""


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

    `target` is a process id, or a negated process group id. It gets SIGTERM, and SIGKILL after `grace` seconds.
    Create the guard while the parent has only one thread.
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
        for receiver in _without_sigterm(target):
            _send(receiver, signal.SIGTERM)
        while time.monotonic() < deadline:
            time.sleep(_GUARD_POLL_S)
            if not _send(target, 0):
                return
        _send(target, signal.SIGKILL)
    finally:
        os._exit(0)


def _without_sigterm(target: int) -> list[int]:
    """Return the processes of `target` that `end_with_parent` has not reached. Some programs quit at once if they get
    two signals.
    """
    first = abs(target)
    try:
        own, firsts = _credentials("self"), _credentials(str(first))
        # Linux forgets the signal when a process changes its user or group, or gains capabilities.
        if own[0] != firsts[0] or firsts[1] & ~own[1]:
            return [target]
        others = [int(name) for name in os.listdir("/proc") if name.isdigit() and int(name) != first]
    except (OSError, KeyError):  # the first process has ended or is hidden, or this is not Linux
        return [target]
    return [pid for pid in others if target < 0 and _group_of(pid) == first]


def _credentials(process: str) -> tuple[list[bytes], int]:
    """Return the effective and file system ids of a process's user and group, and its capabilities."""
    with open(f"/proc/{process}/status", "rb") as file:
        fields = {name: rest.split() for name, _, rest in (line.partition(b":") for line in file)}
    return fields[b"Uid"][1::2] + fields[b"Gid"][1::2], int(fields[b"CapPrm"][0], 16)


def _group_of(pid: int) -> int | None:
    try:
        return os.getpgid(pid)
    except OSError:
        return None
