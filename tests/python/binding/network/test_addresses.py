"""Addresses of members: host names, and nodes whose advertised address differs from the one they listen on."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import functools
import pathlib
import socket
from collections.abc import AsyncIterator

import pytest

import aioraft
from aioraft.testing import TEST_CONFIG
from tests.support.machines import Adder, Kept
from tests.support.processes import reserved_addresses
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.processes]


class Forwarder:
    """Forwards connections to another port, as a NAT does."""

    def __init__(self) -> None:
        self.target = 0
        self.carried = 0
        self._tasks: set[asyncio.Task[None]] = set()

    @contextlib.asynccontextmanager
    async def open(self) -> AsyncIterator[str]:
        server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        try:
            yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        finally:
            server.close()
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.create_task(self._carry(reader, writer))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError), contextlib.closing(writer):
            target_reader, target_writer = await asyncio.open_connection("127.0.0.1", self.target)
            with contextlib.closing(target_writer):
                await asyncio.gather(self._pump(reader, target_writer), self._pump(target_reader, writer))

    async def _pump(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(65536):
            self.carried += len(data)
            writer.write(data)
            await writer.drain()
        writer.close()


def make(
    number: int,
    members: dict[int, str],
    data_dir: pathlib.Path,
    listen: str | None = None,
    advertise: str | None = None,
) -> aioraft.Node[int]:
    return aioraft.Node(
        id=number,
        members=members,
        data_dir=data_dir / str(number),
        state_machine=Adder(),
        config=TEST_CONFIG,
        listen=listen,
        advertise=advertise,
    )


async def add_everywhere(nodes: list[aioraft.Node[int]]) -> None:
    before = sum([await node.propose(b"0") for node in nodes[:1]])
    totals = [await node.propose(b"1") for node in nodes]
    assert totals == list(range(before + 1, before + 1 + len(nodes)))


def all_have_metadata(nodes: list[aioraft.Node[int]], members: dict[int, str]) -> bool:
    said = {f"http://{address}" for address in members.values()}
    return all({member.metadata.get("http") for member in node.members().values()} == said for node in nodes)


def has_peer_address(node: aioraft.Node[int], number: int, address: str) -> bool:
    return any((peer.id, peer.address) == (number, address) for peer in node.status().peers)


@pytest.mark.slow
async def test_members_may_be_host_names(tmp_path: pathlib.Path) -> None:
    with reserved_addresses(3) as numbered:
        members = {number: address.replace("127.0.0.1", "localhost") for number, address in numbered.items()}
        for _ in range(2):  # the second start uses the stored members
            async with contextlib.AsyncExitStack() as stack:
                nodes = [await stack.enter_async_context(make(number, members, tmp_path)) for number in members]
                await add_everywhere(nodes)
                assert {peer.address for node in nodes for peer in node.status().peers} == set(members.values())


async def test_nodes_are_reached_through_forwarded_ports(tmp_path: pathlib.Path) -> None:
    async with contextlib.AsyncExitStack() as stack:
        forwarders = {number: Forwarder() for number in (1, 2, 3)}
        members = {
            number: await stack.enter_async_context(forwarder.open()) for number, forwarder in forwarders.items()
        }
        nodes = []
        for number, forwarder in forwarders.items():
            node = await stack.enter_async_context(make(number, members, tmp_path, listen="127.0.0.1:0"))
            forwarder.target = int(node.address.rpartition(":")[2])
            assert node.address not in members.values()
            nodes.append(node)
        await add_everywhere(nodes)
        await until(lambda: all(peer.connected for node in nodes for peer in node.status().peers), "all to meet")
        assert sum(forwarder.carried > 0 for forwarder in forwarders.values()) >= 2  # each pair shares a connection
        assert {peer.address for node in nodes for peer in node.status().peers} == set(members.values())


async def test_a_node_that_has_moved_advertises_its_new_address(tmp_path: pathlib.Path) -> None:
    with reserved_addresses(3) as members, socket.socket() as new:
        new.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        new.bind(("127.0.0.2", 0))
        moved_to = f"127.0.0.2:{new.getsockname()[1]}"
        async with contextlib.AsyncExitStack() as stack:
            nodes = [
                await stack.enter_async_context(make(number, members, tmp_path, **where))
                for number, where in {1: {}, 2: {}, 3: {"listen": moved_to, "advertise": moved_to}}.items()
            ]
            await add_everywhere(nodes)
            for node in nodes[:2]:
                await until(
                    functools.partial(has_peer_address, node, 3, moved_to), f"node {node.id} to know where node 3 is"
                )
            with pytest.raises(ConnectionRefusedError):  # nothing listens at node 3's address in `members`
                await asyncio.open_connection(*members[3].rsplit(":", 1))
            # Any two nodes dial each other. After a restart, node 1 must reconnect to node 3, which has moved.
            await nodes[0].aclose()
            async with make(1, members, tmp_path) as again:
                await add_everywhere([again, *nodes[1:]])
                await until(lambda: all(peer.connected for peer in again.status().peers), "all to be connected")


@pytest.mark.slow
async def test_a_cluster_works_after_a_restart_with_all_addresses_changed(tmp_path: pathlib.Path) -> None:
    # Publishing metadata also writes the addresses to the log, so after a restart the log has outdated addresses.
    for _ in range(3):
        with reserved_addresses(3) as members:
            async with contextlib.AsyncExitStack() as stack:
                starting = [
                    aioraft.Node(
                        id=number,
                        members=members,
                        data_dir=tmp_path / str(number),
                        state_machine=Adder(),
                        config=TEST_CONFIG,
                        metadata={"http": f"http://{address}"},
                    )
                    for number, address in members.items()
                ]
                nodes = await asyncio.gather(*(stack.enter_async_context(node) for node in starting))
                await add_everywhere(nodes)
                await until(functools.partial(all_have_metadata, nodes, members), "the log knows all addresses")


@pytest.mark.slow
async def test_a_node_that_peers_cannot_dial_gets_snapshots_and_reports_being_unreachable(
    tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture
) -> None:
    config = dataclasses.replace(TEST_CONFIG, snapshot_trail=0)
    with reserved_addresses(3) as members:  # node 3 does not listen at its address in `members`

        def hidden(number: int) -> aioraft.Node[int]:
            return aioraft.Node(
                id=number,
                members=members,
                data_dir=tmp_path / str(number),
                state_machine=Kept(),
                config=config,
                listen="127.0.0.1:0" if number == 3 else None,
            )

        async with hidden(1) as one, hidden(2) as two:
            async with hidden(3) as three:
                await add_everywhere([one, two, three])
            for node in (one, two):
                await node.propose(b"10")
                await node.snapshot()
            async with hidden(3) as three:
                assert await three.propose(b"0") == 23
                assert three.metrics().snapshots.installed >= 1
                await until(lambda: three.status().out_of_reach is not None, "it knows that it is out of reach")
                said = three.status().out_of_reach
                assert said is not None
                assert three.address in said
                assert members[3] in said
                await until(lambda: said in caplog.text, "it to be logged")
                assert one.status().out_of_reach is None
