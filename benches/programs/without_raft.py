"""The limit of an asyncio binding: the tasks, futures and calls of `apply` of three nodes, and nothing else.

`without_raft FOLDER`. It reads and writes the same messages as bench_node.py.

The results must be an upper bound, so this program avoids Python code wherever a binding could use native code. Its
loops over commands run in C, through `map`, and all calls of `apply` get the same entry.
"""

from __future__ import annotations

import asyncio
import collections
import dataclasses
import itertools
from collections.abc import Iterable, Iterator
from typing import cast

import aioraft
from benches.harness.load import BATCHES, Call, commands, run_load, send
from benches.programs.bench_node import TermMachine

FOLLOWERS = 2


@dataclasses.dataclass(frozen=True, slots=True)
class PlainEntry:
    """The part of an entry that `TermMachine` reads. With `aioraft.Entry`, the limit would depend on the build."""

    term: int


ENTRY = cast(aioraft.Entry, PlainEntry(term=1))


class InstantCluster:
    """Commits all proposals of one iteration of the event loop in the next iteration, as one batch."""

    def __init__(self, leader: aioraft.StateMachine[int], followers: Iterable[aioraft.StateMachine[int]]) -> None:
        self._loop = asyncio.get_running_loop()
        self._leader = leader
        self._followers = list(followers)
        self._pending: list[asyncio.Future[int]] = []
        self._follower_backlog = 0
        """The number of commands that only the leader has applied."""

    def propose(self, _value: bytes) -> asyncio.Future[int]:
        if not self._pending:
            self._loop.call_soon(self._commit_pending)
        future: asyncio.Future[int] = asyncio.Future(loop=self._loop)
        self._pending.append(future)
        return future

    def propose_many(self, values: list[bytes]) -> asyncio.Future[list[int]]:
        future: asyncio.Future[list[int]] = asyncio.Future(loop=self._loop)
        self._loop.call_soon(self._commit_many, future, len(values))
        return future

    def catch_up_followers(self) -> None:
        """Apply the committed commands on the followers.

        Real followers have their own processes, and no caller waits for their `apply`. So this runs after a load, where
        it counts as CPU time but does not lower the rate.
        """
        for follower in self._followers:
            _exhaust(_apply(follower, self._follower_backlog))
        self._follower_backlog = 0

    def _commit_pending(self) -> None:
        futures = self._pending
        self._pending = []
        self._follower_backlog += len(futures)
        _exhaust(map(asyncio.Future.set_result, futures, _apply(self._leader, len(futures))))

    def _commit_many(self, future: asyncio.Future[list[int]], count: int) -> None:
        self._follower_backlog += count
        future.set_result(list(_apply(self._leader, count)))


def _apply(machine: aioraft.StateMachine[int], count: int) -> Iterator[int]:
    """Return an iterator that calls `apply` for each of its `count` results."""
    return map(machine.apply, itertools.repeat(ENTRY, count))


def _exhaust(iterator: Iterator[object]) -> None:
    collections.deque(iterator, maxlen=0)


async def main() -> None:
    cluster = InstantCluster(TermMachine(), [TermMachine() for _ in range(FOLLOWERS)])

    def proposing_many(batch: int) -> Call:
        return lambda value: cluster.propose_many([value] * batch)

    def after_load() -> dict[str, float]:
        cluster.catch_up_followers()
        return {}

    calls: dict[str, list[Call]] = {"propose": [cluster.propose]}
    for batch in BATCHES:
        calls[f"propose_{batch}"] = [proposing_many(batch)]
    send({"ready": True})
    async for command in commands():
        await run_load(command, calls, after_load)


if __name__ == "__main__":
    asyncio.run(main())
