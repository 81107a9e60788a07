"""The node of `Node.from_env` has the checks of a `Cluster` in tests, and only there."""

import sys

import pytest

import aioraft
from aioraft.objects import Table


class Carts(aioraft.Replicated):
    items: Table[str, list[str]]

    @aioraft.command
    def add(self, user: str, item: str) -> None:
        self.items[user] = []
        self.items[user].append(item)


@pytest.mark.asyncio
async def test_a_lost_change_raises(tmp_path):
    carts = Carts()
    async with aioraft.Node.from_env(objects={"carts": carts}, data_dir=tmp_path) as node:
        for target in carts, (await node.groups("carts", Carts).open("a")).state:
            with pytest.raises(aioraft.ApplyError, match="changed a copy"):
                await target.add("ann", "bolt")


@pytest.mark.asyncio
async def test_production_does_not_pay_for_it(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTEST_CURRENT_TEST")
    monkeypatch.delitem(sys.modules, "django.core.mail", raising=False)
    carts = Carts()
    async with aioraft.Node.from_env(objects={"carts": carts}, data_dir=tmp_path):
        assert await carts.add("ann", "bolt") is None
