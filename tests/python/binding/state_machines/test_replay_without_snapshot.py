"""A state machine without `snapshot` replays its whole log, and a new build must raise for the same entries (rule E2)."""

import asyncio
import contextlib
import itertools
import time

import pytest

import aioraft
from aioraft import _core
from aioraft.objects import Counter
from aioraft.testing import Cluster
from tests.support.command_line import command
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

REFUSAL = "is not what it was before this node stopped"


class TooMuch(Exception):
    pass


class Bank(aioraft.StateMachine, raises=TooMuch):
    limit = 1000
    total = 0

    def apply(self, entry):
        if int(entry.data) > self.limit:
            raise TooMuch
        self.total += int(entry.data)
        return self.total

    def query(self, question):
        return self.total


class Generous(Bank):
    limit = 100_000


class Strict(Bank):
    limit = 5


class GenerousInBatches(Generous):
    def apply_batch(self, entries):
        return [self.apply(entry) for entry in entries]


class GenerousWithSnapshot(Generous):
    def snapshot(self):
        return b"%d" % self.total

    def restore(self, data):
        self.total = int(data)


def make_node(path, machine=None, **options):
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=path, state_machine=machine, **options)


async def deposit(calls, *amounts):
    for amount in amounts:
        with contextlib.suppress(aioraft.ApplyError):
            await calls.propose(b"%d" % amount)


async def total_at_next_start(path, machine):
    async with make_node(path, machine) as node:
        return await node.query(b"")


async def run_first_build(path, amounts=(10, 5000)):
    async with make_node(path, Bank) as node:
        await deposit(node, *amounts)


@pytest.mark.parametrize(
    ("edited", "change"),
    [
        (Generous, "now accepts entry"),
        (Strict, "now raises for entry"),
        (GenerousInBatches, "now accepts entry"),
        (GenerousWithSnapshot, "now accepts entry"),
    ],
)
@pytest.mark.virtual
async def test_a_build_that_changes_an_outcome_is_refused_and_the_previous_one_starts_again(edited, change, tmp_path):
    await run_first_build(tmp_path)
    for _ in range(2):
        with pytest.raises(aioraft.FatalError, match=change) as refusal:
            await make_node(tmp_path, edited).start()
    assert "--from" not in str(refusal.value)
    assert "gracefully" not in str(refusal.value)
    assert await total_at_next_start(tmp_path, Bank) == 10


@pytest.mark.virtual
async def test_a_build_is_refused_after_a_kill(tmp_path):
    build = Bank
    async with Cluster(1, lambda: build(), data_dir=tmp_path) as cluster:
        await deposit(cluster.nodes[0], 10, 5000)
        await asyncio.sleep(1)  # until the check is stored
        await deposit(cluster.nodes[0], 6000)
        await cluster.crash(1)
        build = Generous
        with pytest.raises(aioraft.FatalError, match=REFUSAL):
            await cluster.restart(1)
        build = Bank
        assert await (await cluster.restart(1)).query(b"") == 10


@pytest.mark.virtual
async def test_a_change_before_many_other_rejections_is_refused(tmp_path):
    await run_first_build(tmp_path, [5000, *[10**6] * 40])
    with pytest.raises(aioraft.FatalError, match="raises for other entries"):
        await make_node(tmp_path, Generous).start()
    assert await total_at_next_start(tmp_path, Bank) == 0


@pytest.mark.virtual
async def test_a_group_beside_objects_is_refused_alone(tmp_path):
    async with make_node(tmp_path, objects={"hits": Counter()}) as node:
        await deposit(await node.groups("banks", Bank).open("one"), 10, 5000)
    async with make_node(tmp_path, objects={"hits": Counter()}) as node:
        with pytest.raises(aioraft.FatalError, match=f"in group 'banks/one' {REFUSAL}"):
            await node.groups("banks", Generous).open("one")
        assert await node.objects["hits"].add(1) == 1
    async with make_node(tmp_path, objects={"hits": Counter()}) as node:
        assert await (await node.groups("banks", Bank).open("one")).query(b"") == 10


@pytest.mark.virtual
async def test_other_results_digests_and_exception_classes_pass(tmp_path):
    serial = itertools.count()

    class Reworded(Bank):
        def apply(self, entry):
            try:
                return super().apply(entry), time.time()
            except TooMuch:
                raise ValueError("too much") from None

        def state_digest(self):
            return next(serial)

    await run_first_build(tmp_path)
    for build in Reworded, Reworded, Bank:
        assert await total_at_next_start(tmp_path, build) == 10


@pytest.mark.virtual
async def test_an_edit_that_changes_no_logged_outcome_passes(tmp_path):
    await run_first_build(tmp_path, [10, 10**6])
    assert await total_at_next_start(tmp_path, Generous) == 10


