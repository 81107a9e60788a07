"""A command that has succeeded is never reported as one that has raised, even if its result cannot be serialized."""

import contextlib
import dataclasses
import pickle
import sqlite3

import pytest

import aioraft
from aioraft._binding._compat.previous_release import says_result_unsendable
from aioraft._binding._wire._outcomes import error_of, too_long
from tests.support.machine_ways import WAYS, two_callers
from tests.support.warehouses import Stock

pytestmark = [pytest.mark.virtual, pytest.mark.asyncio]

REMOTE_WAYS = ["client", "remote group", pytest.param("from_env", marks=pytest.mark.real_time)]


@dataclasses.dataclass(frozen=True)
class Item:
    id: int


class Results(Stock):
    def apply(self, entry):
        result = self.query(entry.data)
        self.count += 1
        return result

    def query(self, question):
        if question == b"raise":
            raise TypeError("the result is wrong")
        if not question.startswith(b"SELECT"):
            return {b"": self.count, b"unencodable": object(), b"undecodable": {Item(1): 1}}[question]
        with contextlib.closing(sqlite3.connect(":memory:")) as db:
            db.row_factory = sqlite3.Row
            return db.execute(question.decode()).fetchall()


@pytest.mark.parametrize("way", REMOTE_WAYS)
async def test_the_error_says_that_the_command_has_succeeded(way, tmp_path):
    async with two_callers(way, Results, tmp_path) as (_, caller):
        errors = await caller.propose_many([b"undecodable", b"SELECT 1 AS id, 2 AS id"], return_exceptions=True)
        assert "several columns named 'id'" in str(errors[1])
        for options in {}, {"key": "once"}, {"result": int}:
            with pytest.raises(aioraft.ApplyError) as raised:
                await caller.propose(b"unencodable", **options)
            assert type(raised.value.__cause__) is TypeError
            errors += [raised.value, pickle.loads(pickle.dumps(raised.value))]
        for error in errors:
            assert isinstance(error, aioraft.ApplyError) and isinstance(error, aioraft.UnreadableValueError)
            assert (error.outcome, error.key, error.field) == (aioraft.Outcome.APPLIED, None, "")
            assert f"index {error.index} has succeeded" in str(error)
        assert await caller.query(b"") == 5

        with pytest.raises(aioraft.ApplyError, match="apply raised") as raised:
            await caller.propose(b"raise")
        assert type(raised.value) is aioraft.ApplyError
        with pytest.raises(TypeError) as raised:
            await caller.query(b"unencodable")
        assert type(raised.value) is TypeError


async def test_a_result_that_is_too_long_counts_too():
    assert says_result_unsendable(error_of(too_long(200, 100)))


@pytest.mark.parametrize("way", WAYS)
async def test_a_sqlite_row_is_serialized_as_a_dict(way, tmp_path):
    async with two_callers(way, Results, tmp_path) as (_, caller):
        assert await caller.propose(b"SELECT 7 AS id", result=list[Item]) == [Item(7)]
        assert await anext(caller.watch(b"SELECT 7 AS id, x'00' AS ID")) == [{"id": 7, "ID": b"\0"}]
