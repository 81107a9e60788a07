"""`Machine` and `Process`: the simulated hosts of a `World` and their processes, and how they start, fail and exit."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import dataclasses
import inspect
import os
import pathlib
import random
import shutil
import signal
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Final, TypeAlias, cast

from ..._binding._cluster._node import Node
from ..._binding._cluster._state_machine_folder import StateFolder
from ..._binding._config import Duration, as_seconds
from ..._binding._errors import ApplyError, ConfigError, FatalError, RaftError, RemovedError, WrongLoopError
from ..._binding._hook_detection import takes_arguments
from ..._binding._replica._machine_record import MachineMissing
from ...objects._evolution._describe._migrations import TypeChanged
from .._simulated_folders import SimulatedFolder
from ._loop import Loop, leaf_exceptions
from ._scheduler import Scheduler
from ._servers import Server

Main: TypeAlias = "Callable[[Process], Awaitable[object]] | Callable[[], Awaitable[object]]"

_COMPACTION_INTERVAL_S: Final = 2.0, 10.0
_RESTART_S: Final = 1.0
_GRACE_S: Final = 60.0
"""From SIGTERM to SIGKILL."""


def build_name(main: Main) -> str:
    function = getattr(main, "func", main)  # of `functools.partial`
    return getattr(function, "__name__", "its build")


@dataclasses.dataclass
class RunContext:
    """What the machines of one run share."""

    scheduler: Scheduler
    folder: str
    workers: int
    environment: dict[str, str]
    restarts_after: tuple[type[BaseException], ...]
    seeds: list[str] = dataclasses.field(default_factory=list[str])
    processes: dict[int, Process] = dataclasses.field(default_factory=dict[int, "Process"])
    """All processes that have started, by their IDs."""
    is_work_over: bool = False
    """Whether the workload has ended, so that `Process.rounds` starts no further round."""


class Machine:
    """A machine in a `World`. It has a disk and can host one node. Its methods are for `World.play` scripts."""

    def __init__(self, site: RunContext, main: Main, *, is_client: bool = False) -> None:
        """Private: see `World.machines`."""
        self._context = site
        self._scheduler = site.scheduler
        number, address = site.scheduler.machines.add()
        self.number = number
        """The machine number, starting at 1. The initial members use these numbers as their IDs."""
        self.address = address
        """The address on which its node listens."""
        self.data_dir = os.path.join(site.folder, str(number))
        """Its node's data directory. Other files in it are real files, and survive every crash. Only a state machine's
        directory reverts to its last `make_durable` on power failure.
        """
        self.is_client = is_client
        """Whether it is meant to run without a node."""
        self.main = main
        """The build that its next processes run."""
        self.memory = 8 << 30
        """The memory limit of each process, in bytes. A process uses 32 MiB and the size of its node's state."""
        self.processes: list[Process] = []
        """The running processes."""
        self._is_on = False
        self._paused_until_ns = 0
        self._failures: list[tuple[float, BaseException]] = []
        """When and why its processes had to be started again."""
        self._state_files: SimulatedFolder | None = None
        os.mkdir(self.data_dir)

    def __repr__(self) -> str:
        return f"machine {self.number}"

    @property
    def node(self) -> Node[Any] | None:
        """The node that runs here. Use it through `call`, apart from `status` and `members`."""
        return next((it.node for it in self.processes if it.node is not None), None)

    async def call(self, function: Callable[[Node[Any]], object]) -> Any:
        """Wait until a node runs here. Then call `function` with it on its event loop, as `Process.call` does."""
        while (process := next((it for it in self.processes if it.node is not None), None)) is None:  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        return await process.call(function, process.node)

    def start(self, main: Main | None = None) -> None:
        """Start the processes that are missing, with another build if one is given."""
        self.main = main or self.main
        self._is_on = True
        while len(self.processes) < self._context.workers:
            self.processes.append(Process(self))

    async def stop(self, *, leave: bool = False) -> None:
        """Stop all processes. With `leave`, the node closes as with `aclose(leave=True)`."""
        self._is_on = False
        if self.node is not None:
            self.node._leave_if(leave)
        await asyncio.gather(*(it.stop() for it in self.processes))

    def cut_power(self) -> None:
        """Kill all processes without notifying the peers. The disk may lose unsynced writes."""
        self._scheduler.record_event(f"{self} loses power")
        self._is_on = False
        for process in list(self.processes):
            process._end(loses_power=True)

    def wipe(self) -> None:
        """Replace the disk with an empty one. The machine loses power if it is running."""
        if self.processes:
            self.cut_power()
        self._scheduler.record_event(f"{self} gets an empty disk")
        shutil.rmtree(self.data_dir)
        os.mkdir(self.data_dir)

    def pause(self, seconds: Duration) -> None:
        """Suspend the whole machine, as during a virtual machine migration. Its clocks keep running."""
        seconds = as_seconds(seconds)
        self._paused_until_ns = until_ns = max(self._paused_until_ns, self._scheduler.after_ns(seconds))
        self._scheduler.record_event(f"{self} is suspended for {seconds:.1f} s")
        self._scheduler.machines.pause(self.number, until_ns)
        for process in self.processes:
            for loop in self._scheduler.loops_of(process.pid):
                loop.blocked_until_ns = max(loop.blocked_until_ns, until_ns)

    def _restart(self, *, is_removed: bool) -> None:
        if self._is_on:
            if is_removed:
                self.wipe()
            self.start()


