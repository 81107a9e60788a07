"""What a client and its node show of an undeclared exception, and where its frames must not appear."""

import asyncio
import json
import logging
import re
import traceback

import pytest

import aioraft
from aioraft._binding._wire._outcomes import error_of, of_error
from aioraft._binding._wire._remote_tracebacks import decode_trailer, encode_trailer
from aioraft.objects import Table, wait_until, watch_query
from aioraft.sqlite import Database, SQLiteStateMachine, connect
from aioraft.testing import Cluster

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


class SoldOutError(Exception):
    pass


def look_up_price(sku):
    password = "made-up secret"
    try:
        return {"bolt": len(password)}[sku]
    except KeyError as error:
        raise LookupError(sku) from error


class Shop(aioraft.Replicated):
    @aioraft.command(raises=SoldOutError)
    def buy(self, sku: str) -> int:
        if sku == "gold":
            raise SoldOutError(3)
        return look_up_price(sku)

    @aioraft.query
    def quote(self, sku: str) -> int:
        return look_up_price(sku)

    @aioraft.query(raises=LookupError)
    def find(self, sku: str) -> int:
        return look_up_price(sku)


def logged(caplog):
    return [it for it in caplog.records if it.name == "aioraft.apply" and it.levelno >= logging.ERROR]


async def raised_by(call):
    with pytest.raises((aioraft.RaftError, LookupError)) as raised:
        await call
    return raised.value


async def test_exceptions_from_one_place_share_a_trailer_unless_their_causes_differ():
    def trailer_for(cause):
        try:
            raise ValueError(object()) from cause
        except ValueError as error:
            return encode_trailer(error)

    assert trailer_for(KeyError(1)) is trailer_for(KeyError(2))
    assert "IndexError" in str(decode_trailer(b"[]" + trailer_for(IndexError())))


async def quote_in_transaction(client, shop):
    async def function(t):
        return await t.on(shop).quote("nut")

    return await client.transact(function)


CALLS = {
    "command": lambda _, shop: shop.buy("nut"),
    "command with a key": lambda _, shop: aioraft.using(shop, key="once").buy("nut"),
    "query": lambda _, shop: shop.quote("nut"),
    "watch": lambda _, shop: anext(watch_query(shop.quote, "nut")),
    "wait": lambda _, shop: wait_until(shop.quote, "nut"),
    "transaction": quote_in_transaction,
}


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
async def test_a_bug_of_an_object_is_logged_and_its_frames_reach_the_client(call, caplog):
    async with Cluster(1, objects={"shop": Shop()}) as cluster, cluster.connect() as client:
        error = await raised_by(call(client, Shop.on(client, "shop")))
    original = error.__cause__ if isinstance(error, aioraft.ApplyError) else error
    assert (type(original), str(original), getattr(error, "__notes__", [])) == (LookupError, "nut", [])
    frames = str(original.__cause__)
    assert f'File "{__file__}", line {look_up_price.__code__.co_firstlineno + 3}, in look_up_price\nKeyError' in frames
    assert "secret" not in frames
    assert "nut" not in frames
    assert frames in "".join(traceback.format_exception(error))
    [record] = logged(caplog)
    assert "in look_up_price" in logging.Formatter().format(record)


async def test_a_declared_exception_reads_as_itself_and_is_logged_nowhere(caplog):
    async with Cluster(3, objects={"shop": Shop()}) as cluster, cluster.connect() as client:
        shop = Shop.on(client, "shop")
        for caller in shop, aioraft.using(shop, key="once"):
            error = await raised_by(caller.buy("gold"))
            assert str(error).startswith("apply raised SoldOutError(3) for the entry")
            assert error.index == error.args[1] > 0
        assert (await raised_by(shop.find("nut"))).__cause__ is None
        await cluster.wait_agreement()
    assert not logged(caplog)


@pytest.mark.virtual(always=True)
async def test_a_repeated_bug_is_logged_once_a_minute_with_its_count(caplog):
    async with Cluster(1, objects={"shop": Shop()}) as cluster, cluster.connect() as client:
        shop = Shop.on(client, "shop")
        errors = [await raised_by(shop.buy(f"nut {number}")) for number in range(20)]
        await asyncio.sleep(61)
        await raised_by(shop.buy("nut"))
    assert all(error.__cause__.__cause__ is not None for error in errors)
    first, second = (record.getMessage() for record in logged(caplog))
    assert "more like it" not in first
    assert "19 more like it" in second


async def test_the_other_replicas_limit_the_rate_too(caplog):
    async with Cluster(3, objects={"shop": Shop()}) as cluster, cluster.connect() as client:
        for number in range(20):
            await raised_by(Shop.on(client, "shop").buy(f"nut {number}"))
        await cluster.wait_agreement()
    assert len(logged(caplog)) == 3


