"""Measures the calls of sql_workload.py on PostgreSQL, through asyncpg.

    python -m benches.programs.postgresql_client CONNECTIONS PRIMARY STANDBY...

Each server is given as the directory of its Unix socket.
"""

from __future__ import annotations

import asyncio
import dataclasses
import functools
import sys
from collections.abc import Sequence
from typing import Any, Self

import asyncpg

from benches.harness import sql_workload as sql
from benches.harness.load import Call
from benches.harness.postgresql import PORT, SUPERUSER

POLL_S = 0.02


def bind(statement: str, *parameters: str) -> str:
    """Replace SQLite's placeholders."""
    return statement.replace("?", "{}").format(*parameters)


TPCB_FUNCTION = f"""
CREATE FUNCTION tpcb(account int, teller int, branch int, amount int) RETURNS int LANGUAGE plpgsql AS $$
DECLARE balance int;
BEGIN
    {bind(sql.UPDATE_ACCOUNT, "amount", "account")};
    {bind(sql.SELECT_BALANCE, "account")} INTO balance;
    {bind(sql.UPDATE_TELLER, "amount", "teller")};
    {bind(sql.UPDATE_BRANCH, "amount", "branch")};
    {bind(sql.INSERT_HISTORY, "teller", "branch", "account", "amount")};
    RETURN balance;
END $$"""
SETUP = (
    "CREATE TABLE events (id bigint GENERATED ALWAYS AS IDENTITY (CACHE 100) PRIMARY KEY, payload bytea)",
    *(f"{table} WITH (fillfactor = 90)" for table in sql.TABLES),  # leaves room for HOT updates
    *sql.FILL,
    TPCB_FUNCTION,
    "VACUUM ANALYZE",
)


@dataclasses.dataclass(frozen=True)
class Session:
    """The prepared statements of one connection. Its callers queue at a lock, which costs less than asyncpg's pool."""

    insert_statement: Any
    tpcb_statement: Any
    read_statement: Any
    lock: asyncio.Lock = dataclasses.field(default_factory=asyncio.Lock)

    @classmethod
    async def open(cls, socket_dir: str) -> Self:
        connection = await connect(socket_dir)
        statements = bind(sql.INSERT, "$1"), "SELECT tpcb($1, $2, $3, $4)", bind(sql.SELECT_BALANCE, "$1")
        return cls(*[await connection.prepare(statement) for statement in statements])

    async def insert(self, payload: bytes) -> object:
        async with self.lock:
            return await self.insert_statement.fetchval(payload)

    async def tpcb(self, account: int, teller: int, branch: int, delta: int) -> object:
        async with self.lock:
            return await self.tpcb_statement.fetchval(account, teller, branch, delta)

    async def read(self, account: int) -> object:
        async with self.lock:
            return await self.read_statement.fetchval(account)


async def connect(socket_dir: str) -> Any:
    return await asyncpg.connect(host=socket_dir, port=PORT, user=SUPERUSER, database="postgres", ssl=False)


async def wait_until(connection: Any, condition: str, *parameters: object) -> None:
    while not await connection.fetchval(condition, *parameters):  # noqa: ASYNC110
        await asyncio.sleep(POLL_S)


async def totals(primary: Any, standbys: Sequence[Any]) -> list[sql.Totals]:
    position = await primary.fetchval("SELECT pg_current_wal_flush_lsn()")
    for standby in standbys:
        await wait_until(standby, "SELECT pg_last_wal_replay_lsn() >= $1", position)
    return [list(await server.fetchrow(sql.TOTALS)) for server in (primary, *standbys)]


async def main(connections: int, *socket_dirs: str) -> None:
    primary, *standbys = [await connect(socket_dir) for socket_dir in socket_dirs]
    in_quorum = "SELECT count(*) = $1 FROM pg_stat_replication WHERE sync_state = 'quorum'"
    await wait_until(primary, in_quorum, len(standbys))
    # No checkpoint follows the fill, so the measured updates write no full-page images.
    for statement in SETUP:
        await primary.execute(statement)
    workload = sql.Workload()
    sessions = await asyncio.gather(*(Session.open(socket_dirs[0]) for _ in range(connections)))
    session_calls = [workload.calls(session) for session in sessions]
    calls: dict[str, list[Call]] = {}
    for what in session_calls[0]:
        same_calls = [by_name[what] for by_name in session_calls]
        await asyncio.gather(*(call(b"") for call in same_calls))  # each backend plans a statement at its first use
        calls |= {sql.on_connections(what, count): same_calls[:count] for count in range(1, connections + 1)}
    await totals(primary, standbys)  # waits until the standbys have replayed the fill
    await workload.serve(calls, functools.partial(totals, primary, standbys))


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1]), *sys.argv[2:]))
