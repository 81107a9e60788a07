"""The tables and calls of beside_postgresql.py, which are the same for SQLite and PostgreSQL."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from random import random
from typing import Protocol

from benches.harness.load import Call, commands, run_load, send

# With more branches than connections, PostgreSQL seldom waits for a branch's row lock. pgbench would create 100,000
# accounts for each branch, which takes too long to load in every round.
BRANCHES, TELLERS, ACCOUNTS = 256, 2560, 100_000
DELTA_MAX = 5000

TABLES = (
    "CREATE TABLE pgbench_branches (bid INTEGER PRIMARY KEY, bbalance INTEGER, filler CHAR(88))",
    "CREATE TABLE pgbench_tellers (tid INTEGER PRIMARY KEY, bid INTEGER, tbalance INTEGER, filler CHAR(84))",
    "CREATE TABLE pgbench_accounts (aid INTEGER PRIMARY KEY, bid INTEGER, abalance INTEGER, filler CHAR(84))",
    "CREATE TABLE pgbench_history "
    "(tid INTEGER, bid INTEGER, aid INTEGER, delta INTEGER, mtime TIMESTAMP, filler CHAR(22))",
)
_NUMBERS = "WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i + 1 < {})"
FILL = (
    f"INSERT INTO pgbench_branches {_NUMBERS.format(BRANCHES)} SELECT i, 0, NULL FROM n",
    f"INSERT INTO pgbench_tellers {_NUMBERS.format(TELLERS)} SELECT i, i % {BRANCHES}, 0, NULL FROM n",
    # SQLite does not pad a CHAR, so the filler is written out.
    f"INSERT INTO pgbench_accounts {_NUMBERS.format(ACCOUNTS)} SELECT i, i % {BRANCHES}, 0, '{' ' * 84}' FROM n",
)

INSERT = "INSERT INTO events (payload) VALUES (?)"
UPDATE_ACCOUNT = "UPDATE pgbench_accounts SET abalance = abalance + ? WHERE aid = ?"
SELECT_BALANCE = "SELECT abalance FROM pgbench_accounts WHERE aid = ?"
UPDATE_TELLER = "UPDATE pgbench_tellers SET tbalance = tbalance + ? WHERE tid = ?"
UPDATE_BRANCH = "UPDATE pgbench_branches SET bbalance = bbalance + ? WHERE bid = ?"
INSERT_HISTORY = "INSERT INTO pgbench_history (tid, bid, aid, delta, mtime) VALUES (?, ?, ?, ?, CURRENT_TIMESTAMP)"

TOTALS = """SELECT
    (SELECT count(*) FROM events) AS inserts,
    (SELECT count(mtime) FROM pgbench_history) AS transactions,
    (SELECT coalesce(sum(delta), 0) FROM pgbench_history) AS history,
    (SELECT sum(abalance) FROM pgbench_accounts) AS accounts,
    (SELECT sum(tbalance) FROM pgbench_tellers) AS tellers,
    (SELECT sum(bbalance) FROM pgbench_branches) AS branches"""
Totals = list[int]
"""The row that `TOTALS` returns."""


class Client(Protocol):
    """The measured calls of one system. `tpcb` and `read` return the account's balance."""

    def insert(self, payload: bytes) -> Awaitable[object]: ...
    def tpcb(self, account: int, teller: int, branch: int, delta: int) -> Awaitable[object]: ...
    def read(self, account: int) -> Awaitable[object]: ...


class Workload:
    """Chooses the arguments of the calls, and counts what the database must contain after them."""

    def __init__(self) -> None:
        self._inserts = self._transactions = self._balance = 0

    def calls(self, client: Client) -> dict[str, Call]:
        """Return the calls by their names in `Load.what`. They avoid `randrange`, whose cost would show in a read."""

        def insert(payload: bytes) -> Awaitable[object]:
            self._inserts += 1
            return client.insert(payload)

        async def tpcb(_: bytes) -> None:
            account, teller, branch = int(random() * ACCOUNTS), int(random() * TELLERS), int(random() * BRANCHES)
            delta = int(random() * 2 * DELTA_MAX) - DELTA_MAX
            self._transactions += 1
            self._balance += delta
            balance = await client.tpcb(account, teller, branch, delta)
            assert isinstance(balance, int), f"the balance is {balance!r}"

        async def read(_: bytes) -> None:
            balance = await client.read(int(random() * ACCOUNTS))
            assert isinstance(balance, int), f"the balance is {balance!r}"

        return {"insert": insert, "TPC-B": tpcb, "point read": read}

    async def serve(self, calls: Mapping[str, Sequence[Call]], totals: Callable[[], Awaitable[list[Totals]]]) -> None:
        """Answer the parent's commands until the end of standard input.

        - `load` is the same as in bench_node.py.
        - `expected` returns the `Totals` that this process's calls must have caused.
        - `totals` returns the `Totals` of each replica that this process reads, once that replica has caught up.
        """
        send({"ready": True})
        async for command in commands():
            if "load" in command:
                await run_load(command, calls)
            elif "expected" in command:
                send({"expected": [self._inserts, self._transactions, *[self._balance] * 4]})
            else:
                send({"totals": await totals()})


def on_connections(what: str, connections: int) -> str:
    """Return the `Load.what` of calls that share so many connections to PostgreSQL."""
    return f"{what} on {connections} connections"
