"""A replica that runs the manual's recipes for writing a report once. Tests kill it while it writes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import aioraft
from aioraft.coordination import Missed, Timer
from aioraft.objects import Dict, Objects, Set
from tests.support.beside import for_ever
from tests.support.documents import blocks
from tests.support.programs.counting_node import Program, run

REPORT = "December"


class FastTimers:
    """Wraps a node, so that its timers tick more often than those in the document."""

    def __init__(self, node: aioraft.Calls[int], missed: Missed) -> None:
        self._node = node
        self._missed = missed

    def every(self, _: float, *, name: str) -> Timer:
        return self._node.every(0.1, name=f"{name}, {self._missed}", missed=self._missed)


class Writer(Program):
    """Writes a report with the requested recipe."""

    def __init__(self, node: aioraft.Node[int], machine: Objects, incarnation: str, seed: str) -> None:
        super().__init__(node, incarnation, seed)
        self._skills |= {"write": self._write, "lock": self._lock}

    async def _lock(self) -> None:
        """Take any lock: the first lock command after a restart frees the locks that the node held before."""
        async with self._node.lock("another"):
            pass

    async def _write(self, way: str, *, stays: bool) -> str | None:
        """Run a recipe.

        Return the report once writing begins, or None if the recipe ends without writing. If `stays` is true, the
        writing never finishes.
        """
        written: asyncio.Future[str] = asyncio.get_running_loop().create_future()

        async def write(report: str) -> None:
            if not written.done():
                written.set_result(report)
            if stays:
                await for_ever()

        recipe = asyncio.create_task(self._run_recipe(way, write))
        self._tasks.add(recipe)
        recipe.add_done_callback(self._ended)
        ends: list[asyncio.Future[Any]] = [recipe, written]
        await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        return written.result() if written.done() else None

    def _run_recipe(self, way: str, write: Callable[[str], Awaitable[None]]) -> Coroutine[Any, Any, None]:
        page: dict[str, Any] = {}
        (program,) = blocks("docs/reference/coordination.md#singleton-jobs", "python")
        exec(compile(program, "recipes", "exec", dont_inherit=True), page)
        page["write"] = write
        node = self._node
        ways: dict[str, Callable[[], Coroutine[Any, Any, None]]] = {
            "timer": lambda: page["with_a_timer"](FastTimers(node, "skip")),
            "timer, missed=run": lambda: page["with_a_timer"](FastTimers(node, "run")),
            "election": lambda: page["with_an_election"](node),
            "claim": lambda: page["with_a_claim"](node, Dict.on(node, "claims"), REPORT),
            "lock": lambda: page["with_a_lock"](node, Set.on(node, "written"), REPORT),
        }
        return ways[way]()


if __name__ == "__main__":
    run(Writer, Objects({"claims": Dict[int](), "written": Set[str]()}))
