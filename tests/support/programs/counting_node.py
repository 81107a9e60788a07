"""One replica in its own process. It proposes uniquely named commands, and counts how often each was applied.

`processes.py` starts it and exchanges JSON lines with it. Standard input has requests: `{"ask": 7, "do": ...}`.
Standard output has replies, `{"ask": 7, "answer": ...}` or `{"ask": 7, "error": ...}`, and events, `{"event": ...}`.
The program ends when its input is closed.
"""

from __future__ import annotations

import asyncio
import collections
import ctypes
import dataclasses
import hashlib
import json
import logging
import os
import random
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

import aioraft

ACKNOWLEDGED = "acknowledged"
NOT_COMMITTED = aioraft.Outcome.NOT_COMMITTED.value
UNKNOWN = aioraft.Outcome.UNKNOWN.value
WITHOUT_RESULT = aioraft.Outcome.APPLIED_WITHOUT_RESULT.value
PADDING_BYTES = (0, 10, 100, 1000, 8000)


M = TypeVar("M", bound=aioraft.StateMachine[int])


class Counts(aioraft.StateMachine[int]):
    """Counts how often each command was applied; the result is that count, so 1 unless something is wrong."""

    def __init__(self) -> None:
        self.counts: collections.Counter[str] = collections.Counter()
        self.last_index = 0
        self.seconds_per_entry = 0.0
        self._sequence = Sequence()

    def apply(self, entry: aioraft.Entry) -> int:
        if self.seconds_per_entry:
            time.sleep(self.seconds_per_entry)
        name: str = json.loads(entry.data)["name"]
        self.counts[name] += 1
        self.last_index = entry.index
        self._sequence.add(entry)
        return self.counts[name]

    def digest(self) -> str:
        """Return a digest of the state, and of the sequence of entries that led to it."""
        state = json.dumps(sorted(self.counts.items())).encode()
        return f"{hashlib.blake2b(state, digest_size=8).hexdigest()} {self._sequence.digest()}"

    def sequence(self) -> str:
        return self._sequence.digest()


class Sequence:
    """A hash chain over entries in their order. It covers each field of an entry that all replicas must agree on."""

    def __init__(self, length: int = 0, chain: bytes = b"") -> None:
        """Continue a sequence of `length` entries, whose digest is `chain`."""
        self.length = length
        self.chain = chain

    def add(self, entry: aioraft.Entry) -> None:
        self.length += 1
        before = b"%s %d %d %d %d " % (self.chain, entry.index, entry.term, entry.timestamp_ns, len(entry.data))
        self.chain = hashlib.blake2b(before + entry.data, digest_size=8).digest()

    def digest(self) -> str:
        return f"{self.length} {self.chain.hex()}"


class Program:
    """Executes the parent's requests on a node or a client."""

    padding_bytes: tuple[int, ...] = PADDING_BYTES

    def __init__(self, node: aioraft.Calls[int], incarnation: str, seed: str) -> None:
        self._node = node
        self._incarnation = incarnation
        self._random = random.Random(seed)
        self._issued = 0
        self._unsent_outcomes: dict[str, str] = {}  # outcomes from this turn of the loop, not yet sent to the parent
        self._load: list[asyncio.Task[None]] = []
        self._loading = False
        self._tasks: set[asyncio.Task[None]] = set()
        self._skills: dict[str, Callable[..., Coroutine[Any, Any, Any]]] = {
            "ready": self._ready,
            "load": self._start_load,
            "stop": self._stop_load,
            "propose": self._propose_some,
            "status": self._status_now,
            "commits": self._commits,
            "block": self._block,
            "close": self._close,
        }

    async def serve(self, questions: asyncio.StreamReader) -> None:
        """Work until standard input ends."""
        self._spawn(self._watch_leadership())
        async for question in questions:
            self._spawn(self._answer(**json.loads(question)))
        self._loading = False
        for task in self._tasks | set(self._load):
            task.cancel()

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            raise error  # the loop logs it, and the parent checks the log for tracebacks

    async def _answer(self, ask: int, do: str, **arguments: Any) -> None:
        try:
            answer = {"answer": await self._skills[do](**arguments)}
        except aioraft.RaftError as error:
            answer = {"error": repr(error)}
        except Exception as error:
            say({"ask": ask, "error": repr(error)})  # otherwise the parent would wait until its deadline
            raise
        self._send_outcomes()
        say({"ask": ask, **answer})

    async def _watch_leadership(self) -> None:
        try:
            async for newest in self._node.leadership():
                say({"event": "leadership", "term": newest.term, "leader": newest.leader})
        except aioraft.FatalError as error:
            say({"event": "stopped", "message": str(error)})

    async def _ready(self) -> None:
        await self._node.ready()

    # Proposing

    def _next_command(self) -> tuple[str, bytes]:
        name = f"{self._incarnation}.{self._issued}"
        self._issued += 1
        padding = "x" * self._random.choice(self.padding_bytes)
        return name, json.dumps({"name": name, "padding": padding}).encode()

    async def _propose(self) -> bool:
        """Propose the next command and record its outcome. Return False if the node has closed or stopped."""
        name, command = self._next_command()
        try:
            count = await self._node.propose(command)
        except aioraft.RaftError as error:
            self._note(name, UNKNOWN if error.outcome is None else error.outcome.value)
            return not isinstance(error, (aioraft.NodeClosedError, aioraft.FatalError))
        self._note(name, ACKNOWLEDGED if count == 1 else f"applied {count} times")
        return True

    def _note(self, name: str, outcome: str) -> None:
        if not self._unsent_outcomes:
            asyncio.get_running_loop().call_soon(self._send_outcomes)
        self._unsent_outcomes[name] = outcome

    def _send_outcomes(self) -> None:
        if self._unsent_outcomes:
            outcomes, self._unsent_outcomes = self._unsent_outcomes, {}
            say({"event": "fates", "fates": outcomes})

    async def _start_load(self, in_flight: int) -> None:
        self._loading = True
        self._load = [asyncio.create_task(self._work()) for _ in range(in_flight)]

    async def _work(self) -> None:
        while self._loading and await self._propose():
            pass

    async def _stop_load(self) -> int:
        """Stop the load and wait for pending proposals. Return how many commands this process has proposed."""
        self._loading = False
        await asyncio.gather(*self._load)
        return self._issued

    async def _propose_some(self, count: int) -> list[int]:
        """Propose `count` commands, and return their results."""
        commands = [self._next_command() for _ in range(count)]
        results = await self._node.propose_many([command for _, command in commands])
        for (name, _), result in zip(commands, results, strict=True):
            self._note(name, ACKNOWLEDGED if result == 1 else f"applied {result} times")
        return results

    # Reading the status and the log

    async def _status_now(self) -> dict[str, Any]:
        return self._status()

    def _status(self) -> dict[str, Any]:
        return dataclasses.asdict(self._node.status())

    async def _commits(self, through: int) -> list[str]:
        """Read the log from its beginning twice, entry by entry and in batches; return the digest of each reading."""
        single, batched = Sequence(), Sequence()
        async for entry in self._node.commits(after=0):
            single.add(entry)
            if entry.index >= through:
                break
        async for batch in self._node.commits(after=0).batches():
            for entry in batch:
                batched.add(entry)
            if batch[-1].index >= through:
                break
        return [single.digest(), batched.digest()]

    # Misbehaving, and ending

    async def _block(self, seconds: float) -> list[dict[str, Any]]:
        """Block the event loop. Return the status before and after, both read within the blocking callback."""
        held: asyncio.Future[list[dict[str, Any]]] = asyncio.get_running_loop().create_future()

        def hold() -> None:
            before = self._status()
            say({"event": "blocking"})
            # PyDLL keeps the GIL, as a busy extension module would: nothing in Python runs meanwhile.
            ctypes.PyDLL(None).usleep(ctypes.c_uint(round(seconds * 1e6)))
            held.set_result([before, self._status()])

        asyncio.get_running_loop().call_soon(hold)
        return await held

    async def _close(self) -> int:
        """Close the node while the load is running. Return how many commands this process has proposed."""
        await self._node.aclose()
        return await self._stop_load()


