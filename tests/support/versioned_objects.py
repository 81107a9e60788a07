"""A custom object in two versions, whose second has more commands and fields."""

from __future__ import annotations

import aioraft
from aioraft.objects import Objects


class Old(aioraft.Replicated):
    total: int = 0

    @aioraft.command
    def add(self, n: int) -> int:
        self.total += n
        return self.total


class New(aioraft.Replicated):
    total: int = 0
    most: int = 100

    @aioraft.command(version=2)
    def add(self, n: int, times: int = 1) -> int:
        self.total = min(self.most, self.total + n * times)
        return self.total

    @add.before(1)
    def _add_1(self, n: int) -> int:
        self.total += n
        return self.total

    @aioraft.command
    def limit(self, most: int) -> None:
        self.most = most


def old() -> Objects:
    return Objects({"it": Old()})


def new() -> Objects:
    return Objects({"it": New()})
