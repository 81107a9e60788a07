"""A replica that takes the shortcuts ends in the same state as one that runs each method, whatever the entries have."""

import asyncio
import contextvars
import datetime
import random
from typing import Any
from unittest import mock

import msgspec
import pytest

import aioraft
from aioraft.objects import Dict, Objects, Topic
from aioraft.objects._replica import _dispatcher, _shortcuts, _upkeep
from aioraft.objects._topics import _topic
from aioraft.objects._wire._transactions import COMMIT, KEY, Commit, RequestKey
from deployments import Deployment
from records import record

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

encode = msgspec.msgpack.encode
ITEM = record(count=int)
TEXTS = ["", "a", "b", "c", "ü" * 20, "x" * 31, "x" * 32, "x" * 255, "x" * 256, "ü" * 256, "x" * 257, "a\0"]
VALUES = [None, 1, -1.5, "text", b"b" * 300, {"count": 2}, [[], {}], list(range(20)), msgspec.msgpack.Ext(5, b"abc")]
PREFIXED = msgspec.Raw(b"\xdc\x00\x02\xc4\x02\x00\x00\x81\xa5count\x01")


class Doubling(Dict[int]):
    def _store(self, key, value):
        super()._store(key + key, value)


class Shouting(Dict[str]):
    @aioraft.query
    def get(self, key: str) -> str:
        return self._items[key].upper()


async def log_with(make, call):
    """Return the entries of a node up to one call of its object, and the header of that call."""
    entries, apply_step = [], Objects._apply_step

    def apply_and_note(replica, batch):
        results = apply_step(replica, batch)
        entries.extend(batch[: len(results)])
        return results

    with mock.patch.object(Objects, "_apply_step", apply_and_note):
        async with Deployment(None, it=make) as cluster:
            await call(cluster[1])
            last = entries[-1].data
            return [*entries], last[: last[0] + 1]


def followed_by(entries, commands, draw):
    """Each command is a function of its entry's index."""
    index, term, timestamp_ns = entries[-1].index, entries[-1].term, entries[-1].timestamp_ns
    for command in commands:
        index += draw.choice([1] * 200 + [1 << 48])  # a recovery begins a new epoch
        timestamp_ns += draw.choice([0, 1, 10**6, 10**8] * 20 + [3 * 10**9])
        entries.append(aioraft.Entry(index, term, command(index), timestamp_ns=timestamp_ns, kind=4))
    return entries


def damaged(data, draw):
    """Usually the data itself."""
    at = draw.randrange(len(data))
    return draw.choice([*[data] * 12, data[:at], data + b"\xc0", data[:at] + draw.randbytes(1) + data[at + 1 :]])


def apply(make, entries, batch_size, prepare=lambda replica: None):
    """Return all that can be seen of a replica after each batch."""
    replica, seen = Objects({"it": make()}), []
    for start in range(0, len(entries), batch_size):
        results = replica.apply_batch(entries[start : start + batch_size])
        prepare(replica)
        target = replica.targets["it"]
        changes = [*target._changes._recent] if isinstance(target, Dict) else None
        seen.append(([*map(repr, results)], [*replica.snapshot()], changes))
    return seen


def assert_both_ways_agree(shortcut, *arguments):
    counts, real = [], shortcut.apply

    def apply_and_count(*args):
        counts.append(real(*args))
        return counts[-1]

    with mock.patch.object(shortcut, "apply", apply_and_count):
        with_shortcuts = apply(*arguments)
    with mock.patch.object(_dispatcher, "shortcut_for", return_value=None):
        assert with_shortcuts == apply(*arguments)
    assert min(counts) == 0
    assert max(counts) > 1