class Replica(Program):
    """A `Program` on a node, with requests that concern its state machine."""

    _node: aioraft.Node[int]

    def __init__(self, node: aioraft.Node[int], machine: Counts, incarnation: str, seed: str) -> None:
        super().__init__(node, incarnation, seed)
        self._machine = machine
        self._skills |= {"report": self._report, "slow": self._slow}

    async def _report(self) -> dict[str, Any]:
        await self._node.read_barrier(timeout=None)  # after a restart, it first applies the whole log
        return {
            "digest": self._machine.digest(),
            "sequence": self._machine.sequence(),
            "counts": self._machine.counts,
            "last_index": self._machine.last_index,
            "status": self._status(),
        }

    async def _slow(self, seconds_per_entry: float) -> None:
        """Make `apply` sleep this long for each entry from now on."""
        self._machine.seconds_per_entry = seconds_per_entry


def say(message: dict[str, Any]) -> None:
    """Write one line to the parent."""
    sys.stdout.write(json.dumps(message) + "\n")
    sys.stdout.flush()


async def read_questions() -> asyncio.StreamReader:
    """Open standard input."""
    questions = asyncio.StreamReader(limit=2**20)
    loop = asyncio.get_running_loop()
    if sys.platform == "win32":  # its loops cannot watch standard input

        def read() -> None:
            while data := os.read(0, 1 << 16):
                loop.call_soon_threadsafe(questions.feed_data, data)
            loop.call_soon_threadsafe(questions.feed_eof)

        threading.Thread(target=read, daemon=True).start()
    else:
        await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(questions), sys.stdin)
    return questions


async def main(
    kind: Callable[[aioraft.Node[int], M, str, str], Program],
    machine: M,
    *,
    number: int,
    members: dict[int, str],
    data_dir: str,
    incarnation: str,
    seed: str,
    listen: dict[str, str] | None = None,
    **settings: Any,
) -> None:
    """Run one replica. `listen` has each node's listening address, if that differs from its address in `members`."""
    questions = await read_questions()
    async with aioraft.Node(
        id=number,
        members=members,
        data_dir=data_dir,
        state_machine=machine,
        listen=None if listen is None else listen[str(number)],
        config=configured(**settings),
    ) as node:
        await kind(node, machine, incarnation, seed).serve(questions)


def configured(*, tls: dict[str, str] | None = None, **settings: Any) -> aioraft.Config:
    """Build a `Config` from the settings on the command line."""
    return aioraft.Config(tls=None if tls is None else aioraft.TLS(**tls), **settings)


def given() -> dict[str, Any]:
    """Return the settings from the command line, and direct logging to standard error."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s %(message)s")
    settings: dict[str, Any] = json.loads(sys.argv[1])
    return settings | {"members": {int(key): address for key, address in settings["members"].items()}}


def run(kind: Callable[[aioraft.Node[int], M, str, str], Program], machine: M) -> None:
    """Run one replica of this kind, with the settings from the command line."""
    asyncio.run(main(kind, machine, **given()))


if __name__ == "__main__":
    run(Replica, Counts())
