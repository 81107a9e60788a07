"""Proposals to a state machine, its queries, and `commits()`."""

import asyncio
import decimal

import pytest

import aioraft
from tests.python.contract.declared import FarTooMuch, Jammed, Receipt
from tests.python.contract.every_way import every_way
from tests.python.contract.expectations import matches
from tests.python.contract.lacking import DIFFERENCES, refusal
from tests.python.contract.ways import Cluster


@every_way("hits", needs="Node.propose")
async def test_a_proposal_returns_what_apply_returns_or_raises(way):
    home = way.home
    assert [await home.propose(kind(b"1")) for kind in (bytes, bytearray, memoryview)] == [1, 2, 3]
    with pytest.raises(aioraft.ApplyError) as raised:
        await home.propose(b"no number")
    assert (type(raised.value.__cause__), raised.value.outcome) == (ValueError, aioraft.Outcome.APPLIED)
    assert 0 < raised.value.index <= await home.read_barrier()

    assert await home.propose_many([b"10", b"20"]) == [13, 33]
    before, failed, after = await home.propose_many([b"1", b"no number", b"1"], return_exceptions=True)
    assert (before, type(failed), after) == (34, aioraft.ApplyError, 35)

    assert await home.query(b"total") == await home.query(b"total", stale=True) == 35
    with pytest.raises(KeyError):
        await home.query(b"no question")

    receipt = Receipt(decimal.Decimal(35))
    assert matches(await home.propose(b"receipt", result=Receipt), receipt, {})
    assert matches(await home.query(b"receipt", result=Receipt), receipt, {})
    assert matches(await anext(home.watch(b"receipt", result=Receipt, needs=1)), receipt, {})
    with pytest.raises(aioraft.ConfigError, match="needs"):
        home.watch(b"total", needs=0)

    typed, unfit, failed = await home.propose_many([b"receipt", b"0", b"jam"], result=Receipt, return_exceptions=True)
    assert matches(typed, receipt, {})
    assert (type(unfit), unfit.outcome, unfit.values) == (
        aioraft.UnreadableValueError,
        aioraft.Outcome.APPLIED,
        {None: 35},
    )
    assert type(failed) is aioraft.ApplyError


@every_way("hits", needs="Node.propose")
async def test_a_declared_refusal_arrives_as_itself(way):
    with pytest.raises(aioraft.ApplyError) as of_proposal:
        await way.home.propose(b"too much")
    [of_item] = await way.home.propose_many([b"too much"], return_exceptions=True)
    with pytest.raises(FarTooMuch) as of_query:
        await way.home.query(b"too much")
    for cause in of_proposal.value.__cause__, of_item.__cause__, of_query.value:
        assert (type(cause), str(cause), cause.limit) == (FarTooMuch, "the limit is 100", decimal.Decimal(100))


@every_way("hits", needs="Node.propose")
async def test_only_what_ways_md_lists_differs_without_a_copy(way):
    home = way.home
    has_copy = {"from_env", "client", "remote group"}.isdisjoint(way.labels)
    leader = (await home.wait_for_leader()).leader
    status = await home.status() if "sync" in way.labels else home.status()
    with pytest.raises(aioraft.ApplyError) as raised:
        await home.propose(b"jam")
    found = {
        "`id`, `status().id`": (home.id == status.id, home.id in (1, 2, 3)),
        "`status().role`": (True, status.role != "client"),
        "a result of `propose` or `query`": (True, type(await home.query(b"receipt")) is Receipt),
        "a custom exception": (
            isinstance(raised.value.__cause__, Jammed | aioraft.RemoteError),
            isinstance(raised.value.__cause__, Jammed),
        ),
    }
    assert found == dict.fromkeys(DIFFERENCES, (True, has_copy))
    if way.offers("Node.member_id"):
        assert home.member_id in (1, 2, 3)
        assert (home.member_id == leader) is (type(way) is not Cluster)  # that way is a follower; the others are alone


@every_way("hits", needs="Node.commits")
async def test_a_position_beyond_the_cluster_is_refused(way):
    await way.home.propose(b"1")
    beyond = await way.home.read_barrier() + 1000
    with pytest.raises(aioraft.Compacted, match="beyond") as raised:
        await anext(way.home.commits(after=beyond))
    assert (await anext(way.home.commits(after=raised.value.restart))).data == b"1"


@every_way("hits", needs="Node.commits")
async def test_commits_begin_now_or_after_a_position(way):
    home, other = way.home, await way.other()
    for _ in range(3):
        await home.propose(b"1")
        await other.propose(b"2")
        await way["hits"].add()  # no entry of the state machine
        await other.propose(b"3")
        commits = home.commits()
        entry, _ = await asyncio.gather(anext(commits), home.propose(b"4"))
        assert entry.data == b"4"
    assert entry.index <= commits.position <= await home.read_barrier()

    whole = home.commits(after=0)
    assert [(await anext(whole)).data for _ in range(12)] == [b"1", b"2", b"3", b"4"] * 3
    await other.propose(b"5")
    assert [entry.data for entry in await anext(home.commits(after=commits.position).batches())] == [b"5"]
    assert (await anext(commits)).data == b"5"
    await way.stop()
    assert [entry async for entry in commits] == []


@every_way("hits", needs="Node.propose")
async def test_a_worker_or_client_says_what_to_use_in_place_of_a_node_s_attributes(way):
    for name, advice in ("state_machine", "query"), ("lead", "election"), ("leading", "election"), ("unknown", "'$"):
        if name == "unknown" or refusal(way.labels, f"Node.{name}") is AttributeError:
            with pytest.raises(AttributeError, match=f"{name}.*{advice}"):
                getattr(way.home, name)
