"""No entry is applied while a lazy snapshot reads the live state, unless its class declares a copy (rule C3)."""

import asyncio
import contextlib
import dataclasses
import logging
import threading
import time

import pytest

import aioraft
from aioraft._binding._state_machine import _declares_snapshot_copy
from aioraft._web._report import why_not_ready
from aioraft.objects import Objects
from aioraft.sqlite import Database
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.processes import DEADLINE_S

pytestmark = pytest.mark.asyncio

in_virtual_time = pytest.mark.virtual(always=True)


class Bank(aioraft.StateMachine[int]):
    """Each command moves 1 between two accounts. While `is_held`, its snapshot stays between these."""

    def __init__(self):
        self.first = self.second = 0
        self.is_held = self.is_halfway = False
        self.error = None

    def apply(self, entry):
        self.first -= 1
        self.second += 1
        return self.second

    def query(self, question):
        return [self.first, self.second]

    def snapshot(self):
        yield b"%d" % self.first
        while self.is_held:
            self.is_halfway = True
            time.sleep(0.02)
            yield b""
        if self.is_halfway and self.error is not None:
            raise self.error
        yield b"%d" % self.second

    def restore(self, data):
        self.first, self.second = map(int, filter(None, data))


class DeclaringBank(Bank):
    aioraft_snapshot_copies_state = True

    def snapshot(self):
        state = b"%d" % self.first, b"%d" % self.second
        for _ in super().snapshot():
            yield b""
        yield from state


class BankWithThread(Bank):
    def __init__(self):
        super().__init__()
        self.may_go_on = threading.Event()

    def snapshot(self):
        def read():
            first = self.first
            self.is_halfway = self.is_held
            if self.is_held:
                self.may_go_on.wait(DEADLINE_S)
            return [b"%d" % first, b"%d" % self.second]

        return read


@contextlib.asynccontextmanager
async def held_snapshot(caller, bank):
    """Run the body while a snapshot is half read. Yield the call that waits for that snapshot."""
    await caller.propose(b"move")
    bank.is_held = True
    snapshot = asyncio.ensure_future(caller.snapshot(timeout=None))
    try:
        while not bank.is_halfway:
            await asyncio.sleep(0.001)
        yield snapshot
    finally:
        bank.is_held = False
        if isinstance(bank, BankWithThread):
            bank.may_go_on.set()
        await asyncio.wait([snapshot])
        snapshot.exception()


async def assert_commands_wait(caller, bank):
    async with held_snapshot(caller, bank):
        moves = asyncio.gather(*(caller.propose(b"move") for _ in range(3)))
        await asyncio.sleep(0.2)
        assert await caller.query(b"", stale=True) == [-1, 1]
    assert sorted(await moves) == [2, 3, 4]


@in_virtual_time
@pytest.mark.parametrize("factory", [Bank, lambda: Objects({}, Bank())], ids=["alone", "beside objects"])
async def test_commands_wait_until_the_chunks_are_read(factory):
    async with Cluster(1, factory) as cluster:
        node = await cluster.leader()
        machine = node.state_machine
        await assert_commands_wait(node, machine._aioraft_own if isinstance(machine, Objects) else machine)


@in_virtual_time
async def test_a_snapshot_of_a_group_holds_only_the_commands_of_that_group():
    async with Cluster(1, Bank) as cluster:
        node = await cluster.leader()
        banks = node.groups("banks", Bank)
        north, south, east = [await banks.open(name) for name in ("north", "south", "east")]
        await assert_commands_wait(north, north.state)
        async with held_snapshot(south, south.state):
            assert [await node.propose(b"move"), await east.propose(b"move")] == [1, 1]


@in_virtual_time
async def test_the_calls_of_a_removed_group_do_not_wait_for_its_snapshot():
    async with Cluster(1, Bank) as cluster:
        banks = (await cluster.leader()).groups("banks", Bank)
        north = await banks.open("north")
        async with held_snapshot(north, north.state) as snapshot, asyncio.timeout(5):
            await banks.remove("north")
            await asyncio.wait([snapshot])


@pytest.mark.slow
async def test_a_restart_after_a_snapshot_in_a_thread_applies_each_command_once(tmp_path):
    async with Cluster(1, BankWithThread, data_dir=tmp_path) as cluster:
        node = await cluster.leader()
        await assert_commands_wait(node, node.state_machine)
        await cluster.crash(1)
        assert await (await cluster.restart(1)).query(b"") == [-4, 4]


@pytest.mark.slow
async def test_a_snapshot_that_outruns_the_disk_is_resumed(tmp_path):
    class Large(Bank):
        def snapshot(self):
            yield from [bytes(1 << 20)] * 80

    async with Cluster(1, Large, data_dir=tmp_path) as cluster:
        node = await cluster.leader()
        await node.propose(b"move")
        await asyncio.gather(node.snapshot(timeout=DEADLINE_S), node.propose(b"move", timeout=DEADLINE_S))


