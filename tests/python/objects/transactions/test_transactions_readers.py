"""What reading costs a transaction, and what it costs others."""

import asyncio
import contextvars

import pytest

import aioraft
from aioraft.objects._replica import _change_journal
from aioraft.objects._replica._transactions._reader import Reader
from aioraft.objects._tables import _scan
from aioraft.objects._transactions import _contention
from tests.support.shops import PLACES, shops

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


def beside():
    """Return a function that makes a call as another task would, also from within a transaction."""
    context = contextvars.copy_context()

    async def run(call, *args):
        return await call(*args)

    return lambda *call: asyncio.create_task(run(*call), context=context.copy())


@pytest.fixture
def questions(monkeypatch):
    asked, read = [], Reader.read
    monkeypatch.setattr(Reader, "read", lambda *args: asked.append(args[1].asks) or read(*args))
    return asked


RANGES = [
    ("keys", {}, "put", "k/2", False),
    ("keys", {}, "put", "k/3", True),
    ("keys", {}, "delete", "k/2", True),
    ("count", {}, "put", "k/2", False),
    ("count", {}, "put", "l", False),
    ("count", {}, "put", "k/9", True),
    ("items", {"limit": 2}, "put", "k/4", True),
    ("items", {"limit": 2}, "put", "k/1", True),
    ("items", {"limit": 2}, "put", "k/40", False),
    ("items", {"limit": 4}, "put", "k/9", True),
    ("items", {"limit": 2, "reverse": True}, "put", "k/9", True),
    ("items", {"limit": 2, "reverse": True}, "delete", "k/4", True),
    ("items", {"limit": 2, "reverse": True}, "put", "k/3", False),
    ("items", {"after": "k/2", "end": "k/6"}, "put", "k/2", False),
    ("items", {"after": "k/2", "end": "k/6"}, "put", "k/6", False),
    ("items", {"after": "k/6", "end": "k/2", "reverse": True}, "put", "k/20", True),
]


@pytest.mark.slow
@pytest.mark.parametrize("place", ["node", "client's group"])
async def test_a_range_conflicts_exactly_with_what_would_change_its_answer(place):
    async def plan(t, runs, query, bounds, command, key):
        runs.append(await getattr(t.on(it.own.stock), query)("k/", **bounds))
        await t.write(it.own.hits.add)
        if len(runs) == 1:
            await other(getattr(it.other.stock, command), key, *[5] * (command == "put"))

    async with shops(place) as it:
        other = beside()
        for *case, conflicts in RANGES:
            await it.own.stock.replace("", {"k/2": 0, "k/4": 0, "k/6": 0})
            await it.own.calls.transact(plan, runs := [], *case)
            assert len(runs) == 1 + conflicts, case


@pytest.mark.slow
async def test_x2_a_restored_replica_knows_which_keys_came_or_went(tmp_path):
    async def plan(t, restarts):
        await t.on(it.own.stock).keys()
        await t.write(it.own.hits.add)
        if restarts:
            await other(it.other.stock.put, "a", 2)
            await other(it.cluster.nodes[1].snapshot)
            await other(it.cluster.restart, 2)

    async with shops(data_dir=tmp_path) as it:
        other = beside()
        await it.own.stock.put("a", 1)
        for restarts in (False, True):
            await it.own.calls.transact(plan, restarts)
        assert [await node.objects["hits"].value() for node in it.cluster.nodes] == [2, 2, 2]


@pytest.mark.slow
async def test_x4_the_right_of_way_holds_up_only_writes_to_what_was_read(monkeypatch):
    async def pay(t):
        await t.on(stock).put("account", len(await t.on(stock).items("seen/")))

    async def beat(t):
        beats.append(await t.on(stock).put("seen/b", 1))

    async def report(t):
        runs.append(await t.on(it.own.stock).items("seen/"))
        await t.write(it.own.hits.add)
        if len(runs) == 1:
            await other(stock.put, "seen/a", 1)
            return None
        await other(it.other.calls.transact, pay)
        held = other(it.other.calls.transact, beat)
        assert not (await asyncio.wait([held], timeout=0.2))[0]
        return held

    monkeypatch.setattr(_contention.Contention, "priority_s", lambda _: 60.0)
    async with shops("client") as it:
        other, stock, runs, beats = beside(), it.other.stock, [], []
        await it.other.calls.transact(pay)
        await (await it.own.calls.transact(report))
        assert (len(runs), len(beats), await stock.get("seen/b")) == (2, 1, 1)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "method"), [("hits", "add"), ("mails", "take")])
async def test_x4_a_writer_whose_reads_are_outdated_before_its_commit_is_not_starved(name, method):
    async def draw(t, shop, count):
        await t.on(shop.mails).put("more")
        for number in range(count):
            await asyncio.sleep(0.1 * number)
            await getattr(t.on(getattr(shop, name)), method)()

    async with shops("client") as it:
        slow = asyncio.ensure_future(it.own.calls.transact(draw, it.own, 2))
        while not (await asyncio.wait([slow], timeout=0.01))[0]:
            await it.other.calls.transact(draw, it.other, 1)
        await slow
        assert 0 < it.own.calls._loops.transactions.reruns < 10


