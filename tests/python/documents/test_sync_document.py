"""docs/reference/workers.md#synchronous-api: its program does what it says."""

from __future__ import annotations

from typing import Any

import aioraft.sync
from aioraft.objects import Dict
from aioraft.testing import TEST_CONFIG
from tests.support.documents import blocks
from tests.support.processes import reserved_addresses

(PROGRAM,) = blocks("docs/reference/workers.md#synchronous-api", "python")


class Stock(aioraft.Replicated):
    total: int = 0

    @aioraft.command
    def add(self, n: int) -> int:
        self.total += n
        return self.total


class BlockingStock(aioraft.sync.Blocking, Stock): ...


def test_a_user_defined_replicated_class() -> None:
    with (
        reserved_addresses(1) as members,
        aioraft.sync.Node(id=1, members=members, data_dir=None, objects={"stock": Stock()}, config=TEST_CONFIG) as node,
    ):
        assert node.object(BlockingStock, "stock").add(100) == 100


def test_the_program() -> None:
    with (
        reserved_addresses(1) as members,
        aioraft.sync.Node(
            id=1, members=members, data_dir=None, objects={"prices": Dict[float]()}, config=TEST_CONFIG
        ) as node,
    ):
        shown: dict[str, Any] = {"__name__": __name__}
        program = PROGRAM.replace("127.0.0.1:7401", members[1])
        exec(compile(program, "docs/reference/workers.md#synchronous-api", "exec", dont_inherit=True), shown)
        with shown["cluster"]:
            node.object(Dict[float], "prices").put("bolt", 0.25)
            shown["raise_prices"]()
            assert shown["prices"].get("bolt") == 0.5
