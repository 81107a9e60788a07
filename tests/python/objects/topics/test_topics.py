"""`Topic`: every subscriber gets its messages once and in order, or an error (rule U1)."""

import asyncio
import contextlib
import contextvars

import pytest

import aioraft
from aioraft import MissedMessagesError, UnreadableValueError
from aioraft.objects import Counter, Topic
from aioraft.objects._tables import _scan
from aioraft.objects._topics import _feed, _replica_listeners, _topic
from aioraft.testing import Cluster
from tests.support.deployments import Deployment, side_by_side
from tests.support.previous_logs import founded_before_the_registry
from tests.support.processes import DEADLINE_S
from tests.support.records import BOLT, Item
from tests.support.rooms import has_copy
from tests.support.type_changes import LARGE, SMALL, Few, Migrated, NewShirt, Shirt
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]
readers = pytest.mark.parametrize("reader", ["node", "client"])


@contextlib.asynccontextmanager
async def topics(reader="node", kind=int, **limits):
    """Yield the cluster, the node's topic, and the reader's."""
    async with Deployment(None, it=lambda: Topic[kind](**limits)) as cluster, cluster.connect() as client:
        yield cluster, cluster[1], cluster[1] if reader == "node" else Topic[kind].on(client, "it")


async def take(subscription, count=1):
    async with asyncio.timeout(DEADLINE_S):
        return [(await anext(subscription)).value for _ in range(count)]


async def begun(*subscriptions):
    return await asyncio.gather(*(it.__aenter__() for it in subscriptions))


async def publish(topic, values, subject=""):
    for value in values:
        await topic.publish(value, subject.format(value))


async def is_refused(subscription):
    for _ in range(2):  # it never goes on
        with pytest.raises(MissedMessagesError):
            await take(subscription)


@pytest.fixture
def sent(monkeypatch):
    """The number of messages in each page that a node has made."""
    counts, page_of = [], Topic._page_of

    def counting(*args):
        counts.append(len((page := page_of(*args)).values))
        return page

    monkeypatch.setattr(Topic, "_page_of", counting)
    return counts


@readers
@pytest.mark.parametrize("page_rows", [2, 500])
async def test_subjects_and_prefixes_from_any_position(reader, page_rows, monkeypatch):
    for module in _scan, _topic:
        monkeypatch.setattr(module, "PAGE_ROWS", page_rows)
    async with topics(reader) as (_, _, topic):

        def three(after):
            return [topic.subscribe(after=after, **it) for it in ({"subject": "a/7"}, {"prefix": "a/"}, {})]

        origin, live = await topic.position(), await begun(*three(None))
        for number, subject in enumerate(["a/7", "a/70", "b"] * 5):
            await topic.publish(number, subject, context=f"trace {number}")
        first = await anext(topic.subscribe(after=""))
        assert (first.subject, first.context) == ("a/7", "trace 0")
        expected = [0, 3, 6, 9, 12], [it for it in range(15) if it % 3 < 2], [*range(15)]
        ways = (live, 0), (three(origin), 0), (three(""), 0), (three(first.position), 1)
        for subscriptions, skipped in ways:
            for it, values in zip(subscriptions, expected, strict=True):
                assert await take(it, len(values) - skipped) == values[skipped:]
        async with topic.subscribe("a/7") as late:
            await topic.publish(99, "a/7")
            assert [await take(it) for it in (late, *(it for some, _ in ways for it in some))] == [[99]] * 13


async def test_a_message_crosses_a_connection_once_and_wakes_only_its_subscribers(sent, monkeypatch):
    async with topics("client") as (_, own, topic):
        sharing = await begun(*(topic.subscribe("a/1") for _ in range(20)), topic.subscribe(prefix="a"))
        others = await begun(*(it.subscribe(f"b/{number}") for number in range(50) for it in (own, topic)))
        sent.clear()
        woken, wake = [], _feed.Inbox.wake
        monkeypatch.setattr(_feed.Inbox, "wake", lambda it: (woken.append(it), wake(it)))
        await own.publish(0, "c")
        await own.publish(1, "a/1")
        assert [await take(it) for it in sharing] == [[1]] * 21
        assert (sent, len(woken)) == ([1], 21)
        await own.publish(2, "b/0")
        assert await take(others[0]) == await take(others[1]) == [2]


