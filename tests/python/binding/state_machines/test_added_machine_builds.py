"""All members use an added state machine with one schema, and at the version of their builds (rules D8, E18, E23)."""

import asyncio

import pytest

import aioraft
from aioraft._binding._wire._entries import UPGRADE
from aioraft._binding._wire._version_reports import encode_upgrade
from aioraft.sqlite import SQLiteStateMachine
from aioraft.testing._world._faults import network_partition
from tests.support.counting_services import SERVICES, WITHOUT_MACHINE, InMemory, Service
from tests.support.neighbors import Program, deploy, lead, lock, play, start

BARE = WITHOUT_MACHINE["bare"]
DATABASE, MEMORY = SERVICES["Database"], SERVICES["memory"]


def notes(*scripts):
    """Return a service whose state machine has these versions. A command returns the version that it has seen."""

    class Notes(SQLiteStateMachine[int]):
        schema = dict(enumerate(scripts, start=1))  # noqa: RUF012

        def apply(self, entry):
            self.db.execute("INSERT INTO note (text) VALUES (?)", [entry.data])
            return entry.version

        def query(self, _):
            return self.db.execute("SELECT count(*) FROM note").fetchone()[0]

    return Service(Notes)


TABLE = "CREATE TABLE note (text NOT NULL)"
DRAFT = notes("CREATE TABLE note (text)")
CORRECTED = notes(TABLE)
SECOND = notes(TABLE, "ALTER TABLE note ADD COLUMN owner")
THIRD = notes(TABLE, "ALTER TABLE note ADD COLUMN owner", "CREATE INDEX by_owner ON note (owner)")


def propose(node, **options):
    return node.propose(b"1", **options)


async def deploy_each(machines, *builds):
    return [await deploy(machine, build) for machine, build in zip(machines, builds, strict=True)]


async def counts(machines, service=CORRECTED):
    return [await machine.call(service.count) for machine in machines]


async def assert_stops(machine, service, reason):
    """Start this build on a machine that is down, and expect its node to stop."""

    async def fail():
        with pytest.raises(aioraft.FatalError, match=reason):
            async with aioraft.Node.from_env(**service.arguments(machine.data_dir)) as worker:
                await asyncio.wait_for(worker.wait_stopped(), 30)
        stopped.set()
        await asyncio.Future()

    stopped = asyncio.Event()
    machine.start(fail)
    await asyncio.wait_for(stopped.wait(), 40)
    await machine.stop()


@pytest.mark.mostly_slow
@pytest.mark.parametrize("leader", [1, 2])
@pytest.mark.parametrize(
    ("odd", "reason"),
    [(DRAFT, r"another schema\[1\]"), (DATABASE, "another kind"), (MEMORY, "another kind")],
    ids=["schema", "Database", "memory"],
)
def test_the_first_command_waits_until_all_members_have_the_same_state_machine(odd, reason, leader):
    async def script(machines):
        await start(machines, BARE)
        programs = await deploy_each(machines, odd, CORRECTED, CORRECTED)
        await lead(machines, leader)
        with pytest.raises(aioraft.ProposalTimeoutError, match=f"node 2 and node 3, whose build has {reason}"):
            await programs[0](odd.add)
        with pytest.raises(aioraft.ProposalTimeoutError, match=f"node 1, whose build has {reason}"):
            await programs[1](CORRECTED.add)
        await deploy(machines[0], CORRECTED)
        await programs[1](CORRECTED.add)
        assert await counts(machines) == [1, 1, 1]

    play(3, script)


@pytest.mark.slow
@pytest.mark.parametrize("is_sent_early", [False, True])
def test_the_first_command_waits_until_all_members_have_the_same_later_versions(is_sent_early):
    draft = notes(TABLE, "ALTER TABLE note ADD COLUMN author")

    async def script(machines):
        await start(machines, BARE)
        programs = await deploy_each(machines[:2], draft, draft)
        await lead(machines, 1)
        await asyncio.sleep(2)
        if is_sent_early:  # then the last member's handshake alone could release it
            waiting = asyncio.ensure_future(programs[0](propose))
        last = await deploy(machines[2], SECOND)
        with pytest.raises(aioraft.ProposalTimeoutError, match=r"node 3, whose build has another schema\[2\]"):
            await (waiting if is_sent_early else programs[0](propose))
        await deploy_each(machines[:2], SECOND, SECOND)
        assert await last(propose) == 2

    play(3, script)


def starting_at(total):
    class Digested(InMemory):
        def __init__(self):
            self.total = total

        def state_digest(self):
            return self.total

    return Digested


