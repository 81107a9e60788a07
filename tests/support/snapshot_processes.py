"""Three processes that take snapshots (`programs/snapshot_node.py`), and their snapshot files."""

from __future__ import annotations

import functools
import pathlib
from typing import Any

from tests.support import PROGRAMS
from tests.support.processes import Process, Processes
from tests.support.programs.counting_node import ACKNOWLEDGED, WITHOUT_RESULT
from tests.support.waiting import until

IN_FLIGHT = 8


class Snapshotting(Processes):
    """Three processes whose state machines have snapshots."""

    program = PROGRAMS / "snapshot_node.py"
    succeeded = (ACKNOWLEDGED, WITHOUT_RESULT)

    def others(self, *but: Process) -> list[Process]:
        return [process for process in self.all if process not in but]

    async def load(self, processes: list[Process] | None = None) -> None:
        await self.ask(self.all if processes is None else processes, "load", in_flight=IN_FLIGHT)

    async def status(self, process: Process) -> dict[str, Any]:
        status: dict[str, Any] = await process.ask("status")
        return status

    async def compact_beyond(self, late: Process, index: int) -> None:
        """Make the other nodes compact their logs beyond `index`, so that `late` needs a snapshot."""
        others = self.others(late)
        while True:
            for process in others:
                if (await self.status(process))["snapshot_index"] <= index:
                    await process.ask("snapshot")
            statuses = [await self.status(process) for process in others]
            if all(status["first_index"] > index + 1 for status in statuses):
                return
            await self.more(others, 50)

    async def assert_all_is_well(self) -> None:
        """Stop the load. Check that no command is lost or applied twice, and that no old snapshot file remains."""
        await self.stop_load()
        await self.assert_counted_once()
        await self.assert_nothing_left()

    async def assert_nothing_left(self) -> None:
        """Take a snapshot on each node, and wait until it, or a later automatic one, is the node's only file."""
        for index, process in zip(await self.ask(self.all, "snapshot"), self.all, strict=True):
            is_alone = functools.partial(has_only_file, process, index, or_later=True)
            await until(is_alone, f"{files(process)} to be that of {index} only")


def files(process: Process) -> list[pathlib.Path]:
    return sorted((process.data_dir / "snapshots").iterdir())


def has_only_file(process: Process, index: int, *, or_later: bool = False) -> bool:
    names = [file.name for file in files(process)]
    if len(names) != 1 or not names[0].endswith(".snapshot"):
        return False
    found = int(names[0].split("-")[1], 16)
    return found >= index if or_later else found == index
