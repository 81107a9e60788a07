"""A refused build says its cause and remedy first, and once."""

import asyncio
import dataclasses
import logging
import traceback
import weakref

import pytest

import aioraft
from aioraft._binding._cluster import _failure_log
from aioraft._binding._wire._entries import OBJECT
from aioraft.objects import Dict, ObjectsMismatch
from aioraft.sync import _background_start
from tests.support.machines import Adder, Kept
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

UNKNOWN_COMMAND = b"\x05newer"


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


class Till(aioraft.Replicated):
    total: int = 0

    @aioraft.command
    def add(self) -> None:
        self.total += 1


def plain_node(**state):
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir="data", **state)


def errors_in(caplog):
    return [record for record in caplog.records if record.levelno >= logging.ERROR]


def assert_logged_once(caplog, error):
    [record] = errors_in(caplog)
    assert record.getMessage() == f"node 1 has stopped: {error}"
    assert record.exc_info is None


async def refusal_of(node):
    with pytest.raises(aioraft.FatalError) as raised:
        async with node:
            await node.wait_stopped()
    return raised.value


@pytest.mark.parametrize("has_objects", [True, False])
async def test_a_snapshot_that_does_not_fit_is_the_first_thing_in_the_log_and_in_the_error(has_objects, caplog):
    async with plain_node(objects={"till": (till := Till())}) as node:
        await till.add()
        await node.snapshot()
    state = {"objects": {"other": Till()}} if has_objects else {"state_machine": Adder()}
    error = await refusal_of(plain_node(**state))
    assert str(error).startswith("the snapshot holds the object 'till'")
    assert isinstance(error.__cause__, aioraft.ConfigError)
    assert_logged_once(caplog, error)


@pytest.mark.parametrize(("has_objects", "cause"), [(True, "this node does not know 'newer'"), (False, "entry ")])
async def test_a_command_that_does_not_fit_is_too(has_objects, cause, caplog):
    state = {"objects": {"till": Till()}} if has_objects else {"state_machine": Adder()}
    async with plain_node(**state) as node:
        with pytest.raises(aioraft.FatalError, match=f"^{cause}") as raised:
            await node._core.propose(UNKNOWN_COMMAND, None, OBJECT)
    assert isinstance(raised.value.__cause__, ObjectsMismatch) == has_objects
    assert_logged_once(caplog, raised.value)


@pytest.mark.slow
async def test_a_worker_that_is_started_again_logs_a_refused_type_once(caplog):
    old, new = (dataclasses.make_dataclass("Item", [("count", kind)]) for kind in (str, int))
    async with aioraft.Node.from_env(objects={"items": (items := Dict[old]())}):
        await items.put("bolts", old("many"))
    worker = aioraft.Node.from_env(objects={"items": Dict[new]()})
    for _ in range(2):
        error = await refusal_of(worker)
        assert str(error).startswith("a stored value of 'items' cannot be read")
        assert "_node_supervisor.py" not in "".join(traceback.format_exception(error))
        worker._renew()
    assert len(errors_in(caplog)) == 1


@pytest.mark.slow
async def test_a_worker_that_keeps_running_logs_the_reason_once(caplog):
    starts = []

    def make():
        starts.append(Kept())
        return starts[-1]

    async with aioraft.Node.from_env(objects={"till": Till()}, state_machine=make) as worker:
        await worker.ready()
        before = len(starts)
        with pytest.raises(aioraft.FatalError, match=r"^this node does not know 'newer'"):
            await worker._node._core.propose(UNKNOWN_COMMAND, None, OBJECT)
        await until(lambda: len(starts) >= before + 2, "two more starts")
    assert len(errors_in(caplog)) == 1


async def test_a_defect_of_the_application_keeps_its_traceback(caplog):
    class Broken(Adder):
        def apply(self, entry):
            raise OSError("no such device")

    async with plain_node(state_machine=Broken()) as node:
        with pytest.raises(aioraft.FatalError, match=r"^apply raised OSError"):
            await node.propose(b"1")
    assert isinstance(errors_in(caplog)[0].exc_info[1], OSError)


async def test_another_reason_or_a_later_failure_is_logged(monkeypatch):
    failure = _failure_log.LastFailure()
    assert [failure.record(reason) for reason in "aabb"] == [True, False, True, False]
    monkeypatch.setattr(_failure_log, "_SAME_FAILURE_S", -1)
    assert failure.record("b")


async def test_the_start_of_a_blocking_worker_does_not_repeat_the_reason(monkeypatch, caplog):
    class Starting:
        def start(self):
            if not errors:
                return loop.call_soon_threadsafe(has_started.set)
            raise errors.pop()

    errors = [aioraft.FatalError("logged by the worker"), *[aioraft.ConfigError("the port is in use")] * 2]
    loop, has_started, starting = asyncio.get_running_loop(), asyncio.Event(), Starting()
    monkeypatch.setattr(_background_start, "_DELAY_S", 0.001)
    _background_start.start_soon(weakref.WeakMethod(starting.start))
    await has_started.wait()
    [record] = errors_in(caplog)
    assert "port" in record.getMessage()
