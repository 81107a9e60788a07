"""`aioraft replay --skip` drops only the entry that has stopped the node, also within a batch (rule E4)."""

import contextlib
import functools

import pytest

import aioraft
from aioraft import _core
from aioraft._cli._command import ExitStatus
from aioraft.sqlite import SQLiteStateMachine
from aioraft.testing import TEST_CONFIG
from tests.support.typed import Typed

pytestmark = [pytest.mark.asyncio, pytest.mark.slow]

BATCH = [b"bob", b"bad", b"eve"]


class Names(aioraft.StateMachine):
    """It has no snapshots, so each replay begins before the batch that fails."""

    def __init__(self):
        self.names = []

    def apply(self, entry):
        if entry.data == b"bad":
            raise RecursionError
        self.names.append(entry.data)
        return entry.index

    def apply_batch(self, entries):
        decoded = list(entries)  # so the position of the iterator says nothing about the failing entry
        return [self.apply(entry) for entry in decoded]

    def query(self, question):
        return self.names


class StoredNames(SQLiteStateMachine):
    schema = {1: "CREATE TABLE person (name)"}  # noqa: RUF012

    def apply(self, entry):
        if entry.data == b"bad":
            raise RecursionError
        self.db.execute("INSERT INTO person VALUES (?)", [entry.data])
        return entry.index

    def query(self, question):
        return [name for (name,) in self.db.execute("SELECT name FROM person")]


def make_node(machine, folder):
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=folder, state_machine=machine, config=TEST_CONFIG)


async def poison(machine, folder, *, in_group=False):
    with contextlib.suppress(aioraft.FatalError):
        async with make_node(machine, folder) as node:
            log = await node.groups("rooms", machine).open("lobby") if in_group else node
            await log.propose(b"ann")
            await log.propose_many(BATCH)
    return stop_in(folder)


def stop_in(folder):
    (replay,) = _core.inspect(str(folder))["replays"]
    return replay["stop"]


async def names_after_restart(machine, folder):
    async with make_node(machine, folder) as node:
        return await node.query(b"")


async def test_sqlite_names_the_exact_entry(tmp_path, capsys):
    stop = await poison(StoredNames, tmp_path)
    await Typed(capsys)("replay", str(tmp_path), "--skip", str(stop["index"]))
    assert await names_after_restart(StoredNames, tmp_path) == [b"ann", b"bob", b"eve"]


@pytest.mark.parametrize("statement", ["SELECT 1", "CREATE TABLE other (x)"])
async def test_sqlite_blames_no_entry_for_a_failed_commit(tmp_path, statement):
    def fail_commit(run, sql, *parameters):
        if sql.startswith("COMMIT"):
            raise OSError("disk failure")
        return run(sql, *parameters)

    class FailingCommit(StoredNames):
        def apply(self, entry):
            if entry.data == b"bad":
                self.db.execute(statement)
                self.db.run_internal = functools.partial(fail_commit, self.db.run_internal)

    assert not (await poison(FailingCommit, tmp_path))["is_exact"]


async def test_only_the_suspect_entries_are_applied_one_at_a_time(tmp_path):
    class Fixed(Names):
        def apply_batch(self, entries):
            batches.append([entry.data for entry in entries])
            return [None] * len(entries)

    batches = []
    await poison(Names, tmp_path)
    async with make_node(Fixed, tmp_path) as node:
        await node.read_barrier()
        assert batches == [[b"ann"], [b"bob"], [b"bad"], [b"eve"]]
        await node.propose_many([b"later"] * 50)
    assert len(batches) < 10


async def test_the_first_entry_of_a_batch_is_refused_and_the_next_start_finds_the_right_one(tmp_path, capsys):
    typed, skip = Typed(capsys), ("replay", str(tmp_path), "--skip")
    first = (await poison(Names, tmp_path))["index"]
    assert "start the node again" in await typed("inspect", str(tmp_path))
    for guess in (first, first + 2):
        assert "start the node again" in await typed(*skip, str(guess), status=ExitStatus.REFUSED)

    for _ in range(2):
        with pytest.raises(aioraft.FatalError):
            await names_after_restart(Names, tmp_path)
        assert stop_in(tmp_path)["index"] == first + 1
    await typed(*skip, str(first + 1))
    assert await names_after_restart(Names, tmp_path) == [b"ann", b"bob", b"eve"]


async def test_force_never_takes_the_index_of_a_group_for_one_of_the_clusters_log(tmp_path, capsys):
    typed, failed, healthy = Typed(capsys), str(tmp_path / "failed"), str(tmp_path / "healthy")
    first = (await poison(Names, failed, in_group=True))["index"]
    async with make_node(Names, healthy) as node:
        await node.propose_many([b"ann"] * 20)
    for folders, index in (([failed], first + 1), ([failed, healthy], first)):
        assert "--group" in await typed("replay", *folders, "--skip", str(index), "--force", status=ExitStatus.REFUSED)
    await typed("replay", failed, "--skip", str(first + 1), "--force", "--group", "rooms/lobby")
