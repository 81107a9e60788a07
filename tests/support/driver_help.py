"""Helpers for tests of the bridge between Python and Rust: cores, scripted state machines, event loops.

A core (`aioraft._core.DriverHandle`) is the Rust object behind a `Node`. Here it runs the echo driver, a stand-in for Raft.
"""

from __future__ import annotations

import asyncio
import functools
import gc
import inspect
import os
import pathlib
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any

import aioraft
from aioraft._binding._state_machine import has_snapshot, read_durable_applied
from aioraft._core import DriverHandle

DEADLINE = 60.0
"""The limit for any wait in a test, in seconds. Even on a busy machine, only a hang takes this long."""


class Scripted(aioraft.StateMachine[Any]):
    """Returns each entry's data, or the result of `script`, and records the indexes."""

    def __init__(self, script: Callable[[aioraft.Entry], Any] | None = None) -> None:
        self.script = script
        self.seen: list[int] = []

    def apply(self, entry: aioraft.Entry) -> Any:
        self.seen.append(entry.index)
        return entry.data if self.script is None else self.script(entry)


class ScriptedBatch(Scripted):
    """A `Scripted` with `apply_batch`, whose results `answer` computes."""

    def __init__(self, answer: Callable[[Sequence[aioraft.Entry]], Any]) -> None:
        super().__init__()
        self.answer = answer
        self.sizes: list[int] = []

    def apply_batch(self, entries: Sequence[aioraft.Entry]) -> Any:
        self.sizes.append(len(entries))
        self.seen += [entry.index for entry in entries]
        return self.answer(entries)


class Snapshotting(Scripted):
    """Takes its snapshots from `make`, and records the data passed to `restore` (chunks as a list)."""

    aioraft_snapshot_copies_state = True

    def __init__(self, make: Callable[[], Any] | None = None) -> None:
        super().__init__()
        self.make = make
        self.restored: list[Any] = []

    def snapshot(self) -> Any:
        return repr(self.seen).encode() if self.make is None else self.make()

    def restore(self, data: Any) -> None:
        self.restored.append(data if isinstance(data, bytes) else list(data))


def make_core(
    machine: aioraft.StateMachine[Any] | None = None,
    *,
    members: int = 1,
    config: aioraft.Config | None = None,
    listen: str | int = "127.0.0.1:0",
    data_dir: pathlib.Path | None = None,
    hooks: object = None,
) -> DriverHandle:
    """Return a core on the running loop. With several members it never has a majority, so proposals wait."""
    machine = machine or Scripted()
    core = DriverHandle(
        loop=asyncio.get_running_loop(),
        node_id=1,
        members={member: f"127.0.0.1:{7400 + member}" for member in range(1, members + 1)},
        cluster="default",
        data_dir=None if data_dir is None else str(data_dir),
        listen=listen,
        advertise=None,
        config=config or aioraft.Config(),
        state_machine=machine,
        hooks=hooks,
        batch=isinstance(machine, ScriptedBatch),
        snapshots=has_snapshot(machine),
        durable_applied=read_durable_applied(machine),
    )
    use_echo(core)
    return core


def use_echo(core: DriverHandle) -> None:
    """Have `core.start()` run the echo driver."""
    if not hasattr(core, "_use_echo"):
        raise RuntimeError("this extension module has no echo driver: build it with `make build`, or --features echo")
    core._use_echo()


async def started(
    machine: aioraft.StateMachine[Any] | None = None,
    *,
    members: int = 1,
    config: aioraft.Config | None = None,
    data_dir: pathlib.Path | None = None,
) -> DriverHandle:
    """Return a started core. With a single member, wait until it is the leader."""
    core = make_core(machine, members=members, config=config, data_dir=data_dir)
    await core.start()
    while members == 1 and core.leadership[2] is None:
        await core.wait_leadership(core.leadership[0])
    return core


class WithoutReader(asyncio.SelectorEventLoop):
    """A loop like Windows' proactor, which watches no file descriptors."""

    def add_reader(self, *_: Any) -> None:
        raise NotImplementedError


def new_uvloop() -> asyncio.AbstractEventLoop:
    import uvloop

    return uvloop.new_event_loop()


LOOPS: dict[str, Callable[[], asyncio.AbstractEventLoop]] = {
    "asyncio": asyncio.SelectorEventLoop,
    "uvloop": new_uvloop,
    "without add_reader": WithoutReader,
}
if sys.platform == "win32":
    LOOPS = {"asyncio": asyncio.SelectorEventLoop, "proactor": asyncio.ProactorEventLoop}


def run_on(kind: str, main: Coroutine[Any, Any, Any]) -> None:
    """Run `main` on a loop of this kind. Fail if anything reaches the loop's exception handler."""
    reports: list[dict[str, Any]] = []
    with asyncio.Runner(loop_factory=LOOPS[kind]) as runner:
        runner.get_loop().set_exception_handler(lambda _, report: reports.append(report))
        runner.run(asyncio.wait_for(main, DEADLINE))
        gc.collect()
    gc.collect()
    assert reports == []


def on_every_loop(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Run the test once on each kind of event loop."""
    import pytest  # imported late: driver_programs does not need it, and must start quickly

    @functools.wraps(test)
    def wrapped(loop_kind: str, **arguments: Any) -> None:
        run_on(loop_kind, test(**arguments))

    given = inspect.signature(test)
    kind = inspect.Parameter("loop_kind", inspect.Parameter.POSITIONAL_OR_KEYWORD)
    wrapped.__signature__ = given.replace(parameters=[kind, *given.parameters.values()])
    parametrized: Callable[..., None] = pytest.mark.parametrize("loop_kind", LOOPS)(wrapped)
    return parametrized


async def outcome(call: Awaitable[Any]) -> BaseException:
    """Await `call`, which must raise, and return the exception."""
    try:
        value = await call
    except BaseException as error:
        return error
    raise AssertionError(f"it returned {value!r}")


def refusal(call: Callable[[], Any]) -> BaseException:
    """Call `call`, which must raise, and return the exception."""
    try:
        value = call()
    except BaseException as error:
        return error
    raise AssertionError(f"it returned {value!r}")


def driver_threads() -> list[str]:
    """Return the names of this process's threads that belong to a core. Outside Linux the list is empty."""
    names = []
    for task in pathlib.Path("/proc/self/task").glob("*"):
        try:
            names.append((task / "comm").read_text().strip())
        except (FileNotFoundError, ProcessLookupError):
            continue  # the thread has just ended
    # Once any test has started a node of `aioraft.sync`, the thread for SIGTERM lives as long as the process.
    return [name for name in names if name.startswith("aioraft") and name != "aioraft-sigterm"]


def wait_without_threads() -> None:
    """Wait until no thread of a core is left."""
    end = time.monotonic() + DEADLINE
    while driver_threads():
        assert time.monotonic() < end, driver_threads()
        os.sched_yield()


def waiting_calls(core: DriverHandle) -> dict[str, Callable[[], asyncio.Future[Any]]]:
    """Return the core's calls that return a future, except start, close and snapshot (which some machines lack)."""
    return {
        "propose": lambda: core.propose(b"x", None),
        "propose_many": lambda: core.propose_many([b"x", b"y"], None),
        "read_barrier": lambda: core.read_barrier(None),
        "read_applied": lambda: core.read_applied(0, 1000),
        "wait_applied": lambda: core.wait_applied(1000),
        "wait_leadership": lambda: core.wait_leadership(core.leadership[0]),
        "wait_capacity": lambda: core.wait_capacity(),
        "transfer_leader": lambda: core.transfer_leader(2, None),
    }
