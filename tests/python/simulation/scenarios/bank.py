"""The bank of `make chaos`, in a group whose copies move: its transactions are strictly serializable."""

import asyncio
import itertools
from unittest import mock

from aioraft.objects._transactions._read_scopes import narrowed
from aioraft.objects._wire._key_ranges import Range
from aioraft.testing import World
from tests.chaos import bank_bugs
from tests.chaos.bank_callers import ACCOUNTS, Teller, make_bank
from tests.chaos.bank_notes import check_notes

from . import config_of, despite_faults, node_or_client


def between_its_keys(read, state, method, arguments, earlier):
    """A page forgets the gap before its first key."""
    read = narrowed(read, state, method, arguments, earlier)
    if method in ("keys", "items") and arguments[2]:
        keys = state._items._sorted_keys(*arguments[:4], reverse=arguments[4]) or [""]
        return read._replace(key=Range(min(keys), max(keys) + "\0").as_key())
    return read


class DirectTeller(Teller):
    async def _transfer(self, t, run):
        """Half of the transfers read an account, or both, without `t.on`."""
        if self._random.random() < 0.5:
            return await super()._transfer(t, run)
        keys = self._random.sample(ACCOUNTS, 2)
        readers = self._random.sample([self._accounts, self._accounts, t.on(self._accounts)], 2)
        paying, paid = await asyncio.gather(*map(self._find, readers, keys))
        if paying is not None and paid is not None:
            run.keys = dict(zip(keys, (paying, paid), strict=True))
            run.writes = {keys[0]: (0, run.name), keys[1]: (paid[0] + paying[0], run.name)}
        return None

    async def _find(self, accounts, key):
        if self._random.random() < 0.7:
            return await accounts.get(key)
        return dict([it async for it in accounts.scan(key[:-1])]).get(key)


BUGS = {name: (patch, "is_serializable") for name, patch in bank_bugs.BUGS.items()} | {
    "phantom-in-a-range": (
        mock.patch("aioraft.objects._replica._transactions._reader.narrowed", between_its_keys),
        "phantom in its range",
    ),
    "direct-reads-stay-outside": (
        mock.patch("aioraft.objects._transactions._direct_calls.DirectCalls.is_for", lambda *_: False),
        "is_serializable",
    ),
    "changes-not-undone": (
        mock.patch("aioraft.objects._replica._change_journal.Journal._add", lambda *_: None),
        "did not exist",
    ),
}


def run(seed):
    notes, tellers = [], {}

    async def bank(process):
        names = (f"{process.pid}.{number}" for number in itertools.count())
        home = node_or_client(process, config_of(seed, absence_timeout=3))
        banks = home.groups("banks", make_bank, **({} if process.machine.is_client else {"replicas": 3}))

        async def teller():
            return DirectTeller(await banks.open("bank"), process.random, names.__next__, notes.append)

        async def repeat(step, pause):
            async for _ in process.rounds(pause):
                with despite_faults():
                    await step(await teller())

        tellers[home] = teller
        async with home, asyncio.TaskGroup() as tasks:
            for step, pause in (Teller.serve, 0.4), (Teller.deliver_mail, 1), (Teller.write_under_lock, 3):
                tasks.create_task(repeat(step, pause))

    async def is_serializable(node):
        await (await tellers[node]()).close()
        counts, problems = check_notes(notes, 0)
        assert not problems, problems[0]
        assert counts["transactions"]

    return World(seed, processes=4, clients=1, main=bank).run(seconds=30, check=is_serializable)