@readers
async def test_a_slow_subscriber_buffers_little_and_holds_up_no_other(reader, monkeypatch):
    monkeypatch.setattr(_feed, "_INBOX_BYTES", 300)
    async with topics(reader, keep=20) as (_, own, topic):
        quick, slow, stuck = await begun(*(topic.subscribe() for _ in range(3)))
        for number in range(30):
            await own.publish(number)
            assert await take(quick) == [number]
            if number % 15 == 14:
                assert await take(slow, 15) == [*range(number - 14, number + 1)]
        assert await take(stuck, 3) == [0, 1, 2]
        await is_refused(stuck)


@readers
async def test_a_burst_beyond_the_limit_fails_only_its_subscribers(reader):
    async with topics(reader, keep=2) as (cluster, own, topic):
        busy, quiet = await begun(topic.subscribe("busy"), topic.subscribe("quiet"))
        await cluster.nodes[0].transact(lambda t: publish(t.on(own), range(5), "busy"))
        await own.publish(9, "quiet")
        await is_refused(busy)
        assert await take(quiet) == [9]


@pytest.mark.parametrize("late", ["feed", "page"])
async def test_a_subscriber_joins_the_feed_without_a_gap_or_repeat(late, monkeypatch):
    opened, is_held, may_go = _feed._unpack_page, asyncio.Event(), asyncio.Event()

    async def delayed(answer):
        found = await opened(answer)
        if found[1] and (asyncio.current_task() is topic._feed._listening) == (late == "feed"):
            is_held.set()
            await may_go.wait()
        return found

    monkeypatch.setattr(_feed, "_unpack_page", delayed)
    async with topics() as (_, topic, _), topic.subscribe() as live:
        await topic.publish(0)
        first = asyncio.create_task(take(joining := topic.subscribe(after="")))
        await is_held.wait()
        await topic.publish(1)
        await (first if late == "feed" else take(live, 2))
        may_go.set()
        assert await first == [0]
        await topic.publish(2)
        assert await take(joining, 2) == [1, 2]


@pytest.mark.slow
async def test_a_quiet_subject_outlasts_the_trimming_of_others_and_a_failover(monkeypatch):
    monkeypatch.setattr(_topic, "_DROPPED_SUBJECTS_MAX", 10)
    monkeypatch.setattr(_replica_listeners, "_REPORTED_EVERY", 4)
    async with Deployment(None, 3, it=lambda: Topic[int](keep=2)) as cluster:
        host = await cluster.leader()
        async with cluster.connect(host.address) as client:
            topic = Topic[int].on(client, "it")
            await topic.publish(0, "quiet")
            seen = (await anext(connected := topic.subscribe("quiet", after=""))).position
            await publish(topic, range(20), "busy")
            await begun(topic.subscribe("quiet", after=seen))
            await is_refused(cluster[1].subscribe(prefix="b", after=seen))
            await publish(topic, range(20), "other/{}")
            await cluster.crash(host.id)
            await topic.publish(1, "quiet")
            assert await take(connected) == [1]
            await is_refused(topic.subscribe("busy", after=seen))


@pytest.mark.slow
async def test_a_node_that_catches_up_by_a_snapshot_skips_nothing():
    config = aioraft.Config(snapshot_entries=10, snapshot_trail=1)
    async with Cluster(3, objects={"it": Topic[int]()}, config=config) as cluster:
        leader = await cluster.leader()
        follower = cluster.nodes[leader.id % 3]
        await follower.objects["it"].publish(-1)
        async with follower.objects["it"].subscribe() as messages:
            cluster.isolate(follower.id)
            await cluster.advance(1)
            await publish(leader.objects["it"], range(30))
            await leader.snapshot()
            cluster.heal()
            assert await take(messages, 30) == [*range(30)]


async def test_a_dropped_message_leaves_its_position_under_a_subject_of_any_length():
    subjects = "", "a" * 31, "a" * 32, "a" * 255, "a" * 256, "\U0001f600" * 256
    async with topics(keep=1) as (_, topic, _):
        positions = {}
        for subject in *subjects, *subjects[::-1]:
            await topic.publish(0, subject)
            positions[subject] = await topic.position()
        await topic.publish(0, "last")
        assert [*topic._dropped.items()] == [(f"{it}\0", positions[it]) for it in subjects[::-1]]
        assert [*topic._by_subject] == [f"last\0{await topic.position()}"]


