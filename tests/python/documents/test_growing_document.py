"""docs/guide/growing.md: its timer expires all due reservations with one command."""

from __future__ import annotations

import json
import sys
import types
from typing import Any

import pytest

import aioraft
from aioraft.testing import Cluster
from tests.support.documents import files


@pytest.fixture
def reserving_stock(monkeypatch: pytest.MonkeyPatch) -> Any:
    """The guide's class `ReservingStock`."""
    for name, document in (("stock", "docs/guide/state-machine.md"), ("reserving", "docs/guide/growing.md")):
        module = types.ModuleType(name)
        monkeypatch.setitem(sys.modules, name, module)
        exec(compile(files(document)[f"{name}.py"], document, "exec", dont_inherit=True), vars(module))
    return sys.modules["reserving"].ReservingStock


def reserve(order: str, seconds: float) -> bytes:
    return json.dumps({"reserve": order, "item": "bolt", "count": 1, "seconds": seconds}).encode()


@pytest.mark.virtual
@pytest.mark.asyncio
async def test_one_command_expires_all_due_reservations(reserving_stock: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    expiries: dict[int, bytes] = {}
    apply = reserving_stock.apply

    def recording_apply(self: Any, entry: aioraft.Entry) -> Any:
        if b"expire" in entry.data:
            expiries[entry.index] = entry.data
        return apply(self, entry)

    monkeypatch.setattr(reserving_stock, "apply", recording_apply)
    async with Cluster[int](1, reserving_stock) as cluster:
        node = await cluster.leader()
        await node.propose(b'["bolt", 51]')
        await node.propose_many([reserve(f"order {number}", 60 + number) for number in range(50)], needs=2)
        await node.propose(reserve("not due", 600), needs=2)

        await cluster.advance(120)
        assert await node.query(b"bolt") == 50
        assert len(expiries) == 1

        (duplicate,) = expiries.values()
        await node.propose(duplicate)
        assert await node.query(b"bolt") == 50

        await cluster.advance(600)
        assert await node.query(b"bolt") == 51
