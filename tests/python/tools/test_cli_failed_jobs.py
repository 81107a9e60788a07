"""Failed jobs show in `aioraft status` and in the dashboard's figures, and `aioraft failed --retry-all` retries them."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from aiohttp import test_utils

import aioraft.aiohttp
from aioraft import _cli
from aioraft._cli._cluster import _glance
from aioraft._cli._command import ExitStatus as Status
from aioraft.objects import Dict, Objects, Queue
from aioraft.testing import Cluster
from certificates import Authority
from machines import Adder
from typed import Typed
from waiting import until

pytestmark = pytest.mark.asyncio

ESCAPES = "\x1b[2J\x9b\u202e"


class Letters(Queue[str]):
    pass


def objects():
    return {"mails": Queue[str](attempts=1), ESCAPES: Letters(attempts=1), "drafts": Dict[str]()}


@pytest.fixture
def typed(capsys):
    return Typed(capsys)


@pytest.fixture
def _patient_status(monkeypatch):
    """A busy machine must not cost the line."""
    monkeypatch.setattr(_glance, "_ANSWER_S", 5.0)


async def fail(queue, count):
    await asyncio.gather(*(queue.put("hello") for _ in range(count)))
    jobs = await asyncio.gather(*(queue.take() for _ in range(count)))
    await asyncio.gather(*(queue.give_back(job.lease) for job in jobs))


async def status_of(node, *options):
    return await asyncio.to_thread(_cli.main, ["status", "--node", node.address, "--cluster", node.cluster, *options])


async def measured(node):
    await until(lambda: node.status().memory.state_bytes > 0, "the measurement of the objects")


@pytest.mark.usefixtures("_patient_status")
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

        said = await typed("status", *at)
        assert said.replace("\n", "").isprintable()
        for text in ("83 failed: 70 of mails, 5 of \\x1b", "4 of mails in towns/a, 4 of 4 other queues", "--retry-all"):
            assert text in said
        assert json.loads(await typed("status", "--json", *at))["failed_jobs"]["state in shops/c"] == 1
        led = 0
        for member in cluster.nodes:
            async with test_utils.TestClient(test_utils.TestServer(aioraft.aiohttp.admin(member))) as http:
                failed = (await (await http.get("/objects?search=nothing")).json())["failed_jobs"]
                assert (failed["node"], failed["in_copies"]) == (member.id, 81)
                led += failed["led"]
        assert led == 83

        assert await typed("failed", "--retry-all", *at, "mails") == "retried 70 jobs of mails\n"
        retried = json.loads(await typed("failed", "--retry-all", "--group", "towns/a", "--json", *at))["queues"]
        assert sorted(it["retried"] for it in retried) == [1, 4]
        said = await typed("failed", "--retry-all", *at)
        assert said.count("retried") == 4
        assert said.replace("\n", "").isprintable()
        assert [(await queue.counts())[:4] for queue in queues] == [(count, 0, 0, 0) for count in counts]
        assert await typed("failed", "--retry-all", *at) == "no failed job was found\n"
        assert json.loads(await typed("status", "--json", *at))["failed_jobs"] == {}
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


async def test_status_does_without_an_application_that_hangs(capsys):
    async with Cluster(1, objects=objects) as cluster:
        node = await cluster.leader()
        await fail(node.objects["mails"], 1)
        await measured(node)
        asked = ["status", "--json", "--node", node.address, "--cluster", node.cluster, "--timeout", "60"]
        with ThreadPoolExecutor(1) as thread:  # this wait blocks the node's event loop
            assert thread.submit(_cli.main, asked).result(10) == Status.OK
        assert json.loads(capsys.readouterr().out)["failed_jobs"] is None


async def test_status_does_without_the_role_of_a_client(tmp_path, capsys, caplog):
    authority = Authority(tmp_path)
    config = aioraft.Config(tls=authority.tls("node"))
    async with aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, objects=objects(), config=config) as node:
        await fail(node.objects["mails"], 1)
        await measured(node)
        tls = authority.tls("operator", role="admin")
        assert (
            await status_of(node, f"--tls-cert={tls.cert}", f"--tls-key={tls.key}", f"--tls-ca={tls.ca}") == Status.OK
        )
    assert "--retry-all" not in capsys.readouterr().out
    assert "refused" not in caplog.text


async def test_status_is_no_client_without_objects_or_without_a_leader(monkeypatch, capsys):
    monkeypatch.delattr(_glance, "glance_at_failed_jobs")
    async with Cluster(1, Adder) as cluster:
        node = await cluster.leader()
        await node.propose(b"1")
        assert await status_of(node) == Status.OK
    async with Cluster(2, objects=objects) as cluster:
        node = cluster.nodes[0]
        await fail(node.objects["mails"], 1)
        await measured(node)
        await cluster.crash(2)
        await until(lambda: node.status().leader is None, "the loss of the leader")
        assert await status_of(node) == Status.PROBLEM_FOUND
    assert "--retry-all" not in capsys.readouterr().out
