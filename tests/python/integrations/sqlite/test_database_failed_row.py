"""`executemany` names the row that failed."""

import sqlite3

import pytest

from aioraft._binding._wire._outcomes import error_of, of_error
from aioraft.sqlite import Database, connect
from aioraft.sqlite._database._errors import SQLError, sql_error_in
from aioraft.testing import Cluster
from tests.support.databases import ACCOUNTS

INSERT = "INSERT INTO account (name) VALUES (?)"


async def notes_of(call):
    with pytest.raises(sqlite3.Error) as raised:
        await call
    return getattr(raised.value, "__notes__", [])


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_a_node_and_a_client_name_the_row():
    async with Cluster(1, Database) as cluster, cluster.connect() as client:
        for caller in (client, *cluster.nodes):
            db = connect(caller, migrations=ACCOUNTS)
            for bad_row in (["ann"], ["too", "many"], [object()], ["\ud800"]):
                assert await notes_of(db.executemany(INSERT, [["ann"], bad_row, ["bob"]])) == ["in row 2 of 3"]
        assert await notes_of(db.executemany(INSERT, iter([["ann"], [object()]]))) == ["in row 2"]
        assert await notes_of(db.execute(INSERT, ["too", "many"])) == []
        # This check follows the last row.
        await db.execute(INSERT, ["ann"])
        assert await notes_of(db.executemany("UPDATE account SET id = ? WHERE id = 1", [[2**63 - 1], [5]])) == []


def test_the_error_is_compatible_with_the_previous_release():
    failure = SQLError.of(sqlite3.DataError("bad"), 0, 7)
    assert failure.args == ("DataError", "bad", None, 0, None)
    assert "7" not in repr(failure)
    del failure.row_position
    assert sql_error_in(error_of(of_error(failure))).row_position is None
