"""A replica that changes the members of its cluster."""

from __future__ import annotations

from typing import Any

from tests.support.programs.counting_node import Counts, Replica, run


class Managing(Replica):
    """Changes the cluster's members on request."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._skills |= {"add": self._add, "promote": self._promote, "replace": self._replace, "members": self._members}

    async def _add(self, number: int, address: str) -> list[int]:
        return list((await self._node.add_learner(number, address)).ids)

    async def _promote(self, number: int) -> list[int]:
        return list((await self._node.promote(number)).ids)

    async def _replace(self, old: int, new: int, address: str) -> list[int]:
        return list((await self._node.replace(old, new, address)).ids)

    async def _members(self) -> dict[str, bool]:
        """Return whether each member votes, after a read barrier."""
        await self._node.read_barrier(timeout=None)  # after a restart, it first applies the whole log
        return {str(number): member.votes for number, member in self._node.members().items()}


if __name__ == "__main__":
    run(Managing, Counts())
