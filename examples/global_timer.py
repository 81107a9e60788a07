"""A timer for a whole cluster: `python examples/global_timer.py --seconds 20`

Three processes run the same loop, `replica()`, and each tick runs on one of them. Meanwhile they are killed at random,
one at a time, and started again. At the end every interval has had exactly one tick. If a process is killed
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
from aioraft.coordination import Tick
from demo import reserved_addresses

INTERVAL_S = 0.1
WORK_S = 0.05
CONFIG = aioraft.Config(election_timeout=0.3, heartbeat_interval=0.03)


class EmptyStateMachine(aioraft.StateMachine[None]):
    """An empty state machine, because the timer needs none. A service has its own here."""

    def apply(self, entry: aioraft.Entry) -> None: ...


async def replica(number: int, members: dict[int, str], data_dir: str) -> None:
    """Run a node and the loop of its timer. In a service, every node does the same."""
    node = aioraft.Node(id=number, members=members, data_dir=data_dir, state_machine=EmptyStateMachine(), config=CONFIG)
    async with node:
        await node.ready()
        send("ready")
        await node.every(INTERVAL_S, name="beat", missed="run", ttl=1.0).run(work)


async def work(tick: Tick) -> None:
    send(["begun", tick.token, tick.scheduled])
    await asyncio.sleep(WORK_S)
    send(["done", tick.token, tick.scheduled])


def send(message: object) -> None:
    """Send a message to the parent process."""
    print(json.dumps(message), flush=True)


class Process:
    """The process of one replica, and its messages."""

    def __init__(self, *arguments: object) -> None:
        self._arguments = json.dumps(arguments)
        self._process: asyncio.subprocess.Process | None = None
        self.messages: list[tuple[str, int, float]] = []

    async def start(self) -> None:
        """Start the process, and return when its node has caught up."""
        self._process = await asyncio.create_subprocess_exec(
            sys.executable, __file__, "--replica", self._arguments, stdout=asyncio.subprocess.PIPE
        )
        assert self._process.stdout is not None
        await self._process.stdout.readline()

    async def kill(self) -> None:
        """Kill the process, and read its messages."""
        if self._process is not None:
            with contextlib.suppress(ProcessLookupError):
                self._process.kill()
            output, _ = await self._process.communicate()
            lines = output.split(b"\n")[:-1]  # a killed process may leave half a line
            self.messages += [(what, token, scheduled) for what, token, scheduled in map(json.loads, lines)]


async def kill_at_random(seconds: float, rng: random.Random) -> str:
    """Kill and restart replicas for `seconds`; return a summary of the ticks."""
    kills = 0
    with tempfile.TemporaryDirectory() as folder, reserved_addresses(3) as members:
        replicas = [Process(number, members, f"{folder}/{number}") for number in members]
        try:
            await asyncio.gather(*(process.start() for process in replicas))
            end = time.monotonic() + seconds
            while time.monotonic() < end:
                await asyncio.sleep(rng.uniform(0, 1))
                process = rng.choice(replicas)
                await process.kill()
                await process.start()
                kills += 1
        finally:
            await asyncio.gather(*(process.kill() for process in replicas))
    begun = [token for process in replicas for what, token, _ in process.messages if what == "begun"]
    done = {token: scheduled for process in replicas for what, token, scheduled in process.messages if what == "done"}
    times = [done[token] for token in sorted(done)]
    steps = {round((later - earlier) / INTERVAL_S, 3) for earlier, later in itertools.pairwise(times)}
    assert steps == {1.0}, f"ticks must be one interval apart, not {steps}"
    repeated = len(begun) - len(set(begun))
    return f"{len(done)} ticks, one for each interval; {kills} kills; repeated: {repeated}"


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=20)
    parser.add_argument("--seed", type=int, help="the seed of the random kills")
    parser.add_argument("--replica", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.replica:
        logging.getLogger("aioraft").setLevel(logging.ERROR)  # otherwise it warns whenever another replica is killed
        number, members, directory = json.loads(options.replica)
        asyncio.run(replica(number, {int(key): address for key, address in members.items()}, directory))
    else:
        # SIGTERM ends it like Ctrl-C, so the replicas end, too.
        signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
        with contextlib.suppress(KeyboardInterrupt):
            print(asyncio.run(kill_at_random(options.seconds, random.Random(options.seed))))
