"""Clients of nodes with TLS: the permissions that each kind of certificate gives a client."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import pathlib

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

import aioraft
from aioraft.objects import Dict
from tests.support.certificates import DAY, Authority
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.tls_nodes import config, nodes
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.processes]


@pytest.mark.slow
async def test_a_certificate_determines_whether_a_client_may_write(tmp_path: pathlib.Path) -> None:
    authority = Authority(tmp_path)
    async with nodes({number: authority.tls(f"node-{number}") for number in (1, 2, 3)}) as cluster:
        addresses = [node.address for node in cluster]
        async with aioraft.connect(addresses, config=config(authority.tls("writer", role="client"))) as writer:
            assert await writer.propose(b"5", timeout=DEADLINE_S) == 5
            async with writer.lock("one"):
                pass
        async with aioraft.connect(addresses, config=config(authority.tls("reader", role="read-only"))) as reader:
            assert await reader.read_barrier()
            async for entry in reader.commits(after=0):
                assert entry.data == b"5"
                break
            with pytest.raises(aioraft.NotCommittedError, match="limited to reading"):
                await reader.propose(b"7")
        assert await cluster[0].propose(b"0") == 5


@pytest.mark.slow
async def test_a_rejected_certificate_fails_the_start_with_the_cause(tmp_path: pathlib.Path) -> None:
    replaced = Authority(tmp_path)
    authority = Authority(tmp_path)
    causes = {
        None: "TLS only",
        aioraft.TLS(ca=authority.file): "asks for a certificate",
        replaced.tls("replaced"): "not from a CA that it trusts",
        Authority(tmp_path, "other").tls("stranger"): "not from a CA that is trusted here",
        authority.tls("expired", life=-DAY): "expired",
        authority.tls("server", usage=ExtendedKeyUsageOID.SERVER_AUTH): "extendedKeyUsage",
    }
    async with nodes({1: authority.tls("node")}) as (node,):
        for tls, cause in causes.items():
            with pytest.raises(aioraft.ConfigError, match=cause):
                await aioraft.connect(node.address, config=config(tls), timeout=DEADLINE_S).start()


async def test_a_rejected_client_keeps_trying_while_another_node_is_down(
    tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture
) -> None:
    authority = Authority(tmp_path)
    expired = authority.tls("client", life=-DAY)
    with reserved_addresses(1) as down:
        async with nodes({1: authority.tls("node")}) as (node,):
            client = aioraft.connect([node.address, down[1]], config=config(expired), timeout=DEADLINE_S)
            async with contextlib.aclosing(client):
                starting = asyncio.create_task(client.start())
                await until(lambda: down[1] in caplog.text, "both addresses to fail")
                authority.tls("client", usage=ExtendedKeyUsageOID.CLIENT_AUTH)
                await starting


@pytest.mark.slow
async def test_a_worker_that_has_booted_during_an_outage_outlasts_a_rejection(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("aioraft._binding._cluster._workers._worker._START_S", 0.1)
    authority = Authority(tmp_path)
    with reserved_addresses(1) as members:
        monkeypatch.setenv("AIORAFT_CONNECT", members[1])
        worker = aioraft.Node.from_env(config=config(authority.tls("worker", life=-DAY)))
        async with worker, aioraft.Node(id=1, members=members, data_dir=None, config=config(authority.tls("1"))):
            await until(lambda: "expired" in caplog.text, "the worker to be rejected")
            authority.tls("worker")
            await worker.ready(timeout=DEADLINE_S)


@pytest.mark.slow
async def test_a_worker_boots_although_the_other_members_reject_its_certificate(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("aioraft._binding._cluster._workers._worker._START_S", 1.0)
    authority = Authority(tmp_path)
    with reserved_addresses(2) as members:
        node = aioraft.Node(id=1, members=members, data_dir=None, config=config(authority.tls("1")))
        worker = aioraft.Node.from_env(
            id=2, members=members, data_dir=tmp_path / "2", config=config(authority.tls("2"))
        )
        async with node:
            async with worker:
                await worker.ready(timeout=DEADLINE_S)
            authority.tls("2", life=-DAY)
            async with worker:
                authority.tls("2")
                await worker.ready(timeout=DEADLINE_S)


async def test_a_read_only_client_reads_a_group_that_exists_and_changes_none(tmp_path: pathlib.Path) -> None:
    authority = Authority(tmp_path)
    async with nodes({1: authority.tls("node")}) as (node,):
        own = node.groups("carts", Dict[int])
        await (await own.open("ann")).state.put("bolt", 5)
        async with aioraft.connect(node.address, config=config(authority.tls("reader", role="read-only"))) as reader:
            carts = reader.groups("carts", Dict[int])
            ann = await carts.open("ann")
            for change in (ann.state.put("bolt", 6), carts.open("bob"), carts.remove("ann")):
                with pytest.raises(aioraft.NotCommittedError, match="limited to reading"):
                    await change
            assert (await ann.state.get("bolt"), list(own)) == (5, ["ann"])


async def test_a_client_refuses_a_node_with_a_client_certificate(tmp_path: pathlib.Path) -> None:
    authority = Authority(tmp_path)
    async with nodes({1: authority.tls("one", role="client")}) as (impostor,):
        client = aioraft.connect(impostor.address, config=config(authority.tls("other")))
        with pytest.raises(aioraft.ConfigError, match="limited to other roles"):
            await client.start()


async def test_a_node_may_let_clients_in_without_a_certificate(tmp_path: pathlib.Path) -> None:
    authority = Authority(tmp_path)
    own = dataclasses.replace(authority.tls("node"), anonymous="client")
    async with contextlib.AsyncExitStack() as stack:
        (node,) = await stack.enter_async_context(nodes({1: own}))
        client = aioraft.connect(node.address, config=config(aioraft.TLS(ca=authority.file)))
        assert await (await stack.enter_async_context(client)).propose(b"5", timeout=DEADLINE_S) == 5


async def test_a_node_needs_a_certificate() -> None:
    with pytest.raises(aioraft.ConfigError, match=r"Config.tls has no cert"):
        aioraft.Node(id=1, members={1: "a:1"}, data_dir=None, objects={}, config=config(aioraft.TLS(ca="ca.pem")))
