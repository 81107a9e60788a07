"""`aioraft.deterministic`: a `Table` runs a hook whose code does not show that all replicas get the same result."""

import dataclasses
import os

import pytest

import aioraft
from aioraft.objects import Table
from tests.support.rollouts import play


def rate():
    """Return 2, in a way that no check of the code can verify."""
    return 2 + 0 * os.getpid()


def shop(mark, *, extends=False):
    @dataclasses.dataclass
    class Cart:
        prices: list[int]
        total: int = 0

        @mark
        def __post_init__(self):
            self.total = sum(self.prices) * rate()

    if extends:

        class Cart(Cart):
            def __post_init__(self):
                super().__post_init__()

    class Shop(aioraft.Replicated):
        carts: Table[str, Cart]

        @aioraft.command
        def add(self, key: str, price: int) -> None:
            cart = self.carts.get(key) or Cart([])
            cart.prices.append(price)
            self.carts[key] = cart

        @aioraft.query
        def totals(self) -> list[int]:
            return [it.total for it in self.carts.values()]

    return Shop


@pytest.mark.slow
def test_the_warning_names_the_remedy_which_also_corrects_the_stored_rows(caplog):
    async def script(service):
        for key in "ab":
            await service(lambda it, key=key: it.add(key, 10))
        assert await service(lambda it: it.totals()) == [0, 0]
        assert "@aioraft.deterministic" in caplog.text
        for number in (1, 2):
            await service.deploy(vouched, number)
            await service(lambda it: it.add("a", 10))
            await service.world.settle()
        assert [await service(lambda it: it.totals(), number) for number in (1, 2)] == [[60, 20]] * 2

    vouched = shop(aioraft.deterministic)
    play(script, shop(lambda hook: hook), 2)


def test_only_a_hook_can_be_vouched_for():
    with pytest.raises(aioraft.ConfigError, match="__post_init__"):
        aioraft.deterministic(shop)


@pytest.mark.slow
def test_the_warning_names_the_remedy_for_a_hook_that_only_calls_a_vouched_one(caplog):
    async def script(service):
        await service(lambda it: it.add("a", 10))
        await service.deploy(shop(aioraft.deterministic, extends=True))
        caplog.clear()
        await service(lambda it: it.add("a", 10))
        assert "@aioraft.deterministic above this class" in caplog.text

    play(script, shop(lambda hook: hook))