@in_virtual_time
@pytest.mark.parametrize("is_beside_objects", [False, True])
async def test_commands_do_not_wait_for_a_declared_copy(is_beside_objects):
    bank = DeclaringBank()
    node = aioraft.Node(
        id=1, members={1: "127.0.0.1:0"}, data_dir=None, state_machine=bank, objects={} if is_beside_objects else None
    )
    async with node, held_snapshot(node, bank):
        assert await node.propose(b"move") == 2


class Inheriting(DeclaringBank):
    pass


class Overriding(DeclaringBank):
    snapshot = Bank.snapshot


class DeclaringForItsBase(Bank):
    aioraft_snapshot_copies_state = True


class InheritingAnOverride(DeclaringForItsBase, BankWithThread):
    pass


@pytest.mark.parametrize(
    ("kind", "is_live"),
    [(Inheriting, False), (DeclaringForItsBase, False), (Overriding, True), (InheritingAnOverride, True)],
)
async def test_a_declaration_covers_only_the_method_of_its_own_class(kind, is_live):
    assert kind()._aioraft_take_snapshot().is_live == is_live


async def test_a_list_of_bytes_is_copied_instead_of_pausing():
    class Journal(Bank):
        def snapshot(self):
            return lines

    lines = [b"first"]
    taken = Journal()._aioraft_take_snapshot()
    lines.append(bytearray(b"later"))
    assert taken == ((b"first",), False)
    assert Journal()._aioraft_take_snapshot().is_live


async def test_objects_and_databases_need_no_pause():
    assert not Objects({})._aioraft_take_snapshot().is_live
    assert _declares_snapshot_copy(Database)


@in_virtual_time
@pytest.mark.parametrize("error", [ValueError(), asyncio.CancelledError()])
async def test_a_snapshot_that_fails_halfway_ends_the_pause(error):
    async with Cluster(1, Bank) as cluster:
        node = await cluster.leader()
        node.state_machine.error = error
        async with held_snapshot(node, node.state_machine) as snapshot:
            move = asyncio.ensure_future(node.propose(b"move"))
            await asyncio.sleep(0.1)
        assert isinstance(snapshot.exception(), aioraft.SnapshotError)
        assert await move == 2


@pytest.mark.slow
async def test_a_node_closes_without_waiting_for_the_thread_of_its_snapshot():
    bank = BankWithThread()
    config = dataclasses.replace(TEST_CONFIG, close_timeout=0.2)
    node = aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, state_machine=bank, config=config)
    async with node, held_snapshot(node, bank), asyncio.timeout(DEADLINE_S / 2):
        await node.aclose()


@in_virtual_time
@pytest.mark.slow
async def test_a_restore_waits_for_the_snapshot_while_calls_still_time_out():
    async with Cluster(3, Bank, config=dataclasses.replace(TEST_CONFIG, snapshot_trail=0)) as cluster:
        leader = await cluster.leader()
        node = cluster.nodes[leader.id % 3]
        async with held_snapshot(node, node.state_machine):
            cluster.isolate(node.id)
            while leader.status().first_index <= node.status().last_index + 1:
                count = await leader.propose(b"move")
                await leader.snapshot()
            cluster.heal()
            await asyncio.sleep(3)
            with pytest.raises(aioraft.ReadTimeoutError):
                await asyncio.wait_for(node.query(b"", timeout=0.5), 2)
            assert node.state_machine.second == 1
        assert await node.query(b"") == [-count, count]


@in_virtual_time
@pytest.mark.slow
async def test_a_lock_is_renewed_during_the_pause():
    async with Cluster(1, Bank) as cluster:
        node = await cluster.leader()
        async with node.lock("door", ttl=1), held_snapshot(node, node.state_machine):
            await asyncio.sleep(4)


@in_virtual_time
@pytest.mark.slow
async def test_a_long_pause_is_no_stall_and_keeps_the_leader_ready(caplog):
    async with Cluster(3, Bank) as cluster:
        leader = await cluster.leader()
        follower = cluster.nodes[leader.id % 3]
        term = leader.status().term
        assert await why_not_ready(leader) is None
        loop = asyncio.get_running_loop()
        async with held_snapshot(leader, leader.state_machine):
            end_s = loop.time() + 25
            while loop.time() < end_s:
                await follower.propose(b"move")
                assert await why_not_ready(leader) is None
                assert leader.status().stall is None
        assert await why_not_ready(leader) is None
        assert (await cluster.leader(), leader.status().term) == (leader, term)
    assert [record.message for record in caplog.records if record.levelno >= logging.WARNING] == []
