"""Three state machines whose replicas would differ, and tests that find this.

Run `pytest examples/not_deterministic.py`: each test fails, as it should. Each class names its mistake, and what to do
instead.
"""

import json
import random
import time

import aioraft
from aioraft.testing.plugin import RaftSimulation


class Raffle(aioraft.StateMachine[str]):
    """Iterates over a set: its order differs from process to process. Use `min(self.names)`, or a dict."""

    def __init__(self) -> None:
        self.names: set[str] = set()

    def apply(self, entry: aioraft.Entry) -> str:
        self.names.add(json.loads(entry.data))
        return next(iter(self.names))


class Leases(aioraft.StateMachine[bool]):
    """Reads the local clock, which differs between machines. Use `entry.timestamp`."""

    def __init__(self) -> None:
        self.until = 0.0

    def apply(self, entry: aioraft.Entry) -> bool:
        granted = time.time() >= self.until
        if granted:
            self.until = time.time() + 60
        return granted


class Tokens(aioraft.StateMachine[int]):
    """Draws a different random number on each replica. Draw it before `propose`, and put it into the command."""

    def apply(self, entry: aioraft.Entry) -> int:
        return random.getrandbits(64)


def random_name(rng: random.Random) -> bytes:
    return json.dumps(rng.choice(["Ada", "Barbara", "Grace", "Radia", "Sophie"])).encode()


def test_raffle(raft_simulation: RaftSimulation) -> None:
    raft_simulation(3, Raffle, command=random_name).run(seconds=60)


def test_leases(raft_simulation: RaftSimulation) -> None:
    raft_simulation(3, Leases, command=random_name).run(seconds=60)


def test_tokens(raft_simulation: RaftSimulation) -> None:
    raft_simulation(3, Tokens, command=random_name).run(seconds=60)
