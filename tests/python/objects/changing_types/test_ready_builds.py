"""A node is not ready while a group refuses its new build (rule E21)."""

import dataclasses

import pytest

import aioraft
from aioraft.objects import Dict, Objects
from aioraft.testing import Cluster
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.slow]


class Deployment:
    def __init__(self, folder, *, has_several_objects=False):
        def make():
            return Objects({"items": Dict[self._next]()}) if has_several_objects else Dict[self._next]()

        self._items = (lambda group: group.objects["items"]) if has_several_objects else (lambda group: group.state)
        self.old, self.new = (dataclasses.make_dataclass("Item", [("count", kind)]) for kind in (str, int))
        aioraft.migration(self.new, version=2)(lambda item: {"count": int(item["count"])})
        self._next = self.old
        self.cluster = Cluster(3, objects=dict, groups={"carts": make}, data_dir=folder)

    async def fill(self, **counts):
        for name, count in counts.items():
            await self._items(await self.cluster.groups(1, "carts").open(name)).put("bolts", self.old(count))
            for number in 2, 3:
                await (await self.cluster.groups(number, "carts").open(name)).read_barrier()

    async def deploy(self, number, build):
        self._next = build
        await self.cluster.crash(number)
        node = await self.cluster.restart(number)
        for name in self.cluster.groups(number, "carts"):  # their states are made with this build
            await self.cluster.groups(number, "carts").open(name)
        return node


async def until_refused(node):
    await until(lambda: node.status().impairment == "refused", "the refusal")


async def assert_held_back(node):
    for _ in range(2):  # before the verdict, and after it
        with pytest.raises(aioraft.ReadTimeoutError):
            await node.ready(timeout=1)
        await until_refused(node)
    with pytest.raises(aioraft.ReadTimeoutError, match="a group rejected its build"):
        await node.ready(timeout=1)


async def test_a_refused_build_stops_at_its_first_node_and_a_rollback_goes_through(tmp_path):
    deployment = Deployment(tmp_path)
    async with deployment.cluster as cluster:
        await deployment.fill(a="1", b="many")
        await until(lambda: len([*tmp_path.glob("*/READY")]) == 3, "the old build to be ready, although nobody asks")
        await assert_held_back(await deployment.deploy(3, deployment.new))
        await assert_held_back(await deployment.deploy(3, deployment.new))
        await (await deployment.deploy(3, deployment.old)).ready(timeout=10)
        assert await (await cluster.groups(3, "carts").open("b")).state.get("bolts") == deployment.old("many")


async def test_a_node_that_stops_does_not_record_its_refused_build_as_ready(tmp_path, monkeypatch):
    deployment = Deployment(tmp_path)
    async with deployment.cluster as cluster:
        await deployment.fill(a="many")
        await until(lambda: len([*tmp_path.glob("*/READY")]) == 3, "the old build to be ready")
        ready_builds = (tmp_path / "node-3/READY").read_text()
        # Its groups end a moment before the node does, and their refusals with them. A poll must fall in between.
        monkeypatch.setattr("aioraft._binding._cluster._groups._build_readiness._POLL_S", 0)
        for _ in range(3):
            await until_refused(await deployment.deploy(3, deployment.new))
            await cluster.crash(3)
            assert (tmp_path / "node-3/READY").read_text() == ready_builds


async def test_a_restart_of_the_ready_members_lets_no_refused_build_through(tmp_path):
    deployment = Deployment(tmp_path, has_several_objects=True)
    async with deployment.cluster as cluster:
        await deployment.fill(a="many")
        await until(lambda: len([*tmp_path.glob("*/READY")]) == 3, "the old build to be ready")
        node = await deployment.deploy(3, deployment.new)
        await assert_held_back(node)
        await cluster.crash(1)
        await deployment.deploy(2, deployment.old)
        await assert_held_back(node)


async def test_a_sound_build_becomes_ready(tmp_path):
    deployment = Deployment(tmp_path)
    async with deployment.cluster:
        await deployment.fill(a="1", b="2")
        await (await deployment.deploy(3, deployment.new)).ready(timeout=10)


async def test_one_bad_group_makes_no_cluster_unready_and_holds_back_no_build_that_has_been_ready(tmp_path):
    deployment = Deployment(tmp_path)
    async with deployment.cluster:
        await deployment.fill(a="many")
        for node in [await deployment.deploy(number, deployment.new) for number in (1, 2, 3)]:
            await node.ready(timeout=10)
        await (await deployment.deploy(1, deployment.old)).ready(timeout=10)
        node = await deployment.deploy(3, deployment.new)
        await until_refused(node)
        await node.ready(timeout=10)
