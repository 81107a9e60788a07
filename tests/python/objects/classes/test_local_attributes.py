"""A `Local` attribute gets its first value in `__init__` or in `load`."""

import pytest

import aioraft
from aioraft.objects import Local, Objects, Table
from tests.support.deployments import Deployment


class Stock(aioraft.Replicated):
    items: Table[str, int]
    pieces: Local[int]

    def load(self, saved: object) -> None:
        self.pieces = sum(self.items.values())

    @aioraft.command
    def add(self, item: str, count: int) -> int:
        self.items[item] = self.items.get(item, 0) + count
        self.pieces += count
        return self.pieces


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_a_local_attribute_may_be_set_in_load(tmp_path):
    async with Deployment(tmp_path, it=Stock) as cluster:
        assert await cluster[1].add("bolt", 2) == 2
        await cluster.deploy(it=Stock)
        async with cluster.connect(objects={"it": Stock()}) as client:
            assert await client.objects["it"].add("nut", 3) == 5


def test_a_local_attribute_that_load_does_not_set_is_refused():
    class Forgetful(Stock):
        weight: Local[float]

    with pytest.raises(aioraft.ConfigError, match=r"weight.*__init__ or load"):
        Objects({"it": Forgetful()})
