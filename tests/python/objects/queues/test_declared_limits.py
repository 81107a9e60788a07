"""An edit of a queue's `attempts=` or `maxsize=` takes effect once all members declare it."""

import asyncio
import functools
from unittest import mock

import pytest

import aioraft
from aioraft._binding._codec._values import encoder
from aioraft.objects import Queue
from aioraft.objects._evolution._registry._queue_limits import QueueLimits
from aioraft.objects._replica_context import ObjectContext
from aioraft.objects._wire._registry import EDIT_LIMITS, LimitsEdit
from tests.support.deployments import Deployment
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


class OwnQueue(Queue[str]):
    @aioraft.command
    def nothing(self) -> None:
        pass


def queue(kind=Queue[str], **limits):
    return functools.partial(kind, **limits)


async def limits_after(cluster, build, *numbers, snapshot=True):
    """Deploy a build to these nodes, and return the `maxsize` and `attempts` that all replicas then have."""
    for number in numbers:
        await cluster.deploy(number, snapshot=snapshot, it=build)
    await asyncio.sleep(0.5)
    [limits] = {(node.objects["it"]._maxsize, node.objects["it"]._attempts_max) for node in cluster.nodes}
    return limits


def as_previous_release():
    """Inside this context, starting nodes announce no limits."""
    init = QueueLimits.__init__
    return mock.patch.object(QueueLimits, "__init__", lambda self, _: init(self, {}))


async def test_an_edited_maxsize_makes_room(tmp_path):
    async with Deployment(tmp_path, it=queue(maxsize=1)) as cluster:
        await cluster[1].put("a")
        jobs = await cluster.deploy(it=queue(maxsize=2))
        await jobs.wait_for_room(timeout=5)
        await jobs.put("b")


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Queue[str], OwnQueue])
@pytest.mark.parametrize("snapshot", [True, False])
@pytest.mark.parametrize("first", [{"attempts": 1}, {}])
async def test_an_edit_waits_for_the_last_member(tmp_path, kind, snapshot, first):
    async with Deployment(tmp_path, 3, it=queue(kind, **first)) as cluster:
        await cluster[1].put("a")
        new = queue(kind, attempts=5)
        assert await limits_after(cluster, new, 1, 2, snapshot=snapshot) == (0, first.get("attempts", 0))
        assert await limits_after(cluster, new, 3, snapshot=snapshot) == (0, 5)
        assert await limits_after(cluster, queue(kind, attempts=0), 1, 2, 3, snapshot=snapshot) == (0, 0)


@pytest.mark.slow
@pytest.mark.parametrize("snapshot", [True, False])
async def test_only_an_edit_of_the_same_argument_replaces_set_limits(tmp_path, snapshot):
    async with Deployment(tmp_path, it=queue(maxsize=1, attempts=1)) as cluster:
        await cluster[1].set_limits(maxsize=7, attempts=7)
        for build, limits in [
            (queue(maxsize=1, attempts=1), (7, 7)),
            (queue(), (7, 7)),
            (queue(maxsize=1, attempts=2), (7, 2)),
        ]:
            assert await limits_after(cluster, build, 1, snapshot=snapshot) == limits
        await cluster[1].set_limits(attempts=9)
        assert await limits_after(cluster, queue(maxsize=1, attempts=2), 1, snapshot=snapshot) == (7, 9)


@pytest.mark.slow
async def test_an_edit_takes_effect_once_the_last_other_member_is_removed(tmp_path):
    async with Deployment(tmp_path, 3, it=queue(attempts=1)) as cluster:
        assert await limits_after(cluster, queue(attempts=5), 1, 2) == (0, 1)
        await cluster.nodes[0].remove(3)
        await until(lambda: cluster[1]._attempts_max == 5, "the edit has taken effect")


@pytest.mark.slow
async def test_an_edit_reaches_the_queue_of_a_group(tmp_path):
    async with Deployment(tmp_path) as cluster:
        for maxsize in 1, 2:
            node = await cluster.restart(1)
            jobs = (await node.groups("tenants", queue(maxsize=maxsize)).open("a")).state
            await jobs.wait_for_room(timeout=5)
            await jobs.put("a")


@pytest.mark.slow
async def test_handles_neither_change_a_limit_nor_delay_an_edit(tmp_path):
    async with Deployment(tmp_path, 2, it=queue(attempts=1)) as cluster:
        async with cluster.connect(objects={"it": Queue[str](attempts=9)}) as client:
            await client.objects["it"].put("a")
        assert await limits_after(cluster, queue(), 2) == (0, 1)
        assert await limits_after(cluster, queue(attempts=5), 1) == (0, 5)


@pytest.mark.slow
async def test_an_edit_from_before_the_upgrade_does_not_undo_set_limits(tmp_path):
    with as_previous_release():
        async with Deployment(tmp_path, it=queue(attempts=1)) as cluster:
            await cluster[1].set_limits(attempts=7)
    async with Deployment(tmp_path, it=queue(attempts=5)) as cluster:
        assert await limits_after(cluster, queue(attempts=5), 1) == (0, 7)
        assert await limits_after(cluster, queue(attempts=6), 1) == (0, 6)


@pytest.mark.slow
async def test_a_duplicate_of_the_entry_does_not_undo_set_limits(tmp_path):
    async with Deployment(tmp_path, it=queue(attempts=1)) as cluster:
        await limits_after(cluster, queue(attempts=5), 1)
        await cluster[1].set_limits(attempts=7)
        edit = LimitsEdit("it", {"_attempts_max": 5}, 2**62)
        await cluster[1]._home._running.rollout.registrar._propose(EDIT_LIMITS + encoder()((edit,)))
        assert await limits_after(cluster, None) == (0, 7)


@pytest.mark.slow
async def test_an_edit_waits_while_a_member_runs_the_previous_release(tmp_path, monkeypatch):
    monkeypatch.setattr(ObjectContext, "nodes_below", lambda _, level: [9] if level > 9 else [])
    async with Deployment(tmp_path, it=queue(attempts=1)) as cluster:
        await cluster[1].put("a")
        assert await limits_after(cluster, queue(attempts=5), 1) == (0, 1)
