"""Where `commits()` and `subscribe()` begin without `after` (rule C7), and what that costs the writes."""

import asyncio
import contextlib

import pytest

import aioraft
import aioraft.sync
from aioraft._binding._log import _commits
from aioraft.objects import Counter, Topic
from aioraft.objects._topics import _feed
from aioraft.testing import Cluster, World
from tests.support.machines import Adder, Kept
from tests.support.processes import DEADLINE_S


class Entries:
    def follow(self, calls):
        return calls.commits()

    def write(self, calls, number, **options):
        return calls.propose(b"%d" % number, **options)

    async def first(self, entries):
        return int((await asyncio.wait_for(anext(entries), DEADLINE_S)).data)


class Many(Entries):
    def write(self, calls, number, **options):
        return calls.propose_many([b"%d" % number], **options)


class Messages:
    def follow(self, calls):
        return Topic[int].on(calls, "news").subscribe()

    def write(self, calls, number, **options):
        return Topic[int].on(calls, "news").publish(number, **options)

    async def first(self, messages):
        return (await asyncio.wait_for(anext(messages), DEADLINE_S)).value


class Transacted(Messages):
    def write(self, calls, number, **options):
        return calls.transact(lambda t: t.on(Topic[int].on(calls, "news")).publish(number), **options)


def each(*kinds):
    return pytest.mark.parametrize("kind", [it() for it in kinds], ids=[it.__name__ for it in kinds])


def objects():
    return {"news": Topic[int](), "hits": Counter()}


def play(script, **size):
    workers = {}

    async def main(process):
        async with aioraft.Node.from_env(state_machine=Kept, objects=objects()) as workers[process]:
            await workers[process].wait_stopped()

    async def run():
        await asyncio.sleep(10)
        await script(workers)

    World(1, main=main, **size).play(run)


def in_a_worker(check):
    async def script(workers):
        [(process, worker)] = workers.items()
        await process.call(check, worker)

    play(script, processes=1, workers=1)


def virtual(test):
    return pytest.mark.asyncio(pytest.mark.virtual(test))


@pytest.fixture
def slow_reads(monkeypatch):
    """Let the read of a start lose every race, on its way there and back. Return the positions that were read."""
    positions = []
    for module, name in (_commits, "read_index"), (_feed, "_read_position"):

        async def slowly(*args, read=getattr(module, name)):  # noqa: B008
            await asyncio.sleep(0.2)
            positions.append(position := await read(*args))
            await asyncio.sleep(0.2)
            return position

        monkeypatch.setattr(module, name, slowly)
    return positions


@pytest.mark.slow
@each(Entries, Many, Messages, Transacted)
def test_c7_a_quiet_worker_gets_nothing_old_and_its_own_write(kind, slow_reads):
    async def check(worker):
        waiting, idle = asyncio.create_task(kind.first(kind.follow(worker))), kind.follow(worker)
        await kind.write(worker, 2)
        assert [await waiting, await kind.first(idle)] == [2, 2]

    async def script(workers):
        for reader, writer in [*workers], [*workers][::-1]:
            await writer.call(kind.write, workers[writer], 1)
            await reader.call(check, workers[reader])

    play(script, processes=1, workers=2)
    assert len(slow_reads) == 2, "iterations that begin together share a read"


@pytest.mark.slow
@each(Entries, Messages)
def test_c7_a_read_that_is_under_way_serves_no_later_iteration(kind, slow_reads):
    async def check(worker):
        late = kind.follow(worker)
        await kind.write(worker, 2)
        assert await kind.first(late) == 2

    async def script(workers):
        reader, writer = workers
        await writer.call(kind.write, workers[writer], 0)
        early = await reader.call(kind.follow, workers[reader])
        await asyncio.sleep(0.25)
        await writer.call(kind.write, workers[writer], 1)
        await reader.call(check, workers[reader])
        assert await reader.call(kind.first, early) == 1

    play(script, processes=1, workers=2)
    assert len(slow_reads) == 2, "the write of another process waits for no read"


@each(Entries, Messages)
def test_cancelled_waits_and_writes_hold_up_nothing_and_lose_nothing(kind, slow_reads):
    async def check(worker):
        items = kind.follow(worker)
        for call in kind.first(items), kind.write(worker, 1):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(call, 0.05)
        await kind.write(worker, 2)
        assert await kind.first(items) == 2
        assert not worker._log.starts

    in_a_worker(check)


@each(Entries, Messages)
def test_a_write_waits_only_for_earlier_iterations_that_would_yield_it(kind, slow_reads):
    async def check(worker):
        kind.follow(worker)
        await worker.objects["hits"].add(1)
        assert not slow_reads
        writing = asyncio.create_task(kind.write(worker, 1, timeout=1))
        while not (await asyncio.wait([writing], timeout=0.1))[0]:
            kind.follow(worker)
        await writing

    in_a_worker(check)


