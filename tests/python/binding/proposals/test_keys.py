"""`propose(key=)`: of all calls with the same key, from any node or client, only one is applied.

Tests rule S1 of docs/contributing/invariants.md.
"""

from __future__ import annotations

import asyncio
import dataclasses
import pathlib
import time
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

import aioraft
from aioraft.aiohttp import NODE
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.documents import blocks
from tests.support.machines import Adder, Kept
from tests.support.waiting import until

pytestmark = pytest.mark.virtual

USED = "the first call with this idempotency key was"


@pytest.mark.asyncio
async def test_of_all_calls_with_one_key_one_is_applied() -> None:
    async with Cluster(3, Adder) as cluster, cluster.connect() as client:
        one, other, third = cluster.nodes
        assert await one.propose(b"5", key="order 17") == 5
        callers: list[Any] = [one, other, client]
        for caller in callers:
            with pytest.raises(aioraft.AppliedWithoutResultError, match=USED) as caught:
                await caller.propose(b"5", key="order 17")
            assert caught.value.index > 1
        calls = [caller.propose(b"1", key="order 18") for caller in [*callers, third] * 5]
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert [result for result in results if not isinstance(result, aioraft.AppliedWithoutResultError)] == [6]
        assert await client.propose(b"2", key="order 19") == 8
        with pytest.raises(aioraft.AppliedWithoutResultError):
            await third.propose(b"2", key="order 19")
        assert await third.propose(b"1") == 9
        commits = third.commits(after=0)
        entries = [await anext(commits) for _ in range(4)]
        assert [(entry.data, entry.kind) for entry in entries] == [(b"5", 1), (b"1", 1), (b"2", 1), (b"1", 1)]


@pytest.mark.asyncio
async def test_a_repeated_key_raises_only_after_the_first_command_is_applied() -> None:
    class Slow(Adder):
        def apply(self, entry: aioraft.Entry) -> int:
            time.sleep(0.02)
            return super().apply(entry)

    machine = Slow()
    async with Cluster(1, lambda: machine) as cluster:
        (node,) = cluster.nodes
        await node.ready()
        before = node.status().commit
        calls = [asyncio.create_task(node.propose(b"1")) for _ in range(20)]
        first = asyncio.create_task(node.propose(b"1000", key="order 17"))
        await until(lambda: node.status().commit >= before + 21, "all to be committed")
        with pytest.raises(aioraft.AppliedWithoutResultError):
            await node.propose(b"1000", key="order 17")
        assert machine.total >= 1000
        await asyncio.gather(first, *calls)


@pytest.mark.asyncio
async def test_a_command_that_apply_refused_has_used_its_key() -> None:
    async with Cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        with pytest.raises(aioraft.ApplyError):
            await node.propose(b"fail", key="order 17")
        with pytest.raises(aioraft.AppliedWithoutResultError, match=USED):
            await node.propose(b"fail", key="order 17")


@pytest.mark.asyncio
async def test_keys_survive_a_crash_and_log_compaction(tmp_path: pathlib.Path) -> None:
    config = dataclasses.replace(TEST_CONFIG, snapshot_trail=0)
    async with Cluster(1, Kept, data_dir=tmp_path, config=config) as cluster:
        await cluster.nodes[0].propose(b"1", key="order 17")
        await cluster.nodes[0].snapshot()
        await cluster.crash(1)
        node = await cluster.restart(1)
        with pytest.raises(aioraft.AppliedWithoutResultError, match=USED):
            await node.propose(b"1", key="order 17")
        assert await node.propose(b"1", key="order 18") == 2


@pytest.mark.asyncio
@pytest.mark.real_time
async def test_a_repeated_http_request_creates_one_order(tmp_path) -> None:
    """The program in docs/reference/retries.md."""
    (program,) = blocks("docs/reference/retries.md", "python")
    names: dict[str, Any] = {"__name__": "tickets"}
    exec(program, names)
    async with Cluster(3, names["Tickets"], data_dir=tmp_path) as cluster:
        apps = [web.Application() for _ in cluster.nodes]
        for app, node in zip(apps, cluster.nodes, strict=True):
            app[NODE] = node
            app.router.add_post("/{customer}/orders", names["order"])
        async with TestClient(TestServer(apps[0])) as one, TestClient(TestServer(apps[1])) as other:

            async def order(client, customer, key, command=b"1"):
                headers = {"Idempotency-Key": key} if key else {}
                async with client.post(f"/{customer}/orders", data=command, headers=headers) as answer:
                    return answer.status, await answer.text()

            first = await order(one, "ann", "a")
            assert first == (201, "your last ticket is 1\n")
            assert await order(other, "ann", "a") == first
            assert await order(other, "bob", "a") == (201, "your last ticket is 2\n")
            assert await order(other, "ann", None) != await order(other, "ann", None)
            assert await order(one, "ann", "b", b"100") == (409, "sold out\n")
            await cluster.nodes[2].read_barrier()
            await cluster.nodes[2].snapshot()
            apps[2][NODE] = await cluster.restart(3)
            async with TestClient(TestServer(apps[2])) as restarted:
                assert await order(restarted, "ann", "a") == first
                assert await order(restarted, "ann", "b", b"100") == (409, "sold out\n")


@pytest.mark.asyncio
async def test_a_key_is_a_string() -> None:
    async with Cluster(1, Adder) as cluster:
        with pytest.raises(TypeError, match=r"key = 17: it must be a string"):
            await cluster.nodes[0].propose(b"1", key=17)
