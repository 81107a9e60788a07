"""Reorders the sets in a state, as they would differ between machines.

The order of a set depends on the size of its hash table, which grows with the largest number of elements that it has
ever had, and on the order in which colliding elements were added. Both differ after a restore from a snapshot.
"""

from __future__ import annotations

import random
import sys
import types
from collections import deque
from collections.abc import Iterator, Mapping
from typing import Any, Final, cast

SEARCHED_OBJECTS_MAX: Final = 10_000
"""How many objects of one state are searched for sets, at most."""

FILLER_COUNTS: Final = (0, 0, 5, 20, 100, 400)
OPAQUE_TYPES: Final[tuple[type, ...]] = (
    type,
    types.ModuleType,
    types.FunctionType,
    types.MethodType,
    types.BuiltinFunctionType,
    random.Random,
)
LEAF_TYPES: Final = frozenset({bool, bytes, complex, float, int, str, type(None), frozenset})


def reorder_sets(state: object, rng: random.Random) -> int:
    """Reorder every set in the state. Return how many objects were searched."""
    visited_count = [0]
    for found_set in list(_find_sets(state, visited_count)):
        elements = list(found_set)
        rng.shuffle(elements)
        # The dict stores the hashes, so refilling the emptied set calls no `__hash__` of the application, which could
        # raise.
        shuffled = dict.fromkeys(elements)
        fillers = [object() for _ in range(rng.choice(FILLER_COUNTS))]
        found_set.clear()
        found_set.update(fillers)
        found_set.update(shuffled)
        for filler in fillers:  # one by one, which does not shrink the table
            found_set.discard(filler)
    return visited_count[0]


def _find_sets(state: object, visited_count: list[int]) -> Iterator[set[Any]]:
    waiting: deque[object] = deque([state])
    seen: set[int] = set()
    while waiting and visited_count[0] < SEARCHED_OBJECTS_MAX:
        value = waiting.popleft()
        kind = type(value)
        visited_count[0] += 1
        if kind in LEAF_TYPES or id(value) in seen or isinstance(value, OPAQUE_TYPES):
            continue
        seen.add(id(value))
        if kind is set:
            yield value  # type: ignore[misc]
        elif isinstance(value, dict):
            waiting.extend(cast("Mapping[Any, Any]", value).values())
        elif isinstance(value, list | tuple | deque):
            waiting.extend(cast("list[Any]", value))
        elif kind.__module__.partition(".")[0] not in sys.stdlib_module_names:
            waiting.extend(getattr(value, "__dict__", {}).values())
            for base in kind.__mro__:
                slots = base.__dict__.get("__slots__", ())
                for slot in (slots,) if isinstance(slots, str) else slots:
                    if not slot.startswith("__") and hasattr(value, slot):
                        waiting.append(getattr(value, slot))
