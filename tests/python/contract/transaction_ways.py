"""The ways through a transaction. What the table lists for a transaction is called outside, to observe its effects."""

import itertools

import pytest

import aioraft
from tests.python.contract.declared import KINDS
from tests.python.contract.expectations import Raises, Uncommitted
from tests.python.contract.ways import FromEnv, Node, Sync, Way


class InTransaction(Way):
    def allows(self, call):
        return True

    def __getitem__(self, name):
        return OneCallEach(self, name)

    async def check(self, steps, chosen):
        """Make several calls in each transaction, so that the later ones depend on its own writes."""
        batch, sizes = [], itertools.cycle([8, 3, 1, 20])
        size = next(sizes)
        for step in steps:
            if not self.offers(step.call):
                await self.commit(batch, chosen)
                await step.check(self.objects[step.name], chosen)
            elif isinstance(step.expected, Raises):
                with pytest.raises(aioraft.NotCommittedError) as raised:
                    await self.commit(batch, chosen, failing=step)
                assert step.expected.fits(raised.value, aioraft.NotCommittedError), step
                await self.commit(batch, chosen)  # the results are the same only if nothing was written
            else:
                if len(batch) == size or not all(self.offers(f"{step.call} after {it.method}") for it in batch):
                    await self.commit(batch, chosen)
                    size = next(sizes)
                batch.append(step)
        await self.commit(batch, chosen)

    async def commit(self, batch, chosen, failing=None):
        async def function(t):
            print("a transaction:")
            drawn = Uncommitted(chosen)  # each run draws its own leases and ids
            for step in batch:
                await step.check(t.on(self.objects[step.name]), drawn)
            if failing:
                await failing.run(t.on(self.objects[failing.name]), drawn)
            return drawn

        chosen.update(await self.home.transact(function))
        batch.clear()


class OneCallEach:
    """An object whose calls are each a transaction."""

    def __init__(self, way, name):
        self.way, self.kind, self.target = way, KINDS[name].__name__, way.objects[name]

    def __getattr__(self, method):
        def call(*args, holding=None, **kwargs):
            async def function(t):
                return await getattr(t.on(self.target), method)(*args, **kwargs)

            return self.way.home.transact(function, holding=holding)

        return call if self.way.offers(f"{self.kind}.{method}") else getattr(self.target, method)


class Transaction(InTransaction, FromEnv):
    labels = ("from_env", "transaction")


class TransactionOfNode(InTransaction, Node):
    labels = ("transaction",)


class SyncTransaction(InTransaction, Sync):
    labels = ("from_env", "sync", "transaction")