async def test_a_timeout_names_the_key_and_the_metrics_count():
    async def spoil(t):
        runs.append(await t.on(it.own.stock).items("seen/"))
        await t.write(it.own.hits.add)
        await (other(it.other.stock.put, "seen/worker", 1) if len(runs) < 4 else asyncio.sleep(2))

    async with shops() as it:
        other, runs = beside(), []
        with pytest.raises(aioraft.ProposalTimeoutError, match="the key 'seen/worker' of 'stock' kept changing"):
            await it.own.calls.transact(spoil, timeout=2)
        assert it.own.calls.metrics().transactions == aioraft.TransactionMetrics(conflicts=3, reruns=3)


@pytest.mark.parametrize("place", PLACES[:2])
async def test_gathered_reads_take_one_question_and_see_own_writes(place, questions):
    async def read(t):
        stock, seats = t.on(it.own.stock), t.on(it.own.seats)
        await seats.put((3, "a"), 7)
        gets = [seats.get((n, "a")) for n in range(30)]
        found = await asyncio.gather(stock.get_many([*map(str, range(30))]), *gets)
        assert (found[:5], len(questions)) == ([{}, None, None, None, 7], 1)
        assert await asyncio.gather(stock.get("a"), stock.put("a", 1), stock.get("a")) == [None, None, 1]

    async with shops(place) as it:
        await it.own.calls.transact(read)


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES[:2])
async def test_a_step_is_run_for_few_reads_and_a_lost_draft_is_made_again(place, questions):
    async def change(t):
        for n in range(100):
            await t.on(it.own.seats).put((0, "a"), (await t.on(it.own.seats).get((0, "a")) or 0) + 1)
            assert await t.on(it.own.steps).append(n) == n + 1
            for node in it.cluster.nodes if n == 50 else ():
                node.objects["steps"]._home._aioraft_answers.reader._undo_log._past_states.clear()

    async with shops(place) as it:
        await it.own.calls.transact(change)
        assert await it.own.seats.get((0, "a")) == 100
        assert sum(len(ask.earlier) for asks in questions for ask in asks) < 600


@pytest.mark.parametrize(("limit", "value"), [("_BYTES_MAX", 2000), ("_SPAN_S", 0.05)])
async def test_beyond_its_limits_a_state_is_dropped_and_the_reader_runs_again(monkeypatch, limit, value):
    async def report(t):
        runs.append(first := await t.on(it.own.stock).get("0"))
        if first is None:
            await other(it.own.stock.update, dict.fromkeys(map(str, range(20)), 1))
            await asyncio.sleep(0.3)
            assert it.own.stock._home._journal.budget.undo_bytes <= 2000
        return first, await t.on(it.own.stock).get("1")

    monkeypatch.setattr(_change_journal, limit, value)
    async with shops() as it:
        other, runs = beside(), []
        assert (await it.own.calls.transact(report), runs) == ((1, 1), [None, 1])


async def test_a_scan_that_runs_again_still_reads_a_page_at_a_time(monkeypatch, questions):
    async def report(t):
        async for item in t.on(it.own.stock).scan():
            if item == ("d", 0):
                await other(it.own.stock.update, dict.fromkeys("abcde", 1))

    monkeypatch.setattr(_change_journal, "_BYTES_MAX", 0)
    monkeypatch.setattr(_scan, "PAGE_ROWS", 1)
    async with shops() as it:
        other = beside()
        await it.own.stock.update(dict.fromkeys("abcde", 0))
        await it.own.calls.transact(report)
        assert (it.own.calls.metrics().transactions.reruns, max(map(len, questions))) == (1, 1)


@pytest.mark.slow
async def test_what_another_log_has_replaced_earlier_leaves_room_for_a_reader(monkeypatch):
    async def report(t):
        first = await t.on(it.own.stock).get("a")
        if first is None:
            await other(it.own.stock.put, "a", 1)
        return first, await t.on(it.own.stock).get("a")

    monkeypatch.setattr(_change_journal, "_BYTES_MAX", 2000)
    async with shops("group") as it:
        other, node = beside(), it.cluster.nodes[0]
        await node.objects["stock"].clear()
        await node.transact(lambda t: t.on(node.objects["stock"]).size())
        await node.objects["stock"].update(dict.fromkeys("abcdef", 0))
        assert await it.own.calls.transact(report) == (None, None)


@pytest.mark.slow
async def test_transactions_that_begin_together_keep_their_drafts(questions):
    async def change(t, row):
        for n in range(20):
            await t.on(it.own.seats).setdefault((n, row), 0)
            await asyncio.sleep(0)

    async with shops() as it:
        await asyncio.gather(*(it.own.calls.transact(change, row) for row in "abcdefghijkl"))
        assert sum(len(ask.earlier) for asks in questions for ask in asks) < 12 * 20 * 3
