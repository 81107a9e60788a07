"""A buyer of the next ticket is cut off while its commit is under way, and a snapshot swallows the result. A rival or a
failing command may have spoiled that commit. The buyer learns the true outcome, and sees one state in each run.
"""

import asyncio
import random
from unittest import mock

import aioraft
from aioraft.objects import Counter, List, Queue
from aioraft.testing import World

from . import Outcomes, node_or_client

_WAS_APPLIED = "aioraft.objects._replica._transactions._reader.Reader.was_applied"

BUGS = {
    "lost-verdict-taken-for-a-commit": (mock.patch(_WAS_APPLIED, lambda *_: True), "writes are lost"),
    "lost-verdict-taken-for-a-conflict": (mock.patch(_WAS_APPLIED, lambda *_: False), "applied twice"),
}

SALES, TICKETS = 6, 12
CONFIG = aioraft.Config(snapshot_entries=10, snapshot_trail=1)


def run(seed):
    outcomes, rng, homes = Outcomes(), random.Random(seed), {}

    async def main(process):
        objects = {"tickets": Queue[int](), "buyers": List[str](), "visits": Counter()}
        async with node_or_client(process, CONFIG, objects) as homes[process.machine]:
            await asyncio.Future()

    async def buy(home, name, thinking_s=0):
        async def take_the_next(t):
            tickets, buyers = t.on(home.objects["tickets"]), t.on(home.objects["buyers"])
            sold = await buyers.size()
            await asyncio.sleep(pause_s := rng.choice((0, thinking_s)))
            ticket = await tickets.take(3600)
            assert ticket.item == sold, f"a transaction sees ticket {ticket.item} after {sold} sales"
            await buyers.append(name)
            if rng.random() < 0.15:
                await buyers.set(TICKETS, "beyond the end")
            await asyncio.sleep(thinking_s - pause_s)

        with outcomes.of(name):
            await home.transact(take_the_next, timeout=60)

    async def print_tickets(node):
        for number in range(TICKETS):
            await node.objects["tickets"].put(number)

    async def fill_the_log(node):
        for _ in range(2 * CONFIG.snapshot_entries):
            await node.objects["visits"].add()

    async def sell(number, buyer, leader):
        buying = asyncio.create_task(buyer.processes[0].call(buy, homes[buyer], f"buyer {number}", 1))
        await asyncio.sleep(0.5)
        if rng.random() < 0.7:
            await leader.call(lambda node: buy(node, f"rival {number}"))
        await asyncio.sleep(0.3)
        before = leader.node.status().last_index
        while leader.node.status().last_index == before and not buying.done():
            await asyncio.sleep(0.002)
        with world.isolate(buyer):
            await leader.call(fill_the_log)
            for other in [it for it in world.machines if it.node and it is not buyer]:  # their memory has the result
                other.cut_power()
                other.start()
            await asyncio.sleep(3)
        await buying

    async def outcomes_are_true(node):
        outcomes.check(await node.objects["buyers"].items())

    async def find_leader(node):
        await node.ready()
        return world.machines[node.status().leader - 1]

    async def script():
        await (first := world.machines[0]).call(print_tickets)
        for number in range(SALES):
            await asyncio.sleep(2)
            leader = await first.call(find_leader)
            await sell(number, rng.choice([it for it in world.machines if it is not leader]), leader)
        await world.settle()
        await first.call(outcomes_are_true)

    return (world := World(seed, clients=1, main=main)).play(script)
