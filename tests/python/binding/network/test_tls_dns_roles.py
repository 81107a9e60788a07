"""Roles that a tool has stored as DNS names: they remove rights, cause a warning, and lock out no member."""

from __future__ import annotations

import asyncio
import pathlib

import pytest

import aioraft
from tests.support.certificates import Authority
from tests.support.processes import DEADLINE_S
from tests.support.tls_nodes import config, nodes
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.processes]


def warnings(caplog: pytest.LogCaptureFixture, about: str) -> list[str]:
    return [line for line in caplog.messages if "not a valid role URI" in line and about in line]


@pytest.mark.parametrize("host", [None, pytest.param("127.0.0.1", marks=pytest.mark.slow)])
async def test_a_read_only_client_cannot_write(host: str | None, tmp_path: pathlib.Path) -> None:
    authority = Authority(tmp_path)
    reader = config(authority.tls("reader", host=host, dns_role="read-only"))
    async with nodes({1: authority.tls("node")}) as (node,), aioraft.connect(node.address, config=reader) as client:
        await client.read_barrier(timeout=DEADLINE_S)
        with pytest.raises(aioraft.NotCommittedError, match="limited to reading"):
            await client.propose(b"1")


@pytest.mark.slow
async def test_a_client_with_only_an_unknown_role_is_refused(tmp_path: pathlib.Path) -> None:
    authority = Authority(tmp_path)
    misspelled = config(authority.tls("client", host=None, dns_role="readonly"))
    async with nodes({1: authority.tls("node")}) as (node,):
        with pytest.raises(aioraft.ConfigError, match="as a URI"):
            await aioraft.connect(node.address, config=misspelled, timeout=DEADLINE_S).start()


@pytest.mark.slow
async def test_members_stay_connected_and_healthy_whatever_their_roles(
    tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture
) -> None:
    authority = Authority(tmp_path)
    roles = {1: "read-only", 2: "admin", 3: "node"}
    async with nodes({number: authority.tls(role, dns_role=role) for number, role in roles.items()}) as cluster:
        for count, node in enumerate(cluster, start=1):
            assert await node.propose(b"1", timeout=DEADLINE_S) == count
            assert node.status().certificates_trouble is None
        await until(lambda: len(warnings(caplog, "TLS(cert=")) == len(roles), "each node to warn of its certificate")


@pytest.mark.slow
async def test_a_reconnecting_client_causes_one_warning(
    tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture
) -> None:
    authority = Authority(tmp_path)
    writer = config(authority.tls("writer", host=None, dns_role="client"))
    async with nodes({1: authority.tls("node")}) as (node,):
        for _ in range(3):
            async with aioraft.connect(node.address, config=writer) as client:
                await client.propose(b"1", timeout=DEADLINE_S)
        await until(lambda: warnings(caplog, "presented by 127.0.0.1"), "the warning")
    (warning,) = warnings(caplog, "presented by 127.0.0.1")
    assert '"aioraft:role:client"' in warning


@pytest.mark.slow
async def test_a_renewed_certificate_causes_a_warning(tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture) -> None:
    authority = Authority(tmp_path)
    client = config(authority.tls("client", role="client"))
    async with nodes({1: authority.tls("node")}) as (node,), asyncio.timeout(DEADLINE_S):
        authority.tls("node", dns_role="peer")
        while not warnings(caplog, "TLS(cert="):
            # A new connection makes the node check its files.
            async with aioraft.connect(node.address, config=client):
                await asyncio.sleep(0.1)
