"""Failed jobs show in `aioraft status` and in the dashboard's figures, and `aioraft failed --retry-all` retries them."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor

import pytest

import aioraft
from aioraft import _cli
from aioraft._cli._command import ExitStatus as Status
from aioraft.objects import Dict, Objects, Queue
from aioraft.testing import Cluster
from tests.support.typed import Typed
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

ESCAPES = "\x1b[2J\x9b\u202e"


class Letters(Queue[str]):
    pass


def objects():
    return {"mails": Queue[str](attempts=1), ESCAPES: Letters(attempts=1), "drafts": Dict[str]()}


@pytest.fixture
def typed(capsys):
    return Typed(capsys)


async def fail(queue, count):
    await queue.put("hello")  # alone: while a new cluster registers its objects, each waiting call checks every entry
    await asyncio.gather(*(queue.put("hello") for _ in range(count - 1)))
    jobs = await asyncio.gather(*(queue.take() for _ in range(count)))
    await asyncio.gather(*(queue.give_back(job.lease) for job in jobs))


async def until_all_count(count, *nodes):
    await until(lambda: all(node.status().failed_jobs == count for node in nodes), f"a count of {count}")


@pytest.mark.slow
async def test_failed_jobs_of_all_queues_are_shown_and_retried(typed):
    async with Cluster(3, objects=objects) as cluster:
        node, at = cluster.nodes[0], ("--node", cluster.nodes[0].address)
        shops, *_ = [it.groups("shops", lambda: Queue[str](attempts=1), replicas=1) for it in cluster.nodes]
        towns, *_ = [it.groups("towns", lambda: Objects(objects())) for it in cluster.nodes]
        town = await towns.open("a")
        queues = [node.objects["mails"], node.objects[ESCAPES], town.objects["mails"], town.objects[ESCAPES]]
        queues += [(await shops.open(name)).state for name in "abc"]
        assert "failed" not in await typed("status", *at)
        counts = [70, 5, 4, 1, 1, 1, 1]
        for queue, count in zip(queues, counts, strict=True):
            await fail(queue, count)
        assert node.status().groups.copies < node.status().groups.known

        await until_all_count(83, *cluster.nodes)
        last_index = node.status().last_index
        said = await typed("status", *at)
        assert "83 failed" in said
        assert "--retry-all" in said
        assert json.loads(await typed("status", "--json", *at))["failed_jobs"] == 83
        assert node.status().last_index == last_index
        async with cluster.connect() as client:
            await until_all_count(83, client)

        assert await typed("failed", "--retry-all", *at, "mails") == "retried 70 jobs of mails\n"
        retried = json.loads(await typed("failed", "--retry-all", "--group", "towns/a", "--json", *at))["queues"]
        assert sorted(it["retried"] for it in retried) == [1, 4]
        said = await typed("failed", "--retry-all", *at)
        assert said.count("retried") == 4
        assert said.replace("\n", "").isprintable()
        assert [(await queue.counts())[:4] for queue in queues] == [(count, 0, 0, 0) for count in counts]
        assert await typed("failed", "--retry-all", *at) == "no failed job was found\n"
        await until_all_count(0, *cluster.nodes)
        for wrong in ("drafts", "none", "mails --group shops/a", "--group shops/none"):
            assert "no queue" in await typed("failed", "--retry-all", *wrong.split(), *at, status=Status.REFUSED)
        await typed("failed", *at, status=Status.USAGE)


@pytest.mark.slow
async def test_many_jobs_that_fail_again_at_once_are_retried_once(typed):
    async def work():
        while True:
            await mails.give_back((await mails.get()).lease)

    async with Cluster(1, objects=objects) as cluster:
        node = await cluster.leader()
        await fail(mails := node.objects["mails"], 1500)
        worker = asyncio.create_task(work())
        assert await typed("failed", "mails", "--retry-all", "--node", node.address) == "retried 1500 jobs of mails\n"
        worker.cancel()
        await asyncio.wait([worker])


async def test_a_queue_that_refuses_does_not_keep_the_others_waiting(typed):
    class Closed(Queue[str]):
        @aioraft.command
        def retry_failed(self) -> int:
            raise ValueError("not today")

    async with Cluster(1, objects=lambda: {"closed": Closed(attempts=1), **objects()}) as cluster:
        node = await cluster.leader()
        for name in ("closed", "mails"):
            await fail(node.objects[name], 1)
        assert "closed: " in await typed("failed", "--retry-all", "--node", node.address, status=Status.REFUSED)
        assert (await node.objects["mails"].counts()).failed == 0


@pytest.mark.slow
async def test_the_count_outlives_a_restart_and_needs_no_turn_of_the_event_loop(capsys, tmp_path):
    async with Cluster(1, objects=objects, data_dir=tmp_path) as cluster:
        node = await cluster.leader()
        await fail(node.objects["mails"], 1)
        await node.snapshot()
        await cluster.crash(1)
        node = await cluster.restart(1)
        await node.ready()
        await until_all_count(1, node)
        asked = ["status", "--json", "--node", node.address, "--cluster", node.cluster]
        with ThreadPoolExecutor(1) as thread:  # this wait blocks the node's event loop
            assert thread.submit(_cli.main, asked).result(10) == Status.OK
        assert json.loads(capsys.readouterr().out)["failed_jobs"] == 1
