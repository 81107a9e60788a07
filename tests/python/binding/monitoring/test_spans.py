"""The spans of the Rust core reach the logger `aioraft.spans`, with their durations."""

import asyncio
import dataclasses
import json
import logging
import subprocess
import sys
import time

import pytest

import aioraft
from aioraft.objects import Dict
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.processes import DEADLINE_S
from tests.support.waiting import until

SECRET = "a value of the application"


class Stubborn(aioraft.StateMachine):
    def apply(self, entry):
        pass

    def snapshot(self):
        time.sleep(0.05)
        raise ValueError(SECRET)

    def restore(self, data):
        pass


@pytest.fixture
def span(caplog):
    """Waits for a span with these fields."""
    caplog.set_level(logging.DEBUG, logger="aioraft.spans")

    async def wait(name, least_ms=0, **fields):
        def found():
            records = [it for it in caplog.records if it.name == "aioraft.spans"]
            for it in records:
                assert SECRET not in it.getMessage()
                assert [key for key, value in it.aioraft.items() if not isinstance(value, int | float)] == ["span"]
            long = [it.aioraft for it in records if it.aioraft["duration_ms"] >= least_ms]
            return [it for it in long if it.items() >= {"span": name, **fields}.items()]

        await until(found, f"the span {name} with {fields}")
        return found()[-1]

    return wait


@pytest.mark.asyncio
async def test_an_election_lasts_from_the_loss_of_a_leader_to_the_next_one(span, caplog):
    async with Cluster(2, objects=lambda: {"notes": Dict[str]()}) as cluster:
        node = await cluster.leader(timeout=DEADLINE_S)
        cluster.isolate(node.id)
        await until(lambda: node.status().leader is None, "the leader to step down")
        await asyncio.sleep(0.1)
        caplog.clear()
        cluster.heal()
        election = await span("election", least_ms=90, node=node.id, ok=True)
        assert election["leader"] in (1, 2)


@pytest.mark.asyncio
async def test_a_new_member_makes_spans_of_its_change_and_its_snapshot(span):
    config = dataclasses.replace(TEST_CONFIG, snapshot_trail=0)
    async with Cluster(1, objects=lambda: {"notes": Dict[str]()}, config=config) as cluster:
        (node,) = cluster.nodes
        await node.objects["notes"].put(SECRET, SECRET)
        taken = await span("take_snapshot", index=await node.snapshot(), ok=True)
        assert taken["bytes"] > len(SECRET)
        with pytest.raises(aioraft.MembershipError):
            await node.promote(7)
        await span("change_members", node=1, changes=1, ok=False)
        await cluster.add(timeout=DEADLINE_S)
        await span("change_members", node=1, group=1, ok=True)
        await span("send_snapshot", node=1, peer=2, ok=True)


@pytest.mark.asyncio
async def test_a_failed_snapshot_has_its_duration_but_not_its_error(span):
    async with Cluster(1, Stubborn) as cluster:
        await cluster.nodes[0].propose(b"")
        with pytest.raises(aioraft.SnapshotError):
            await cluster.nodes[0].snapshot()
        await span("take_snapshot", least_ms=50, ok=False)


SLOW_DISK = """
import asyncio, json, logging, pathlib, sys, aioraft

class Nothing(aioraft.StateMachine):
    def apply(self, entry): ...

async def main(disk):
    async with aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=disk, state_machine=Nothing()) as node:
        await node.propose(b"quick")
        disk.with_suffix(".faults").write_text("slow 0 150 raftlog\\n")
        await node.propose(b"slow")
        disk.with_suffix(".faults").unlink()

logging.getLogger("aioraft.spans").setLevel(logging.DEBUG)
logging.getLogger("aioraft.spans").addFilter(lambda record: print(json.dumps(record.aioraft)))
asyncio.run(main(pathlib.Path(sys.argv[1])))
"""


@pytest.mark.slow
def test_only_slow_fsyncs_are_logged(disks):
    printed = subprocess.check_output([sys.executable, "-c", SLOW_DISK, disks.folder / "node"], timeout=DEADLINE_S)
    durations_ms = [it["duration_ms"] for it in map(json.loads, printed.splitlines()) if it["span"] == "fsync"]
    assert max(durations_ms) >= 150
    assert min(durations_ms) >= 100
