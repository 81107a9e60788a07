"""A state machine and a short simulation, for the tests of what `Simulation` finds."""

from __future__ import annotations

import json
import pathlib
import random
from collections.abc import Callable
from typing import Any

import aioraft
from aioraft.testing import Simulation
from aioraft.testing._findings import Finding

QUICK_SEED = 5
"""Its cluster has a few hundred entries, where most have thousands."""

ITEMS = [b"bolt", b"nut", b"screw", b"washer"]


class OutOfStock(Exception):
    pass


class Stock(aioraft.StateMachine[Any], raises=OutOfStock):
    """A correct state machine. Its variants override `note`, and may keep further state in `extra`."""

    def __init__(self) -> None:
        self.items: dict[str, int] = {}
        self.extra: dict[Any, Any] = {}

    def apply(self, entry: aioraft.Entry) -> Any:
        item, change = json.loads(entry.data)
        left = self.items.get(item, 0) + change
        if left < 0:
            raise OutOfStock(item)
        self.items[item] = left
        self.note(item, change)
        return left

    def note(self, item: str, change: int) -> None:
        """Called for each accepted command."""

    def query(self, question: bytes) -> Any:
        return self.items.get(question.decode(), 0)

    def snapshot(self) -> Any:
        return json.dumps([self.items, self.extra]).encode()

    def restore(self, data: Any) -> None:
        self.items, self.extra = json.loads(data)


def any_change(rng: random.Random) -> bytes:
    return json.dumps([rng.choice(ITEMS).decode(), rng.randrange(-5, 6)]).encode()


def simulate(factory: Callable[[], aioraft.StateMachine[Any]] | None = None, **options: Any) -> Simulation[Any]:
    """Run a short simulation, and return it."""
    simulation = Simulation(QUICK_SEED, 3, factory, **{"command": any_change, **options})
    simulation.run()
    return simulation


def findings_of(factory: Callable[[], aioraft.StateMachine[Any]] | None = None, **options: Any) -> list[Finding]:
    """Run a short simulation, and return what `raft_simulation` would add to pytest's summary."""
    return simulate(factory, **options)._aioraft_findings_at_teardown()


def marked_line(file: str, mark: str) -> str:
    """Return the name of a file and the number of its line that ends in `# mark`, as a report has them."""
    path = pathlib.Path(file)
    [number] = [at for at, line in enumerate(path.read_text().splitlines(), 1) if line.endswith(f"# {mark}")]
    return f"{path.name}:{number}"
