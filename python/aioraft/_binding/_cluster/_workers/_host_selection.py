"""Which process runs a machine's node: preferably a serving one, with a state machine, and the code loaded last.

Every process computes this from the same cards, whichever runs the node now. So they never pass it round in a circle.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable
from typing import Final

MACHINE: Final = "state machine"
"""The key of the state machine in `Card.code`."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Card:
    """What a worker publishes about itself."""

    pid: int
    parents: list[int]
    loaded_at: float
    """When its code was loaded, by the machine's monotonic clock. A forked child has its parent's."""
    code: dict[str, str]
    """A digest for each object, kind of groups and state machine of the node that it runs, or would run."""
    serves: bool
    is_main: bool = False
    """Whether a web application has this worker. Within a process, the node belongs in that event loop."""
    has_failed: bool = False
    """Whether the node has failed in it lately, or is likely to."""
    has_node: bool = False
    has_started: bool = False

    @property
    def has_machine(self) -> bool:
        return MACHINE in self.code


def chosen(cards: Iterable[Card]) -> list[Card]:
    """Return those that are equally fit to run the node. It moves only if it runs in none of them."""
    fit = [it for it in cards if not it.has_failed]
    fit = [it for it in fit if it.serves] or fit
    fit = [it for it in fit if it.has_machine] or fit
    if not fit:
        return []
    last = max(fit, key=lambda it: (it.loaded_at, sorted(it.code.items())))
    fit = [it for it in fit if it.code.items() >= last.code.items()]
    fit = [it for it in fit if not any(_has_reloaded(it, other) for other in fit)]
    most = max(len(it.code) for it in fit)
    fit = [it for it in fit if len(it.code) == most]
    with_main = {it.pid for it in fit if it.is_main}
    return [it for it in fit if it.is_main or it.pid not in with_main]


def _has_reloaded(parent: Card, child: Card) -> bool:
    """A reloader may own the listening socket, but its child serves."""
    return parent.pid in child.parents and child.serves and child.loaded_at > parent.loaded_at
