"""aioraft.objects in simulated clusters: the ready-made objects pass, and non-deterministic ones are found."""

from __future__ import annotations

import random
import time
from collections.abc import Callable

import pytest

import aioraft
from aioraft.objects import Counter, Dict, List, Map, Objects, Queue, Set, Table
from aioraft.testing import Simulation, SimulationError
from aioraft.testing.plugin import RaftSimulation
from tests.support.machines import Kept
from tests.support.thorough import rounds

KEYS = ["one", "two", "three", "four", "five", "six", "seven"]


def make() -> Objects:
    ready_made = {
        "hits": Counter(),
        "dict": Dict[int](),
        "set": Set[str](),
        "queue": Queue[str](maxsize=20, attempts=3),
        "list": List[int](),
        "map": Map[tuple[int, str], int](),
    }
    return Objects(ready_made, Kept())


def random_command(rng: random.Random) -> bytes:
    """Return a random command. A lease is an entry's index, so few of the random leases are valid."""
    key, n, lease = rng.choice(KEYS), rng.randrange(9), rng.randrange(400)
    ttl = rng.choice([None, None, 0.1, 5.0])
    commands: list[Callable[[], bytes]] = [
        lambda: b"%d" % n,
        lambda: b"fail",
        lambda: Counter.add.encode("hits", n - 4),
        lambda: Counter.set.encode("hits", n),
        lambda: List[int].insert.encode("list", n - 4, n),
        lambda: List[int].pop.encode("list", n - 4),
        lambda: List[int].remove.encode("list", n),
        lambda: Map[tuple[int, str], int].put.encode("map", (n, key), n),
        lambda: Map[tuple[int, str], int].pop.encode("map", (n, key)),
        lambda: Dict[int].put.encode("dict", key, n, ttl),
        lambda: Dict[int].compare_and_set.encode("dict", key, rng.choice([None, n]), n + 1, ttl=ttl),
        lambda: Dict[int].delete.encode("dict", key),
        lambda: Dict[int].update.encode("dict", {key: n, "one": 1}, ttl),
        lambda: Dict[int].clear.encode("dict") if n == 0 else Dict[int].pop.encode("dict", key),
        lambda: Set[str].add.encode("set", key),
        lambda: Set[str].discard.encode("set", key),
        lambda: Set[str].pop.encode("set"),
        lambda: Queue[str].put.encode("queue", key, n % 3),
        lambda: Queue[str].put.encode("queue", key, delay=0.5),
        lambda: Queue[str].retry_failed.encode("queue") if n < 4 else Queue[str].pop_failed.encode("queue"),
        lambda: Queue[str].take.encode("queue", rng.choice([0.1, 10.0])),
        lambda: Queue[str].done.encode("queue", lease),
        lambda: Queue[str].renew.encode("queue", lease, 1.0),
        lambda: Queue[str].give_back.encode("queue", lease, rng.choice([0.0, 1.0])),
    ]
    return rng.choice(commands)()


@pytest.mark.slow
def test_the_ready_made_objects_agree_whatever_happens(raft_simulation: RaftSimulation) -> None:
    report = raft_simulation(3, make, command=random_command).run(seconds=rounds(10, nightly=60))
    assert report.snapshots


class Local(aioraft.Replicated):
    """Uses values that differ from node to node."""

    total: float = 0
    rows: Table[str, float]

    @aioraft.command
    def by_clock(self) -> float:
        return time.time()

    @aioraft.command
    def by_dice(self) -> None:
        self.rows["dice"] = random.random()


class Shared(aioraft.Replicated):
    """Stores one list in two fields, which are separate lists after a restore."""

    one: list[int]
    other: list[int]

    def __init__(self) -> None:
        self.one, self.other = [], []

    @aioraft.command
    def share(self) -> None:
        self.one = self.other

    @aioraft.command
    def add(self, n: int) -> int:
        self.one.append(n)
        return len(self.other)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("target", "commands"),
    [
        (Local, [Local.by_clock.encode("it")]),
        (Local, [Local.by_dice.encode("it")]),
        (Shared, [Shared.share.encode("it"), Shared.add.encode("it", 5)]),
    ],
    ids=["clock", "dice", "shared"],
)
def test_non_deterministic_commands_are_found(target: Callable[[], aioraft.Replicated], commands: list[bytes]) -> None:
    simulation = Simulation(5, 3, lambda: Objects({"it": target()}), command=commands)
    with pytest.raises(SimulationError, match=r"First diverging entry: Entry\(index="):
        simulation.run(seconds=600)  # the first minute usually finds it
