"""The first command for a state machine that is added to a running cluster waits for all members (rule D8)."""

import asyncio
import functools
import sqlite3

import pytest

import aioraft
from aioraft._binding._replica._machine_record import MachineRecord
from aioraft._web._report import why_not_serving
from aioraft.sqlite import MigrationError, connect
from aioraft.testing._world._faults import network_partition
from tests.support.counting_services import SERVICES, WITHOUT_MACHINE, InMemory, Service
from tests.support.neighbors import Program, deploy, hit, lead, lock, play, start, stop
from tests.support.waiting import until

BARE, OBJECTS = WITHOUT_MACHINE.values()
DATABASE, MEMORY = SERVICES["Database"], SERVICES["memory"]
TABLE = {"001_hits": "CREATE TABLE hit (at)"}


async def half_deployed(machines, service, old=BARE):
    """Return the programs of a cluster whose first machine alone has the state machine."""
    programs = await start(machines, old)
    programs[0] = await deploy(machines[0], service)
    return programs


async def assert_held(call, *nodes):
    with pytest.raises(aioraft.ProposalTimeoutError) as timeout:
        await call
    assert f"waits for {' and '.join(f'node {node}' for node in nodes)}," in str(timeout.value)


async def seconds_of(call):
    began_s = asyncio.get_running_loop().time()
    await call
    return asyncio.get_running_loop().time() - began_s


@pytest.mark.mostly_slow
@pytest.mark.parametrize("kind", SERVICES)
def test_the_first_command_waits_for_the_last_member_and_names_it(kind):
    service = SERVICES[kind]

    async def script(machines):
        programs = await half_deployed(machines, service)
        await assert_held(programs[0](service.add), 2, 3)
        await assert_held(machines[0].call(service.add), 2, 3)
        programs[1] = await deploy(machines[1], service)
        await assert_held(programs[1](service.add), 3)
        assert programs[2].hosts
        await deploy(machines[2], service)
        await programs[0](service.add)
        assert [await machine.call(service.count) for machine in machines] == [1, 1, 1]

    play(3, script)


@pytest.mark.slow
def test_every_kind_of_command_waits_and_other_calls_pass_it():
    async def under_lock(calls):
        async with calls.lock("fence") as grant:
            await calls.propose(b"1", holding=grant)

    async def script(machines):
        programs = await half_deployed(machines, SERVICES["memory and objects"], OBJECTS)
        await lead(machines, 1)
        async with aioraft.connect([machines[1].address]) as client:
            for run in programs[0], machines[0].call, programs[1], machines[1].call, lambda call: call(client):
                await assert_held(run(lambda calls: calls.propose(b"1", key="key")), 2, 3)
                await assert_held(run(lambda calls: calls.propose_many([b"1", b"1"])), 2, 3)
                await assert_held(run(under_lock), 2, 3)
        in_order = [b"1", b"10", b"100"]
        waiting = asyncio.ensure_future(programs[0](lambda worker: worker.propose_many(in_order, timeout=None)))
        await asyncio.sleep(1)
        assert await programs[0](hit) == 1
        for machine in machines[1:]:
            await deploy(machine, SERVICES["memory and objects"])
        assert await waiting == [1, 11, 111]

    play(3, script)


class Scheduled(InMemory):
    def scheduled_command(self):
        return None if self.total else (0, b"1")


def test_a_scheduled_command_waits_and_does_not_delay_the_shutdown():
    async def script(machines):
        programs = await half_deployed(machines, Service(Scheduled))
        await lead(machines, 1)
        await asyncio.sleep(5)
        assert all(program.hosts for program in programs)
        assert await seconds_of(machines[0].stop()) < 1
        for machine in machines:
            await deploy(machine, Service(Scheduled))
        await asyncio.sleep(3)
        assert await machines[2].call(MEMORY.count) == 1

    play(3, script)


@pytest.mark.slow
def test_a_learner_is_awaited_while_it_is_connected():
    async def script(machines):
        await start(machines, BARE)
        await asyncio.sleep(5)
        machines[0].cut_power()  # a graceful shutdown would hand the vote over
        service = await deploy(machines[0], MEMORY)
        learner = machines[1].node.status()
        assert not learner.votes
        await assert_held(service(MEMORY.add), learner.id)
        machines[1].cut_power()
        await service(lambda worker: worker.propose(b"1", timeout=20))

    play(1, script, spares=1, environment={"AIORAFT_VOTERS": "1"})


