"""Timeouts: when calls time out, which errors they raise, and which values of `timeout` are refused."""

from __future__ import annotations

import asyncio
import dataclasses
import inspect
import time
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

import aioraft
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.documents import blocks
from tests.support.machines import Adder, Lagging, lag
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

A_MOMENT_S = 5.0  # margin for a busy machine
CALLS: dict[str, tuple[Callable[..., Awaitable[Any]], type[aioraft.RaftError]]] = {
    "ready": (aioraft.Node.ready, aioraft.ReadTimeoutError),
    "wait_for_leader": (aioraft.Node.wait_for_leader, aioraft.ReadTimeoutError),
    "read_barrier": (aioraft.Node.read_barrier, aioraft.ReadTimeoutError),
    "propose": (lambda node, **given: node.propose(b"1", **given), aioraft.ProposalTimeoutError),
    "propose_many": (lambda node, **given: node.propose_many([b"1"], **given), aioraft.ProposalTimeoutError),
}
WITH_DEFAULT = [name for name, _ in CALLS.items() if name not in ("ready", "wait_for_leader")]


def leaderless(**settings: Any) -> aioraft.Node[int]:
    """Return a node whose two peers do not run."""
    return aioraft.Node(
        id=1,
        members={1: "127.0.0.1:7401", 2: "127.0.0.1:7402", 3: "127.0.0.1:7403"},
        data_dir=None,
        state_machine=Adder(),
        listen="127.0.0.1:0",
        cluster="nobody else",
        config=aioraft.Config(close_timeout=0.01, **settings),
    )


async def test_a_timeout_that_looks_like_milliseconds_warns_at_the_call_site() -> None:
    async with Cluster(1, Adder) as cluster:
        with pytest.warns(UserWarning, match="^timeout = 5000 means 5000 seconds: write 5 if") as found:
            assert await cluster.nodes[0].propose(b"1", timeout=5000) == 1
        assert found[0].filename == __file__


@pytest.mark.parametrize("name", CALLS)
async def test_a_call_ends_at_its_deadline(name: str) -> None:
    call, error = CALLS[name]
    async with leaderless() as node:
        for timeout in (0, 0.05):
            begun = time.monotonic()
            with pytest.raises(error) as caught:
                await call(node, timeout=timeout)
            assert timeout <= time.monotonic() - begun < timeout + A_MOMENT_S
            assert isinstance(caught.value, TimeoutError)
            assert caught.value.outcome in (None, aioraft.Outcome.NOT_COMMITTED)


@pytest.mark.parametrize("name", CALLS)
async def test_none_waits_for_ever(name: str) -> None:
    call, _ = CALLS[name]
    async with leaderless(propose_timeout=0.01, read_timeout=0.01) as node:
        with pytest.raises(TimeoutError) as caught:
            async with asyncio.timeout(0.1):
                await call(node, timeout=None)
        assert not isinstance(caught.value, aioraft.RaftError)


@pytest.mark.parametrize("name", WITH_DEFAULT)
async def test_the_default_is_what_config_says(name: str) -> None:
    call, error = CALLS[name]
    async with leaderless(propose_timeout=0.02, read_timeout=0.02) as node:
        for given in ({}, {"timeout": aioraft.DEFAULT_TIMEOUT}):
            begun = time.monotonic()
            with pytest.raises(error):
                await call(node, **given)
            assert 0.02 <= time.monotonic() - begun < A_MOMENT_S


async def test_the_default_can_be_passed_on() -> None:
    for call in (aioraft.Node.propose, aioraft.Node.propose_many, aioraft.Node.read_barrier):
        assert inspect.signature(call).parameters["timeout"].default is aioraft.DEFAULT_TIMEOUT
    assert repr(aioraft.DEFAULT_TIMEOUT) == "aioraft.DEFAULT_TIMEOUT"

    async def add(node: aioraft.Node[int], timeout: aioraft.Timeout = aioraft.DEFAULT_TIMEOUT) -> int:
        return await node.propose(b"1", timeout=timeout)

    async with Cluster(1, Adder) as cluster:
        assert [await add(cluster.nodes[0]), await add(cluster.nodes[0], None)] == [1, 2]


@pytest.mark.parametrize("bad", ["1", b"1", True, -1, -0.5, float("nan"), float("-inf"), -(10**400), [1]], ids=repr)
@pytest.mark.parametrize("name", CALLS)
async def test_an_invalid_timeout_is_refused(name: str, bad: Any) -> None:
    call, _ = CALLS[name]
    async with leaderless() as node:
        with pytest.raises(aioraft.ConfigError, match=r"^timeout = .*: it must be a number of seconds, 0 or more"):
            await call(node, timeout=bad)


@pytest.mark.parametrize("long", [float("inf"), 10**400, 1e300], ids=["inf", "10**400", "1e300"])
@pytest.mark.parametrize("name", CALLS)
async def test_huge_and_infinite_timeouts_are_accepted(name: str, long: float) -> None:
    call, _ = CALLS[name]
    async with Cluster(1, Adder) as cluster:
        await call(cluster.nodes[0], timeout=long)


async def test_the_documented_function_passes_a_timeout_on() -> None:
    (program,) = blocks("docs/reference/errors.md", "python")
    names: dict[str, Any] = {}
    exec(program, names)
    async with Cluster(1, Adder) as cluster:
        assert await names["put"](cluster.nodes[0], "1") == 1
        assert await names["put"](cluster.nodes[0], "1", timeout=10) == 2


async def test_wait_for_leader_returns_a_known_leader_with_a_timeout_of_zero() -> None:
    async with Cluster(1, Adder) as cluster:
        leader = await cluster.leader()
        assert (await leader.wait_for_leader(timeout=0)).leader == leader.id


@pytest.mark.slow
async def test_a_barrier_does_not_wait_beyond_its_deadline_for_a_state_machine_that_lags() -> None:
    async with Cluster(1, Lagging, config=dataclasses.replace(TEST_CONFIG, max_unapplied_bytes=1024)) as cluster:
        (node,) = cluster.nodes
        lag(node, 0.005)
        proposing = asyncio.create_task(node.propose_many([b"1"] * 2000, timeout=None))
        await until(lambda: node.status().commit > 2000, "the commit")
        with pytest.raises(aioraft.ReadTimeoutError):
            await node.read_barrier(timeout=0.5)
        lag(node, 0)
        await proposing
