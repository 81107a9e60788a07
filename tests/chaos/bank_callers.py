"""The tasks that run a bank in the processes of `chaos.py`. The bank is a group whose copies move, so its transactions
come from nodes with a copy, nodes without one, and clients. `bank_notes.py` checks them.

The transactions open, close and audit accounts by prefix, transfer money, and deliver the mails of an outbox. The tasks
retry requests with their keys, and write with grants that may have ended.
"""

from __future__ import annotations

import asyncio
import functools
import itertools
import os
import pathlib
import random
import types
from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias

import msgspec

import aioraft
from aioraft import Transaction
from aioraft.coordination import Grant
from aioraft.objects import Dict, Job, List, Objects, Queue
from tests.chaos.bank_notes import Account, Accounts, Closing, End, Run
from tests.chaos.clocks import now_ns
from tests.chaos.group_callers import TIMEOUT_S, is_cancelled, tolerating_faults
from tests.chaos.group_notes import REPLICAS
from tests.chaos.history import outcome_of
from tests.chaos.schedule import LOCK_TTL_S

BRANCHES = ("north/", "south/")
ACCOUNTS = [f"{branch}{number}" for branch in BRANCHES for number in range(6)]
PAUSE_S = 0.1
"""The average pause between two requests of one task."""
THINKING_S = 0.03
"""The average time between a function's reads and its writes, in which others may change what it has read."""

Work: TypeAlias = Callable[[Transaction, Run], Awaitable[object]]
"""Reads through the transaction, and notes in the run what is to be written."""


def make_bank() -> Objects:
    return Objects({"accounts": Dict[Account](), "outbox": Queue[str](), "journal": List[str]()})


class BankCallers:
    """The tasks of one process."""

    def __init__(self, home: aioraft.Calls[int], incarnation: str, seed: str) -> None:
        assert isinstance(home, (aioraft.Node, aioraft.Client))
        placed: dict[str, Any] = {"replicas": REPLICAS} if isinstance(home, aioraft.Node) else {}
        self._banks = home.groups("banks", make_bank, **placed)
        self._names = (f"{incarnation}.{number}" for number in itertools.count())
        self._random = random.Random(f"bank {seed} {incarnation}")

    def start(self, notes: pathlib.Path) -> list[asyncio.Task[None]]:
        """Start the tasks, which run until they are cancelled."""
        self._file = os.open(notes, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND, 0o644)
        steps = Teller.serve, Teller.serve, Teller.deliver_mail, Teller.write_under_lock
        return [asyncio.create_task(self._repeat(step)) for step in steps]

    async def close(self) -> None:
        """Record the bank's state. Call it once the tasks have ended."""
        while not await self._try(Teller.close):
            await asyncio.sleep(PAUSE_S)

    async def _repeat(self, step: Callable[[Teller], Awaitable[None]]) -> None:
        while not is_cancelled():
            await self._try(step)
            await asyncio.sleep(self._random.uniform(0, 2 * PAUSE_S))

    async def _try(self, step: Callable[[Teller], Awaitable[None]]) -> bool:
        with tolerating_faults():
            bank = await self._banks.open("bank", timeout=TIMEOUT_S)
            await step(Teller(bank, self._random, self._names.__next__, self._record))
            return True
        return False

    def _record(self, note: object) -> None:
        line = msgspec.json.encode(note) + b"\n"
        assert os.write(self._file, line) == len(line)


