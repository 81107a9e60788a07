"""docs/reference/coordination.md#sharing-work-between-processes and examples/feeds.py do what they say."""

from __future__ import annotations

import asyncio
import os
import sys
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

import aioraft
from aioraft.objects import Dict, watch_query
from aioraft.testing import Cluster
from tests import ROOT
from tests.support.documents import blocks
from tests.support.machines import Adder
from tests.support.processes import DEADLINE_S
from tests.support.waiting import until

DOCUMENT = "docs/reference/coordination.md#sharing-work-between-processes"
SHARDS, PRESENCE = blocks(DOCUMENT, "python")


@pytest.mark.slow
def test_the_shards(capsys: pytest.CaptureFixture[str]) -> None:
    exec(compile(SHARDS, DOCUMENT, "exec", dont_inherit=True), {"__name__": __name__})
    assert [capsys.readouterr().out] == blocks(DOCUMENT, "text")


@pytest.mark.asyncio
async def test_the_presence() -> None:
    printed: list[object] = []
    shown: dict[str, Any] = {"print": printed.append}
    exec(compile(PRESENCE, DOCUMENT, "exec", dont_inherit=True), shown)
    async with asyncio.TaskGroup() as tasks, Cluster(1, Adder) as cluster:
        tasks.create_task(shown["follow"](cluster.nodes[0], "http://a"))
        await until(lambda: printed == [["http://a"]], "it has seen itself")


@pytest.mark.slow
@pytest.mark.asyncio
async def test_all_feeds_are_polled_after_a_process_has_ended() -> None:
    async def feed(_: web.BaseRequest) -> web.Response:
        return web.Response(text="news")

    keys = Dict[str]()
    node = aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, objects={"keys": keys})
    async with node, RawTestServer(feed) as server, asyncio.timeout(2 * DEADLINE_S):
        command, environment = (
            (sys.executable, ROOT / "examples/feeds.py", node.address),
            {**os.environ, "INTERVAL_S": "0.1"},
        )
        workers = [await asyncio.create_subprocess_exec(*command, env=environment) for _ in range(2)]
        try:
            await keys.update({f"feed/{number}": str(server.make_url("/")) for number in range(40)})
            seen, held = await node._log.list_after_change("shard:feeds#", None)
            while len({it.holder for it in held}) < 2:
                seen, held = await node._log.list_after_change("shard:feeds#", seen)
            for worker in workers:
                await keys.delete_prefix("seen/")
                await anext(size async for size in watch_query(keys.size) if size == 80)
                worker.terminate()
                assert await worker.wait() == 0
        finally:
            for worker in workers:
                if worker.returncode is None:
                    worker.kill()
                    await worker.wait()
