"""A replica process of `chaos.py`, with its callers: the tasks that make calls on its node.

It is controlled with the protocol of `counting_node.py`.
"""

from __future__ import annotations

import asyncio
from typing import Any

import aioraft
from tests.chaos import bank_bugs
from tests.chaos.callers import Callers, set_ip_and_clock_drift
from tests.chaos.objects import Objects
from tests.support.programs.counting_node import given, main


class NodeCallers(Callers):
    """The callers in a node's process, which can also change the members."""

    _node: aioraft.Node[int]

    def __init__(self, node: aioraft.Node[int], machine: Objects, incarnation: str, seed: str) -> None:
        super().__init__(node, incarnation, seed)
        self._objects = machine
        self._skills |= {"change": self._change_members, "replace": self._replace, "report": self._report}

    async def _change_members(self, what: str, patience_s: float, **arguments: Any) -> None:
        change: type[Any] = getattr(aioraft, what)
        await self._node.change_members([change(**arguments)], timeout=patience_s)

    async def _replace(self, old: int, new: int, address: str, patience_s: float) -> None:
        await self._node.replace(old, new, address, timeout=patience_s)

    async def _report(self) -> dict[str, Any]:
        await self._node.read_barrier()
        return {
            "digest": self._objects.digest(),
            "applied": self._objects.applied.dump(),
            "doubled": self._objects.doubled,
            "index": self._objects.last_index,
            "votes": {str(number): member.votes for number, member in self._node.members().items()},
        }


if __name__ == "__main__":
    settings = given()
    bank_bugs.enable()
    set_ip_and_clock_drift(settings["number"], settings["seed"])
    asyncio.run(main(NodeCallers, Objects(), **settings))
