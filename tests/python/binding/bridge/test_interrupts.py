"""KeyboardInterrupt and SystemExit from a signal handler always reach the program, and no call hangs afterwards.

Python runs a signal handler when a function begins, and after a builtin has returned. These tests raise the exception
at each such point in turn, inside the callbacks that the bridge gives to the event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import gc
import itertools
import logging
import sys
import threading
import traceback
import uuid
from collections.abc import Awaitable, Callable, Iterator
from types import FrameType
from typing import Any

import pytest

import aioraft
from aioraft._core import DriverHandle
from aioraft.objects import Counter
from aioraft.testing import TEST_CONFIG
from tests.support.driver_help import DEADLINE, Scripted, Snapshotting, WithoutReader, started

TASKS = 3
"""With several tasks, the bridge batches their calls."""

Call = Callable[[], Awaitable[object]]


def is_in_finalizer(frame: FrameType) -> bool:
    """Python itself ignores the exceptions of `__del__` and of weak references' callbacks."""
    return any(outer.f_code.co_name in ("__del__", "_remove", "remove") for outer, _ in traceback.walk_stack(frame))


class Signal:
    """A profile function that raises `error` at the point of this `number`, counted from 1."""

    def __init__(self, number: int, error: type[BaseException]) -> None:
        self.points_left = number
        self.error = error
        self.place = "nowhere"
        self._callback: FrameType | None = None

    @property
    def has_come(self) -> bool:
        return self.points_left <= 0

    def __call__(self, frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_code is asyncio.Handle._run.__code__:
            callback = frame.f_locals["self"]._callback
            if type(getattr(callback, "__self__", callback)).__module__ == "aioraft._core":
                self._callback = frame
        elif event == "return" and frame is self._callback:
            self._callback = None
        if self._callback is not None and event in ("call", "c_return") and not is_in_finalizer(frame):
            self.points_left -= 1
            if self.points_left == 0:
                self.place = f"{frame.f_code.co_qualname}, line {frame.f_lineno}"
                raise self.error  # this also removes the profile function


@contextlib.contextmanager
def new_loop(kind: Callable[[], asyncio.AbstractEventLoop]) -> Iterator[asyncio.AbstractEventLoop]:
    """Unlike `asyncio.Runner`, this does not wait for a task that hangs."""
    with contextlib.closing(kind()) as loop:
        yield loop


def run(loop: asyncio.AbstractEventLoop, call: Awaitable[Any]) -> Any:
    return loop.run_until_complete(asyncio.wait_for(call, DEADLINE))


def interrupt(loop: asyncio.AbstractEventLoop, call: Call, number: int) -> None:
    """Repeat `call` in several tasks until the signal comes. Check that it stops the loop, and that all calls end."""
    signal = Signal(number, SystemExit if number % 2 else KeyboardInterrupt)

    async def repeat() -> None:
        with contextlib.suppress(aioraft.FatalError):  # an interrupted `apply` stops the node
            while not signal.has_come:
                await call()
            await call()

    tasks = [loop.create_task(repeat()) for _ in range(TASKS)]
    waiting = loop.create_task(asyncio.wait(tasks, timeout=DEADLINE))
    gc.disable()  # it would run finalizers at any point
    sys.setprofile(signal)
    try:
        loop.run_until_complete(waiting)
    except signal.error:
        pass
    else:
        pytest.fail(f"the signal in {signal.place} was lost")
    finally:
        sys.setprofile(None)
        gc.enable()

    _, pending = loop.run_until_complete(waiting)
    assert not pending, f"a call hangs after a signal in {signal.place}"
    errors = [task.exception() for task in tasks]
    assert all(error is None or type(error) is signal.error for error in errors), (signal.place, errors)


def refuse(entry: aioraft.Entry) -> bytes:
    if entry.data == b"refused":
        raise ValueError("no")
    return entry.data


async def propose_refused(core: DriverHandle) -> None:
    with contextlib.suppress(aioraft.ApplyError):
        await core.propose_in_task(b"refused", None)


async def propose_many_refused(core: DriverHandle) -> None:
    (outcome,) = await core.propose_many([b"refused"], None)
    assert isinstance(outcome, aioraft.ApplyError | aioraft.FatalError)


CORE_CALLS: dict[str, Callable[[DriverHandle], Awaitable[object]]] = {
    "task future": lambda core: core.propose_in_task(b"", None),
    "asyncio future": lambda core: core.propose(b"", None),
    "two callbacks": lambda core: asyncio.gather(asyncio.shield(future := core.propose(b"", None)), future),
    "refused": propose_refused,
    "refused in a list": propose_many_refused,
}


@pytest.mark.mostly_slow
@pytest.mark.parametrize("kind", [asyncio.SelectorEventLoop, WithoutReader], ids=["asyncio", "without add_reader"])
@pytest.mark.parametrize("name", CORE_CALLS)
def test_a_signal_in_the_bridge_stops_the_loop_and_strands_no_call(name: str, kind: type[Any]) -> None:
    with new_loop(kind) as loop:
        for number in range(1, 50):
            machine = Scripted(refuse)
            core = run(loop, started(machine))
            interrupt(loop, functools.partial(CORE_CALLS[name], core), number)
            run(loop, core.close(0))
            assert all(later == earlier + 1 for earlier, later in itertools.pairwise(machine.seen))


class Ledger(aioraft.StateMachine[int]):
    def __init__(self) -> None:
        self.applied: list[bytes] = []

    def apply(self, entry: aioraft.Entry) -> int:
        self.applied.append(entry.data)
        return len(self.applied)

    def query(self, question: bytes) -> int:
        return len(self.applied)

    def snapshot(self) -> bytes:
        return b"".join(self.applied)

    def restore(self, data: bytes) -> None:
        raise NotImplementedError


def new_node(ledger: Ledger, objects: dict[str, Counter] | None = None) -> aioraft.Node[int]:
    members = {1: "127.0.0.1:0"}
    return aioraft.Node(id=1, members=members, data_dir=None, state_machine=ledger, objects=objects, config=TEST_CONFIG)


@contextlib.contextmanager
def in_thread(node: aioraft.Node[int]) -> Iterator[None]:
    """Run `node` where no signal interrupts it."""
    with new_loop(asyncio.SelectorEventLoop) as loop:
        thread = threading.Thread(target=loop.run_forever)
        thread.start()
        try:
            asyncio.run_coroutine_threadsafe(node.start(), loop).result(DEADLINE)
            yield
            asyncio.run_coroutine_threadsafe(node.aclose(), loop).result(DEADLINE)
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()


class Workload:
    """The calls of an application."""

    def __init__(self, caller: aioraft.Node[int] | aioraft.Client) -> None:
        self.caller = caller
        self.acknowledged: list[bytes] = []

    def run_until_stopped(self, name: str, numbers: list[int]) -> None:
        """Interrupt the call `name` at each of `numbers`, and remove them. Return early if the caller stops."""
        call = getattr(self, name)
        with new_loop(asyncio.SelectorEventLoop) as loop:
            run(loop, self.caller.start())
            run(loop, call())
            while numbers and self.caller.status().role != "stopped":
                interrupt(loop, call, numbers.pop())
            run(loop, self.caller.aclose())

    async def propose(self) -> None:
        command = uuid.uuid4().bytes
        await self.caller.propose(command)
        self.acknowledged.append(command)

    async def propose_many(self) -> None:
        commands = [uuid.uuid4().bytes, uuid.uuid4().bytes]
        for command, outcome in zip(commands, await self.caller.propose_many(commands), strict=True):
            if not isinstance(outcome, aioraft.RaftError):
                assert isinstance(outcome, int)
                self.acknowledged.append(command)

    async def read(self) -> None:
        await self.caller.read_barrier()
        await self.propose()
        await self.caller.query(b"")

    async def commits(self) -> None:
        commits = self.caller.commits(await self.caller.read_barrier())
        await self.propose()
        await anext(aiter(commits))

    async def objects(self) -> None:
        await Counter.on(self.caller, "hits").add()


@pytest.mark.slow
@pytest.mark.parametrize("caller", ["node", "client"])
@pytest.mark.parametrize("name", ["propose", "propose_many", "read", "commits", "objects"])
def test_a_signal_in_a_busy_program_stops_the_loop_and_strands_no_call(name: str, caller: str) -> None:
    numbers = list(range(1, 120))
    while numbers:
        ledger = Ledger()
        node = new_node(ledger, {"hits": Counter()} if name == "objects" else None)
        if caller == "node":
            workload = Workload(node)
            workload.run_until_stopped(name, numbers)
        else:
            with in_thread(node):
                workload = Workload(aioraft.connect(node.address, config=TEST_CONFIG))
                workload.run_until_stopped(name, numbers)
        assert len(set(ledger.applied)) == len(ledger.applied)
        assert set(workload.acknowledged) <= set(ledger.applied)


def test_a_signal_while_a_snapshot_begins_strands_no_call() -> None:
    async def snapshot() -> None:
        await core.propose(b"", None)
        with contextlib.suppress(aioraft.SnapshotError):
            await core.snapshot(None)

    class Interrupted(Snapshotting):
        def apply(self, entry: aioraft.Entry) -> None:
            sys.setprofile(raise_in_take)

    def raise_in_take(frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_code.co_name == "take":
            raise SystemExit

    with new_loop(asyncio.SelectorEventLoop) as loop:
        core = run(loop, started(Interrupted()))
        task = loop.create_task(snapshot())
        with pytest.raises(SystemExit) as raised:  # as in a `finally` block, the exception stays alive
            loop.run_until_complete(task)
        run(loop, task)
        run(loop, core.close(0))
    del raised


def test_a_signal_during_a_change_of_the_groups_stops_the_node() -> None:
    def raise_in_change(frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_code.co_name == "_on_group_changed":
            raise SystemExit

    with new_loop(asyncio.SelectorEventLoop) as loop:
        node = new_node(Ledger())
        counters = node.groups("counters", Counter)
        run(loop, node.start())
        opening = loop.create_task(asyncio.wait_for(counters.open("hits"), DEADLINE))
        sys.setprofile(raise_in_change)
        try:
            with pytest.raises(SystemExit):
                loop.run_until_complete(opening)
        finally:
            sys.setprofile(None)
        with pytest.raises(aioraft.FatalError, match="interrupted"):
            loop.run_until_complete(opening)
        run(loop, node.aclose())


@pytest.mark.parametrize("method", ["handle", "getEffectiveLevel"])
def test_a_signal_inside_logging_reaches_the_program(
    method: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def exit_once(*_: object) -> None:
        monkeypatch.undo()
        raise SystemExit

    async def start_and_close() -> None:
        async with new_node(Ledger()) as node:
            await node.propose(b"")

    caplog.set_level(logging.DEBUG, "aioraft")
    monkeypatch.setattr(logging.getLogger("aioraft.raft"), method, exit_once)
    with pytest.raises(SystemExit):
        asyncio.run(start_and_close())