def test_proposals_that_wait_keep_their_data_and_the_position_is_before_them(slow_reads):
    async def check(worker):
        entries, data = worker.commits(), bytearray(b"1")
        asyncio.get_running_loop().call_later(0.1, data.extend, b"0")
        await asyncio.gather(worker.propose(data), worker.propose_many([data]))
        assert entries.position == slow_reads[0]
        assert [await Entries().first(entries) for _ in range(2)] == [1, 1]

    in_a_worker(check)


@virtual
@each(Entries, Messages)
@pytest.mark.parametrize("through_client", [False, True])
async def test_c7_a_follower_that_is_cut_off_gets_the_later_writes_of_its_process(kind, through_client):
    async with Cluster(3, Kept, objects=objects) as cluster, contextlib.AsyncExitStack() as stack:
        writer = await cluster.leader()
        follower = next(it for it in cluster.nodes if it is not writer)
        await kind.write(follower, 0)
        cluster.isolate(follower.id)
        await kind.write(writer, 1)
        early = kind.follow(follower)
        await asyncio.sleep(0)
        late = kind.follow(follower)
        if through_client:
            writer = await stack.enter_async_context(aioraft.connect(writer.address, cluster=writer.cluster))
        await kind.write(writer, 2)
        cluster.heal()
        assert [await kind.first(early), await kind.first(late)] == [2, 2]


@virtual
@each(Entries, Many, Messages)
async def test_without_a_leader_a_write_ends_at_its_deadline(kind):
    async with Cluster(3, Kept, objects=objects) as cluster:
        node = await cluster.leader()
        await kind.write(node, 0)
        cluster.isolate(node.id)
        items = kind.follow(node)
        with pytest.raises(aioraft.ProposalTimeoutError, match="not sent"):
            await asyncio.wait_for(kind.write(node, 1, timeout=3), 4)
        await node.aclose()
        assert [it async for it in items] == []


@virtual
async def test_commits_do_not_delay_the_close_of_a_node_without_a_leader():
    async with Cluster(3, Adder) as cluster:
        node = await cluster.leader()
        cluster.isolate(node.id)
        await anext(it async for it in node.leadership() if it.leader is None)
        node.commits()
        await asyncio.wait_for(node.aclose(), node.config.close_timeout / 2)


@virtual
async def test_a_new_client_of_another_cluster_does_not_give_the_position(slow_reads):
    async with Cluster(1, Adder) as ours, Cluster(1, Adder) as theirs:
        [node] = ours.nodes
        await node.propose_many([b"1"] * 20)
        entries = node.commits()
        async with theirs.connect() as stranger:
            await stranger.propose(b"1")
        await node.propose(b"2")
        assert await Entries().first(entries) == 2


@virtual
async def test_another_cluster_or_group_does_not_give_the_position(slow_reads):
    async with Cluster(1, Adder) as ours, Cluster(1, Adder) as theirs:
        [node], [stranger] = ours.nodes, theirs.nodes
        group = await node.groups("sums", Kept).open("a")
        for reader, other in (node, stranger), (node, group), (group, node):
            slow_reads.clear()
            entries = reader.commits()
            await other.propose(b"1")
            await reader.propose(b"2")
            assert await Entries().first(entries) == 2
            assert len(slow_reads) == 1


@pytest.mark.asyncio
async def test_a_subscription_from_before_the_start_begins_with_its_first_step(tmp_path, slow_reads):
    messages = (news := Topic[int]()).subscribe()
    with pytest.raises(aioraft.NodeClosedError):
        await anext(messages)
    async with aioraft.Node.from_env(objects={"news": news}, data_dir=tmp_path):
        await news.publish(1)
        waiting = asyncio.ensure_future(anext(messages))
        await asyncio.sleep(0)
        await news.publish(2)
        assert (await asyncio.wait_for(waiting, DEADLINE_S)).value == 2


def test_c7_a_thread_does_not_overtake_the_start(slow_reads):
    place = {"id": 1, "members": {1: "127.0.0.1:0"}, "data_dir": None}
    with aioraft.sync.Node(state_machine=Adder(), **place) as node, aioraft.sync.connect(node.address) as client:
        for reader, writer in (node, node), (client, node), (node, client):
            entries = reader.commits()
            writer.propose(b"1")
            reader.propose(b"2", timeout=DEADLINE_S)
            assert next(entries).data == b"1"


@pytest.mark.slow
@each(Entries, Messages)
@pytest.mark.asyncio
async def test_iterations_that_begin_leave_concurrent_writes_in_their_order(kind, tmp_path):
    async with aioraft.Node.from_env(objects=objects(), state_machine=Kept, data_dir=tmp_path) as worker:
        await kind.write(worker, 0)
        followed, writes = kind.follow(worker), []
        for number in range(400):
            if number % 100 == 0:
                kind.follow(worker)
            writes.append(asyncio.create_task(kind.write(worker, number)))
            await asyncio.sleep(0)
        await asyncio.gather(*writes)
        assert [await kind.first(followed) for _ in writes] == [*range(400)]
        assert not worker._log.held_writes.counts
