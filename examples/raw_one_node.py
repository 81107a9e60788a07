"""One node of raft-rs in a coroutine, with the loop that raft-rs needs.

python examples/raw_one_node.py
"""

from __future__ import annotations

import asyncio
import itertools

from aioraft import raw

TICK = 0.01
"""Seconds between ticks. By default, a node without a leader starts an election after 20 to 40 ticks."""


class Log:
    """A node, with a future for each pending proposal."""

    def __init__(self) -> None:
        self.storage = raw.MemStorage(raw.ConfState(voters=[1]))
        self.node = raw.RawNode(raw.Config(id=1), self.storage)
        self.waiting: dict[bytes, asyncio.Future[int]] = {}
        self.numbers = itertools.count()
        self.has_leader = asyncio.Event()

    async def run(self) -> None:
        while True:
            self.node.tick()
            self.work()
            await asyncio.sleep(TICK)

    def work(self) -> None:
        while self.node.has_ready():
            ready = self.node.ready()
            # With other nodes, send `messages` here, and `persisted_messages` once entries and hard state are stored.
            self.storage.append(ready.entries)
            if ready.hard_state is not None:
                self.storage.set_hard_state(ready.hard_state)
            if ready.soft_state is not None and ready.soft_state.leader_id:
                self.has_leader.set()
            self.apply(ready.committed_entries)
            light = self.node.advance(ready)
            if light.commit_index is not None:
                self.storage.set_commit(light.commit_index)
            self.apply(light.committed_entries)
            self.node.advance_apply()

    def apply(self, entries: tuple[raw.Entry, ...]) -> None:
        for entry in entries:
            future = self.waiting.pop(entry.context, None)
            if future is not None and not future.done():  # the caller may have given up
                future.set_result(entry.index)

    async def append(self, data: bytes) -> int:
        """Append a command. Return its index in the log once it is committed."""
        context = b"%d" % next(self.numbers)
        self.node.propose(data, context=context)
        future: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self.waiting[context] = future
        self.work()
        return await future


async def main() -> None:
    log = Log()
    running = asyncio.create_task(log.run())
    await log.has_leader.wait()
    for command in (b"one", b"two", b"three"):
        print(f"{command.decode()} is entry {await log.append(command)}")
    running.cancel()


if __name__ == "__main__":
    asyncio.run(main())
