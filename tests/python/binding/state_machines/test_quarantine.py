"""Rule H7: a replica whose state differs from that of a majority answers no calls, and a sound rollout goes on."""

import asyncio
import itertools
import zlib

import pytest

import aioraft
from aioraft._binding._replica._checks._agreement import Agreement
from aioraft._binding._replica._checks._snapshot_check import SnapshotCheck
from aioraft._binding._replica._checks._state_comparison import StateComparison
from aioraft._web._report import why_not_ready
from aioraft.objects import Objects
from aioraft.testing import Cluster, _cluster
from tests.support.databases import Statements, sql, tamper
from tests.support.deployments import builds
from tests.support.machines import Kept
from tests.support.waiting import until

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.virtual,
    pytest.mark.slow,
]

COMPARED_S = 30
"""More than the time between two comparisons."""


class Till(Kept):
    """No result shows its state."""

    factor = 1

    def apply(self, entry):
        self.total += int(entry.data) * self.factor

    def query(self, question):
        return self.total

    def state_digest(self):
        return self.total


class Inflating(Till):
    factor = 100


def account(factor):
    class Account(aioraft.Replicated):
        total: int = 0

        @aioraft.command
        def deposit(self, cents: int) -> None:
            self.total += cents * factor

        @aioraft.query
        def balance(self) -> int:
            return self.total

    return Account


async def unready(cluster):
    return [node.id for node in cluster.nodes if await why_not_ready(node)]


async def until_quarantined(node):
    await until(lambda: node._copy("a test").quarantine.reason, "the quarantine")


async def roll_out(cluster, write):
    """Restart the nodes in turn, with a write while each is down. Return the first node that stays unready."""
    for node in cluster.nodes:
        await node.aclose()
        await write(cluster.nodes[node.id % len(cluster.nodes)])
        node = await cluster.restart(node.id)
        await node.ready()
        while "comparing" in ((reason := await why_not_ready(node)) or ""):
            pass
        if reason is not None:
            return node.id
    return None


async def test_a_changed_command_of_an_object_stops_the_rollout_at_its_first_node(tmp_path):
    old, new = account(1), account(100)
    kinds = builds(old, old, old, new, old)
    async with Cluster(3, lambda: Objects({"it": kinds()}), data_dir=tmp_path, check_replicas=False) as cluster:
        await cluster.nodes[0].objects["it"].deposit(100)
        assert await roll_out(cluster, lambda node: node.objects["it"].deposit(5)) == 1

        rolled_back = await cluster.restart(1)
        for call in (
            rolled_back.objects["it"].balance(timeout=0.5),
            rolled_back.objects["it"].balance(stale=True, timeout=0.5),
            rolled_back.objects["it"].deposit(1, timeout=0.5),
            rolled_back.read_barrier(timeout=0.5),
            rolled_back.transact(lambda it: it.on(rolled_back.objects["it"]).balance(), timeout=0.5),
        ):
            with pytest.raises(aioraft.RaftError, match="node 1 has diverged"):
                await call
        waiting = asyncio.ensure_future(rolled_back.objects["it"].balance(timeout=None))
        await rolled_back._core.repair(2, 10)
        assert await waiting == 105
        assert await unready(cluster) == []


async def test_a_changed_state_machine_stops_the_rollout_and_the_report_says_who_is_alone(tmp_path):
    async with Cluster(3, builds(Till, Till, Till, Inflating), data_dir=tmp_path, check_replicas=False) as cluster:
        await cluster.nodes[0].propose(b"100")
        assert await roll_out(cluster, lambda node: node.propose(b"5")) == 1
        one, two, _ = cluster.nodes
        await until(lambda: "majority that agrees" in (two.status().difference or ""), "the report")
        assert one.status().difference.endswith("differs from 2 and 3, which agree: run `aioraft repair --from 2`")
        assert "node 1 differs from a majority" in two.status().difference
        with pytest.raises(aioraft.ReadTimeoutError, match="diverged"):
            await one.query(b"", stale=True, timeout=1)
        with pytest.raises(aioraft.ProposalTimeoutError, match="diverged") as raised:
            await one.propose(b"1", timeout=1)
        assert raised.value.outcome is aioraft.Outcome.NOT_COMMITTED


