"""One replica of the demo: it proposes the lines that it is given, and counts the words of all replicas' lines.

`demo.py` starts three of these processes, and exchanges lines of JSON with each. It writes to their standard input:

    {"lines": [[number, text, is_retry], ...]}  propose these; `is_retry`: a killed process may have proposed it, too
    {"finish": "FILE" or null}                  apply everything committed, write the state to FILE, report its digest

A process answers `{"ready": true}` once, `{"report": ...}` several times a second, and at the end `{"finished": ...}`.
"""

from __future__ import annotations

import asyncio
import collections
import dataclasses
import hashlib
import json
import logging
import pathlib
import sys
import time
from typing import Any

import aioraft

# Enough to keep a core busy. More would only queue up, and the failover would include the time to work them off.
IN_FLIGHT = 64
REPORT_INTERVAL_S = 0.02


class Tally(aioraft.StateMachine[int]):
    """Counts words. A command is a JSON list [line number, text, is_retry]; its result is the term of its log entry.

    aioraft applies each proposal of a process exactly once, as long as the process lives. When a process is killed,
    some of its unanswered lines may be in the log. Another process proposes them again with `is_retry` set, and only
    the first copy of a retried line counts. Other lines are *not* filtered here: if aioraft applied one twice, the
    count would be wrong.
    """

    def __init__(self) -> None:
        self.lines = 0
        self.words: collections.Counter[str] = collections.Counter()
        self._seen: dict[int, bool] = {}

    def apply(self, entry: aioraft.Entry) -> int:
        number, text, is_retry = json.loads(entry.data)
        was_retried = self._seen.get(number)
        if was_retried is None or not (is_retry or was_retried):
            self.lines += 1
            self.words.update(text.split())
        self._seen[number] = bool(is_retry or was_retried)
        return entry.term


def describe(lines: int, words: collections.Counter[str]) -> str:
    """Return a state as text. Equal states have equal texts."""
    return json.dumps({"lines": lines, "words": dict(sorted(words.items()))}, indent=0)


def digest(state: str) -> str:
    """Return the hash of a text from `describe`, in 16 hexadecimal digits."""
    return hashlib.blake2b(state.encode(), digest_size=8).hexdigest()


class Replica:
    """Proposes the lines from standard input, and reports their progress on standard output."""

    def __init__(self, node: aioraft.Node[int], tally: Tally) -> None:
        self._node = node
        self._tally = tally
        self._waiting: asyncio.Queue[list[Any]] = asyncio.Queue()
        self._done: list[int] = []
        # The highest term of a result, and when the first result of that term came. `demo.py` can use that time,
        # because `time.monotonic` is the same in all processes.
        self._newest_term = (0, 0.0)

    async def serve(self, messages: asyncio.StreamReader) -> None:
        """Carry out the messages of `demo.py` until standard input ends."""
        async with asyncio.TaskGroup() as tasks:
            working = [tasks.create_task(self._propose()) for _ in range(IN_FLIGHT)]
            working.append(tasks.create_task(self._report()))
            async for message in messages:
                request = json.loads(message)
                for line in request.get("lines", ()):
                    self._waiting.put_nowait(line)
                if "finish" in request:
                    await self._finish(request["finish"])
            for task in working:
                task.cancel()

    async def _propose(self) -> None:
        while True:
            line = await self._waiting.get()
            term = await self._node.propose(json.dumps(line).encode())
            if term > self._newest_term[0]:
                self._newest_term = (term, time.monotonic())
            self._done.append(line[0])

    async def _report(self) -> None:
        await self._node.ready()
        send({"ready": True})
        while True:
            done, self._done = self._done, []
            status = dataclasses.asdict(self._node.status())
            send({"report": {"done": done, "newest_term": self._newest_term, "status": status}})
            await asyncio.sleep(REPORT_INTERVAL_S)

    async def _finish(self, path: str | None) -> None:
        await self._node.read_barrier(timeout=None)
        state = describe(self._tally.lines, self._tally.words)
        if path is not None:
            await asyncio.to_thread(pathlib.Path(path).write_text, state)
        status = dataclasses.asdict(self._node.status())
        send({"finished": {"digest": digest(state), "status": status}})


def send(message: dict[str, Any]) -> None:
    """Send a message to `demo.py`."""
    print(json.dumps(message), flush=True)


async def main(number: int, members: dict[int, str], data_dir: str) -> None:
    lines = asyncio.StreamReader(limit=2**28)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    tally = Tally()
    # No deadline: lines wait while there is no leader, and `demo.py` decides when that has taken too long.
    config = aioraft.Config(propose_timeout=None)
    async with aioraft.Node(id=number, members=members, data_dir=data_dir, state_machine=tally, config=config) as node:
        await Replica(node, tally).serve(lines)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(name)s %(message)s")
    addresses = {int(key): address for key, address in json.loads(sys.argv[2]).items()}
    asyncio.run(main(int(sys.argv[1]), addresses, sys.argv[3]))
