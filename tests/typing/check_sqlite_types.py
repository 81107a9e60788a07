"""The types of the rows of `aioraft.sqlite.connect`. Only type checkers read this."""

import dataclasses
from typing import Any, NamedTuple, assert_type

import aioraft
import aioraft.sync
from aioraft.sqlite import Database, Result, Statement, connect


@dataclasses.dataclass
class Account:
    name: str


class Tagged(NamedTuple):
    tags: list[str]


async def asynchronous() -> None:
    db = connect(aioraft.Node.from_env(state_machine=Database), migrations="migrations")
    assert_type(await db.fetch("", stale=True), list[dict[str, Any]])
    assert_type(await db.fetch("", [1, "a"], row=Account), list[Account])
    assert_type(await db.fetch("", row=Tagged), list[Tagged])
    assert_type(await db.fetch_one("", {"id": 1}, row=Account), Account | None)
    assert_type(await db.fetch_batch(Statement(""), row=Account), list[Result[Account]])
    assert_type((await db.execute("")).rows_as(Account), list[Account])
    assert_type(await anext(db.watch("", row=Account)), list[Account])


def blocking(client: aioraft.sync.Client) -> None:
    db = connect(client)
    assert_type(db.fetch("", row=Account), list[Account])
    assert_type(db.fetch_one(""), dict[str, Any] | None)
    assert_type(db.execute("", key="k").lastrowid, int | None)
    assert_type(next(db.watch("", row=Account)), list[Account])