@pytest.mark.slow
@pytest.mark.parametrize(
    ("draft", "corrected"),
    [
        (DRAFT, notes(TABLE + "; INSERT INTO note VALUES ('welcome')")),
        (Service(starting_at(0)), Service(starting_at(1))),
        (Service(starting_at(0), has_objects=True), Service(starting_at(1), has_objects=True)),
    ],
    ids=["rows", "digest", "digest with objects"],
)
def test_unused_state_machines_that_differ_have_not_diverged(draft, corrected, caplog):
    async def script(machines):
        await start(machines, BARE)
        await deploy_each(machines, corrected, draft, draft)
        for _ in range(3):
            for machine in machines:
                await machine.call(lock)
                await machine.call(lambda node: node._copy("a test").copies.request_once())
            await asyncio.sleep(15)
        assert "diverged" not in caplog.text
        programs = await deploy_each(machines, corrected, corrected, corrected)
        await programs[0](propose)
        assert await counts(machines) == [2, 2, 2]

    play(3, script)


@pytest.mark.slow
def test_the_first_upgrade_waits_for_the_same_first_schema():
    async def script(machines):
        await start(machines, BARE)
        odd = notes("CREATE TABLE note (text)", "ALTER TABLE note ADD COLUMN owner")
        programs = await deploy_each(machines, odd, SECOND, SECOND)
        with pytest.raises(aioraft.ProposalTimeoutError, match=r"node 1, whose build has another schema\[1\]"):
            await programs[1](lambda worker: worker.upgrade_to(2))
        # A caller may have checked the members just before node 1 connected.
        with pytest.raises(aioraft.ProposalTimeoutError, match="node 1"):
            await machines[1].call(lambda node: node._log.running_driver().propose(encode_upgrade(2), 3, UPGRADE))
        await deploy(machines[0], SECOND)
        assert await programs[1](propose) == 2

    play(3, script)


@pytest.mark.slow
@pytest.mark.parametrize("version", [1, 2])
def test_the_first_command_waits_while_the_schema_has_an_index_that_would_read_the_clock(version):
    index = "CREATE INDEX by_day ON note (date(text))"
    unsafe = notes(f"{TABLE}; {index}") if version == 1 else notes(TABLE, index)

    async def script(machines):
        await start(machines, BARE)
        programs = await deploy_each(machines, unsafe, unsafe, unsafe)
        with pytest.raises(aioraft.ProposalTimeoutError, match="the index by_day"):
            await programs[0](propose)
        programs = await deploy_each(machines, CORRECTED, CORRECTED, CORRECTED)
        assert await programs[0](propose) == 1

    play(3, script)


@pytest.mark.slow
def test_a_member_with_another_schema_that_reconnects_at_once_is_still_awaited():
    async def script(machines):
        await start(machines, BARE)
        programs = await deploy_each(machines, CORRECTED, CORRECTED, DRAFT)
        await lead(machines, 1)
        await asyncio.sleep(2)
        waiting = asyncio.ensure_future(programs[0](propose))
        await asyncio.sleep(1)
        await deploy(machines[2], DRAFT)
        with pytest.raises(aioraft.ProposalTimeoutError, match="node 3"):
            await waiting

    play(3, script)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("odd", "used", "reason"),
    [
        (DRAFT, CORRECTED, r"schema\[1\]"),
        (DATABASE, MEMORY, "another kind"),
        (MEMORY, DATABASE, "another kind"),
        (MEMORY, CORRECTED, "another kind"),
        (CORRECTED, MEMORY, "another kind"),
    ],
    ids=["schema", "Database", "custom", "without SQL", "with SQL"],
)
def test_a_member_that_returns_with_another_state_machine_stops_and_continues_with_the_right_one(odd, used, reason):
    async def script(machines):
        await start(machines, BARE)
        programs = await deploy_each(machines, used, used, odd)
        await machines[2].stop()
        await asyncio.sleep(3)
        await programs[0](used.add)
        await assert_stops(machines[2], odd, reason)
        await deploy(machines[2], used)
        assert await counts(machines, used) == [1, 1, 1]

    play(3, script)


@pytest.mark.slow
@pytest.mark.parametrize("odd", [DRAFT, MEMORY], ids=["schema", "without SQL"])
def test_the_log_stops_another_schema_on_a_member_that_has_stopped_at_the_first_command(odd):
    """Such a member counts its state machine as in use from the start, so only the log can show that it is wrong."""

    async def script(machines):
        await start(machines, BARE)
        await deploy(machines[2], DRAFT)
        await deploy(machines[2], BARE)
        await machines[2].stop()
        programs = await deploy_each(machines[:2], CORRECTED, CORRECTED)
        await programs[0](lambda worker: propose(worker, timeout=20))
        late = Program(machines[2], BARE)
        await asyncio.sleep(5)
        assert not late.hosts
        await machines[2].stop()
        await assert_stops(machines[2], odd, r"schema\[1\] is not the SQL that the cluster has run")
        await deploy(machines[2], CORRECTED)
        assert await counts(machines) == [1, 1, 1]

    play(3, script)


