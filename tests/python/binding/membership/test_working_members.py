"""Only a voter that could carry the cluster counts: in the status, the metrics and a drain.

Tests rules H3 and V6 of docs/contributing/invariants.md. `binding/disks/test_half_working_disks.py` has the disks.
"""

import asyncio
import dataclasses
import json

import pytest
from prometheus_client import CollectorRegistry

import aioraft
from aioraft._cli._command import ExitStatus
from aioraft.objects import Dict
from aioraft.prometheus import RaftCollector
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.leaders import STEADY
from tests.support.machines import Adder
from tests.support.processes import reserved_addresses
from tests.support.typed import Typed
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

# A snapshot of the pages takes a minute to send.
THROTTLED = dataclasses.replace(TEST_CONFIG, snapshot_rate=1 << 16, snapshot_trail=0)
PAGE = bytes(range(256)) * 3900


async def until_all_count(cluster):
    await until(lambda: all(node.status().failures_tolerated == 1 for node in cluster.nodes), "all voters to count")


def impairment_of(member, seen_by):
    return next(peer.impairment for peer in seen_by.status().peers if peer.id == member)


async def test_a_voter_that_catches_up_does_not_count_and_a_drain_waits_for_it(tmp_path, capsys):
    typed = Typed(capsys)
    async with Cluster(3, Adder, config=STEADY, data_dir=tmp_path) as cluster:
        await until_all_count(cluster)
        leader = await cluster.leader()
        other, late = (node for node in cluster.nodes if node is not leader)
        await cluster.crash(late.id)
        await leader.propose(b"1")
        await until(lambda: impairment_of(late.id, other) == "disconnected", "the loss to be seen")
        # The leader notes the lag at its next tick, which no status shows while the voter is disconnected.
        await asyncio.sleep(10 * STEADY.heartbeat_interval)

        # It connects, but gets none of the entries that it lacks.
        cluster.cut(leader.id, late.id)
        late = await cluster.restart(late.id)
        await until(lambda: impairment_of(late.id, other) == "catching up", "the leader's report")
        registry = CollectorRegistry()
        registry.register(RaftCollector(other))
        labels = {"cluster": other.cluster, "node": str(other.id)}
        reason = {"member": str(late.id), "reason": "catching up"}
        assert registry.get_sample_value("aioraft_member_impaired", labels | reason) == 1
        assert registry.get_sample_value("aioraft_failures_tolerated", labels) == 0

        asked, why = (
            ("--node", other.address),
            f"node {late.id} does not count toward fault tolerance: it is still catching up",
        )
        shown = await typed("status", *asked)
        assert "3 of 3 are connected, and 2 count; failures tolerated: 0" in shown
        assert why in shown
        assert why in await typed("drain", *asked, "--timeout", "1.5", status=ExitStatus.TIMED_OUT)

        cluster.heal()
        await typed("drain", *asked)
        assert json.loads(await typed("status", "--json", *asked))["voters_working"] == 3


@pytest.mark.slow
async def test_a_voter_that_lacks_much_of_a_group_does_not_count(tmp_path):
    groups = {"books": Dict[bytes]}
    async with Cluster(3, objects=dict, groups=groups, config=THROTTLED, data_dir=tmp_path) as cluster:
        books = [await cluster.groups(number, "books").open("first") for number in (1, 2, 3)]
        await until_all_count(cluster)
        await cluster.crash(3)
        for key in "abcd":
            await books[0].state.put(key, PAGE)
        for book in books[:2]:
            await book.read_barrier()
            await book.snapshot()

        late = await cluster.restart(3)
        await late.read_barrier()
        first = cluster.nodes[0]
        await until(lambda: impairment_of(3, first) == "catching up", "the report of the group's leader")
        assert (first.status().failures_tolerated, first.status().group_health.failures_tolerated) == (0, 0)


@pytest.mark.slow
async def test_a_build_that_is_going_to_be_refused_never_counts(tmp_path):
    old, new = (dataclasses.make_dataclass("Item", [("count", kind)]) for kind in (str, int))
    aioraft.migration(new, version=2)(lambda item: {"count": int(item["count"])})
    build = [old]
    async with Cluster(3, objects=lambda: {"items": Dict[build[0]]()}, data_dir=tmp_path) as cluster:
        first, second, _ = cluster.nodes
        await until_all_count(cluster)
        # The value that it cannot read is written while it is down, so only its caught-up copy shows the fault.
        await first.objects["items"].put("sound", old("1"))
        await cluster.crash(3)
        await first.objects["items"].put("unreadable", old("many"))

        async def deploy():
            build[0] = new
            await (await cluster.restart(3)).wait_stopped()

        deployment, seen = asyncio.create_task(deploy()), set()
        while not deployment.done():
            seen |= {node.status().failures_tolerated for node in (first, second)}
            await asyncio.sleep(0)
        with pytest.raises(aioraft.FatalError, match="cannot be read"):
            await deployment
        assert seen == {0}
        build[0] = old
        await cluster.crash(3)
        await cluster.restart(3)
        await until_all_count(cluster)


