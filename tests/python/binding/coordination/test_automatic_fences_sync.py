"""The body of a blocking lock fences the writes of its thread (rule L10)."""

import asyncio
import functools
import os
import sys

import pytest

import aioraft
import aioraft.sync
from aioraft._binding._runtime._fenced_bodies import FENCED_BODIES
from aioraft.coordination import DistributedLock
from aioraft.objects import Counter, Objects
from tests.support.machines import Kept

TTL_S = 300


@pytest.fixture
def node():
    state = Objects({"hits": Counter()}, Kept())
    with aioraft.sync.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, state_machine=state) as node:
        yield node


def blocking_writes(node):
    counter = node.object(Counter, "hits")
    return [functools.partial(node.propose, b"1"), counter.add, lambda: node.transact(lambda t: t.on(counter).add())]


def check_blocking_writes(node, holder):
    for write in blocking_writes(node):
        write()

    async def end(_):
        await claim.claims.table.release(claim.number)  # the process does not notice it

    claim = holder._claim
    node._run(end)
    for write in blocking_writes(node):
        with pytest.raises(aioraft.LockLostError, match="unfenced"):
            write()
        with aioraft.unfenced():
            write()
    assert node.object(Counter, "hits").value() == 4
    with aioraft.unfenced():
        assert node.propose(b"0") == 2


def in_nested_locks(node):
    with node.lock("outer", TTL_S) as outer, node.lock("inner", TTL_S):
        check_blocking_writes(node, outer)


def in_a_tick(node):
    with next(node.every(1, name="a", ttl=TTL_S)) as tick:
        check_blocking_writes(node, tick)


def in_a_handler(node):
    def work(grant):
        try:
            check_blocking_writes(node, grant)
            passed.append(True)
        finally:
            node.close()

    passed = []
    node.election("a", TTL_S).run(work)
    assert passed


def in_a_distributed_lock(node):
    async def hold():
        async with DistributedLock("a", node, lifetime=TTL_S) as grant:
            await asyncio.to_thread(check_blocking_writes, node, grant)

    asyncio.run(hold())


@pytest.mark.parametrize("body", [in_nested_locks, in_a_tick, in_a_handler, in_a_distributed_lock])
def test_a_blocking_write_is_refused_once_its_lock_has_ended(node, body):
    body(node)
    assert FENCED_BODIES.get() == ()


def test_a_term_fences_a_blocking_proposal_until_its_body_ends(node):
    with next(node.leading()):
        assert node.propose(b"1") == 1
    with next(node.leading()) as term:
        term._claim.number += 1  # as if this node led in another term by now
        node.propose(b"1")
    assert node.propose(b"1") == 2


@pytest.mark.skipif(sys.platform == "win32", reason="Windows cannot fork")
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_is_outside_of_its_parents_locks(node):
    with node.lock("a", TTL_S):
        if (child := os.fork()) == 0:
            os._exit(len(FENCED_BODIES.get()))
        assert os.waitpid(child, 0)[1] == 0