def test_a_member_that_is_down_delays_nothing():
    async def script(machines):
        await start(machines, BARE)
        machines[2].cut_power()
        programs = [await deploy(machines[0], MEMORY)]
        await machines[1].stop()
        programs += await start(machines[1:2], MEMORY)
        await asyncio.sleep(2)
        for program in programs:
            assert await seconds_of(program(MEMORY.add)) < 0.2

    play(3, script)


@pytest.mark.slow
def test_a_member_that_reconnects_within_an_election_timeout_is_still_awaited():
    async def script(machines):
        programs = await half_deployed(machines, MEMORY)
        await deploy(machines[1], MEMORY)
        await lead(machines, 1)
        await asyncio.sleep(2)
        waiting = asyncio.ensure_future(programs[0](MEMORY.add))
        await asyncio.sleep(1)
        restarted = await deploy(machines[2], BARE)
        await assert_held(waiting, 3)
        assert restarted.hosts

    play(3, script)


@pytest.mark.slow
def test_the_leader_holds_the_command_of_a_node_that_is_not_connected_to_the_last_member():
    async def script(machines):
        programs = await half_deployed(machines, DATABASE)
        await lead(machines, 1)
        with network_partition(machines[1]._scheduler, machines[1:2], machines[2:]):
            late = await deploy(machines[1], DATABASE)
            await asyncio.sleep(2)
            await assert_held(machines[1].call(DATABASE.add), 3)
            assert await late(functools.partial(probe, migrations=TABLE)) is not None
        await asyncio.sleep(10)
        assert await late(functools.partial(probe, migrations=TABLE)) is None
        assert programs[2].hosts

    play(3, script)


@pytest.mark.slow
def test_a_node_that_reaches_only_a_leader_with_the_state_machine_does_not_stop_the_majority():
    async def script(machines):
        programs = await half_deployed(machines, MEMORY)
        programs[1] = await deploy(machines[1], MEMORY)
        await lead(machines, 1)
        with network_partition(machines[1]._scheduler, machines[1:2], machines[2:]):
            await asyncio.sleep(15)
            with pytest.raises(aioraft.ProposalTimeoutError, match="majority"):
                await programs[1](MEMORY.add)
        assert all(program.hosts for program in programs)

    play(5, script)


@pytest.mark.slow
def test_a_new_machine_with_the_state_machine_waits_and_is_rolled_back_in_place():
    async def script(machines):
        *old, new = machines
        await start(old, BARE)
        for _ in range(2):
            joined = await deploy(new, DATABASE)
            await assert_held(joined(DATABASE.add), 1, 2, 3)
        await deploy(new, BARE)

    play(3, script, spares=1)


@pytest.mark.slow
def test_a_leader_with_an_unused_state_machine_promotes_a_replacement_with_the_previous_build():
    async def script(machines):
        await half_deployed(machines, MEMORY)
        await lead(machines, 1)
        machines[1].wipe()
        [replacement] = await start(machines[1:2], BARE)
        await replacement(lambda worker: worker.ready(timeout=8))
        assert machines[0].node.status().role == "leader"
        assert machines[1].node.status().votes

    play(3, script)


@pytest.mark.slow
@pytest.mark.parametrize("history", ["began with it", "has applied a command"])
def test_a_cluster_that_uses_its_state_machine_never_waits(history):
    async def script(machines):
        *members, spare = machines
        if history == "has applied a command":
            await stop(await start(members, BARE))
        services = await start(members, MEMORY)
        if history == "has applied a command":
            await services[0](MEMORY.add)
        await stop(services)
        services = await start(members, MEMORY)
        script_host = Program(spare, BARE)
        await script_host(lock)
        assert await seconds_of(services[0](MEMORY.add)) < 0.2
        assert {MachineRecord.read(machine.data_dir) for machine in members} == {MachineRecord.REQUIRED}

    play(3, script, spares=1)


