"""A node with replicated SQLite that measures the calls of sql_workload.py in its own process.

python -m benches.programs.sqlite_node SQLiteStateMachine|Database NUMBER ID=HOST:PORT,ID=HOST:PORT,... DATA_DIR
"""

from __future__ import annotations

import asyncio
import struct
import sys
from collections.abc import Awaitable
from typing import Any

import aioraft
import aioraft.sqlite
from benches.harness import sql_workload as sql
from benches.programs.bench_node import report_leader

FILL = [f"/* allow recursion */ {statement}" for statement in sql.FILL]
SCHEMA = ";\n".join(("CREATE TABLE events (id INTEGER PRIMARY KEY, payload BLOB)", *sql.TABLES, *FILL))
INSERT_TAG, TPCB_TAG = b"i", b"t"
TPCB_COMMAND = struct.Struct("<c4i")


class Bank(aioraft.sqlite.SQLiteStateMachine[Any]):
    schema = {1: SCHEMA}  # noqa: RUF012

    def apply(self, entry: aioraft.Entry) -> Any:
        db, command = self.db, entry.data
        if command[:1] == INSERT_TAG:
            db.execute(sql.INSERT, (command[1:],))
            return None
        _, account, teller, branch, delta = TPCB_COMMAND.unpack(command)
        db.execute(sql.UPDATE_ACCOUNT, (delta, account))
        balance = db.execute(sql.SELECT_BALANCE, (account,)).fetchone()[0]
        db.execute(sql.UPDATE_TELLER, (delta, teller))
        db.execute(sql.UPDATE_BRANCH, (delta, branch))
        db.execute(sql.INSERT_HISTORY, (teller, branch, account, delta))
        return balance

    def query(self, question: bytes) -> object:
        if question == b"totals":
            return list(self.db.execute(sql.TOTALS).fetchone())
        return self.db.execute(sql.SELECT_BALANCE, (int(question),)).fetchone()[0]


class BankClient:
    def __init__(self, node: aioraft.Node[Any]) -> None:
        self._node = node

    def insert(self, payload: bytes) -> Awaitable[object]:
        return self._node.propose(INSERT_TAG + payload)

    def tpcb(self, account: int, teller: int, branch: int, delta: int) -> Awaitable[object]:
        return self._node.propose(TPCB_COMMAND.pack(TPCB_TAG, account, teller, branch, delta))

    def read(self, account: int) -> Awaitable[object]:
        return self._node.query(b"%d" % account)

    async def totals(self) -> list[sql.Totals]:
        return [await self._node.query(b"totals", result=list[int], timeout=None)]


class DatabaseClient:
    def __init__(self, node: aioraft.Node[Any]) -> None:
        self._db = aioraft.sqlite.connect(node, migrations={"001_bank": SCHEMA})

    def insert(self, payload: bytes) -> Awaitable[object]:
        return self._db.execute(sql.INSERT, (payload,))

    async def tpcb(self, account: int, teller: int, branch: int, delta: int) -> object:
        results = await self._db.batch(
            aioraft.sqlite.Statement(sql.UPDATE_ACCOUNT, (delta, account)),
            aioraft.sqlite.Statement(sql.SELECT_BALANCE, (account,)),
            aioraft.sqlite.Statement(sql.UPDATE_TELLER, (delta, teller)),
            aioraft.sqlite.Statement(sql.UPDATE_BRANCH, (delta, branch)),
            aioraft.sqlite.Statement(sql.INSERT_HISTORY, (teller, branch, account, delta)),
        )
        return results[1].rows[0]["abalance"]

    async def read(self, account: int) -> object:
        [row] = await self._db.fetch(sql.SELECT_BALANCE, (account,))
        return row["abalance"]

    async def totals(self) -> list[sql.Totals]:
        [row] = await self._db.fetch(sql.TOTALS, timeout=None)
        return [list(row.values())]


def parse_members(members: str) -> dict[int, str]:
    pairs = (member.split("=") for member in members.split(","))
    return {int(member): address for member, address in pairs}


async def main(kind: str, number: str, members: str, data_dir: str) -> None:
    addresses = parse_members(members)
    machine: aioraft.StateMachine[Any] = aioraft.sqlite.Database() if kind == "Database" else Bank()
    async with aioraft.Node(id=int(number), members=addresses, data_dir=data_dir, state_machine=machine) as node:
        reporter = asyncio.create_task(report_leader(node))
        await node.ready()
        client = DatabaseClient(node) if kind == "Database" else BankClient(node)
        await client.totals()  # waits until the tables are filled
        workload = sql.Workload()
        await workload.serve({what: [call] for what, call in workload.calls(client).items()}, client.totals)
        reporter.cancel()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
