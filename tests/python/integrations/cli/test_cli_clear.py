"""A full store names its largest objects, and `aioraft clear` empties them."""

import asyncio
import dataclasses
import io

import pydantic
import pytest

import aioraft
from aioraft import _cli
from aioraft._cli._command import ExitStatus
from aioraft.objects import Counter, Dict, List, Map, Objects, Queue, Set, Topic
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.typed import Typed
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio


class Mail(pydantic.BaseModel):
    text: str = ""


class Drafts(Dict[Mail]):
    @aioraft.command
    def touch(self) -> None:
        pass


class Own(aioraft.Replicated):
    @aioraft.command
    def clear(self) -> None:
        pass


def objects():
    plain = {"dict": Dict[Mail](), "list": List[Mail](), "map": Map[tuple[int, int], Mail](), "set": Set[int]()}
    return plain | {"jobs": Queue[Mail](), "events": Topic[Mail](), "drafts": Drafts(), "hits": Counter(), "own": Own()}


@pytest.mark.slow
@pytest.mark.parametrize("group", [[], ["--group", "shops/a"]])
async def test_a_full_store_is_explained_and_emptied(capsys, monkeypatch, group):
    typed, config = Typed(capsys), dataclasses.replace(TEST_CONFIG, max_state_bytes=300_000)
    async with Cluster(1, objects=objects, groups={"shops": lambda: Objects(objects())}, config=config) as cluster:
        node = await cluster.leader()
        it, at = (await cluster.groups(1, "shops").open("a") if group else node).objects, ("--node", node.address)
        for name, key in (("dict", "a"), ("drafts", "a"), ("map", (1, 2))):
            await it[name].put(key, Mail())
        await asyncio.gather(it["list"].append(Mail()), it["set"].add(1), it["jobs"].put(Mail()), it["hits"].add())
        largest = "largest on node 1: 'events'" + (" of group 'shops/a'" if group else " ")
        for size in (20_000, 0):
            with pytest.raises(aioraft.MemoryLimitError, match=largest):
                [await it["events"].publish(Mail(text="x" * size)) for _ in range(100)]
        await until(lambda: node.status().memory.fill > 0.99, "a report")
        status = await asyncio.to_thread(_cli.main, ["status", *at, "--cluster", node.cluster])
        [trouble] = [line for line in capsys.readouterr().out.splitlines() if line.startswith("trouble")]
        assert (status, largest in trouble) == (ExitStatus.PROBLEM_FOUND, True)

        for name in ("own", "missing"):
            await typed("clear", name, "--yes", *group, *at, status=ExitStatus.REFUSED)
        for answer, status in (("", ExitStatus.REFUSED), ("y\n", ExitStatus.REFUSED), ("events\n", ExitStatus.OK)):
            assert await it["events"].size()
            monkeypatch.setattr("sys.stdin", io.StringIO(answer))
            await typed("clear", "events", *group, *at, status=status)
        assert not await it["events"].size()
        await it["dict"].put("b", Mail(text="x" * 20_000))
        for name in ("dict", "list", "map", "set", "jobs", "drafts", "hits"):
            await typed("clear", name, "--yes", *group, *at)
            assert not await (it[name].value() if name == "hits" else it[name].size())