async def test_two_bugs_that_raise_in_the_same_library_line_are_both_logged(caplog):
    class Theater(aioraft.Replicated):
        seats: Table[str, int]

        @aioraft.command
        def buy(self) -> int:
            return self.seats["a"]

        @aioraft.command
        def refund(self) -> int:
            return self.seats["b"]

    async with Cluster(1, objects={"theater": Theater()}) as cluster, cluster.connect() as client:
        theater = Theater.on(client, "theater")
        await raised_by(theater.buy())
        await raised_by(theater.refund())
    first, second = (logging.Formatter().format(record) for record in logged(caplog))
    assert ("in buy" in first, "in refund" in second) == (True, True)


async def test_an_exception_that_is_false_is_logged_with_its_line(caplog):
    class ProblemsError(Exception):
        def __len__(self):
            return 0

    class Form(aioraft.StateMachine):
        def apply(self, entry):
            raise ProblemsError

    async with Cluster(1, Form) as cluster, cluster.connect() as client:
        await raised_by(client.propose(b""))
    [record] = logged(caplog)
    assert "raise ProblemsError" in logging.Formatter().format(record)


async def test_a_follower_logs_the_line_of_a_state_machine(caplog):
    class Till(aioraft.StateMachine):
        def apply(self, entry):
            return 1 / int(entry.data)

    async with Cluster(2, Till) as cluster:
        await cluster.nodes[0].propose(b"1")  # later entries reach `apply` straight from the driver
        await raised_by(cluster.nodes[0].propose(b"0"))
        await cluster.wait_agreement()
    [record] = logged(caplog)
    assert "1 / int" in logging.Formatter().format(record)


@pytest.mark.real_time
async def test_an_sql_error_is_logged_without_its_parameters(caplog):
    async with Cluster(1, Database) as cluster, cluster.connect() as client:
        db = connect(client, migrations={"notes": "CREATE TABLE note (text UNIQUE)"})
        await db.execute("INSERT INTO note VALUES ('once')")
        for call in (
            db.execute("INSERT INTO note VALUES ('once')"),
            db.fetch("SELECT json_extract('{}', ?)", ["secret path"]),
            db.execute("INSERT INTO note VALUES (json_extract('{}', ?))", ["secret path"]),
        ):
            with pytest.raises(Exception, match=r"UNIQUE|secret path"):
                await call
    [record] = logged(caplog)
    assert "OperationalError" in record.getMessage()
    assert "secret" not in caplog.text


@pytest.mark.real_time
async def test_the_sql_error_of_a_state_machine_is_logged_with_its_line_but_not_its_parameter(caplog):
    class Notes(SQLiteStateMachine):
        schema = {1: "CREATE TABLE note (text)"}  # noqa: RUF012

        def apply(self, entry):
            return self.query(entry.data)

        def query(self, path):
            return self.db.execute("SELECT json_extract('{}', ?)", [path.decode()]).fetchall()

    async with Cluster(1, Notes) as cluster, cluster.connect() as client:
        for call in client.propose, client.query:
            with pytest.raises(Exception, match="secret path"):
                await call(b"secret path")
    assert [", in query" in record.getMessage() for record in logged(caplog)] == [True, True]
    assert "secret" not in caplog.text


@pytest.mark.real_time
async def test_no_frame_is_stored(tmp_path):
    async with Cluster(1, objects={"shop": Shop()}, data_dir=tmp_path) as cluster, cluster.connect() as client:
        once = aioraft.using(Shop.on(client, "shop"), key="once")
        first = await raised_by(once.buy("nut"))
        await cluster.nodes[0].snapshot()  # it has the key's record, and the client's last result
        retry = await raised_by(once.buy("nut"))
    assert (first.__cause__.__cause__ is None, retry.__cause__.__cause__ is None) == (False, True)
    snapshot = b"".join(path.read_bytes() for path in tmp_path.glob("node-1/snapshots/**/*") if path.is_file())
    document = of_error(LookupError("nut"))
    assert snapshot.count(document) >= 2
    assert re.search(rb"[ \t\n\r]{100}", snapshot) is None  # a trailer


async def test_a_released_client_reads_an_answer_with_frames_and_a_damaged_trailer_is_ignored():
    try:
        look_up_price("nut")
    except LookupError as error:
        outcome, trailer = of_error(error), encode_trailer(error)
    assert json.loads((outcome + trailer)[1:]) == json.loads(outcome[1:])
    assert "look_up_price" in str(decode_trailer(outcome + trailer))
    for damaged in trailer[1:], trailer[:-4], b" ", b"\r" * 7:
        decoded = error_of(outcome + damaged)
        assert (type(decoded), decoded.__cause__) == (LookupError, None)