async def test_a_client_moves_to_the_majority_with_its_lock():
    async with Cluster(3, builds(Inflating, Till), check_replicas=False) as cluster:
        one = cluster.nodes[0]
        async with cluster.connect([one.address]) as client, client.lock("kept") as grant:
            await client.propose(b"5")
            await until_quarantined(one)
            assert await client.query(b"") == await client.query(b"", stale=True) == 5
            await asyncio.sleep(COMPARED_S)
            assert (await cluster.leader()).id != 1
            await client.propose(b"1", holding=grant)
        async with cluster.connect([one.address]) as newcomer:
            assert await newcomer.query(b"") == 6


async def test_a_higher_priority_does_not_bring_the_leadership_back(monkeypatch):
    monkeypatch.setattr(_cluster, "Node", lambda **it: aioraft.Node(**it, priority=9 if it["id"] == 1 else 1))
    async with Cluster(3, builds(Inflating, Till), check_replicas=False) as cluster:
        one = cluster.nodes[0]
        await one.propose(b"5")
        await until(lambda: one.status().leader in (2, 3), "the transfer")
        term = one.status().term
        await asyncio.sleep(COMPARED_S)
        assert one.status().term == term
        await one._core.repair(2, 10)
        await until(lambda: one.status().leader == 1, "the leadership returns")


async def test_a_diverged_node_does_not_lead_while_a_peer_is_down():
    async with Cluster(3, builds(Inflating, Till), check_replicas=False) as cluster:
        one, two, three = cluster.nodes
        await one.propose(b"5")
        await until_quarantined(one)
        await three.aclose()
        await until(lambda: not one._copy("a test").quarantine.reason, "the node serves again")
        await (await cluster.leader()).transfer_leader(1)
        await until(lambda: two.status().role == "leader", "the transfer")


async def test_two_voters_do_not_take_most_members_out_of_service():
    async with Cluster(3, builds(Till, Inflating, Inflating, Till), check_replicas=False) as cluster:
        for _ in range(2):
            await (await cluster.add()).ready()
        await cluster.nodes[0].propose(b"0")
        await asyncio.sleep(COMPARED_S)
        await cluster.nodes[0].propose(b"5")
        await asyncio.sleep(COMPARED_S)
        assert "which agree" in cluster.nodes[4].status().difference
        assert await unready(cluster) == []
        await cluster.nodes[4].aclose()
        await cluster.nodes[3].aclose()
        await until_quarantined(cluster.nodes[0])


async def test_changed_rows_make_a_node_unready(tmp_path):
    kind = type("Unchecked", (Statements,), {"comparable_state": lambda _: None})
    async with Cluster(3, kind, data_dir=tmp_path, config=aioraft.Config(), check_replicas=False) as cluster:
        await cluster.nodes[0].propose(sql("INSERT INTO shelf (name) VALUES ('right')"))
        await cluster.wait_agreement()
        tamper(tmp_path / "node-2", "UPDATE shelf SET name = 'wrong'")
        await until_quarantined(cluster.nodes[1])
        assert await unready(cluster) == [2]


async def test_a_diverged_group_affects_only_that_group():
    async with Cluster(3, Till, check_replicas=False) as cluster:
        kinds = [node.groups("tills", Inflating if node.id == 1 else Till) for node in cluster.nodes]
        bad = [await tills.open("a") for tills in kinds]
        good = [await tills.open("b") for tills in kinds]
        while not bad[0]._copy("a test").quarantine.reason:
            await bad[1].propose_many([b"1"] * 40)
            await asyncio.sleep(COMPARED_S)
        with pytest.raises(aioraft.ReadTimeoutError, match="repair --from 2 --group tills/a"):
            await bad[0].query(b"", timeout=1)
        await until(lambda: bad[1].status().leader in (2, 3), "another leader")
        async with cluster.connect([cluster.nodes[0].address]) as client:
            assert await (await client.groups("tills", Till).open("a")).query(b"") == bad[1].state.total
        assert await good[0].query(b"") == await cluster.nodes[0].query(b"") == 0
        assert await unready(cluster) == []
        assert "in group 'tills/a', this node differs from 2 and 3" in cluster.nodes[0].status().difference


class OtherMethod(Till):
    def state_digest(self):
        return self.total * self.total


def summing(checksum):
    """A class whose `state_digest` has the same code, whatever the checksum is."""

    class Summing(Till):
        def apply(self, entry):
            super().apply(entry)
            self.sum = checksum(self.snapshot())

        def restore(self, data):
            super().restore(data)
            self.sum = checksum(data)

        def state_digest(self):
            return vars(self).get("sum")

    return Summing


DIGEST_CHANGES = pytest.mark.parametrize(
    ("old", "new"), [(Till, OtherMethod), (summing(zlib.crc32), summing(zlib.adler32))], ids=["method", "checksum"]
)


