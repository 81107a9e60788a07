"""The repeat of a command with a key learns what became of the first call (rule S6)."""

import asyncio
import dataclasses
import functools
import pickle
import re
from decimal import Decimal
from unittest import mock

import pydantic
import pytest

import aioraft
import aioraft.sync
from aioraft import _cli
from aioraft._binding._runtime._deadline import Deadline
from aioraft._binding._wire._keys import KeyedRequest
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.databases import Ledger
from tests.support.machine_ways import WAYS, two_callers

pytestmark = pytest.mark.virtual


class OutOfStock(Exception):
    def __init__(self, missing: int):
        super().__init__(f"{missing} too few")
        self.missing = missing


class Sales(pydantic.BaseModel):
    count: int = 0
    turnover: Decimal = Decimal(0)


class Shop(aioraft.StateMachine, raises=OutOfStock):
    """It has two items. Its result is a part of its state, which later commands change."""

    def __init__(self):
        self.sales = Sales()

    def apply(self, entry):
        if entry.data in UNKEPT:
            return UNKEPT[entry.data]
        if (missing := self.sales.count + int(entry.data) - 2) > 0:
            raise OutOfStock(missing)
        self.sales.count += int(entry.data)
        self.sales.turnover += Decimal("1.50") * int(entry.data)
        return self.sales

    def query(self, question):
        return self.sales.count

    def snapshot(self):
        return self.sales.model_dump_json().encode()

    def restore(self, data):
        self.sales = Sales.model_validate_json(data)


class KeepingShop(Shop, keeps_results=True):
    pass


class BranchShop(KeepingShop):
    pass


UNKEPT = {b"long": "x" * (64 << 10), b"unencodable": object()}
ANN = KeyedRequest.of("ann", b"1", None).key_digest
ONE_SALE = Sales(count=1, turnover=Decimal("1.50"))


async def accepted_of(call):
    with pytest.raises(aioraft.AppliedWithoutResultError) as repeat:
        await call
    assert pickle.loads(pickle.dumps(repeat.value)).accepted is repeat.value.accepted
    return repeat.value.accepted


@pytest.mark.asyncio
@pytest.mark.parametrize("way", WAYS)
async def test_a_repeat_raises_and_says_whether_the_first_call_was_accepted(way, tmp_path):
    async with two_callers(way, Shop, tmp_path) as (first, other):
        await first.propose(b"1", key="ann")
        with pytest.raises(aioraft.ApplyError):
            await first.propose(b"5", key="bob")
        for caller in first, other:
            assert await accepted_of(caller.propose(b"1", key="ann")) is True
            assert await accepted_of(caller.propose(b"5", key="bob")) is False
        assert await other.query(b"") == 1


@pytest.mark.asyncio
@pytest.mark.parametrize("way", WAYS)
async def test_with_kept_results_a_repeat_ends_as_the_first_call_did(way, tmp_path):
    async with two_callers(way, BranchShop, tmp_path) as (first, other):
        with pytest.raises(aioraft.ApplyError) as refusal:
            await first.propose(b"5", key="bob")
        await asyncio.gather(first.propose(b"1", key="ann"), first.propose(b"1"))  # the second changes the result

        assert await other.propose(b"1", key="ann", result=Sales) == ONE_SALE
        has_copy = way in ("node", "group", "beside objects")
        assert await other.propose(b"1", key="ann") == (ONE_SALE if has_copy else {"count": 1, "turnover": "1.50"})
        with pytest.raises(aioraft.ApplyError) as repeat:
            await other.propose(b"5", key="bob")
        cause = repeat.value.__cause__
        assert (type(cause), str(cause), cause.missing) == (OutOfStock, "3 too few", 3)
        assert repeat.value.index == refusal.value.index
        assert await other.query(b"") == 2


@pytest.mark.asyncio
@pytest.mark.parametrize("command", UNKEPT)
async def test_a_result_that_cannot_be_kept_leaves_that_it_was_accepted(command):
    async with Cluster(1, KeepingShop) as cluster, cluster.connect() as client:
        assert await cluster.nodes[0].propose(command, key="ann") is UNKEPT[command]
        for caller in cluster.nodes[0], client:
            assert await accepted_of(caller.propose(command, key="ann")) is True


class LinkedSales(Sales):
    _whole_state: list[bytes] = pydantic.PrivateAttr(default_factory=lambda: [bytes(1 << 20)])


@pytest.mark.asyncio
async def test_a_short_result_with_a_long_pickle_is_kept_without_it():
    async with Cluster(1, KeepingShop) as cluster:
        [node] = cluster.nodes
        node.state_machine.sales = LinkedSales()
        await node.propose(b"1", key="ann")
        assert await node.propose(b"1", key="ann") == {"count": 1, "turnover": "1.50"}


