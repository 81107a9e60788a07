"""Roles that are misspelled, or stored as DNS names: they admit no new member or client, and lock out no member."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

import aioraft
from tests.support.certificates import Authority
from tests.support.machines import Adder
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.tls_nodes import config, nodes
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.processes]

MISSPELLED = "urn:aioraft:role:read-only"
INVALID = "not a valid role URI"


def member(number, members, folder, tls):
    data_dir = folder / str(number)
    return aioraft.Node(id=number, members=members, data_dir=data_dir, state_machine=Adder(), config=config(tls))


def troubles(node):
    return " ".join(peer.trouble or "" for peer in node.status().peers)


async def test_a_read_only_client_cannot_write(tmp_path):
    authority = Authority(tmp_path)
    reader = config(authority.tls("reader", dns_role="read-only"))
    async with nodes({1: authority.tls("node")}) as (node,), aioraft.connect(node.address, config=reader) as client:
        await client.read_barrier(timeout=DEADLINE_S)
        with pytest.raises(aioraft.NotCommittedError, match="limited to reading"):
            await client.propose(b"1")


@pytest.mark.parametrize("names", [{"uri": MISSPELLED}, {"dns_role": "readonly"}])
async def test_a_client_with_a_misspelled_role_is_refused(tmp_path, names):
    authority = Authority(tmp_path)
    misspelled = config(authority.tls("client", **names))  # it also has the node's host
    async with nodes({1: authority.tls("node")}) as (node,):
        with pytest.raises(aioraft.ConfigError, match=INVALID):
            await aioraft.connect(node.address, config=misspelled, timeout=DEADLINE_S).start()


async def test_such_a_client_tries_again_while_it_may_belong_to_a_member_that_has_not_connected(tmp_path, caplog):
    authority = Authority(tmp_path)
    unknown = config(authority.tls("two", uri=MISSPELLED))
    with reserved_addresses(2) as members:
        async with member(1, members, tmp_path, authority.tls("one")):
            client = aioraft.connect(members[1], config=unknown, timeout=DEADLINE_S)
            async with contextlib.aclosing(client):
                starting = asyncio.create_task(client.start())
                await until(lambda: starting.done() or "client's certificate has a role" in caplog.text, "the refusal")
                await asyncio.wait([starting], timeout=0.2)  # a final refusal would end it
                assert not starting.done()
            with pytest.raises(aioraft.NodeClosedError):
                await starting


async def test_a_node_with_a_misplaced_role_cannot_join(tmp_path, caplog):
    authority = Authority(tmp_path)
    reader = config(authority.tls("reader", dns_role="read-only"))
    with reserved_addresses(1) as addresses:
        async with nodes({1: authority.tls("node")}) as (node,), asyncio.timeout(DEADLINE_S):
            await node.ready()
            joining = aioraft.Node.join(
                name="reader", seeds=[node.address], advertise=addresses[1], data_dir=None, config=reader
            )
            async with contextlib.aclosing(joining):
                starting = asyncio.create_task(joining.start())
                await until(lambda: starting.done() or "joining node has a role" in caplog.text, "the refusal")
            with pytest.raises(aioraft.NodeClosedError):
                await starting
            assert list(node.members()) == [1]


async def test_nodes_with_a_misplaced_role_form_no_cluster(tmp_path):
    authority = Authority(tmp_path)
    async with nodes({1: authority.tls("one", role="peer"), 2: authority.tls("two", uri=MISSPELLED)}) as (one, two):
        await until(lambda: INVALID in troubles(one) and INVALID in troubles(two), "both nodes to report the refusal")
        assert one.status().role == two.status().role == "forming"


async def test_an_added_learner_with_a_misplaced_role_gets_no_data(tmp_path):
    authority = Authority(tmp_path)
    with reserved_addresses(1) as addresses:
        async with nodes({1: authority.tls("node")}) as (node,):
            await node.add_learner(2, addresses[1])
            async with member(
                2, {1: node.address, 2: addresses[1]}, tmp_path, authority.tls("two", uri=MISSPELLED)
            ) as two:
                await until(lambda: INVALID in troubles(node), "the leader to report the refusal")
                assert two.status().role == "forming"


@pytest.mark.slow
async def test_recorded_members_keep_their_rights_and_are_asked_for_new_certificates(tmp_path):
    authority = Authority(tmp_path)
    with reserved_addresses(4) as addresses:
        members = {number: addresses[number] for number in (1, 2, 3)}

        @contextlib.asynccontextmanager
        async def running(names):
            async with contextlib.AsyncExitStack() as stack, asyncio.timeout(DEADLINE_S):
                made = [member(it, members, tmp_path, authority.tls(f"node-{it}", **names[it])) for it in members]
                kinds = [node.groups("sums", Adder, replicas=1) for node in made]
                for node in made:
                    await stack.enter_async_context(node)
                yield made, kinds

        async with running({number: {} for number in members}) as (cluster, _):
            for node in cluster:
                await node.propose(b"1", timeout=DEADLINE_S)

        misplaced = {1: {"uri": MISSPELLED}, 2: {"dns_role": "admin"}, 3: {"dns_role": "client"}}
        async with running(misplaced) as (cluster, kinds):
            for count, (node, kind) in enumerate(zip(cluster, kinds, strict=True), start=1):
                assert await node.propose(b"1", timeout=DEADLINE_S) == 3 + count
                assert INVALID in node.status().certificates_trouble
                # Two of the three nodes are clients of this group.
                assert await (await kind.open("a")).propose(b"1", timeout=DEADLINE_S) == count

            # New nodes and clients with correct certificates can still reach these members.
            async with aioraft.connect(members[1], config=config(authority.tls("client", role="client"))) as client:
                assert await client.propose(b"1") == 7
            await cluster[0].add_learner(4, addresses[4])
            async with member(4, addresses, tmp_path, authority.tls("node-4", role="peer")) as new:
                assert await new.propose(b"1", timeout=DEADLINE_S) == 8
                await until(lambda: all(it.connected for it in new.status().peers), "connections to all members")
                assert new.status().certificates_trouble is None

                # Another holder with the same mistake gains nothing from that exception.
                with pytest.raises(aioraft.ConfigError, match=INVALID):
                    await aioraft.connect(members[1], config=config(authority.tls("other", uri=MISSPELLED))).start()
