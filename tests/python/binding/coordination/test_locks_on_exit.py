"""The locks of a killed process are free at once if a node on its machine has seen it exit, and only then.

Tests rule L3 of docs/contributing/invariants.md. All locks have a `ttl` of an hour, so no lease ends during a test.
"""

import asyncio
import contextlib
import pathlib
import signal
import sys
from collections.abc import AsyncIterator
from typing import Any

import pytest

import aioraft
from tests.support.lock_holders import holder, is_held, nodes_of, take
from tests.support.processes import reserved_addresses
from tests.support.relay import Relay

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.skipif(sys.platform != "linux", reason="only on Linux do nodes see the exit of a process"),
    pytest.mark.processes,
]


@contextlib.asynccontextmanager
async def cluster_with_holder_node(folder: pathlib.Path, **config: Any) -> AsyncIterator[Any]:
    """Run nodes 1 and 2 in this process, and node 3, which holds the lock "a", in another."""
    with reserved_addresses(3) as members:
        async with contextlib.AsyncExitStack() as stack:
            # The cluster forms only when all three run.
            yield await asyncio.gather(
                stack.enter_async_context(nodes_of(members, [1, 2], folder)),
                stack.enter_async_context(holder("a", members, folder / "3", **config)),
            )


@pytest.mark.mostly_slow
@pytest.mark.parametrize("leader", [1, 3], ids=["follower", "leader"])
async def test_the_locks_of_a_killed_node_are_free_at_once(tmp_path: pathlib.Path, leader: int) -> None:
    async with cluster_with_holder_node(tmp_path) as (places, process):
        with contextlib.suppress(aioraft.TransferError):  # on a busy machine, node 1 may not be the first leader
            await places[0].transfer_leader(leader)
        process.kill()
        await take(places, "a")


@pytest.mark.slow
async def test_a_node_that_has_opted_out_keeps_its_locks(tmp_path: pathlib.Path) -> None:
    async with cluster_with_holder_node(tmp_path, release_locks_on_exit=False) as (places, process):
        process.kill()
        await process.wait()
        async with holder("later", places[0].address) as later:
            later.kill()
            await take(places, "later")
        assert await is_held(places, "a")


@pytest.mark.slow
async def test_a_node_that_has_opted_out_keeps_its_locks_after_a_restart(tmp_path: pathlib.Path) -> None:
    alone = {3: "127.0.0.1:0"}
    async with holder("a", alone, tmp_path / "3", release_locks_on_exit=False):
        pass
    config = aioraft.Config(release_locks_on_exit=False, heartbeat_interval=0.01)
    async with nodes_of(alone, [3], tmp_path, config=config) as places:
        assert await is_held(places, "a")
        await asyncio.sleep(0.2)  # many ticks; without the opt-out, the first would free the locks
        assert await is_held(places, "a")


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["tcp", "unix"])
async def test_the_locks_of_a_killed_client_are_free_at_once_unless_it_has_opted_out(
    tmp_path_factory: pytest.TempPathFactory, transport: str
) -> None:
    folder = tmp_path_factory.mktemp("exit")  # a socket's path must be short
    async with nodes_of({1: "127.0.0.1:0"}, [1], folder, client_socket=folder / "s") as places:
        where = places[0].address if transport == "tcp" else f"unix:{folder / 's'}"
        async with holder("kept", where, release_locks_on_exit=False) as kept, holder("freed", where) as freed:
            kept.kill()
            await kept.wait()
            freed.kill()
            await take(places, "freed")
            assert await is_held(places, "kept")


@pytest.mark.slow
async def test_a_client_that_has_only_lost_its_connections_keeps_its_locks(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    folder = tmp_path_factory.mktemp("exit")  # a socket's path must be short
    async with (
        nodes_of({1: "127.0.0.1:0"}, [1], folder) as places,
        Relay(folder / "s", places[0].address).running() as relay,
        holder("stopped", relay.url) as stopped,
    ):
        stopped.send_signal(signal.SIGSTOP)
        relay.cut()
        async with holder("later", places[0].address) as later:
            later.kill()
            await take(places, "later")
        assert await is_held(places, "stopped")