async def write_and_check_all_serve(cluster):
    running = [node for node in cluster.nodes if node.status().role not in ("closed", "stopped")]
    for _ in range(2):
        await running[-1].propose(b"1")
        await asyncio.sleep(COMPARED_S)
        assert not any(node._copy("a test").quarantine.reason for node in running)


@DIGEST_CHANGES
async def test_a_build_that_only_changes_the_digest_rolls_out(old, new, tmp_path, monkeypatch):
    # That check of the fixtures takes two closures over builtin functions for the same build.
    monkeypatch.setattr(SnapshotCheck, "begin", lambda *_: None)
    async with Cluster(3, builds(old, old, old, new), data_dir=tmp_path, check_replicas=False) as cluster:
        await cluster.nodes[0].propose(b"1")  # both methods give the same digest for this total
        for number in 1, 2, 3:
            await cluster.wait_agreement()
            await (await cluster.restart(number)).ready()
            await write_and_check_all_serve(cluster)
            assert bool(cluster.nodes[0].status().difference) == (number < 3)

        cluster.nodes[1].state_machine.total += 1
        await cluster.nodes[0].propose(b"1")
        await until_quarantined(cluster.nodes[1])


@DIGEST_CHANGES
async def test_such_a_build_also_rolls_out_by_replacing_the_members(old, new):
    async with Cluster(3, builds(old, old, old, new), check_replicas=False) as cluster:
        await write_and_check_all_serve(cluster)
        for number in 1, 2:
            added = await cluster.add()
            await added.promote(added.id)
            await added.remove(number)
            await write_and_check_all_serve(cluster)
        assert cluster.nodes[2].status().difference


async def test_a_result_proves_a_difference_of_digests_from_other_methods():
    class Both(OtherMethod, Inflating):
        def apply(self, entry):
            super().apply(entry)
            return self.total

    class Shown(Till):
        apply = Kept.apply

    async with Cluster(3, builds(Both, Shown), check_replicas=False) as cluster:
        while not cluster.nodes[0]._copy("a test").quarantine.reason:
            await cluster.nodes[1].propose(b"1")
            await asyncio.sleep(1)


async def test_a_result_alone_is_only_reported():
    class Verbose(Till):
        def apply(self, entry):
            super().apply(entry)
            return "done"

    async with Cluster(3, builds(Verbose, Till), check_replicas=False) as cluster:
        for _ in range(COMPARED_S):
            await cluster.nodes[0].propose(b"1")
            await asyncio.sleep(1)
        assert "what apply returned" in cluster.nodes[0].status().difference
        assert await unready(cluster) == []


async def test_a_migration_whose_replicas_converge_later_quarantines_nobody(tmp_path, caplog, monkeypatch):
    adopt_state = StateComparison._adopt_state

    def adopt_late(*arguments):
        """As with a large state."""
        asyncio.get_running_loop().call_later(5, adopt_state, *arguments)

    monkeypatch.setattr(StateComparison, "_adopt_state", adopt_late)

    def migrated():
        class Account(account(1)):
            opening: int = 0

        aioraft.migration(Account, version=2)(lambda old: old | {"opening": old["total"]})
        return Account

    old = account(1)
    kinds = builds(old, old, old, migrated())
    async with Cluster(
        3, lambda: Objects({"it": kinds()}), data_dir=tmp_path, config=aioraft.Config(), check_replicas=False
    ) as cluster:
        for number in 1, 2, 3:
            await cluster.nodes[0].objects["it"].deposit(100)
            await cluster.wait_agreement()
            await (await cluster.restart(number)).ready()
            await asyncio.sleep(COMPARED_S)
        assert [node.objects["it"].opening for node in cluster.nodes] == [300] * 3
    assert "have diverged" in caplog.text
    assert "answers no calls" not in caplog.text


@pytest.mark.parametrize("size", [3, 4])
async def test_no_announcements_outvote_a_quorum(size):
    nodes = range(size)
    quorum = size // 2 + 1
    pairs = list(itertools.permutations(nodes, 2))
    most = 0
    for chosen in itertools.product([False, True], repeat=len(pairs)):
        agreement = Agreement()
        for node in nodes:
            agreement.record(node, [other for one, other in itertools.compress(pairs, chosen) if one == node])
        most = max(most, sum(bool(agreement.majority_against(node, nodes, quorum)) for node in nodes))
    assert most == size - quorum
