"""A shop that sells a seat twice despite its lock, and the seed that shows it: `python examples/bad_days.py`."""

import asyncio
import contextlib
import functools
import logging
from typing import Any

import aioraft
from aioraft.objects import List
from aioraft.testing import SimulationError, World


async def shop(*, is_mended: bool) -> None:
    sold = List[int]()
    async with aioraft.Node.from_env(objects={"sold": sold}) as node:
        while True:
            with contextlib.suppress(aioraft.RaftError):
                async with node.lock("box office", ttl=2) as grant:
                    seat = await sold.size() + 1
                    await asyncio.sleep(0.2)  # the customer pays
                    if is_mended:
                        await sold.append(seat, holding=grant)
                    else:  # this write may be on its way for longer than the lock lasts
                        await sold.append(seat)


async def no_double_sale(node: aioraft.Node[Any]) -> None:
    seats = await List[int].on(node, "sold").items()
    twice = sorted({seat for seat in seats if seats.count(seat) > 1})
    assert not twice, f"the seats {twice} were sold twice"


def bad_day(seed: int, *, is_mended: bool) -> None:
    world = World(seed, processes=3, main=functools.partial(shop, is_mended=is_mended))
    world.run(seconds=30, faults=["partition"], check=no_double_sale)


def main() -> None:
    logging.disable()  # the nodes report every fault
    for seed in range(1, 201):
        try:
            bad_day(seed, is_mended=False)
        except SimulationError as error:
            print(error)
            bad_day(seed, is_mended=True)
            print(f"With holding=, seed {seed} passes.")
            return


if __name__ == "__main__":
    main()
