"""`Agreement`: who has announced that it differs from whom, and the majorities that follow from that (rule H7).

Each node lists in the log the peers from which it differs. A majority *outvotes* a node if that node has announced a
difference from all its members, and no member has announced one from another. No member of it can be outvoted too: its
own majority would overlap this one, in a node from which it has announced that it differs. So at most a minority of the
voters is ever outvoted.
"""

from __future__ import annotations

import itertools
from collections.abc import Collection, Iterable
from typing import NamedTuple


class Voters(NamedTuple):
    """The voters of a log, as this node sees them."""

    ids: set[int]
    available: set[int]
    """The members that are connected and work, including learners and this node."""
    leader: int | None

    @property
    def quorum(self) -> int:
        """The size of the smallest majority."""
        return len(self.ids) // 2 + 1


class Agreement:
    """The last announcement of each replica of one log, including this node's."""

    __slots__ = ("announced",)

    def __init__(self) -> None:
        self.announced: dict[int, list[int]] = {}
        """For each node that differs from any peer, those peers."""

    def record(self, node: int, differing: list[int]) -> bool:
        """Record from which peers `node` differs. Return whether that is news."""
        before = self.announced.pop(node, [])
        if differing:
            self.announced[node] = differing
        return differing != before

    def majority_against(self, node: int, candidates: Iterable[int], quorum: int) -> list[int]:
        """Return those of `candidates` that outvote `node`, sorted; empty unless they are a quorum."""
        return self._agreeing({*candidates}.intersection(self.announced.get(node, ())), quorum)

    def has_majority(self, voters: Collection[int], quorum: int) -> bool:
        """Whether a quorum of `voters` agrees.

        A voter that has announced nothing may be down, or not have compared yet. It counts only if it is known to
        differ from the same node as the others.
        """
        involved = {*self.announced, *itertools.chain.from_iterable(self.announced.values())}
        return any(self._agreeing([it for it in voters if self.differs(node, it)], quorum) for node in involved)

    def is_shared_by_most(self, node: int, members: Collection[int]) -> bool:
        """Whether more than half of `members` are not known to differ from `node`."""
        return 2 * sum(not self.differs(node, it) for it in members) > len(members)

    def is_fully_split(self, voters: Iterable[int]) -> bool:
        """Whether no two of `voters` agree."""
        return all(itertools.starmap(self.differs, itertools.combinations(voters, 2)))

    def differs(self, one: int, other: int) -> bool:
        """Whether either node has announced that it differs from the other."""
        return other in self.announced.get(one, ()) or one in self.announced.get(other, ())

    def _agreeing(self, nodes: Collection[int], quorum: int) -> list[int]:
        """Return at least `quorum` of `nodes`, no two of which differ; or an empty list."""
        for node in sorted(nodes):
            like_node = sorted(it for it in nodes if not self.differs(node, it))
            has_conflict = any(itertools.starmap(self.differs, itertools.combinations(like_node, 2)))
            if len(like_node) >= quorum and not has_conflict:
                return like_node
        return []