@pytest.mark.slow
@pytest.mark.parametrize("script_serves", [False, True])
def test_a_process_without_the_state_machine_gives_way_to_a_job_consumer_that_has_it(script_serves):
    async def script(machines):
        programs = await half_deployed(machines, MEMORY)
        await deploy(machines[1], MEMORY)
        await machines[2].stop()
        neighbors = await start(machines[2:] * 2, BARE, serves=script_serves)
        await assert_held(programs[0](MEMORY.add), 3)
        [consumer] = await start(machines[2:], MEMORY)
        await programs[0](MEMORY.add)
        await asyncio.sleep(3)
        assert [program.hosts for program in (consumer, *neighbors)] == [True, False, False]
        assert await neighbors[0](MEMORY.count) == 1

    play(3, script)


@pytest.mark.mostly_slow
@pytest.mark.parametrize("old", WITHOUT_MACHINE)
@pytest.mark.parametrize("kind", [kind for kind in SERVICES if kind != "no snapshots"])
def test_both_builds_restore_each_others_snapshots_until_the_first_command(kind, old):
    service = SERVICES[kind]

    async def catch_up_by_snapshot(machine, leader, build):
        await machine.stop()
        for _ in range(3):
            await leader.call(lock)
            await leader.call(lambda node: node.snapshot())
        await deploy(machine, build)
        # The worker may have got its lock through another node, while its own was still behind.
        await until(lambda: machine.node.metrics().snapshots.installed > 0, "the snapshot is installed")
        await machine.call(lock)
        assert machine.node.metrics().snapshots.installed == 1

    async def script(machines):
        await half_deployed(machines, service, WITHOUT_MACHINE[old])
        await lead(machines, 2)
        await catch_up_by_snapshot(machines[0], machines[1], service)
        await lead(machines, 1)
        await catch_up_by_snapshot(machines[1], machines[0], WITHOUT_MACHINE[old])
        rolled_back = await deploy(machines[0], WITHOUT_MACHINE[old])
        if old == "objects":
            assert await rolled_back(hit) == 1
            assert await machines[1].call(hit) == 2

    play(3, script, environment={"AIORAFT_SNAPSHOT_TRAIL": "0"})


@pytest.mark.slow
def test_a_running_node_with_objects_installs_a_snapshot_of_the_previous_build():
    async def script(machines):
        programs = await half_deployed(machines, SERVICES["memory and objects"], OBJECTS)
        await lead(machines, 2)
        node = machines[0].node
        with network_partition(machines[0]._scheduler, machines[:1], machines[1:]):
            await asyncio.sleep(15)
            for _ in range(3):
                await programs[1](hit)
                await machines[1].call(lambda node: node.snapshot())
        await asyncio.sleep(10)
        assert await machines[0].call(hit) == 4
        assert (machines[0].node, node.metrics().snapshots.installed) == (node, 1)

    play(3, script, environment={"AIORAFT_SNAPSHOT_TRAIL": "0"})


@pytest.mark.slow
def test_a_rolled_back_node_keeps_what_the_members_had_registered_before_its_snapshot():
    async def script(machines):
        await start(machines, BARE)
        await deploy(machines[0], DATABASE)
        await deploy(machines[1], OBJECTS)
        await machines[0].call(lock)
        await machines[0].call(lambda node: node.snapshot())
        await deploy(machines[0], BARE)
        rolled_back, untouched = (machine.node._state_machine._announcements for machine in machines[::2])
        assert "hits" in rolled_back.commands[2]
        assert rolled_back.commands == untouched.commands
        assert rolled_back.initial_fields.logged_values == untouched.initial_fields.logged_values

    play(3, script)


@pytest.mark.slow
@pytest.mark.parametrize("serves", [False, True], ids=["job consumers", "servers"])
def test_the_first_worker_of_a_rolled_back_build_keeps_the_node(serves, caplog, monkeypatch):
    async def start_slowly(node, start=aioraft.Node.start):
        await start(node)
        await asyncio.sleep(2)  # the other worker reads the directory's new record meanwhile

    async def script(machines):
        await half_deployed(machines, DATABASE)
        await machines[0].stop()
        monkeypatch.setattr(aioraft.Node, "start", start_slowly)
        caplog.clear()
        workers = await start(machines[:1] * 2, BARE, serves=serves)
        await asyncio.sleep(5)
        assert sum(worker.hosts for worker in workers) == 1
        assert "handing the node over" not in caplog.text

    caplog.set_level("INFO", "aioraft")
    play(3, script)


