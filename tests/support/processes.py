"""Runs three replicas as real processes (`counting_node.py`), and lets a test control and check them."""

from __future__ import annotations

import asyncio
import collections
import contextlib
import json
import os
import pathlib
import random
import re
import signal
import socket
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from typing import Any, TypeVar

import aioraft
from aioraft.testing._cluster import reserved_port
from tests.support import PROGRAMS
from tests.support.programs.counting_node import ACKNOWLEDGED, NOT_COMMITTED, UNKNOWN, WITHOUT_RESULT
from tests.support.thorough import NIGHTLY

T = TypeVar("T")
P = TypeVar("P", bound="Processes")

DEADLINE_S = 60.0
"""The limit for any wait, in seconds. Even on a busy machine, only a hang takes this long."""
SEED_VARIABLE = "AIORAFT_TEST_SEED"
QUICK_ELECTIONS = {"election_timeout": 0.3, "heartbeat_interval": 0.03}
PATIENT = {"propose_timeout": 20.0, "read_timeout": DEADLINE_S / 2}
# Python's tracebacks and Rust's panics; a node's process must leave neither in its log.
FAULT = re.compile(r"Traceback|panicked|Fatal Python error|never retrieved|Exception ignored")

CROWDED = re.compile(
    r"an fsync of the log |connection to node \d+ lost: it is silent|stepped down to follower since quorum is not active"
)
"""Matches the warnings that nodes log when other tests keep the disk and the processors busy."""


def make_random() -> random.Random:
    """Return a random generator, and print its seed, which is new only in `make nightly`. `AIORAFT_TEST_SEED` sets it."""
    seed = os.environ.get(SEED_VARIABLE) or str(random.SystemRandom().randrange(10**9) if NIGHTLY else 1)
    sys.stdout.write(f"{SEED_VARIABLE}={seed}\n")
    return random.Random(seed)


@contextlib.contextmanager
def reserved_addresses(count: int) -> Iterator[dict[int, str]]:
    """Yield addresses by node id. The system chooses the ports, which stay reserved even while no node listens.

    Each port is held by a socket that is bound but never listens. With SO_REUSEADDR, a node can still listen there. The
    system does not assign the port to a socket that asks for any free port.
    """
    with contextlib.ExitStack() as stack:
        members: dict[int, str] = {}
        for number in range(1, count + 1):
            reserved = stack.enter_context(reserved_port())
            members[number] = f"127.0.0.1:{reserved.getsockname()[1]}"
        yield members


@contextlib.contextmanager
def reserved_ports(count: int) -> Iterator[int]:
    """Reserve `count` consecutive ports, for programs that derive their ports from a base. Yield the first.

    The ports lie below the system's ephemeral range. Each socket binds without SO_REUSEADDR, so a concurrent
    reservation of the same port fails. It sets the option afterwards, so that a program can still listen there.
    """
    with contextlib.ExitStack() as stack:
        while True:
            first = random.SystemRandom().randrange(10_000, 30_000)
            with contextlib.ExitStack() as attempt, contextlib.suppress(OSError):
                for port in range(first, first + count):
                    reserved = attempt.enter_context(socket.socket())
                    reserved.bind(("127.0.0.1", port))
                    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                stack.push(attempt.pop_all())
                break
        yield first


