"""`lead` runs the leader's work, and `holding=term` keeps that from following its successor's (rule L9)."""

import asyncio
import logging
import threading

import pytest

import aioraft
import aioraft.sync
from aioraft.objects import List, Objects
from aioraft.testing import Cluster
from tests.support.machines import Kept
from tests.support.waiting import until

pytestmark = pytest.mark.virtual


class Journal(aioraft.StateMachine):
    def __init__(self):
        self.lines = []

    def apply(self, entry):
        self.lines.append(entry.data.decode())

    def query(self, question):
        return list(self.lines)

    def snapshot(self):
        return " ".join(self.lines).encode()

    def restore(self, data):
        self.lines = data.decode().split()


async def append_in_transaction(home, line, term):
    async def append(transaction):
        await transaction.on(home.objects["lines"]).append(line)

    await home.transact(append, holding=term)


WRITES = {
    "propose": lambda home, line, term: home.propose(line.encode(), holding=term),
    "propose with a key": lambda home, line, term: home.propose(line.encode(), key=line, holding=term),
    "command": lambda home, line, term: home.objects["lines"].append(line, holding=term),
    "transaction": append_in_transaction,
}


def make_state():
    return Objects({"lines": List[str]()}, Journal())


async def lines_of(home):
    return await home.query(b"") + await home.objects["lines"].items()


async def next_leader(homes):
    """Return the first of these nodes or groups that leads, and its term."""
    waits = {asyncio.ensure_future(anext(home.leading())): home for home in homes}
    (done, *_), pending = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
    for wait in pending:
        wait.cancel()
    return waits[done], done.result()


def failures(caplog):
    return [record for record in caplog.records if record.name == "aioraft.tasks" and record.levelno >= logging.WARNING]


@pytest.mark.asyncio
@pytest.mark.parametrize("is_group", [False, True], ids=["node", "group"])
@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
async def test_a_deposed_leader_does_not_write_after_its_successor(write, is_group):
    async with Cluster(3, make_state) as cluster:
        homes = cluster.nodes
        if is_group:
            homes = [await kind.open("a") for kind in [node.groups("journals", make_state) for node in homes]]
        old, old_term = await next_leader(homes)
        await write(old, "first", old_term)
        cluster.isolate(old.id)
        late = asyncio.create_task(write(old, "old", old_term))
        new, new_term = await next_leader([home for home in homes if home is not old])
        await write(new, "new", new_term)
        assert not late.done(), "its entry is in the old leader's log, and might have survived"
        cluster.heal()
        with pytest.raises(aioraft.LockLostError, match="no longer leads") as refused:
            await late
        assert refused.value.outcome is aioraft.Outcome.NOT_COMMITTED
        await write(old, "last", None)
        assert await lines_of(old) == ["first", "new", "last"]


@pytest.mark.asyncio
async def test_a_timeout_leaves_the_outcome_unknown_and_the_command_is_not_sent_later():
    async with Cluster(3, Journal) as cluster:
        old, term = await next_leader(cluster.nodes)
        cluster.isolate(old.id)
        with pytest.raises(aioraft.OutcomeUnknownError):
            await old.propose(b"old", holding=term, timeout=3)
        with pytest.raises(aioraft.LockLostError, match=f"term {term.number}"):
            await old.propose(b"older", holding=term)
        cluster.heal()
        await old.propose(b"last")
        assert await old.query(b"") == ["last"]


@pytest.mark.asyncio
async def test_a_term_of_another_log_or_run_is_refused(tmp_path):
    async with Cluster(1, Kept, data_dir=tmp_path) as cluster, cluster.connect() as client:
        node, term = await next_leader(cluster.nodes)
        group, term_of_group = await next_leader([await node.groups("totals", Kept).open("a")])
        for home, wrong in (group, term), (node, term_of_group), (client, term):
            with pytest.raises(aioraft.ConfigError, match="another group or node"):
                await home.propose(b"1", holding=wrong)
        restarted = await cluster.restart(1)
        with pytest.raises(aioraft.ConfigError, match="earlier run"):
            await restarted.propose(b"1", holding=term)
        assert await restarted.propose(b"2") == 2


@pytest.mark.asyncio
async def test_a_refused_call_ends_the_body_of_its_term_like_a_cancellation():
    async with Cluster(3, Journal) as cluster:
        node, term = await next_leader(cluster.nodes)
        await node.transfer_leader()
        async with term:
            await node.propose(b"late", holding=term)
            raise AssertionError("the call has returned")
        assert await node.query(b"") == []