@pytest.mark.slow
@pytest.mark.parametrize("serves", [False, True], ids=["script", "server"])
def test_a_server_that_is_rolled_back_too_late_logs_why_it_has_no_node(serves, caplog):
    async def script(machines):
        services = await start(machines, MEMORY)
        await services[0](MEMORY.add)
        await machines[0].stop()
        [late] = await start(machines[:1], BARE, serves=serves)
        caplog.clear()
        await asyncio.sleep(35)
        assert not late.hosts
        assert ("lacks that node's state machine" in caplog.text) == serves

    play(3, script)


async def assert_rejected(call):
    with pytest.raises(aioraft.ApplyError, match="no state_machine"):
        await call


@pytest.mark.mostly_slow
@pytest.mark.parametrize("when", ["before a kill", "during the restart"])
@pytest.mark.parametrize("kind", ["memory", "memory and objects", "no snapshots", "Database"])
def test_a_command_that_the_cluster_has_rejected_never_reaches_the_added_state_machine(kind, when):
    service = SERVICES[kind]

    async def restart_after_kill(machine, build):
        await asyncio.sleep(0.1)
        machine.cut_power()
        return await deploy(machine, build)

    async def script(machines):
        programs = await start(machines, BARE)
        await lead(machines, 2)
        await assert_rejected(programs[1](BARE.add))
        if when == "during the restart":
            await machines[0].stop()
            await assert_rejected(programs[1](BARE.add))
        for build in service, service, BARE, service:
            first = await restart_after_kill(machines[0], build)
            if build is service:
                await assert_held(first(service.add), 2, 3)
        for machine in machines[1:]:
            await restart_after_kill(machine, service)
        await first(service.add)
        await restart_after_kill(machines[0], service)
        assert [await machine.call(service.count) for machine in machines] == [1, 1, 1]

    play(3, script)


async def probe(worker, migrations):
    connect(worker, migrations=migrations)
    for _ in range(4):
        reason = await why_not_serving(worker, worker)
    return reason


@pytest.mark.slow
def test_a_build_whose_migrations_wait_is_ready_and_runs_them_after_the_last_member(caplog):
    async def script(machines):
        programs = await half_deployed(machines, DATABASE)
        db = await programs[0](functools.partial(connect, migrations=TABLE))
        assert await programs[0](functools.partial(probe, migrations=TABLE)) is None
        await assert_held(programs[0](lambda _: db.execute("INSERT INTO hit VALUES (1)")), 2, 3)
        for wait in lambda _: db.fetch("SELECT * FROM hit"), lambda _: db.migrate(timeout=1):
            with pytest.raises(aioraft.ReadTimeoutError, match="node 2 and node 3"):
                await programs[0](wait)
        await programs[0](lambda _: db.migrate())
        assert "will run later" in caplog.text
        await assert_held(programs[0](lambda _: db.execute("INSERT INTO hit VALUES (1)")), 2, 3)
        for machine in machines[1:]:
            await deploy(machine, DATABASE)
        await asyncio.sleep(2)
        assert await machines[2].call(DATABASE.count) == 0

    play(3, script)


@pytest.mark.slow
def test_a_build_whose_migration_fails_on_an_empty_database_is_not_ready():
    broken = TABLE | {"002_index": "CREATE INDEX by_time ON hit (missing)"}

    async def script(machines):
        programs = await half_deployed(machines, DATABASE)
        assert "'002_index' has failed" in await programs[0](functools.partial(probe, migrations=broken))
        with pytest.raises(MigrationError, match="no such column") as failure:
            await programs[0](lambda worker: connect(worker, migrations=broken).migrate())
        assert isinstance(failure.value.__cause__, sqlite3.OperationalError)
        await deploy(machines[0], BARE)

    play(3, script)