class Process:
    """One replica's process. Each start is a new incarnation, whose name prefixes the names of its commands."""

    def __init__(
        self,
        cluster: Processes,
        number: int,
        members: dict[int, str],
        folder: pathlib.Path,
        settings: dict[str, Any],
        program: pathlib.Path | None = None,
    ) -> None:
        """`program` defaults to `cluster.program`."""
        self.number = number
        self.incarnation = ""
        self.starts = 0
        self.leaderships: list[aioraft.Leadership] = []
        self.is_blocking = False
        self.stages: list[str] = []
        self.stopped: str | None = None
        self.log = folder / f"node-{number}.log"
        self._cluster = cluster
        self._program = program or cluster.program
        self._settings: dict[str, Any] = {
            **settings,
            "number": number,
            "members": members,
            "data_dir": str(folder / f"node-{number}"),
        }
        self._process: asyncio.subprocess.Process | None = None
        self._listening: asyncio.Task[None] | None = None
        self._answers: dict[int, asyncio.Future[Any]] = {}
        self._asked = 0
        self._may_end = False

    @property
    def data_dir(self) -> pathlib.Path:
        return pathlib.Path(self._settings["data_dir"])

    @property
    def address(self) -> tuple[str, int]:
        host, port = self._settings["members"][self.number].rsplit(":", 1)
        return host, int(port)

    @property
    def is_running(self) -> bool:
        return self._process is not None

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    @property
    def resident_bytes(self) -> int:
        """The process's resident memory."""
        return int(pathlib.Path(f"/proc/{self.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    async def start(self) -> None:
        assert self._process is None
        self.starts += 1
        self.incarnation = f"{self.number}.{self.starts}"
        self.leaderships = []
        self.stages = []
        self.stopped = None
        self._may_end = False
        self._settings |= {"incarnation": self.incarnation, "seed": f"{self._cluster.seed} {self.incarnation}"}
        with self.log.open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                sys.executable,
                str(self._program),
                json.dumps(self._settings),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                limit=2**26,
            )
        assert self._process.stdout is not None
        self._listening = asyncio.create_task(self._listen(self._process.stdout))

    async def ask(self, do: str, **arguments: Any) -> Any:
        """Send a request to the process, and return its answer."""
        return await self._in_time(self.asking(do, **arguments), f"was asked: {do}")

    def asking(self, do: str, **arguments: Any) -> asyncio.Future[Any]:
        """Send a request to the process, and return a future of its answer."""
        assert self._process is not None
        assert self._process.stdin is not None
        assert self._listening is not None
        assert not self._listening.done(), f"node {self.number} has ended; {self._tail()}"
        self._asked += 1
        self._process.stdin.write(json.dumps({"ask": self._asked, "do": do, **arguments}).encode() + b"\n")
        answer = self._answers[self._asked] = asyncio.get_running_loop().create_future()
        return answer

    def send_kill(self) -> None:
        self._may_end = True
        self.send_signal(signal.SIGTERM if sys.platform == "win32" else signal.SIGKILL)  # there SIGTERM kills

    def send_signal(self, number: signal.Signals) -> None:
        assert self._process is not None
        with contextlib.suppress(ProcessLookupError):  # the process may have ended already
            self._process.send_signal(number)

    async def kill(self) -> None:
        """Send SIGKILL, and read the process's remaining output."""
        self.send_kill()
        await self.killed()

    async def killed(self) -> None:
        """Wait until the process has ended after `send_kill`."""
        status = await self.ended()
        expected = 1 if sys.platform == "win32" else -signal.SIGKILL
        assert status == expected, f"it ended by itself, with {status}; {self._tail()}"

    async def close(self) -> int:
        """Make the process close its node and exit. Return how many commands this incarnation has proposed."""
        self._may_end = True
        proposed: int = await self.ask("close")
        await self.end()
        return proposed

    async def end(self) -> None:
        """Close the process's standard input, and check that it exits with status 0."""
        assert self._process is not None
        assert self._process.stdin is not None
        self._may_end = True
        self._process.stdin.close()
        status = await self.ended()
        assert status == 0, f"it ended with {status}; {self._tail()}"

    async def ended(self) -> int:
        """Wait until the process has ended and its output is read. Return its exit status."""
        assert self._process is not None
        assert self._listening is not None
        await self._in_time(self._listening, "was to end")
        status = await self._in_time(self._process.wait(), "was to end")
        self._process = self._listening = None
        return status

    def check(self) -> None:
        """Raise if the process has ended unexpectedly."""
        if self._listening is not None and self._listening.done() and not self._may_end:
            self._listening.result()
            status = None if self._process is None else self._process.returncode
            raise AssertionError(f"node {self.number} ended by itself, with {status}; {self._tail()}")

    def said(self, text: str) -> bool:
        """Whether the process's log contains `text`."""
        return text in self.log.read_text(errors="replace")

    def faults(self) -> list[str]:
        return [line for line in self.log.read_text(errors="replace").splitlines() if FAULT.search(line)]

    async def _in_time(self, awaitable: Awaitable[T], what: str) -> T:
        return await _in_time(awaitable, f"node {self.number} {what}", self._cluster.deadline_s)

    def _tail(self) -> str:
        return f"the end of {self.log}:\n{self.log.read_text(errors='replace')[-3000:]}"

    async def _listen(self, lines: asyncio.StreamReader) -> None:
        try:
            async for line in lines:
                if not line.endswith(b"\n"):
                    break  # the process was killed in the middle of a line
                message = json.loads(line)
                match message.get("event"):
                    case "fates":
                        self._cluster.note(self.number, message["fates"])
                    case "leadership":
                        self.leaderships.append(aioraft.Leadership(message["term"], message["leader"]))
                    case "stopped":
                        self.stopped = message["message"]
                    case "blocking":
                        self.is_blocking = True
                    case "stage":
                        self.stages.append(message["stage"])
                    case _:
                        answer = self._answers.pop(message["ask"])
                        if answer.done():
                            pass
                        elif "error" in message:
                            answer.set_exception(AssertionError(f"node {self.number}: {message['error']}"))
                        else:
                            answer.set_result(message["answer"])
                self._cluster.news.set()
        finally:
            self._cluster.news.set()
            for answer in self._answers.values():
                if not answer.done():
                    answer.set_exception(AssertionError(f"node {self.number} ended; {self._tail()}"))
                    answer.exception()  # mark it as retrieved: the test may not await this answer
            self._answers.clear()


class Processes:
    """Three replicas as processes, and the outcome of every command that they proposed."""

    program = PROGRAMS / "counting_node.py"
    deadline_s = DEADLINE_S
    succeeded: tuple[str, ...] = (ACKNOWLEDGED,)
    """The outcomes that are allowed for the commands of a process that is still running."""

    def __init__(self, folder: pathlib.Path, members: dict[int, str], seed: int, settings: dict[str, Any]) -> None:
        self.seed = seed
        self.fates: dict[str, str] = {}  # outcomes by command name; those of a killed process may be missing
        self.progress: collections.Counter[int] = collections.Counter()  # the number of outcomes of each node
        self.news = asyncio.Event()
        self.all = [Process(self, number, members, folder, settings) for number in members]

    @property
    def running(self) -> list[Process]:
        return [process for process in self.all if process.is_running]

    def note(self, number: int, fates: dict[str, str]) -> None:
        """Record the outcomes that node `number` has reported."""
        self.fates |= fates
        self.progress[number] += len(fates)

    async def start(self) -> None:
        """Start the processes that are not running, and wait until they have caught up."""
        down = [process for process in self.all if not process.is_running]
        for process in down:
            await process.start()
        await self.ask(down, "ready")

    async def ask(self, processes: Iterable[Process], do: str, **arguments: Any) -> list[Any]:
        """Send the same request to several processes concurrently, and return their answers."""
        return await asyncio.gather(*(process.ask(do, **arguments) for process in processes))

    async def until(self, condition: Callable[[], bool], what: str) -> None:
        """Wait until `condition` holds. It is checked after each line of output from a process."""

        async def wait() -> None:
            while not condition():
                for process in self.running:
                    process.check()
                self.news.clear()
                await self.news.wait()

        await _in_time(wait(), what, self.deadline_s)

    async def more(self, processes: Iterable[Process], count: int) -> None:
        """Wait until each of `processes` has had answers to `count` more commands."""
        goals = {process.number: self.progress[process.number] + count for process in processes}
        await self.until(
            lambda: all(self.progress[number] >= goal for number, goal in goals.items()), f"{count} more answers each"
        )

    async def leader(self, *, after_term: int = 0) -> Process:
        """Wait until all running nodes agree that one of them leads, in a term after `after_term`. Return it."""
        await self.until(lambda: self._leader(after_term) is not None, f"a leader after term {after_term}")
        leader = self._leader(after_term)
        assert leader is not None
        return leader

    def _leader(self, after_term: int) -> Process | None:
        nodes = [process for process in self.running if process.stopped is None]
        newest = {process.leaderships[-1] if process.leaderships else None for process in nodes}
        if len(newest) != 1:
            return None
        (leadership,) = newest
        if leadership is None or leadership.leader is None or leadership.term <= after_term:
            return None
        leader = self.all[leadership.leader - 1]
        return leader if leader in nodes else None

    async def stop_load(self) -> None:
        """Stop the load on all running processes, and check that all their commands succeeded."""
        running = self.running
        for process, proposed in zip(running, await self.ask(running, "stop"), strict=True):
            names = [f"{process.incarnation}.{number}" for number in range(proposed)]
            fates = {name: self.fates.get(name, "not said") for name in names}
            failed = {name: fate for name, fate in fates.items() if fate not in self.succeeded}
            assert not failed, f"node {process.number} lived and yet not all of its commands succeeded: {failed}"

    async def assert_counted_once(self) -> None:
        """Check that the replicas are equal, and that each command was applied at most once, as its outcome implies.

        All processes must be running.
        """
        reports = await self.ask(self.all, "report")
        digests = [report["digest"] for report in reports]
        assert len(set(digests)) == 1, f"the replicas differ: {digests}"
        counts: dict[str, int] = reports[0]["counts"]
        assert all(report["counts"] == counts for report in reports), "the replicas differ"
        doubled = {name: count for name, count in counts.items() if count != 1}
        assert not doubled, f"applied more than once: {doubled}"
        for name, fate in self.fates.items():
            if fate in (ACKNOWLEDGED, WITHOUT_RESULT):
                assert name in counts, f"{name} was acknowledged, and is lost"
            elif fate == NOT_COMMITTED:
                assert name not in counts, f"{name} was said to be committed never, and is applied"
            else:
                assert fate == UNKNOWN, f"what became of {name}: {fate}"
        # An applied command may lack a reported outcome only if the process that proposed it has ended.
        living = tuple(f"{process.incarnation}." for process in self.all)
        unanswered = [name for name in counts if name not in self.fates and name.startswith(living)]
        assert not unanswered, f"applied, but the process that awaits them received no outcome: {unanswered}"


@contextlib.asynccontextmanager
async def three_of_kind(kind: type[P], folder: pathlib.Path, seed: int, **settings: Any) -> AsyncIterator[P]:
    """Run three replicas during the body. Those that still run at its end must exit cleanly.

    The setting `members` replaces their addresses.
    """
    with reserved_addresses(3) as reserved:
        processes = kind(folder, settings.pop("members", reserved), seed, QUICK_ELECTIONS | PATIENT | settings)
        try:
            await processes.start()
            yield processes
            await asyncio.gather(*(process.end() for process in processes.running))
            faults = [fault for process in processes.all for fault in process.faults()]
            assert not faults, f"the processes' logs in {folder} hold {faults}"
        finally:
            running = processes.running
            for process in running:
                process.send_kill()
            await asyncio.gather(*(process.ended() for process in running))


def three_processes(
    folder: pathlib.Path, seed: int, **settings: Any
) -> contextlib.AbstractAsyncContextManager[Processes]:
    """Call `three_of_kind` with `Processes`."""
    return three_of_kind(Processes, folder, seed, **settings)


async def _in_time(awaitable: Awaitable[T], what: str, deadline_s: float) -> T:
    try:
        async with asyncio.timeout(deadline_s):
            return await awaitable
    except TimeoutError:
        raise AssertionError(f"not within {deadline_s:g} s: {what}") from None