@pytest.mark.slow
def test_a_new_member_may_bring_the_corrected_schema():
    async def script(machines):
        *members, spare = machines
        await start(members, BARE)
        await deploy_each(members, DRAFT, DRAFT, DRAFT)
        joined = await deploy(spare, CORRECTED)
        await deploy_each(members, CORRECTED, CORRECTED, CORRECTED)
        await joined(propose)
        assert await counts(machines) == [1, 1, 1, 1]

    play(3, script, spares=1)


@pytest.mark.slow
@pytest.mark.parametrize(("odd", "used"), [(DATABASE, MEMORY), (MEMORY, DATABASE)], ids=["Database", "custom"])
def test_a_new_member_with_another_kind_of_state_machine_stops(odd, used):
    async def script(machines):
        *members, spare = machines
        programs = await start(members, used)
        await programs[0](used.add)
        await spare.stop()
        await assert_stops(spare, odd, "another kind")
        await deploy(spare, used)
        assert await spare.call(used.count) == 1

    play(3, script, spares=1)


class Fourth(InMemory, version=4):
    def upgrade(self, version):
        self.total += 100 * version


@pytest.mark.mostly_slow
@pytest.mark.parametrize("caller", ["leader", "follower", "client"])
@pytest.mark.parametrize("has_objects", [False, True], ids=["alone", "with objects"])
def test_all_upgrades_run_once_before_the_first_command(caller, has_objects):
    service = Service(Fourth, has_objects=has_objects)

    async def script(machines):
        await start(machines, BARE)
        await deploy_each(machines, service, service, service)
        await lead(machines, 1)
        async with aioraft.connect([machines[1].address]) as client:
            run = {"leader": machines[0].call, "follower": machines[1].call, "client": lambda call: call(client)}[
                caller
            ]
            assert await run(lambda calls: calls.propose_many([b"1", b"1"])) == [901, 902]
        machines[0].cut_power()
        await deploy(machines[0], service)
        assert await counts(machines) == [902, 902, 902]

    play(3, script)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("builds", "options", "version"),
    [([THIRD] * 3, {}, 3), ([THIRD] * 3, {"needs": 2}, 3), ([THIRD, THIRD, SECOND], {}, 2)],
    ids=["same builds", "needs an earlier one", "different builds"],
)
def test_the_first_command_has_the_lowest_version_of_the_members(builds, options, version):
    async def script(machines):
        await start(machines, BARE)
        programs = await deploy_each(machines, *builds)
        await lead(machines, 1)
        assert await programs[0](lambda worker: propose(worker, **options)) == version
        assert await counts(machines) == [1, 1, 1]

    play(3, script)


@pytest.mark.slow
def test_a_later_version_can_be_rolled_back_until_the_first_command():
    async def script(machines):
        await start(machines, BARE)
        await deploy_each(machines, THIRD, THIRD, THIRD)
        await asyncio.sleep(10)
        assert await counts(machines) == [0, 0, 0]
        await deploy_each(machines, BARE, BARE, BARE)

    play(3, script)


@pytest.mark.slow
def test_a_member_that_is_down_does_not_keep_the_version_low():
    async def script(machines):
        await start(machines, BARE)
        programs = await deploy_each(machines, THIRD, THIRD, CORRECTED)
        machines[2].cut_power()
        await asyncio.sleep(20)
        assert await programs[0](lambda worker: propose(worker, timeout=20)) == 3
        await deploy(machines[2], THIRD)
        assert await counts(machines) == [1, 1, 1]

    play(3, script)


@pytest.mark.slow
def test_the_next_leader_upgrades_if_the_first_has_lost_its_entries():
    async def script(machines):
        await start(machines, BARE)
        programs = await deploy_each(machines, THIRD, THIRD, THIRD)
        await lead(machines, 1)
        await asyncio.sleep(2)
        with network_partition(machines[0]._scheduler, machines[:1], machines[1:]):
            lost = asyncio.ensure_future(machines[0].call(lambda node: propose(node, timeout=60)))
            assert await programs[1](lambda worker: propose(worker, timeout=40)) == 3
        assert await lost == 3
        assert await counts(machines) == [2, 2, 2]

    play(3, script)