@pytest.mark.asyncio
async def test_the_work_follows_the_leadership_and_returns_at_the_close(caplog):
    """Writes are under way at each transfer, and their refusals are no failures."""
    running, finished = set(), []

    async def write_for_ever(node, term):
        while True:
            await node.propose(b"%d" % term.number, holding=term)

    async def lead(node):
        async def work(term):
            running.add(node.id)
            try:
                async with asyncio.TaskGroup() as tasks:
                    for _ in range(5):
                        tasks.create_task(write_for_ever(node, term))
            finally:
                running.remove(node.id)

        await node.lead(work)
        finished.append(node.id)

    async with asyncio.TaskGroup() as tasks, Cluster(3, Journal) as cluster:
        for node in cluster.nodes:
            tasks.create_task(lead(node))
        for _ in range(4):
            leader = await cluster.leader()
            written = len(leader.state_machine.lines)
            await until(lambda: len(leader.state_machine.lines) > written + 20, "the leader writes")  # noqa: B023
            assert running == {leader.id}
            await leader.transfer_leader()
        terms = [*map(int, await leader.query(b""))]
        assert terms == sorted(terms)
        assert len(set(terms)) >= 4
        assert [node.metrics().tasks.failures for node in cluster.nodes] == [0, 0, 0]
    assert (sorted(finished), running, failures(caplog)) == ([1, 2, 3], set(), [])


@pytest.mark.asyncio
async def test_work_that_raises_is_called_again_in_its_term_and_work_that_returns_in_the_next(caplog):
    calls = asyncio.Queue()

    async def work(term):
        async with term:  # as under `leading()`
            calls.put_nowait((term.number, asyncio.get_running_loop().time()))
            if node.metrics().tasks.failures < 3:
                raise ConnectionResetError("the other service is down")

    async with asyncio.TaskGroup() as tasks, Cluster(3, Journal) as cluster:
        node = await cluster.leader()
        tasks.create_task(node.lead(work))
        terms, times = zip(*[await calls.get() for _ in range(4)], strict=True)
        assert terms == (node.status().term,) * 4
        assert times[1] - times[0] >= 0.09
        assert times[3] - times[2] >= 0.39
        assert [record.exc_info[0] for record in failures(caplog)] == [ConnectionResetError] * 3

        await asyncio.sleep(1)
        assert calls.empty()
        await node.transfer_leader()
        await (await cluster.leader()).transfer_leader(node.id)
        assert (await calls.get())[0] == terms[0] + 2


@pytest.mark.asyncio
async def test_work_that_ignores_its_cancellation_is_cancelled_again():
    has_begun, has_ended = asyncio.Event(), asyncio.Event()

    async def work(term):
        has_begun.set()
        try:
            await asyncio.Future()
        except asyncio.CancelledError:
            await asyncio.Future()
        finally:
            has_ended.set()

    async with asyncio.TaskGroup() as tasks, Cluster(3, Journal) as cluster:
        node = await cluster.leader()
        tasks.create_task(node.lead(work))
        await has_begun.wait()
        await node.transfer_leader()
        await has_ended.wait()
        assert node.metrics().tasks.hangs == 1


@pytest.mark.asyncio
async def test_wrong_work_a_group_without_a_copy_and_a_closed_node_are_refused():
    async def without_term(): ...

    async with Cluster(1, Journal) as cluster:
        [node] = cluster.nodes
        with pytest.raises(aioraft.ConfigError, match="takes the term"):
            await node.lead(without_term)
        node.groups("journals", Journal)
        async with cluster.connect() as client:
            with pytest.raises(aioraft.ConfigError, match="has no replica"):
                await (await client.groups("journals", Journal).open("a")).lead(lambda term: without_term())
    with pytest.raises(aioraft.NodeClosedError):
        await node.lead(lambda term: without_term())


def test_blocking_work_is_called_again_and_sees_its_node_close():
    calls, has_written = [], threading.Event()

    def work(term):
        node.propose(b"%d" % len(calls), holding=term)
        calls.append(term.number)
        if len(calls) == 1:
            raise ValueError("the first call fails")
        has_written.set()
        while not term.ended:
            pass
        calls.append("returned")

    with aioraft.sync.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, state_machine=Journal()) as node:
        leading = threading.Thread(target=node.lead, args=[work])
        leading.start()
        assert has_written.wait(30)
        assert node.query(b"") == ["0", "1"]
    leading.join(30)
    assert (leading.is_alive(), calls[2:]) == (False, ["returned"])
