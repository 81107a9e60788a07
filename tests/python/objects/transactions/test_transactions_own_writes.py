"""In a transaction, each query answers as it does after the commit, or is refused."""

import asyncio
import datetime
import math

import pytest

import aioraft
from aioraft.objects import Counter, Dict, List, Map, Queue, Set, Topic
from aioraft.objects._classes._commands import Query

pytestmark = pytest.mark.asyncio

LEASE = object()
LATER = datetime.datetime(2200, 1, 1, tzinfo=datetime.UTC)
SET_ASIDE = [("submit", 1), ("take",), ("give_back", LEASE)]
OF_MAPPINGS = [
    *[("put", "a", 1), ("update", {"b": 2, "a": 3}), ("compare_and_set", "a", 3, 4), ("delete", "a")],
    *[("setdefault", "a", 5), ("pop", "a"), ("put", "a", 6), ("clear",)],
]
COMMANDS = {
    Counter: [("add", 2), ("add", -5)],
    Set[str]: [("add", "a"), ("discard", "a"), ("update", ["b", "a"]), ("pop",), ("clear",)],
    List[int]: [("append", 1), ("extend", [2, 3]), ("clear",)],
    Map[str, int]: OF_MAPPINGS,
    Dict[int]: [
        *OF_MAPPINGS,
        *[("increment", "a"), ("expire", "a", 900), ("put", "a", 2, "keep"), ("expire", "a", None)],
        *[("put", "a", 3, LATER), ("replace", "a", {"ab": 1}), ("delete_prefix", "a")],
    ],
    Queue[int]: [
        *[*SET_ASIDE, ("retry", "a"), ("take",), ("done", LEASE), ("clear",), *SET_ASIDE, ("retry_failed",)],
        *[("cancel", "a"), ("clear",), *SET_ASIDE, ("pop_failed",), ("put", 2), ("put", 3, 0, 900), ("clear",)],
    ],
}


def queries_of(target):
    members = {name: getattr(type(target), name, None) for name in dir(type(target)) if name[0] != "_"}
    return [name for name, it in members.items() if isinstance(getattr(it, "made_by", None), Query)]


def without_times(query, answer):
    """Times and the numbers of jobs come from the entry."""
    if query == "failed_jobs":
        return [it[:4] for it in answer]
    if query == "ttl":
        return answer and answer < math.inf
    return answer and answer[:4] if query in ("counts", "status") else answer


@pytest.mark.slow
@pytest.mark.parametrize("kind", COMMANDS, ids=lambda it: it.__name__)
async def test_every_query_sees_the_writes_before_it(kind, tmp_path):
    target, leases = kind(attempts=1) if kind == Queue[int] else kind(), [0]

    async def ask_all(it):
        key = 0 if kind == List[int] else "a"
        given = {
            "get": [key],
            "has": [key],
            "ttl": [key],
            "status": [key],
            "get_many": [[key]],
            "attempts": leases[-1:],
        }
        answers = {
            name: without_times(name, await getattr(it, name)(*given.get(name, ()))) for name in queries_of(target)
        }
        return answers, hasattr(target, "scan") and [item async for item in it.scan()]

    async def write_and_ask(t, commands):
        await ask_all(t.on(target))  # these answers must not be used again
        for name, *args in commands:
            options = {"id": "a"} if name == "submit" else {}
            result = await getattr(t.on(target), name)(*[leases[-1] if it is LEASE else it for it in args], **options)
            if name == "take":
                leases.append(result.lease)
        return await ask_all(t.on(target))

    async with aioraft.Node.from_env(objects={"it": target}, data_dir=tmp_path) as node:
        for count in 1, 3:
            for at in range(0, len(COMMANDS[kind]), count):
                commands = COMMANDS[kind][at : at + count]
                assert await node.transact(write_and_ask, commands) == await ask_all(target), commands


@pytest.mark.parametrize("query", queries_of(Topic()))
async def test_a_topic_refuses_queries_only_after_a_message_of_the_transaction(query, tmp_path):
    topic, other = Topic[int](), Topic[int]()

    async def publish_and_ask(t):
        await getattr(t.on(topic), query)()
        await t.write(topic.publish, 2)
        unaffected, refused = await asyncio.gather(
            t.on(other).size(), getattr(t.on(topic), query)(), return_exceptions=True
        )
        assert unaffected == 0
        raise refused

    async def clear_and_ask(t):
        await t.on(topic).clear()
        return await getattr(t.on(topic), query)()

    async with aioraft.Node.from_env(objects={"topic": topic, "other": other}, data_dir=tmp_path) as node:
        await topic.publish(1)
        with pytest.raises(aioraft.ConfigError, match="before the writes"):
            await node.transact(publish_and_ask)
        assert await topic.size() == 1
        assert await node.transact(clear_and_ask) == await getattr(topic, query)()


@pytest.mark.parametrize("cancelled", [{0}, {1}, {0, 1}])
async def test_concurrent_calls_keep_their_order_if_some_are_cancelled(cancelled, tmp_path):
    async def call_all(t):
        it = t.on(stock)
        calls = it.get("x"), it.get("y"), it.increment("a"), it.put("a", 5), it.get("a")
        tasks = [*map(asyncio.create_task, calls)]
        await asyncio.sleep(0)
        for at in cancelled:
            tasks[at].cancel()
        await asyncio.wait(tasks)
        assert {at for at, task in enumerate(tasks) if task.cancelled()} == cancelled
        return [task.result() for task in tasks[2:]]

    async with aioraft.Node.from_env(objects={"stock": (stock := Dict[int]())}, data_dir=tmp_path) as node:
        assert await node.transact(call_all) == [1, None, 5]