class Teller:
    """Makes requests to the bank, and records them."""

    def __init__(
        self, bank: aioraft.Calls[Any], rng: random.Random, name: Callable[[], str], record: Callable[[object], None]
    ) -> None:
        self._bank, self._random, self._new_name, self._record = bank, rng, name, record
        self._accounts = Dict[Account].on(bank, "accounts")
        self._outbox = Queue[str].on(bank, "outbox")
        self._journal = List[str].on(bank, "journal")

    async def serve(self) -> None:
        """Make a random request. One with a key is repeated, whatever its outcome was."""
        work = self._random.choice(
            [
                self._transfer,
                self._transfer,
                self._open_account,
                self._open_account,
                self._open_at_the_edge,
                self._audit,
            ]
        )
        key = self._new_name() if self._random.random() < 0.3 else None
        for _ in range(1 if key is None else 2):
            await self._transact(work, key=key)

    async def deliver_mail(self) -> None:
        if (job := await self._outbox.take(self._random.choice((THINKING_S, 1.0, 1.0)))) is not None:
            await self._transact(functools.partial(self._finish, job))

    async def write_under_lock(self) -> None:
        """Write by a command, and begin a transaction that may outlast the lock."""
        async with asyncio.TaskGroup() as tasks:
            with tolerating_faults():
                async with self._bank.lock("vault", ttl=LOCK_TTL_S) as grant:
                    slow = functools.partial(self._sign_slowly, grant.token)
                    with aioraft.unfenced():  # the body itself would know of the loss
                        tasks.create_task(self._transact(slow, holding=_never_known_lost(grant)))
                    await self._sign(grant)
                    await asyncio.sleep(PAUSE_S)

    async def close(self) -> None:
        async def read(t: Transaction) -> Closing:
            journal, accounts = await t.on(self._journal).items(), await t.on(self._accounts).items()
            return Closing(journal, accounts, await t.on(self._outbox).size())

        self._record(await self._bank.transact(read))

    async def _sign(self, grant: Grant) -> None:
        name = self._new_name()
        self._record(Run(name, name, now_ns(), token=grant.token))
        for _ in range(2):
            await aioraft.using(self._journal, key=name).append(name, holding=grant)
            self._record(End(name, now_ns(), "ok", [name]))

    async def _transact(self, work: Work, *, key: str | None = None, holding: Any = None) -> None:
        request, began_ns, runs = key or self._new_name(), now_ns(), list[str]()

        async def function(t: Transaction) -> str:
            run = Run(self._new_name(), request, began_ns)
            runs.append(run.name)
            try:
                await work(t, run)
            finally:
                run.ran_ns = now_ns()
                self._record(run)
            if not run.is_read_only:
                await self._write(t, run)
            return run.name

        timeout_s = self._random.uniform(0, self._random.choice((0.1, TIMEOUT_S, TIMEOUT_S, TIMEOUT_S)))
        try:
            # The function captures the time of this call, which a retry does not share.
            name = await self._bank.transact(function, key=key, fingerprint=key, holding=holding, timeout=timeout_s)
        except (aioraft.ConfigError, aioraft.ApplyError) as error:
            raise AssertionError("no fault explains this error") from error
        except aioraft.RaftError as error:
            if (outcome := outcome_of(error)) != "unknown":
                self._record(End(request, now_ns(), outcome, runs))
        else:
            self._record(End(request, now_ns(), "ok", [name]))

    async def _write(self, t: Transaction, run: Run) -> None:
        await asyncio.sleep(self._random.uniform(0, 2 * THINKING_S))
        await t.write(self._journal.append, run.name)
        for key, account in run.writes.items():
            await (t.write(self._accounts.delete, key) if account is None else t.on(self._accounts).put(key, account))
        if run.writes:
            await t.on(self._outbox).put(run.name)

    # The kinds of `Work`

    async def _transfer(self, t: Transaction, run: Run) -> None:
        """An account that pays all it has is closed."""
        payer, payee = self._random.sample(ACCOUNTS, 2)
        accounts = t.on(self._accounts)
        if self._random.random() < 0.5:
            paying, paid = map((await accounts.get_many([payer, payee])).get, (payer, payee))
        else:
            paying, paid = await accounts.get(payer), await accounts.get(payee)
        run.keys = {payer: paying, payee: paid}
        if paying is not None and paid is not None:
            left = self._random.choice((0, self._random.randint(0, paying[0])))
            run.writes = {payer: (left, run.name) if left else None, payee: (paid[0] + paying[0] - left, run.name)}

    async def _open_account(self, t: Transaction, run: Run) -> None:
        branch = self._random.choice(BRANCHES)
        taken = await self._list(t, run, branch)
        if free := [key for key in ACCOUNTS if key.startswith(branch) and key not in taken]:
            run.writes = {self._random.choice(free): (100, run.name)}

    async def _open_at_the_edge(self, t: Transaction, run: Run) -> None:
        """Open the account before a branch's first page, or close its first one."""
        branch, reverse = self._random.choice(BRANCHES), self._random.random() < 0.5
        read = self._random.choice((t.on(self._accounts).keys, t.on(self._accounts).items))
        run.pages = [(branch, 2, reverse, keys := [*await read(branch, limit=2, reverse=reverse)])]
        edge = sorted((key for key in ACCOUNTS if key.startswith(branch)), reverse=reverse)[0]
        await asyncio.sleep(THINKING_S)
        run.writes = {edge: None if edge in keys else (100, run.name)}

    async def _audit(self, t: Transaction, run: Run) -> None:
        for branch in BRANCHES:
            run.prefixes[branch] = {key: it async for key, it in t.on(self._accounts).scan(branch)}
            await asyncio.sleep(THINKING_S)
            run.counts[branch] = await t.on(self._accounts).count(branch)

    async def _list(self, t: Transaction, run: Run, branch: str) -> Accounts:
        run.prefixes[branch] = await t.on(self._accounts).items(branch)
        return run.prefixes[branch]

    async def _finish(self, job: Job[str], t: Transaction, run: Run) -> None:
        if await t.on(self._outbox).done(job.lease):
            run.delivers = job.item

    async def _sign_slowly(self, token: int, _: Transaction, run: Run) -> None:
        run.token = token
        await asyncio.sleep(self._random.uniform(0, 8 * PAUSE_S))


def _never_known_lost(grant: Grant) -> object:
    """Return the grant as a holder has it that was suspended after its last check. Only the cluster can refuse it."""
    fields = {name: getattr(grant._claim, name) for name in ("claims", "log", "number", "token", "what")}
    return types.SimpleNamespace(_claim=types.SimpleNamespace(**fields, has_lapsed=lambda: False, is_active=True))
