"""`aioraft objects`, `show` and `failed`, and the same through the admin application."""

import asyncio
import json

import pydantic
import pytest
from aiohttp import test_utils

import aioraft.aiohttp
from aioraft._cli._command import ExitStatus as Status
from aioraft.objects import Counter, Dict, Objects, Queue
from aioraft.prometheus import RaftCollector
from aioraft.testing import Cluster
from tests.support.typed import Typed
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

TOKEN = "sixteen characters"
ESCAPES = "\x1b[2J\x9b\u202e"


class Mail(pydantic.BaseModel):
    to: str = ESCAPES
    password: pydantic.SecretStr = pydantic.SecretStr("hunter2")


def objects():
    return {"drafts": Dict[Mail](), "mails": Queue[Mail](attempts=1)}


@pytest.fixture
def typed(capsys):
    return Typed(capsys)


async def fail(queue, **mails):
    async def send(mail):
        raise ValueError(f"{ESCAPES} {mail.password.get_secret_value()} is refused")

    for id, mail in mails.items():
        await queue.submit(mail, id=id)
    worker = asyncio.create_task(queue.consume(send, concurrency=2))
    await asyncio.gather(*map(queue.result, mails), return_exceptions=True)
    worker.cancel()
    await asyncio.wait([worker])


def http_of(node, **settings):
    server = test_utils.TestServer(aioraft.aiohttp.admin(node, **settings))
    return test_utils.TestClient(server, headers={"Authorization": f"Bearer {TOKEN}"})


@pytest.mark.slow
@pytest.mark.parametrize("group", [[], ["--group", "shops/a"]])
async def test_values_and_failed_jobs(typed, group):
    async with Cluster(1, objects=objects, groups={"shops": lambda: Objects(objects())}) as cluster:
        node = await cluster.leader()
        calls, at = await cluster.groups(1, "shops").open("a") if group else node, ("--node", node.address)
        await calls.objects["drafts"].update({ESCAPES: Mail(), "a b": Mail(to="ann")})
        await fail(calls.objects["mails"], small=Mail(), large=Mail(to="x" * 10_000))
        async with await anext(calls.every(600, name=ESCAPES)):
            said = await typed("objects", *at)
        assert "runs on" in said
        assert "0 0 0 2 -" in " ".join(said.split())
        at = *group, *at
        said += await typed("show", "drafts", "--limit", "1", *at) + await typed("failed", "mails", *at)
        assert said.replace("\n", "").isprintable()
        assert "hunter2" not in said
        for text in ("--start='a b'", "********** is refused", "attempts: 1", "large has"):
            assert text in said
        page = json.loads(await typed("show", "drafts", "--start=a b", "--json", *at))
        assert [it["value"] for it in page["rows"]] == [{"to": "ann", "password": "**********"}]

        await typed("failed", "mails", "--retry", "small", *at)
        await typed("failed", "mails", "--delete", "large", *at)
        assert (await calls.objects["mails"].counts())[:4] == (1, 0, 0, 0)
        await calls.objects["mails"].cancel("small")
        for wrong in ("mails --retry large", "mails --delete small", "drafts", "none", "drafts --retry a"):
            await typed("failed", *wrong.split(), *at, status=Status.REFUSED)


@pytest.mark.slow
async def test_groups_on_other_nodes_and_nodes_that_are_down(typed):
    classes = iter([{}, {}, {"added": Counter()}])
    async with Cluster(3, objects=lambda: {"hits": Counter(), **next(classes)}) as cluster:
        node, at = cluster.nodes[0], ("--node", cluster.nodes[0].address)
        shops, *_ = [it.groups("shops", lambda: Queue[Mail](attempts=1), replicas=1) for it in cluster.nodes]
        await node.objects["hits"].add()
        async with http_of(node, token=TOKEN, shows_values=True) as http:
            for name in "abc":
                await fail((await shops.open(name)).state, job=Mail(to=name))
                queue = {"object": "state", "group": f"shops/{name}"}
                [row] = (await (await http.post("/rows", json=queue | {"part": "failed"})).json())["rows"]
                assert row["value"]["to"] == name
                assert await (await http.post("/retry", json=queue | {"id": row["key"]})).json() == {"retried": True}
        assert node.status().groups.copies < 3
        listing = json.loads(await typed("objects", "shops/", "--json", *at))
        assert [it["jobs"]["waiting"] for it in listing["objects"]] == [1, 1, 1]
        await cluster.crash(2)
        await cluster.crash(3)
        await until(lambda: node.status().voters_connected == 1, "the loss of both")
        said = " ".join((await typed("objects", *at)).split())
        for text in ("hits Counter", "1,2 added", "3 added", "only on node 2", "only on node 3"):
            assert text in said
        assert await typed("show", "hits", *at) == "total = 1\n"


async def test_values_need_consent_and_the_token():
    async with Cluster(1, objects=objects) as cluster:
        node, drafts = await cluster.leader(), {"object": "drafts"}
        await node.objects["drafts"].put("private", Mail(to="private"))
        for settings in ({"shows_values": True}, {"token": TOKEN, "shows_values": "no"}):
            with pytest.raises(aioraft.ConfigError, match="shows_values"):
                aioraft.aiohttp.admin(node, **settings)
        async with http_of(node, token=TOKEN) as http:
            assert (await http.post("/rows", json=drafts)).status == 403
        async with http_of(node, token=TOKEN, shows_values=True) as http:
            for path in ("/objects", "/metrics"):
                said = await (await http.get(path)).text()
                assert "drafts" in said
                assert "private" not in said
            for path in ("/rows", "/retry"):
                assert (await http.post(path, json=drafts, headers={"Authorization": "Bearer no"})).status == 401
            assert "private" in await (await http.post("/rows", json=drafts)).text()
            assert (await http.post("/retry", json=drafts)).status == 400
            wrongs = [{"limit": it} for it in (0, 101, "1")] + [
                {"object": "mails", it: "x"} for it in ("start", "prefix")
            ]
            for wrong in (
                *wrongs,
                {"object": [1]},
                {"prefix": "\ud800"},
                {"group": "a/b"},
                {"part": "_ends"},
                {"a": 1},
            ):
                assert (await http.post("/rows", json=drafts | wrong)).status == 400, wrong


async def test_a_collector_has_the_objects_from_its_second_scrape_until_the_node_ends():
    def scraped():
        return any(it.samples for it in collector.collect() if it.name == "aioraft_jobs")

    async with Cluster(1, objects=objects) as cluster:
        collector = RaftCollector(await cluster.leader())
        assert not await asyncio.to_thread(scraped)
        await until(scraped, "the listing")
    assert not scraped()