@pytest.mark.virtual
async def test_an_edit_that_depends_on_the_version_passes(tmp_path):
    class Versioned(Bank, version=2):
        def apply(self, entry):
            self.limit = 100_000 if entry.version >= 2 else 1000
            return super().apply(entry)

    await run_first_build(tmp_path)
    with pytest.raises(aioraft.FatalError, match="version="):
        await make_node(tmp_path, Generous).start()
    async with make_node(tmp_path, Versioned) as node:
        assert await node.propose(b"5000", needs=2) == 5010
    assert await total_at_next_start(tmp_path, Versioned) == 5010


@pytest.mark.virtual
async def test_a_failed_upgrade_is_no_change(tmp_path):
    class Broken(Bank, version=2):
        def upgrade(self, version):
            raise ValueError

    await run_first_build(tmp_path)
    async with make_node(tmp_path, Broken) as node:
        with pytest.raises(aioraft.UpgradeError):
            await node.propose(b"1", needs=2)
    assert await total_at_next_start(tmp_path, Bank) == 10


@pytest.mark.virtual
async def test_an_entry_that_stopped_the_node_may_succeed_in_the_next_build(tmp_path):
    class Faulty(Bank):
        def apply(self, entry):
            if entry.data == b"7":
                raise OSError
            return super().apply(entry)

    async with make_node(tmp_path, Faulty) as node:
        await deposit(node, 10, 5000)
        with pytest.raises(aioraft.FatalError):
            await node.propose(b"7")
    assert await total_at_next_start(tmp_path, Bank) == 17


@pytest.mark.slow
async def test_an_operator_can_skip_an_entry_that_the_check_covers(tmp_path):
    async with make_node(tmp_path, Bank) as node:
        await deposit(node, 10, 5000)
        rejected = node.status().applied
        await deposit(node, 20)
    _core.order_replay(str(tmp_path), [None], skip=rejected)
    for _ in range(2):
        assert await total_at_next_start(tmp_path, Generous) == 30


@pytest.mark.slow
async def test_an_order_to_take_a_peers_state_does_not_bypass_the_check(tmp_path):
    await run_first_build(tmp_path)
    _core.order_replay(str(tmp_path), [None], source=2)
    with pytest.raises(aioraft.FatalError, match=REFUSAL):
        await make_node(tmp_path, Generous).start()


@pytest.mark.virtual
@pytest.mark.slow
async def test_a_refused_member_leaves_no_divergence(tmp_path):
    build = Bank
    async with Cluster(3, lambda: build(), data_dir=tmp_path) as cluster:
        for _ in range(3):  # the log gets comparisons, which a replay passes
            await deposit(cluster.nodes[0], 10, 5000)
            await cluster.advance(21)
        await deposit(cluster.nodes[0], 10)
        await cluster.wait_agreement()
        build = Generous
        with pytest.raises(aioraft.FatalError, match=REFUSAL):
            await cluster.restart(3)
        build = Bank
        third = await cluster.restart(3)
        assert [node.status().difference for node in cluster.nodes] == [None] * 3
        assert await third.query(b"") == 40


@pytest.mark.slow
async def test_a_cluster_accepts_the_new_outcomes_on_every_node(tmp_path):
    build = Bank
    async with Cluster(3, lambda: build(), data_dir=tmp_path) as cluster:
        for _ in range(2):
            await deposit(cluster.nodes[0], 10, 5000)
            await cluster.advance(21)
        await cluster.wait_agreement()
        build = Generous
        for number in 1, 2, 3:
            with pytest.raises(aioraft.FatalError, match="--accept"):
                await cluster.restart(number)
        assert command("replay", *map(str, tmp_path.glob("node-*")), "--accept").returncode == 0
        nodes = [await cluster.restart(number) for number in (1, 2, 3)]
        assert [await node.query(b"") for node in nodes] == [10_020] * 3
        assert [node.status().difference for node in nodes] == [None] * 3


@pytest.mark.slow
async def test_a_node_that_alone_accepts_the_new_outcomes_reports_its_divergence(tmp_path):
    build = Bank
    async with Cluster(3, lambda: build(), data_dir=tmp_path) as cluster:
        await deposit(cluster.nodes[2], 10, 5000)
        await cluster.advance(60)
        build = Generous
        with pytest.raises(aioraft.FatalError):
            await cluster.restart(3)
        _core.order_replay(str(tmp_path / "node-3"), [None])
        third = await cluster.restart(3)
        async with asyncio.timeout(10):  # before any regular comparison
            await until(lambda: third.status().difference, "the divergence is found")


async def test_a_worker_is_refused_too(tmp_path):
    async with aioraft.Node.from_env(state_machine=Bank, data_dir=tmp_path) as node:
        await deposit(node, 10, 5000)
    with pytest.raises(aioraft.FatalError, match=REFUSAL):
        await aioraft.Node.from_env(state_machine=Generous, data_dir=tmp_path).start()
    async with aioraft.Node.from_env(state_machine=Bank, data_dir=tmp_path) as node:
        assert await node.query(b"") == 10
