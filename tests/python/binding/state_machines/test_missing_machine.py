"""A node without a state machine does not start in the data directory of one, unless that is intended (rule D7)."""

import asyncio
import contextlib

import pytest

import aioraft
import aioraft.sync
from aioraft._binding._cluster._missing_state_machine_check import check_directory
from aioraft._binding._replica._machine_record import MachineMissing, MachineRecord
from aioraft._binding._runtime import runtime
from tests.support.counting_services import SERVICES, WITHOUT_MACHINE, InMemory, Service, single_node
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.usefixtures("no_timed_checkpoints")]

BARE, OBJECTS = WITHOUT_MACHINE.values()
DATABASE, MEMORY = SERVICES["Database"], SERVICES["memory"]


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "data"


async def run(service, folder, *, commands=0, snapshot=False):
    """Run a node, and close it without a final snapshot."""
    async with single_node(service, folder, close_timeout=0) as node:
        await node.ready()
        for _ in range(commands):
            with contextlib.suppress(*([] if service.machine else [aioraft.ApplyError])):
                await service.add(node)
        if snapshot:
            await node.snapshot()


async def assert_refused(folder):
    with pytest.raises(aioraft.FatalError) as refusal:
        await run(OBJECTS, folder)
    assert isinstance(refusal.value.__cause__, MachineMissing)


async def assert_script_refused(folder):
    with pytest.raises(aioraft.FatalError) as refusal:
        await check_directory(str(folder), is_script=True)
    assert isinstance(refusal.value.__cause__, MachineMissing)


def as_of_earlier_release(folder):
    (folder / "STATE_MACHINE").unlink()


@pytest.mark.mostly_slow
@pytest.mark.parametrize("history", ["new", "added", "0.4.0", "0.4.0 with a snapshot"])
@pytest.mark.parametrize("kind", SERVICES)
async def test_a_node_without_the_state_machine_is_refused(kind, history, folder):
    service = SERVICES[kind]
    if history == "added":
        await run(OBJECTS, folder, snapshot=True)
    has_snapshot = "snapshot" in history and kind != "no snapshots"
    await run(service, folder, commands=2, snapshot=has_snapshot)
    if "0.4.0" in history:
        as_of_earlier_release(folder)
    has_only_commands = "0.4.0" in history and not has_snapshot and not (folder / "state-machine").exists()
    await (assert_script_refused if has_only_commands else assert_refused)(folder)
    async with single_node(service, folder) as node:
        assert await service.count(node) == 2


class SecondVersion(MEMORY.machine, version=2):
    pass


@pytest.mark.parametrize("service", [DATABASE, Service(SecondVersion)], ids=["schema", "version"])
async def test_an_earlier_release_shows_its_state_machine_without_any_command(service, folder):
    await run(service, folder)
    as_of_earlier_release(folder)
    await assert_refused(folder)


@pytest.mark.parametrize("kind", ["folder", "no snapshots"])
async def test_a_state_machine_that_an_earlier_release_has_added_after_a_snapshot_is_found(kind, folder):
    await run(BARE, folder, snapshot=True)
    await run(SERVICES[kind], folder, commands=1)
    if kind == "no snapshots":
        as_of_earlier_release(folder)
        await assert_script_refused(folder)
    else:
        (folder / "STATE_MACHINE").write_text("undecided")
        await assert_refused(folder)


async def killed_after_a_stray_command(folder):
    async with single_node(OBJECTS, folder, close_timeout=0) as node:
        await node.objects["hits"].add()
        with pytest.raises(aioraft.ApplyError):
            await node.propose(b"stray")
    as_of_earlier_release(folder)


async def test_an_earlier_release_that_was_killed_after_a_stray_command_opens_with_a_warning(folder, caplog):
    await killed_after_a_stray_command(folder)
    await run(OBJECTS, folder)
    assert "has commands for a state machine, and this node has none" in caplog.text
    await assert_script_refused(folder)
    async with single_node(OBJECTS, folder) as node:
        assert await node.objects["hits"].add() == 2
    assert MachineRecord.read(str(folder)) is MachineRecord.NONE


@pytest.mark.slow
async def test_such_a_directory_opens_once_a_process_that_looked_like_a_script_serves(folder, monkeypatch):
    await killed_after_a_stray_command(folder)
    monkeypatch.setattr("aioraft._binding._cluster._workers._worker._START_S", 1.5)
    monkeypatch.setattr(type(runtime), "serves", lambda _: False)  # other tests may have left a listening socket
    async with asyncio.timeout(30), aioraft.Node.from_env(data_dir=folder, **OBJECTS.arguments(folder)) as worker:
        assert worker._node is None
        assert "start the service" in worker._why_down()
        monkeypatch.setattr(type(runtime), "serves", lambda _: True)
        await worker.ready()
        assert (await worker.objects["hits"].add(), worker._why_down()) == (2, None)


async def test_a_digest_report_shows_the_state_machine_of_an_earlier_release(folder):
    service = SERVICES["no snapshots"]
    async with single_node(service, folder) as node:
        await service.add(node)
        copies = node._copy("a test").copies
        copies.request_once()
        await until(lambda: copies._pending_report is not None and copies._pending_report.done(), "a report")
    as_of_earlier_release(folder)
    await assert_refused(folder)
    async with single_node(service, folder) as node:
        assert await service.count(node) == 1