class Process:
    """A process in a `World`, from start to exit. It is passed to `main` if `main` takes an argument."""

    def __init__(self, machine: Machine) -> None:
        """Private: see `Machine.start`."""
        self._context, self._scheduler = context, scheduler = machine._context, machine._scheduler
        self.machine = machine
        """The machine on which it runs."""
        self.pid = len(context.processes) + 1
        """The process ID, unique within this run."""
        self.random = random.Random(scheduler.random.getrandbits(64))
        """The process's random number generator, determined by the seed."""
        self._loop = scheduler.new_loop(repr(self), machine.number)
        self._loop.blocked_until_ns = machine._paused_until_ns
        self._node: Callable[[], Node[Any] | None] = lambda: None
        self._server: Server | None = None
        self._ended_tasks: dict[str, BaseException | None] = {}
        self._files: set[int] = set()
        self._rounds = weakref.WeakKeyDictionary[_Rounds, None]()
        self._state_folder: StateFolder | None = None
        self._compacting: asyncio.Task[None] | None = None
        self._main = machine.main
        self._is_stopping = False
        self._is_retired = False
        self._ended = scheduler.director.create_future()
        context.processes[self.pid] = self
        scheduler.record_event(f"{self} starts {build_name(machine.main)}")
        self._task = self._loop.create_task(self._run(machine.main), context=contextvars.Context())
        self._task.add_done_callback(lambda _: self._end())

    def __repr__(self) -> str:
        return f"process {self.pid} on {self.machine}"

    @property
    def seeds(self) -> list[str]:
        """The addresses of the cluster's initial members, also usable with `aioraft.connect`."""
        return list(self._context.seeds)

    @property
    def settings(self) -> dict[str, Any]:
        """The arguments that place a node here: `aioraft.Node(**process.settings, objects=...)`."""
        return {
            "name": f"machine-{self.machine.number}",
            "seeds": self.seeds,
            "bootstrap_expect": len(self.seeds),
            "advertise": self.machine.address,
            "data_dir": self.machine.data_dir,
        }

    @property
    def node(self) -> Node[Any] | None:
        """The node in this process, from the end of its startup until it stops."""
        node = self._node()
        return None if node is None or node._is_starting or not node._running or node._running.stopped else node

    def rounds(self, pause: Duration = 0.2) -> AsyncIterator[int]:
        """Count from 1, with random pauses of this mean in seconds: `async for number in process.rounds():`.

        Soon after the last fault, no further round starts, so `check` finds the cluster idle, and a round that does not
        finish fails the test.
        """
        rounds = _Rounds(self, as_seconds(pause))
        self._rounds[rounds] = None
        return rounds

    async def call(self, function: Callable[..., object], *args: object) -> Any:
        """Call a function in this process and await its result there. Raises ProcessLookupError if it exits first.

        If the function is a method of its node, or takes the node as an argument, it runs on the node's event loop.
        """
        node, given = self.node, (getattr(function, "__self__", None), *args)
        loop = cast("Loop", node._event_loop) if node is not None and any(it is node for it in given) else self._loop

        async def run() -> Any:
            result = function(*args)
            return await result if inspect.isawaitable(result) else result

        task, done = loop.start_call(run()), asyncio.Event()
        for ending in task, self._ended:
            ending.add_done_callback(lambda _: done.set())
        try:
            await done.wait()
        finally:
            task.cancel()
        if not task.done() or task.cancelled():
            raise ProcessLookupError(f"{self} exited during the call")
        return task.result()

    def block(self, seconds: Duration) -> None:
        """Block its event loop, like a long computation. The node's threads and the `from_env` loop keep running."""
        seconds = as_seconds(seconds)
        self._loop.blocked_until_ns = max(self._loop.blocked_until_ns, self._scheduler.after_ns(seconds))
        self._scheduler.record_event(f"the event loop of {self} is blocked for {seconds:.1f} s")

    def kill(self) -> None:
        """Kill the process, as SIGKILL does."""
        self._scheduler.record_event(f"{self} is killed")
        self._end()

    async def stop(self) -> None:
        """Call its loop's SIGTERM handler, or else cancel `main`. Kill it if it has not exited after a minute."""
        self._terminate()
        if not (await asyncio.wait([self._ended], timeout=_GRACE_S))[0]:
            self.kill()

    def _terminate(self) -> None:
        if not self._is_stopping and not self._ended.done():
            self._is_stopping = True
            self._scheduler.record_event(f"{self} is asked to stop")
            cancel = asyncio.Handle(self._task.cancel, (), self._loop)
            self._loop.ready.append(self._loop.signal_handlers.get(signal.SIGTERM, cancel))

    def _retire(self) -> None:
        """Replace this process, whose build is too old for the cluster. It may be in the middle of its turn."""

        def replace() -> None:
            self._end()
            self.machine._restart(is_removed=False)

        if not self._is_retired:
            self._is_retired = True
            self._scheduler.record_event(f"{self} is replaced: its build is too old for the cluster")
            self._scheduler.director.call_soon(replace)

    async def _run(self, main: Any) -> None:
        try:
            if not inspect.isawaitable(work := main() if takes_arguments(main, 0) else main(self)):
                raise TypeError('main must be an `async def`. Name a web application as app="service:app"')
            await work
        except (KeyboardInterrupt, GeneratorExit):
            raise
        except BaseException as error:
            self._handle_main_error(error)
        else:
            if not self._is_stopping:
                advice = "let it wait, as with `await node.wait_stopped()`"
                self._scheduler.fail("main runs until it is stopped", f"main returned in {self}: {advice}")
        if others := sorted(asyncio.all_tasks() - {self._task}, key=hash):  # as `asyncio.run` does
            for task in others:
                task.cancel()
            await asyncio.wait(others)

    def _handle_main_error(self, error: BaseException) -> None:
        """Fail the run if the exception from `main` shows a bug. Otherwise restart the process, as a supervisor would.

        It is no bug if a call fails because of a fault, and that ends the process.
        """
        if self._ended.done() or (self._is_stopping and isinstance(error, asyncio.CancelledError | SystemExit)):
            return
        if self._is_retired:
            return
        errors = leaf_exceptions(error)
        node = self._node()
        if node and node._running and isinstance(removal := node._running.stopped, RemovedError):
            # Its sessions in groups end with it, and their errors do not say why.
            errors = [removal if isinstance(leaf, FatalError) else leaf for leaf in errors]
        for leaf in errors:
            is_bug = isinstance(leaf, ApplyError | ConfigError | FatalError | WrongLoopError)
            # An old build stops at a migrated snapshot, and at the first command for a state machine that it lacks.
            # That fails the test only if no newer build follows.
            is_bug &= not (isinstance(leaf, FatalError) and isinstance(leaf.__cause__, TypeChanged | MachineMissing))
            if (is_bug or not isinstance(leaf, RaftError)) and not isinstance(leaf, self._context.restarts_after):
                return self._scheduler.fail("no process fails", f"{self} raised {leaf!r}", leaf)
        self._scheduler.record_event(f"{self} ends with {type(errors[0]).__name__}: {errors[0]!s:.160}")
        is_removed = any(isinstance(leaf, RemovedError) for leaf in errors)

        def restart_soon(_: object) -> None:
            self._scheduler.director.call_later(_RESTART_S, lambda: self.machine._restart(is_removed=is_removed))

        if not self._is_stopping:
            self.machine._failures.append((self._loop.time(), errors[0]))
            self._ended.add_done_callback(restart_soon)

    def _open_state_folder(self, folder: StateFolder) -> None:
        self._state_folder = folder
        if self.machine._state_files is None or not any(folder.path.iterdir()):
            self.machine._state_files = SimulatedFolder(folder.path, pathlib.Path(self._context.folder))
        self._compacting = asyncio.create_task(self._compact_periodically(folder))

    async def _compact_periodically(self, folder: StateFolder) -> None:
        """Take snapshots. A run is too short for the usual ones, so the node would never call `make_durable`."""
        while folder.is_open:
            await asyncio.sleep(self.random.uniform(*_COMPACTION_INTERVAL_S))
            if folder.is_open and (node := self.node) is not None and not self._context.is_work_over:
                with contextlib.suppress(RaftError):
                    await node.snapshot()

    def _end(self, *, loses_power: bool = False) -> None:
        """End the process at once, and release its files as the operating system would."""
        if not self._ended.done():
            self._ended.set_result(None)
            self.machine.processes.remove(self)
            self._scheduler.kill(self._loop, loses_power=loses_power)
            folder = self._state_folder
            files = self.machine._state_files
            if folder is not None and folder.is_open and files is not None:
                if os.path.dirname(folder.path) == self.machine.data_dir:
                    folder.release.detach()  # its lock is among the files below
                    files.crash(folder.close, loses_power=loses_power)
                folder.close()
            while self._files:
                os.close(self._files.pop())


class _Rounds(AsyncIterator[int]):
    """The iterator of `Process.rounds`. The checks after the faults read it to find rounds that hang."""

    def __init__(self, process: Process, pause_s: float) -> None:
        self._process, self._pause_s, self._number = process, pause_s, 0
        self.worker: asyncio.Task[Any] | None = None
        """The task that is inside a round."""
        self.has_finished_one = False

    async def __anext__(self) -> int:
        self.worker = None
        self.has_finished_one = self._number > 0
        await asyncio.sleep(self._process.random.uniform(0, 2 * self._pause_s))
        if self._process._context.is_work_over:
            await asyncio.sleep(1e9)
        self.worker = asyncio.current_task()
        self._number += 1
        return self._number
