"""Hypothesis looks for commands that break a state machine, and reduces them to the fewest that do.

Run `pytest examples/property_based.py`. If Hypothesis finds such commands, reducing them takes some minutes. To skip
that, put `phases=[Phase.reuse, Phase.generate]` into its settings.
"""

import json
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

import aioraft
from aioraft.testing import Simulation


class OutOfStock(Exception):
    pass


class Stock(aioraft.StateMachine[int], raises=OutOfStock):
    def __init__(self) -> None:
        self.items: dict[str, int] = {}

    def apply(self, entry: aioraft.Entry) -> int:
        sku, delta = json.loads(entry.data)
        left: int = self.items.get(sku, 0) + delta
        if left < 0:
            raise OutOfStock(f"only {self.items.get(sku, 0)} of {sku} left")
        self.items[sku] = left
        return left

    def snapshot(self) -> bytes:
        return json.dumps(self.items, sort_keys=True).encode()

    def restore(self, data: Any) -> None:
        self.items = json.loads(data)


# This application has no limits, so any text is a valid name, and any integer a valid change.
commands = st.lists(st.tuples(st.text(), st.integers()).map(lambda change: json.dumps(change).encode()), min_size=1)


@settings(max_examples=25, deadline=None)
@given(seed=st.integers(0, 2**32), commands=commands)
def test_stock(seed: int, commands: list[bytes]) -> None:
    Simulation(seed, 3, Stock, command=commands).run(seconds=60)
