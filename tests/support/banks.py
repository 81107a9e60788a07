"""A bank in several builds, as a replicated object and as a state machine, for tests of edited code."""

from __future__ import annotations

import asyncio
from typing import Any

import aioraft
from aioraft.objects import Table

FORMER = "former"
EDITS = ("command", "function")
"""The builds that give other results than `FORMER`: a typo in the command is mended, or a function that it calls differs."""
HARMLESS = "harmless"
POISON = 13
"""A deposit of this amount raises an OSError, in every build."""


def credit(build: str, cents: int) -> int:
    """Return what a deposit adds."""
    if cents == POISON:
        raise OSError("no such file")
    if cents >= 1000 and build != "command":
        raise NameError("name 'centz' is not defined")
    return cents - 1 if build == "function" else sum([cents]) if build == HARMLESS else cents


def bank_class(build: str) -> Any:
    class Bank(aioraft.Replicated):
        accounts: Table[str, int]

        @aioraft.command
        def deposit(self, cents: int) -> None:
            self.accounts["ann"] = self.accounts.get("ann", 0) + credit(build, cents)

        @aioraft.command
        def nothing(self) -> None:
            pass

        @aioraft.query
        def total(self) -> int:
            return self.accounts.get("ann", 0)

    return Bank


class Ledger(aioraft.StateMachine[int]):
    """Has no `state_digest`, so only its results show an edit."""

    def __init__(self, build: str) -> None:
        self.build = build
        self.total = 0

    def apply(self, entry: aioraft.Entry) -> int:
        self.total += credit(self.build, int(entry.data))
        return self.total

    def query(self, question: bytes) -> int:
        return self.total

    def snapshot(self) -> bytes:
        return b"%d" % self.total

    def restore(self, data: bytes) -> None:
        self.total = int(data)


async def checks_are_stored(node: aioraft.Node[Any]) -> None:
    """Wait until the node has asked for a check of each change. Its next entry is durable only after these."""
    assert node._checks is not None
    while node._checks._changed:
        await asyncio.sleep(0.01)