@pytest.mark.slow
async def test_a_build_that_a_group_refuses_does_not_count_until_the_group_is_gone(tmp_path, caplog):
    old, new = (dataclasses.make_dataclass("Item", [("count", kind)]) for kind in (str, int))
    aioraft.migration(new, version=2)(lambda item: {"count": int(item["count"])})
    build = [old]
    async with Cluster(3, objects=dict, groups={"carts": lambda: Dict[build[0]]()}, data_dir=tmp_path) as cluster:
        first = cluster.nodes[0]
        await (await cluster.groups(1, "carts").open("a")).state.put("unreadable", old("many"))
        await (await cluster.groups(3, "carts").open("a")).read_barrier()
        await cluster.crash(3)
        await until(lambda: impairment_of(3, first) == "disconnected", "the loss to be seen")
        build[0] = new
        await cluster.restart(3)
        while impairment_of(3, first) != "refused":
            assert first.status().failures_tolerated == 0
            await asyncio.sleep(0)
        assert "node 3 does not count toward fault tolerance: its build is refused" in first.status().voters_trouble
        assert "carts/a" in next(record.getMessage() for record in caplog.records if "cannot be read" in record.message)
        await cluster.groups(1, "carts").remove("a")
        await until_all_count(cluster)


@pytest.mark.slow
async def test_the_figure_does_not_flicker_under_full_load(tmp_path):
    config = dataclasses.replace(TEST_CONFIG, election_timeout=1.0, heartbeat_interval=0.1)
    async with Cluster(3, objects=lambda: {"pages": Dict[bytes]()}, config=config, data_dir=tmp_path) as cluster:
        await until_all_count(cluster)
        loop, seen = asyncio.get_running_loop(), set()
        end = loop.time() + 7  # longer than the five election timeouts after which a voter lags

        async def write(node, key):
            while loop.time() < end:
                await node.objects["pages"].put(key, PAGE[:20_000])
                seen.add(node.status().failures_tolerated)

        await asyncio.gather(*(write(node, str(key)) for node in cluster.nodes for key in range(64)))
        assert seen == {1}


@pytest.mark.slow
async def test_of_two_voters_that_cannot_talk_only_one_counts_and_a_drain_waits(tmp_path, capsys):
    typed, nodes = Typed(capsys), {}

    async def start(number, listen=None):
        if number in nodes:
            await nodes[number].aclose()
        settings = {"data_dir": tmp_path / str(number), "cluster": "aioraft.testing", "config": TEST_CONFIG}
        nodes[number] = aioraft.Node(id=number, members=members, listen=listen, state_machine=Adder(), **settings)
        await nodes[number].start()

    with reserved_addresses(3) as members:
        try:
            for number in members:
                await start(number)
            await until(lambda: nodes[1].status().failures_tolerated == 1, "all voters to count")
            for number in 2, 3:  # nobody can dial them now, but both dial node 1
                await start(number, "127.0.0.1:0")
            # The restarts may cause an election. Node 1 must lead, because only it reaches both of the others.
            await nodes[1].read_barrier()
            await nodes[nodes[1].status().leader].transfer_leader(1)
            await until(lambda: [impairment_of(it, nodes[1]) for it in (2, 3)] == [None, "cut off"], "the reports")
            assert nodes[1].status().failures_tolerated == 0
            asked, why = (
                ("--node", members[1]),
                "node 3 does not count toward fault tolerance: it has no connection to node 2",
            )
            assert why in await typed("status", *asked)
            assert why in await typed("drain", *asked, "--timeout", "0.5", status=ExitStatus.TIMED_OUT)
            await typed("drain", *asked, "--cancel")
            refusal = await typed("remove", "1", *asked, status=ExitStatus.REFUSED)
            assert "node 3" in refusal
            assert "--force" in refusal
            await start(3)
            await until(lambda: nodes[1].status().failures_tolerated == 1, "all voters to count again")
        finally:
            await asyncio.gather(*(node.aclose() for node in nodes.values()))