@pytest.mark.parametrize("is_watched", [False, True])
@pytest.mark.parametrize("seed", range(2))
async def test_puts_alone_and_in_transactions(seed, is_watched):
    draw, make = random.Random(seed), Dict[ITEM]
    entries, head = await log_with(make, lambda it: it.put("a", ITEM(1)))

    def put(_):
        value, ttl = draw.choice([*VALUES, PREFIXED]), draw.choice([None] * 12 + [0.5, 30.0])
        return head + damaged(encode((draw.choice([*TEXTS, 7]), value, ttl)), draw)

    def commit(index):
        reads, steps = [("it", KEY, draw.choice(TEXTS))], [put(index), put(index)]
        read_index, key = index - draw.randint(1, 4), draw.choice([None, None, RequestKey(str(index), 5.0)])
        return COMMIT + encode((Commit(index, read_index, reads, steps, (0, index), 0.0, key, None),))

    def watch(replica):
        replica.targets["it"]._changes.is_watched = is_watched

    commands = draw.choices([put, commit], [4, 1], k=1500)
    assert_both_ways_agree(_shortcuts.Puts, make, followed_by(entries, commands, draw), 40, watch)


@pytest.mark.parametrize("limits", [{"keep": 1}, {"keep": 9}, {"keep": 0, "max_bytes": 1500}, {"max_age": 1}], ids=str)
async def test_publishes(limits, monkeypatch):
    monkeypatch.setattr(_topic, "_DROPPED_SUBJECTS_MAX", 9)
    draw = random.Random(1)

    def make():
        return Topic[ITEM](**limits)

    def publish(_):
        context = draw.choice(["", "", "trace", "x" * 1024, "x" * 1025])
        return head + damaged(encode((draw.choice(VALUES), draw.choice(TEXTS), context)), draw)

    entries, head = await log_with(make, lambda it: it.publish(ITEM(1)))
    assert_both_ways_agree(_shortcuts.Publishes, make, followed_by(entries, [publish] * 1000, draw), 10)


async def test_a_new_key_from_a_shortcut_ends_an_iteration():
    async with Deployment(None, it=Dict[int]) as cluster:
        await cluster[1].put("a", 1)
        keys = iter(cluster[1]._items)
        assert next(keys) == "a"
        await cluster[1].put("b", 2)
        with pytest.raises(RuntimeError, match="changed during iteration"):
            next(keys)


async def test_a_subclass_keeps_its_own_steps_and_queries():
    async with Deployment(None, it=Doubling) as cluster:
        await cluster[1].put("a", 1)
        assert await cluster[1].items() == {"aa": 1}
    async with Deployment(None, it=Shouting) as cluster, cluster.connect() as client:
        await cluster[1].put("a", "hello")
        assert await Shouting.on(client, "it").get("a") == "HELLO"


async def test_the_get_of_a_client_takes_the_shortcut():
    async with Deployment(None, it=Dict[ITEM]) as cluster, cluster.connect() as client:
        items = Dict[ITEM].on(client, "it")
        await items.put("a", ITEM(1))
        with mock.patch("aioraft.objects._replica._serving._answers.Answers.run_query", side_effect=AssertionError):
            assert (await items.get("a"), await items.get("b")) == (ITEM(1), None)


async def test_the_get_of_a_client_hides_a_key_that_is_overdue_after_an_outage():
    date = datetime.datetime(2999, 1, 1, tzinfo=datetime.UTC)
    async with Deployment(None, it=Dict[int]) as cluster, cluster.connect() as client:
        items = Dict[int].on(client, "it")
        await items.put("a", 1, date)
        assert await items.get("a") == 1
        with (
            mock.patch.object(_upkeep.Upkeep, "hides_keys", return_value=True),
            mock.patch.object(_upkeep, "_wall_time", date.timestamp),
        ):
            assert await items.get("a") is None


async def test_the_value_of_a_caller_without_types_is_stored_in_the_declared_one():
    async with Deployment(None, it=Dict[float]) as cluster, cluster.connect() as client:
        await Dict[Any].on(client, "it").put("a", 1)
        assert cluster[1]._items._rows.get("a") == encode(1.0)


async def test_a_transaction_sees_a_topic_as_it_was_before_later_messages():
    async with Deployment(None, it=Topic[int]) as cluster:
        topic = cluster[1]

        async def publish_beside():
            await topic.publish(2)

        async def read_twice(t):
            first = await t.on(topic).size()
            await asyncio.create_task(publish_beside(), context=contextvars.Context())
            return first, await t.on(topic).size()

        await topic.publish(1)
        assert await cluster.nodes[0].transact(read_twice) == (1, 1)
