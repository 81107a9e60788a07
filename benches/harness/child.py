"""The processes of a measured system, and their use of CPU and memory."""

from __future__ import annotations

import asyncio
import contextlib
import json
import pathlib
import sys
import time
from collections.abc import Iterable, Iterator
from typing import Any, Self

from aioraft.testing._cluster import reserved_port

TIMEOUT_S = 60


def program(name: str) -> tuple[str, ...]:
    """Return the command that runs a module of `benches.programs`, from the repository's root."""
    return sys.executable, "-m", f"benches.programs.{name}"


@contextlib.contextmanager
def reserved_addresses(count: int) -> Iterator[dict[int, str]]:
    """Yield addresses by node ID. Their ports stay reserved while no node listens on them."""
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(reserved_port()) for _ in range(count)]
        yield {number: f"127.0.0.1:{reserved.getsockname()[1]}" for number, reserved in enumerate(sockets, 1)}


class Child:
    """A process that reads and writes lines of JSON, or that just runs."""

    def __init__(self, *command: str, log: pathlib.Path, **popen_options: Any) -> None:
        self.leader: int | None = None
        """The leader's id in the process's last `leader` message."""
        self.command = command
        self._log = log
        self._popen_options = popen_options
        self._messages: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        self._process: asyncio.subprocess.Process | None = None
        self._reader: asyncio.Task[None] | None = None

    @property
    def process(self) -> asyncio.subprocess.Process:
        assert self._process is not None, "the process was not started"
        return self._process

    async def __aenter__(self) -> Self:
        self._log.parent.mkdir(parents=True, exist_ok=True)
        with self._log.open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                *self.command,
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                **self._popen_options,
            )
        self._reader = asyncio.create_task(self._read())
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.kill()

    async def kill(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            self.process.kill()
        await self.process.wait()

    def cpu_s(self) -> float:
        """CPU time since its start."""
        return process_cpu_s(self.process.pid)

    async def _read(self) -> None:
        assert self.process.stdout is not None
        async for line in self.process.stdout:
            with contextlib.suppress(json.JSONDecodeError):  # etcd, for example, writes other lines
                message = json.loads(line)
                if "leader" in message:
                    self.leader = message["leader"]
                else:
                    self._messages.put_nowait(message)
        self._messages.put_nowait({"ended": True})

    def send(self, **message: Any) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(json.dumps(message).encode() + b"\n")

    async def expect(self, key: str, timeout_s: float = TIMEOUT_S) -> Any:
        """Wait for a message with this key, and return its value. Raises NoAnswerError."""
        try:
            async with asyncio.timeout(timeout_s):
                while key not in (message := await self._messages.get()):
                    if "ended" in message:
                        raise NoAnswerError(f"{self.command[:2]} ended; the end of its log: {self._log_tail()}")
        except TimeoutError:
            raise NoAnswerError(f"no {key!r} in {timeout_s:g} s; the end of its log: {self._log_tail()}") from None
        return message[key]

    def _log_tail(self) -> str:
        return self._log.read_text(errors="replace").strip()[-300:] or "none"


def process_cpu_s(pid: int) -> float:
    """Return a process's CPU time. /proc counts in ticks of 10 ms, which is too coarse for a light load."""
    return time.clock_gettime(~pid << 3 | 2)  # clock_getcpuclockid(3), which Python lacks


class NoAnswerError(Exception):
    """A process has not sent the expected message."""


async def agreed_leader(children: Iterable[Child]) -> int:
    """Wait until all processes report the same leader, and return it."""
    leaders: set[int | None] = set()
    try:
        async with asyncio.timeout(TIMEOUT_S):
            while True:
                leaders = {child.leader for child in children}
                if len(leaders) == 1 and (leader := leaders.pop()) is not None:
                    return leader
                await asyncio.sleep(0.01)
    except TimeoutError:
        raise NoAnswerError(f"no common leader after {TIMEOUT_S} s: {leaders}") from None


class Usage:
    """The use of CPU and memory by some processes, from now on."""

    def __init__(self, children: Iterable[Child]) -> None:
        self._children = list(children)
        self._folders = [pathlib.Path(f"/proc/{child.process.pid}") for child in self._children]
        for folder in self._folders:
            (folder / "clear_refs").write_text("5")  # resets the peak
        self._before_s = self._cpu_s()

    def cpu_s(self) -> float:
        """CPU time of all processes together."""
        return self._cpu_s() - self._before_s

    def peak_bytes(self) -> int:
        """The sum of the processes' peaks of resident memory."""
        return self._status_bytes("VmHWM:")

    def resident_bytes(self) -> int:
        """The current resident memory of all processes together."""
        return self._status_bytes("VmRSS:")

    def _status_bytes(self, name: str) -> int:
        lines = [line for folder in self._folders for line in (folder / "status").read_text().splitlines()]
        return sum(int(line.split()[1]) * 1024 for line in lines if line.startswith(name))

    def _cpu_s(self) -> float:
        return sum(child.cpu_s() for child in self._children)
