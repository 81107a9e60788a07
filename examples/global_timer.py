"""A timer for a whole cluster: `python examples/global_timer.py --seconds 20`

Three processes run the same loop, `replica()`, and each tick falls to one of them. Meanwhile they are killed at random,
one at a time, and started again. At the end every interval has had its tick, and only one. If a process is killed
during a tick, that tick runs again, with the same token.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import itertools
import json
import logging
import random
import signal
import sys
import tempfile
import time

import aioraft
from demo import reserved_addresses

INTERVAL_S = 0.1
WORK_S = 0.05
CONFIG = aioraft.Config(election_timeout=0.3, heartbeat_interval=0.03)


class Nothing(aioraft.StateMachine[None]):
    """An empty state machine, because the timer needs none. A service has its own here."""

    def apply(self, entry: aioraft.Entry) -> None: ...


async def replica(number: int, members: dict[int, str], data_dir: str) -> None:
    """Run a node and the loop of its timer. In a service, every node does the same."""
    node = aioraft.Node(id=number, members=members, data_dir=data_dir, state_machine=Nothing(), config=CONFIG)
    async with node:
        await node.ready()
        say("ready")
        async for tick in node.every(INTERVAL_S, name="beat", missed="run", ttl=1.0):
            async with tick:
                say(["begun", tick.token, tick.scheduled])
                await asyncio.sleep(WORK_S)
                say(["done", tick.token, tick.scheduled])


def say(message: object) -> None:
    """Send a message to the parent process."""
    print(json.dumps(message), flush=True)


class Process:
    """The process of one replica, and its messages."""

    def __init__(self, *arguments: object) -> None:
        self._arguments = json.dumps(arguments)
        self._process: asyncio.subprocess.Process | None = None
        self.said: list[tuple[str, int, float]] = []

    async def start(self) -> None:
        """Start it, and return when it has caught up."""
        self._process = await asyncio.create_subprocess_exec(
            sys.executable, __file__, "--replica", self._arguments, stdout=asyncio.subprocess.PIPE
        )
        assert self._process.stdout is not None
        await self._process.stdout.readline()

    async def kill(self) -> None:
        """Kill it, and read its messages."""
        if self._process is not None:
            with contextlib.suppress(ProcessLookupError):
                self._process.kill()
            output, _ = await self._process.communicate()
            lines = output.split(b"\n")[:-1]  # a killed process may leave half a line
            self.said += [(what, token, scheduled) for what, token, scheduled in map(json.loads, lines)]


async def watch(seconds: float, chance: random.Random) -> str:
    """Kill and restart replicas for so many seconds; return a summary of the ticks."""
    kills = 0
    with tempfile.TemporaryDirectory() as folder, reserved_addresses(3) as members:
        replicas = [Process(number, members, f"{folder}/{number}") for number in members]
        try:
            await asyncio.gather(*(one.start() for one in replicas))
            end = time.monotonic() + seconds
            while time.monotonic() < end:
                await asyncio.sleep(chance.uniform(0, 1))
                one = chance.choice(replicas)
                await one.kill()
                await one.start()
                kills += 1
        finally:
            await asyncio.gather(*(one.kill() for one in replicas))
    begun = [token for one in replicas for what, token, _ in one.said if what == "begun"]
    done = {token: scheduled for one in replicas for what, token, scheduled in one.said if what == "done"}
    moments = [done[token] for token in sorted(done)]
    steps = {round((later - one) / INTERVAL_S, 3) for one, later in itertools.pairwise(moments)}
    assert steps == {1.0}, f"ticks are so many intervals apart: {steps}"
    again = len(begun) - len(set(begun))
    return f"{len(done)} ticks, one for each interval; {kills} kills; repeated: {again}"


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=20)
    parser.add_argument("--seed", type=int, help="the seed of the random kills")
    parser.add_argument("--replica", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.replica:
        logging.getLogger("aioraft").setLevel(logging.ERROR)  # otherwise it warns whenever another replica is killed
        own, others, directory = json.loads(given.replica)
        asyncio.run(replica(own, {int(key): address for key, address in others.items()}, directory))
    else:
        # SIGTERM ends it like Ctrl-C, so the replicas end, too.
        signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
        with contextlib.suppress(KeyboardInterrupt):
            print(asyncio.run(watch(given.seconds, random.Random(given.seed))))