@pytest.mark.parametrize(
    ("kind", "record"), [("memory", None), ("no snapshots", None), ("folder", None), ("memory", "required")]
)
async def test_another_state_machine_is_refused_on_the_commands_of_a_database(kind, record, folder):
    await run(DATABASE, folder, commands=1)
    if record is not None:  # as release 0.6.0 has left it
        (folder / "STATE_MACHINE").write_text(record)
    with pytest.raises(aioraft.FatalError, match="has the SQL commands of a Database"):
        await run(SERVICES[kind], folder)
    async with single_node(DATABASE, folder) as node:
        assert await DATABASE.count(node) == 1


@pytest.mark.mostly_slow
@pytest.mark.parametrize("history", ["new", "added", "0.6.0"])
@pytest.mark.parametrize("kind", ["memory", "memory and objects", "no snapshots", "folder", "external", "SQLite"])
async def test_a_database_is_refused_on_the_commands_of_another_state_machine(kind, history, folder):
    service = SERVICES[kind]
    if history == "added":
        await run(BARE, folder, snapshot=kind != "no snapshots")
    await run(service, folder, commands=2)
    if history == "0.6.0":
        (folder / "STATE_MACHINE").write_text("required")
        await run(service, folder)
    with pytest.raises(aioraft.FatalError, match="belongs to another state machine"):
        await run(DATABASE, folder)
    async with single_node(service, folder) as node:
        assert await service.count(node) == 2


@pytest.mark.mostly_slow
@pytest.mark.parametrize("is_rolled_back", [True, False])
@pytest.mark.parametrize(
    ("unused", "used"), [("SQLite", "Database"), ("Database", "SQLite"), ("memory", "Database"), ("Database", "memory")]
)
async def test_an_added_state_machine_can_be_replaced_until_its_first_command(unused, used, is_rolled_back, folder):
    await run(BARE, folder)
    await run(SERVICES[unused], folder)
    if is_rolled_back:
        await run(BARE, folder)
    await run(SERVICES[used], folder, commands=1)
    async with single_node(SERVICES[used], folder) as node:
        assert await SERVICES[used].count(node) == 1


async def test_a_state_machine_in_use_is_not_upgraded_in_a_directory_without_a_record(folder):
    class Second(InMemory, version=2):
        pass

    await run(MEMORY, folder, commands=1, snapshot=True)
    as_of_earlier_release(folder)
    async with single_node(Service(Second), folder) as node:
        assert (await node.propose(b"1"), node.status().machine_version) == (2, 1)


async def test_a_log_of_an_earlier_release_without_a_state_machine_opens(folder):
    await run(BARE, folder, commands=1, snapshot=True)
    await run(BARE, folder, commands=1)
    as_of_earlier_release(folder)
    async with single_node(BARE, folder) as node:
        entries = node.commits(after=0)
        assert [(await anext(entries)).data for _ in range(2)] == [b"1", b"1"]


async def test_the_folder_of_a_refused_database_does_not_lock_out_the_objects(folder):
    async with single_node(OBJECTS, folder) as node:
        await node.objects["hits"].add()
    with pytest.raises(aioraft.FatalError, match="first delete the objects' data"):
        await run(DATABASE, folder)
    as_of_earlier_release(folder)
    async with single_node(OBJECTS, folder) as node:
        assert await node.objects["hits"].add() == 2
        await node.objects["hits"].add(-2)
    await run(DATABASE, folder, commands=1)


@pytest.mark.slow
@pytest.mark.parametrize("commands", [0, 1])
async def test_a_server_rolls_back_an_added_state_machine_until_its_first_command(commands, folder):
    await run(BARE, folder)
    await run(DATABASE, folder, commands=commands)
    worker = aioraft.Node.from_env(data_dir=folder)
    worker._serve()
    async with asyncio.timeout(30), worker:
        if commands:
            await worker._supervisor.task
            assert "start the service" in worker._why_down()
        else:
            await worker.ready()
            assert worker._node is not None


@pytest.mark.slow
async def test_the_timeout_of_a_blocking_script_names_what_it_waits_for(folder):
    def script():
        config = aioraft.Config(close_timeout=0)
        worker = aioraft.sync.Node.from_env(id=1, members={1: "127.0.0.1:0"}, data_dir=folder, config=config)
        with contextlib.closing(worker):
            worker.propose(b"1", timeout=6)

    await run(MEMORY, folder)
    with pytest.raises(aioraft.ProposalTimeoutError, match="start the service"):
        await asyncio.to_thread(script)


@pytest.mark.parametrize("content", [b"none\n", "None \r\n".encode("utf-16"), "NONE".encode("utf-8-sig")])
async def test_an_operator_removes_a_state_machine_that_has_no_snapshot(content, folder):
    await run(SERVICES["no snapshots"], folder, commands=1)
    (folder / "STATE_MACHINE").write_bytes(b"no\xff")
    await assert_refused(folder)
    (folder / "STATE_MACHINE").write_bytes(content)
    async with single_node(OBJECTS, folder) as node:
        assert await node.objects["hits"].add() == 1


async def test_a_database_that_is_added_after_a_snapshot_does_not_warn(folder, caplog):
    await run(BARE, folder, snapshot=True)
    await run(DATABASE, folder, commands=1)
    assert "may lack commands" not in caplog.text


async def test_a_database_that_has_missed_a_snapshot_without_it_warns(folder, caplog):
    await run(DATABASE, folder, commands=1)
    (folder / "STATE_MACHINE").write_text("none")  # lets a script do what it did with 0.4.0
    await run(BARE, folder, commands=1, snapshot=True)
    await run(DATABASE, folder)
    assert "may lack commands" in caplog.text