async def test_limits_by_bytes_and_age(monkeypatch):
    monkeypatch.setattr(_topic, "_TRIMMED_MAX", 2)
    async with topics(kind=str, max_bytes=1000, max_age=60) as (cluster, topic, _):
        origin = await topic.position()
        await topic.publish("x" * 2000)
        assert await topic.size() == 1
        await publish(topic, ["y" * 150] * 9)
        assert await topic.size() == 5
        await cluster.advance(40)
        await topic.publish("young")
        await cluster.advance(30)
        await until(lambda: len(topic._items) == 1, "the old messages are gone")
        assert await take(topic.subscribe(after="")) == ["young"]
        await is_refused(topic.subscribe(after=origin))


async def test_a_changed_limit_holds_once_all_members_have_it(tmp_path):
    async with Deployment(tmp_path, 2, it=lambda: Topic[int](keep=5)) as cluster:
        await publish(cluster[1], range(7))
        await (await cluster.deploy(1, it=lambda: Topic[int](keep=2))).publish(7)
        assert await cluster[1].size() == 5
        await cluster.deploy(2, it=lambda: Topic[int](keep=2))
        await until(lambda: len(cluster[1]._items) == 2, "the limit holds")
        await cluster.deploy(2, other=Counter)
        await cluster[1].publish(8)
        async with cluster.connect(cluster.nodes[1].address) as client:
            assert await take(Topic[int].on(client, "it").subscribe(after=""), 2) == [7, 8]


async def test_at_the_memory_limit_only_a_full_topic_takes_messages():
    objects = {"full": Topic[bytes](keep=2), "growing": Topic[bytes]()}
    async with Cluster(1, objects=objects, config=aioraft.Config(max_state_bytes=1 << 20)) as cluster:
        full, growing = cluster.nodes[0].objects.values()
        await publish(full, [bytes(100_000)] * 2)
        with pytest.raises(aioraft.MemoryLimitError):
            await publish(growing, [bytes(100_000)] * 20)
        await full.publish(bytes(100_000))


async def test_transactions_publish_with_their_writes_and_read_a_state_with_its_position():
    async with Deployment(None, it=Topic[int], total=Counter) as cluster, cluster.connect() as client:
        topic, total, runs = Topic[int].on(client, "it"), Counter.on(client, "total"), []

        async def add(t, subject=""):
            runs.append(t)
            await t.write(total.add, 3)
            await t.on(topic).publish(1)
            await t.on(topic).publish(2, subject)

        async def read(t):
            before = await t.on(total).value()
            await asyncio.create_task(client.transact(add), context=outside)
            return before, await t.on(topic).position()

        outside = contextvars.copy_context()
        await asyncio.gather(*(client.transact(add) for _ in range(5)))
        assert len(runs) == 5
        with pytest.raises(aioraft.NotCommittedError, match="subject"):
            await client.transact(add, "\0")
        before, position = await client.transact(read)
        for _ in range(2):
            await aioraft.using(topic, key="once").publish(0)
        await topic.publish(9)
        messages = topic.subscribe(after=position)
        count = (await total.value() - before) // 3
        assert await take(messages, 2 * count + 2) == [*[1, 2] * count, 0, 9]
        first = await anext(topic.subscribe(after=""))
        assert await take(topic.subscribe(after=first.position)) == [2]


@readers
async def test_an_unreadable_message_raises_in_its_place_and_only_for_its_subscribers(reader):
    step = 1 if reader == "node" else -1
    async with side_by_side(*(Topic[Shirt], Topic[NewShirt])[::step]) as pair:
        old, new = pair[::step]
        await old.clear()
        live, other = await begun(old.subscribe("a"), old.subscribe("b"))
        await publish(new, [SMALL, LARGE, LARGE, SMALL], "a")
        await new.publish(SMALL, "b")
        assert await take(other) == [Shirt(Few.S)]
        for messages in live, old.subscribe("a", after=""):
            assert await take(messages) == [Shirt(Few.S)]
            for following in LARGE, SMALL:
                with pytest.raises(UnreadableValueError) as unread:
                    await take(messages)
                assert unread.value.values == {unread.value.key: {"size": 2}}
                assert await take(new.subscribe(after=unread.value.key)) == [following]
            assert await take(messages) == [Shirt(Few.S)]


async def test_messages_are_migrated_and_rewritten(tmp_path):
    async with Deployment(tmp_path, it=Topic[Item]) as cluster:
        await cluster[1].publish(BOLT, "a")
        topic = await cluster.deploy(it=Topic[Migrated])
        before = await anext(topic.subscribe("a", after=""))
        assert (before.value.amount, await topic.rewrite()) == (2 * BOLT.count, 1)
        assert await anext(topic.subscribe("a", after="")) == before


