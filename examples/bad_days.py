"""A shop that charges an order twice when it retries, and the seed that shows it: `python examples/bad_days.py`."""

import asyncio
import functools
import logging
import uuid
from typing import Any

import aioraft
from aioraft.objects import List
from aioraft.testing import SimulationError, World


async def shop(*, is_fixed: bool) -> None:
    charged = List[str]()
    async with aioraft.Node.from_env(objects={"charged": charged}) as node:
        await node.ready()
        while True:
            order = uuid.uuid4().hex[:8]
            while True:
                try:
                    if is_fixed:
                        await aioraft.using(charged, key=order).append(order, timeout=1)
                    else:  # a write that has timed out may still be applied
                        await charged.append(order, timeout=1)
                    break
                except (aioraft.NotCommittedError, aioraft.OutcomeUnknownError):
                    await asyncio.sleep(0.1)
            await asyncio.sleep(0.2)  # the next customer arrives


async def no_double_charge(node: aioraft.Node[Any]) -> None:
    orders = await List[str].on(node, "charged").items()
    twice = sorted({order for order in orders if orders.count(order) > 1})
    assert not twice, f"the orders {twice} were charged twice"


def bad_day(seed: int, *, is_fixed: bool) -> None:
    world = World(seed, processes=3, main=functools.partial(shop, is_fixed=is_fixed))
    world.run(seconds=30, faults=["partition"], check=no_double_charge)


def main() -> None:
    logging.disable()  # the nodes report every fault
    for seed in range(1, 201):
        try:
            bad_day(seed, is_fixed=False)
        except SimulationError as error:
            print(error)
            bad_day(seed, is_fixed=True)
            print(f"With an idempotency key, seed {seed} passes.")
            return


if __name__ == "__main__":
    main()
