"""The default directory belongs to one state machine class."""

import functools
import pathlib

import pytest

import aioraft
import aioraft.sync
from aioraft._binding._cluster._default_directory import default_directory
from aioraft.objects import Counter
from aioraft.sqlite import Database
from tests.support.machines import Kept

from_env = aioraft.Node.from_env


class Stock(Kept):
    pass


class Visits(Kept):
    pass


@pytest.fixture(autouse=True)
def record(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return pathlib.Path(default_directory(), "STATE_MACHINE_CLASS")


async def add_one(machine, **defaults):
    async with from_env(state_machine=machine, **defaults) as worker:
        return await worker.propose(b"1")


OTHER_PROGRAMS = pytest.mark.parametrize(
    "other",
    [Visits, functools.partial(Visits), lambda: Visits(), Database],
    ids=["class", "partial", "factory", "database"],
)


@pytest.mark.asyncio
@pytest.mark.mostly_slow()
@OTHER_PROGRAMS
async def test_another_class_is_refused(other):
    await add_one(lambda: Stock())
    with pytest.raises(aioraft.ConfigError, match="belongs to the state machine Stock"):
        await add_one(other)
    assert await add_one(Stock) == 2


@pytest.mark.asyncio
@pytest.mark.slow
@OTHER_PROGRAMS
async def test_another_class_does_not_become_a_worker_of_the_running_program(other):
    async with from_env(state_machine=Stock) as service:
        service._serve()  # so that it keeps the node
        await service.propose(b"1")
        node = service._node
        with pytest.raises(aioraft.ConfigError, match="belongs to the state machine Stock"):
            await add_one(other)
        assert await service.propose(b"1") == 2
        assert service._node is node


@pytest.mark.slow
def test_a_blocking_program_is_refused_too():
    with aioraft.sync.Node.from_env(state_machine=Stock) as node:
        node.propose(b"1")
    with pytest.raises(aioraft.ConfigError, match="Visits"), aioraft.sync.Node.from_env(state_machine=Visits) as node:
        node.propose(b"1")


@pytest.mark.asyncio
@pytest.mark.slow
async def test_the_module_of_the_class_does_not_matter():
    await add_one(type("Stock", (Kept,), {"__module__": "__main__"}))
    assert await add_one(Stock) == 2


@pytest.mark.asyncio
@pytest.mark.slow
async def test_scripts_share_the_directory_of_their_service():
    async with from_env(state_machine=Stock, objects={"runs": Counter()}) as service:
        service._serve()
        assert await add_one(None) == 1
        assert await add_one(Stock) == 2
        assert await add_one(lambda: Stock()) == 3
        async with from_env(objects={"runs": (runs := Counter())}):
            assert await runs.add() == 1


@pytest.mark.asyncio
@pytest.mark.slow
async def test_further_workers_of_a_program_do_not_call_its_factory(monkeypatch):
    made = []
    monkeypatch.setattr("aioraft._binding._cluster._workers._declared_state.digest_of", lambda _: "the same code")

    def make():
        made.append(Stock())
        return made[-1]

    async with from_env(state_machine=make):
        await add_one(make)
        assert len(made) == 1


@pytest.mark.asyncio
@pytest.mark.slow
async def test_a_factory_that_fails_beside_the_running_node_is_not_refused():
    def make():
        if service._node is not None:
            raise BlockingIOError("the database is locked")
        return Stock()

    async with from_env(state_machine=Stock) as service:
        assert await add_one(make) == 1


@pytest.mark.asyncio
@pytest.mark.slow
@pytest.mark.parametrize("named_by", ["argument", "variable"])
async def test_an_explicit_directory_accepts_any_class(named_by, record, monkeypatch):
    await add_one(Stock)
    if named_by == "variable":
        monkeypatch.setenv("AIORAFT_DATA_DIR", str(record.parent))
    assert await add_one(Visits, **({"data_dir": record.parent} if named_by == "argument" else {})) == 2


@pytest.mark.asyncio
@pytest.mark.slow
async def test_a_renamed_class_needs_the_step_that_the_error_names(record):
    await add_one(Stock)
    with pytest.raises(aioraft.ConfigError) as error:
        await add_one(Visits)
    assert f"delete the file {record}" in str(error.value)
    record.unlink()  # a directory of 0.6.0 has none either
    assert await add_one(Visits) == 2
    with pytest.raises(aioraft.ConfigError, match="belongs to the state machine Visits"):
        await add_one(Stock)


@pytest.mark.asyncio
@pytest.mark.slow
async def test_a_program_that_cannot_start_does_not_become_the_owner(record):
    class Unrelated(Kept):
        def restore(self, data):
            raise ValueError("not my snapshot")

    async with from_env(state_machine=Stock) as worker:
        await worker.propose(b"1")
        await worker.snapshot()
    record.unlink()
    with pytest.raises(aioraft.FatalError):
        await add_one(Unrelated)
    assert await add_one(Stock) == 2