@pytest.mark.slow
async def test_a_subscription_follows_its_group_and_no_position_outlives_that():
    async with Cluster(3, objects={"n": Counter()}) as cluster:
        *_, rooms = [node.groups("rooms", Topic[int], replicas=3) for node in cluster.nodes]
        topic = (await rooms.open("a")).state
        await topic.publish(0)
        seen = (await anext(messages := topic.subscribe(after=""))).position
        await cluster.nodes[0].demote(3)
        await until(lambda: not has_copy(rooms, "a"), "the copy has left")
        await topic.publish(1)
        assert await take(messages) == [1]
        await cluster.nodes[0].promote(3)
        await until(lambda: has_copy(rooms, "a"), "the copy is back")
        await topic.publish(2)
        assert await take(messages) == [2]
        await rooms.remove("a")
        with pytest.raises(aioraft.FatalError, match="removed"):
            await take(messages)
        topic = (await rooms.open("a")).state
        for number in range(2):
            await is_refused(topic.subscribe(after=seen))
            await topic.publish(number)


@readers
async def test_cancelled_steps_lose_nothing_and_ended_subscriptions_leave_nothing(reader):
    async with topics(reader) as (_, own, topic):
        messages, got = topic.subscribe(after=""), []
        publishing = asyncio.create_task(publish(own, range(10)))
        while len(got) < 10:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(0):
                    got.append((await anext(messages)).value)
            await asyncio.sleep(0.001)
        await publishing
        assert got == [*range(10)]
        async with topic.subscribe("a") as closed:
            del messages
        assert [it async for it in closed] == []
        await until(lambda: not own._audience._listeners, "the node has no listener")
        [last] = await begun(topic.subscribe())
    assert [it async for it in last] == []


async def test_a_node_forgets_a_client_that_has_gone(monkeypatch):
    monkeypatch.setattr(_replica_listeners, "_IDLE_MAX_S", -1)
    monkeypatch.setattr(_replica_listeners, "_REPORTED_EVERY", 2)
    async with Deployment(None, it=Topic[int]) as cluster:
        async with cluster.connect() as client:
            kept = await begun(Topic[int].on(client, "it").subscribe())
        await publish(cluster[1], range(4))
        assert kept
        assert not cluster[1]._audience._by_pattern.values


async def test_wrong_calls_are_refused():
    for limits in {"keep": -1}, {"max_bytes": 1.5}, {"max_age": float("nan")}:
        with pytest.raises(aioraft.ConfigError):
            Topic(**limits)
    with pytest.raises(aioraft.NodeClosedError, match="no node"):
        await anext(Topic().subscribe())
    async with topics() as (cluster, topic, _), cluster.connect() as client:
        for wrong in {"after": 0}, {"after": "7"}, {"subject": 7}, {"prefix": "\ud800"}, {"subject": "", "prefix": "a"}:
            with pytest.raises(aioraft.ConfigError):
                topic.subscribe(**wrong)
        for wrong in {"subject": "x" * 257}, {"context": "x" * 1025}:
            with pytest.raises(aioraft.ApplyError):
                await topic.publish(1, **wrong)
        with pytest.raises(aioraft.ConfigError, match="no object"):
            await anext(Topic[int].on(client, "other").subscribe())
        origin = await topic.position()
        await topic.publish(1)
        await topic.clear()
        await is_refused(topic.subscribe(after=origin))
    with founded_before_the_registry():
        async with Cluster(1, groups={"rooms": Topic[int]}) as cluster:
            with pytest.raises(aioraft.ConfigError, match="aioraft switch"):
                await (await cluster.groups(1, "rooms").open("a")).state.publish(1)


@readers
async def test_subscribers_never_see_each_others_edits(reader):
    async with topics(reader, dict[str, list[int]]) as (_, topic, read):
        live = await begun(read.subscribe("room"), read.subscribe("room"), read.subscribe(prefix="r"))
        await topic.publish({"seen": []}, "room")
        late = await begun(read.subscribe("room", after=""), read.subscribe("room", after=""))
        for subscription in *live, *late:
            [value] = await take(subscription)
            assert value == {"seen": []}
            value["seen"].append(1)


async def test_subscribers_share_an_immutable_value():
    async with topics(kind=tuple[str, int]) as (_, topic, _):
        one, other = await begun(topic.subscribe(), topic.subscribe())
        await topic.publish(("bolt", 7))
        assert (await take(one))[0] is (await take(other))[0]
