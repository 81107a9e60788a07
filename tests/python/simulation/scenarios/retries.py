"""Nodes and a client pay with idempotency keys from a small common stock, so most calls are retries or reuse a key.

An odd seed uses a `Database`, and an even one a state machine beside objects, through `propose`, `using` and `transact`.
Each key has one outcome for all its calls, on whichever node: a ticket that no other key has, or a rejection. Only the
amount of its first call gets that outcome, and every other amount `KeyReusedError`.
"""

import collections
import itertools
import sqlite3
from unittest import mock

import aioraft
from aioraft.objects import Counter, Dict
from aioraft.sqlite import Database, connect
from aioraft.testing import World

from . import config_of, despite_faults, node_or_client

BUGS = {
    "any-request-is-a-retry": (
        mock.patch("aioraft._binding._wire._keys.KeyedRequest.is_retry_of", return_value=True),
        "has two requests",
    ),
    "outcomes-not-journaled": (
        mock.patch("aioraft._binding._replica._key_outcomes.is_durable", return_value=False),
        "is not known",
    ),
}

LIMIT = 3
"""Larger amounts are rejected."""
MIGRATIONS = {"1": f"CREATE TABLE payment (ticket INTEGER PRIMARY KEY, amount CHECK (amount <= {LIMIT}))"}


class Declined(Exception):
    pass


class Till(aioraft.StateMachine[int], raises=Declined, keeps_results=True):
    tickets = 0

    def apply(self, entry):
        if int(entry.data) > LIMIT:
            raise Declined
        self.tickets += 1
        return self.tickets

    def snapshot(self):
        return b"%d" % self.tickets

    def restore(self, data):
        self.tickets = int(data)


async def by_sql(home, key, amount):
    try:
        db = connect(home, migrations=MIGRATIONS)
        return (await db.execute("INSERT INTO payment (amount) VALUES (?)", [amount], key=key, timeout=3)).lastrowid
    except sqlite3.IntegrityError:
        return "rejected"


async def by_proposal(home, key, amount):
    try:
        return await home.propose(b"%d" % amount, key=key, timeout=3)
    except aioraft.ApplyError as error:
        if not isinstance(error.__cause__, Declined):
            raise
        return "rejected"


async def by_command(home, key, amount):
    return await aioraft.using(home.objects["total"], key=key).add(amount, timeout=3)


async def by_transaction(home, key, amount):
    async def pay(t, amount: int) -> int:
        payments = t.on(home.objects["payments"])
        ticket = await payments.size() + 1
        await payments.put(str(ticket), amount)
        return ticket

    return await home.transact(pay, amount, key=key, timeout=3)


def run(seed):
    writes = [by_sql] if seed % 2 else [by_proposal, by_command, by_transaction]
    answers = collections.defaultdict(set)
    refused = collections.defaultdict(set)
    calls = itertools.count()

    async def pay(home, write, key, amount):
        with despite_faults():
            try:
                answers[write, key].add((amount, await write(home, key, amount)))
            except aioraft.KeyReusedError:
                refused[write, key].add(amount)
            except aioraft.AppliedWithoutResultError as error:
                raise AssertionError(f"the outcome of {key} is not known") from error

    async def main(process):
        rng = process.random
        objects = None if seed % 2 else {"total": Counter(), "payments": Dict[int]()}
        machine = Database() if seed % 2 else Till()
        async with node_or_client(process, config_of(seed), objects, state_machine=machine) as home:
            async for _ in process.rounds(0.3):
                # The stock of keys grows, and the older ones stay in use.
                newest = next(calls) // 5
                number = rng.choice([newest, rng.randint(0, newest)])
                amount = rng.choice([number % 5] * 3 + [rng.randrange(5)]) + 1
                write = rng.choice(writes)
                await pay(home, write, f"{write.__name__}/{number}", amount)

    async def each_key_has_one_outcome(node):
        for (write, key), seen in [*answers.items()]:
            if seen:
                await pay(node, write, key, min(seen)[0])
        tickets = collections.Counter()
        for (write, key), seen in answers.items():
            amounts = {amount for amount, _ in seen}
            assert len(amounts) <= 1, f"{key} has two requests: {seen}"
            assert len(seen) <= 1, f"{key} has two outcomes: {seen}"
            assert not amounts & refused[write, key], f"a retry of {key} was refused"
            tickets.update((write, outcome) for _, outcome in seen if outcome != "rejected")
        assert max(tickets.values()) == 1, "two keys have one ticket"
        assert any(refused.values())

    return World(seed, clients=1, main=main).run(seconds=40, check=each_key_has_one_outcome)