class TypedShop(KeepingShop):
    def apply(self, entry) -> Sales:
        return super().apply(entry)


class GenericShop(KeepingShop, aioraft.StateMachine[Sales]):
    pass


class NarrowShop(KeepingShop):
    def apply(self, entry) -> "Count":
        return super().apply(entry)


class Count(pydantic.BaseModel):
    count: int


AS_BUILTIN = {"count": 1, "turnover": "1.50"}


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("kind", "expected"),
    [(TypedShop, ONE_SALE), (GenericShop, ONE_SALE), (KeepingShop, AS_BUILTIN), (NarrowShop, AS_BUILTIN)],
)
async def test_after_a_restart_a_result_has_the_declared_type_if_that_loses_nothing(kind, expected, tmp_path):
    async with Cluster(1, kind, data_dir=tmp_path) as cluster:
        await cluster.nodes[0].propose(b"1", key="ann")
        await cluster.nodes[0].snapshot()
        restarted = await cluster.restart(1)
        assert await restarted.propose(b"1", key="ann") == expected
        assert await restarted.propose(b"1", key="ann", result=Sales) == ONE_SALE


@pytest.mark.real_time
@pytest.mark.asyncio
async def test_a_snapshot_has_no_pickle(tmp_path):
    async with Cluster(1, KeepingShop, data_dir=tmp_path) as cluster:
        await cluster.nodes[0].propose(b"1", key="ann")
        assert b"Sales" in cluster.nodes[0]._log.route._find_first_call(ANN, await cluster.wait_agreement()).pickled
        await cluster.nodes[0].snapshot()
    stored = b"".join(path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
    assert b"\xa8turnover" in stored
    assert b"Sales" not in stored


@pytest.mark.asyncio
async def test_outcomes_outlast_all_members_that_have_applied_their_commands():
    async with Cluster(1, TypedShop, config=dataclasses.replace(TEST_CONFIG, snapshot_trail=0)) as cluster:
        [first] = cluster.nodes
        await first.propose(b"1", key="ann")
        with pytest.raises(aioraft.ApplyError):
            await first.propose(b"5", key="bob")
        await first.snapshot()
        successor = await cluster.add()
        await successor.read_barrier()
        await first.promote(successor.id, force=True)
        await first.remove(first.id, force=True)
        assert await successor.propose(b"1", key="ann") == ONE_SALE
        with pytest.raises(aioraft.ApplyError, match="4 too few"):
            await successor.propose(b"5", key="bob")


class KeepingLedger(Ledger, raises=ValueError, keeps_results=True):
    pass


@pytest.mark.real_time
@pytest.mark.asyncio
async def test_a_durable_state_machine_keeps_a_rejection_for_which_it_has_stored_no_position(tmp_path):
    async with Cluster(1, KeepingLedger, data_dir=tmp_path) as cluster:
        await cluster.nodes[0].propose(b"5", key="ann")
        with pytest.raises(aioraft.ApplyError):
            await cluster.nodes[0].propose(b"no number", key="bob")
        await cluster.nodes[0].snapshot()
        await cluster.crash(1)
        restarted = await cluster.restart(1)
        assert await restarted.propose(b"5", key="ann") == 5
        with pytest.raises(aioraft.ApplyError, match="invalid literal"):
            await restarted.propose(b"no number", key="bob")


@pytest.mark.asyncio
async def test_the_data_count_unless_both_calls_have_a_fingerprint():
    async with Cluster(1, KeepingShop) as cluster:
        [node] = cluster.nodes
        await node.propose(b"1", key="ann")
        assert await node.propose(bytearray(b"1"), key="ann", fingerprint="added by a deployment") == ONE_SALE
        with pytest.raises(aioraft.KeyReusedError):
            await node.propose(b"0", key="ann", fingerprint="added by a deployment")
        with pytest.raises(aioraft.ConfigError, match="must be str or bytes"):
            await node.propose(b"1", key="ann", fingerprint=5)


@pytest.mark.asyncio
async def test_a_retry_is_recognized_whatever_lock_it_names():
    async with Cluster(1, KeepingShop) as cluster:
        [node] = cluster.nodes
        async with node.lock("till") as grant:
            await node.propose(b"1", key="ann", holding=grant)
        assert await node.propose(b"1", key="ann") == ONE_SALE
        with pytest.raises(aioraft.KeyReusedError):
            await node.propose(b"0", key="ann")


def test_the_digests_of_a_request_never_change():
    """They are in logs and snapshots."""
    assert KeyedRequest.of("ann", b"data", "body", operation=7).encode(1.5).hex() == (
        "9226b912eb62ebe5cf1488de4d18db75d8963d899008cf8c05369be7b9042715002f685900000000"
    )


@pytest.mark.asyncio
async def test_a_client_that_gets_no_record_does_not_report_its_request_as_applied():
    async with Cluster(1, KeepingShop) as cluster, cluster.connect() as client:
        await client.propose(b"1", key="ann")
        with (
            mock.patch.object(client._log.route, "ask_encoded", side_effect=aioraft.ReadTimeoutError("no answer")),
            pytest.raises(aioraft.OutcomeUnknownError, match="retry with the same key"),
        ):
            await client.propose(b"0", key="ann")


@pytest.mark.asyncio
async def test_a_key_that_is_used_again_never_gets_the_outcome_of_its_earlier_use():
    config = dataclasses.replace(TEST_CONFIG, key_lifetime=60, snapshot_trail=0)
    async with Cluster(3, Shop, config=config) as cluster:
        leader = await cluster.leader()
        away = next(node for node in cluster.nodes if node is not leader)
        await away.propose(b"1", key="ann")
        await cluster.advance(61)
        cluster.isolate(away.id)
        with pytest.raises(aioraft.ApplyError):
            await leader.propose(b"5", key="ann")
        await leader.snapshot()
        cluster.heal()
        await away.read_barrier()
        assert await accepted_of(leader.propose(b"5", key="ann")) is False
        assert await accepted_of(away.propose(b"5", key="ann")) is False


@pytest.mark.asyncio
async def test_a_host_that_is_behind_the_repeat_does_not_answer():
    """A client can get its verdict from one host and ask the next, which has yet to see the key's second use."""
    async with Cluster(1, Shop) as cluster, cluster.connect() as client:
        await client.propose(b"1", key="ann")
        ask = functools.partial(client._log.route.first_call, ANN, deadline=Deadline(5))
        applied = cluster.nodes[0].status().applied
        assert (await ask(applied)).is_accepted
        assert await ask(applied + 100) is None


@pytest.mark.real_time
@pytest.mark.asyncio
async def test_an_entry_that_is_passed_over_does_not_get_the_outcome_of_its_keys_earlier_use(tmp_path):
    class Fragile(aioraft.StateMachine):
        def apply(self, entry):
            if entry.data == b"poison":
                raise OSError(f"entry {entry.index}.")

    with pytest.raises(aioraft.FatalError) as stopped:
        async with Cluster(1, Fragile, data_dir=tmp_path, check_replicas=False) as cluster:
            await cluster.nodes[0].propose(b"1", key="ann")
            await cluster.advance(TEST_CONFIG.key_lifetime + 1)
            await cluster.nodes[0].propose(b"1", key="bob")
            await cluster.nodes[0].propose(b"poison", key="ann")
    (index,) = set(re.findall(r"entry (\d+)\.", str(stopped.value.__cause__)))
    assert await asyncio.to_thread(_cli.main, ["replay", str(tmp_path / "node-1"), "--skip", index]) == 0
    async with Cluster(1, Fragile, data_dir=tmp_path, check_replicas=False) as cluster:
        assert await accepted_of(cluster.nodes[0].propose(b"1", key="ann")) is None
        assert await accepted_of(cluster.nodes[0].propose(b"1", key="bob")) is True


@pytest.mark.asyncio
async def test_equal_keys_in_two_logs_have_their_own_outcomes():
    async with Cluster(1, Shop) as cluster:
        [node] = cluster.nodes
        shops = node.groups("shops", Shop)
        homes = {node: b"1", await shops.open("a"): b"5", await shops.open("b"): b"1"}
        await asyncio.gather(*(it.propose(command, key="ann") for it, command in homes.items()), return_exceptions=True)
        verdicts = [await accepted_of(it.propose(command, key="ann")) for it, command in homes.items()]
        assert verdicts == [True, False, True]


@pytest.mark.slow
@pytest.mark.asyncio
async def test_beyond_32_mib_the_oldest_keys_keep_only_their_verdicts_and_requests():
    class Verbose(aioraft.StateMachine, keeps_results=True):
        def apply(self, entry):
            return bytes(60_000)

    async with Cluster(1, Verbose) as cluster:
        [node] = cluster.nodes
        for number in range(640):
            await node.propose(b"", key=f"{number}")
        assert await accepted_of(node.propose(b"", key="0")) is True
        with pytest.raises(aioraft.KeyReusedError):
            await node.propose(b"another", key="0")
        assert await node.propose(b"", key="82") == bytes(60_000)


def test_a_blocking_repeat_gets_the_kept_result():
    with aioraft.sync.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, state_machine=KeepingShop()) as node:
        assert [node.propose(b"1", key="ann", result=Sales) for _ in range(2)] == [ONE_SALE] * 2


def test_the_keyword_takes_a_bool():
    with pytest.raises(aioraft.ConfigError, match="True or False"):

        class Wrong(Shop, keeps_results="no"): ...
