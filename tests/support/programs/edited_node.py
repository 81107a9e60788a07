"""A node with the banks of one build: an object, and a state machine in a group. It speaks as `counting_node.py` does."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import logging
import pathlib
import sys
import time
from typing import Any

import aioraft
from aioraft._binding._replica._checks import _restart_replay_check
from tests.support import banks
from tests.support.banks import POISON, Ledger, bank_class, checks_are_stored

SETTINGS = json.loads(sys.argv[1])


def stop_together() -> None:
    """Make each node wait in a poisoned command until all have reached it, so that none misses its commit."""
    credit, reached = banks.credit, itertools.count()
    folder = pathlib.Path(SETTINGS["data_dir"]).parent

    def waiting_credit(build: str, cents: int) -> int:
        if cents == POISON:
            name = f"poison-{next(reached)}"
            (folder / f"{name}-{SETTINGS['number']}").touch()
            while len(list(folder.glob(f"{name}-*"))) < len(SETTINGS["members"]):
                time.sleep(0.01)
        return credit(build, cents)

    banks.credit = waiting_credit


class Program:
    def __init__(self) -> None:
        build = SETTINGS["build"]
        self.bank = bank_class(build)()
        names = ("election_timeout", "heartbeat_interval", "propose_timeout", "read_timeout")
        self.node = aioraft.Node(
            id=SETTINGS["number"],
            members={int(number): address for number, address in SETTINGS["members"].items()},
            data_dir=SETTINGS["data_dir"],
            objects={"bank": self.bank},
            config=aioraft.Config(**{name: SETTINGS[name] for name in names}),
        )
        self.ledgers = self.node.groups("ledgers", lambda: Ledger(build))

    async def ready(self) -> str | None:
        """Return the error if the node refuses to start."""
        try:
            await self.node.start()
            await self.node.ready()
        except aioraft.FatalError as error:
            return str(error)
        return None

    async def deposit(self, amounts: list[int]) -> None:
        ledger = await self.ledgers.open("one")
        # A repair replaces the results of the commands that its snapshot contains.
        ignored = aioraft.ApplyError, aioraft.AppliedWithoutResultError, aioraft.FatalError
        for cents in amounts:
            with contextlib.suppress(*ignored):
                await ledger.propose(b"%d" % cents)
            with contextlib.suppress(*ignored):
                await self.bank.deposit(cents)

    async def totals(self) -> list[int | str]:
        """Return the totals of the object and the group; an error in the place of the group's if its copy has stopped."""
        try:
            ledger = await (await self.ledgers.open("one")).query(b"")
        except aioraft.FatalError as error:
            ledger = str(error)
        return [await self.bank.total(), ledger]

    async def total(self) -> int:
        return int(await self.bank.total())

    async def settle(self) -> None:
        await self.totals()
        await checks_are_stored(self.node)
        await self.bank.nothing()

    async def difference(self) -> str | None:
        return self.node.status().difference

    async def close(self) -> None:
        await self.node.aclose()


async def main() -> None:
    program = Program()
    try:
        while line := await asyncio.to_thread(sys.stdin.readline):
            request = json.loads(line)
            answer: dict[str, Any] = {"ask": request.pop("ask")}
            answer["answer"] = await getattr(program, request.pop("do"))(**request)
            sys.stdout.write(json.dumps(answer) + "\n")
            sys.stdout.flush()
    finally:
        await program.close()


if __name__ == "__main__":
    logging.basicConfig(level=logging.CRITICAL)  # the commands raise on purpose
    vars(_restart_replay_check)["_CHECKPOINT_PAUSE_S"] = (
        3600.0  # as for a large state: only a clean close takes a snapshot
    )
    stop_together()
    asyncio.run(main())
