"""`World`: sets up one simulated run of an application, executes it, and reports the result."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import inspect
import os
import tempfile
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Any, Final, cast

from ..._binding._cluster._node import Node
from ..._binding._config import Duration, as_seconds
from ..._binding._errors import RemovedError, describe_type
from ..._binding._hook_detection import takes_arguments
from ..._binding._runtime import runtime
from .._clocks import held_datetime_methods
from .._simulation import SimulationError, simulation_lock
from ._api_call_tracing import Calls
from ._application import App, Application, isolated_modules
from ._call_faults import CALL_FAULTS
from ._deployment_readiness import Readiness
from ._faults import FAULTS, FaultInjector, network_partition
from ._http_workload import HttpWorkload, Visitor, advice_for
from ._machines import Machine, Main, RunContext
from ._os_patches import simulated
from ._rollback_guard import Rollbacks
from ._scheduler import Scheduler
from ._snapshot_exchange import SnapshotExchange
from ._verdict import LIMIT_S, ViolationError, format_await_stack, settle, stop_all, wait_for_jobs
from ._web_client import WebClient

_TRACE_LINES: Final = 60
_COUNT_MAX: Final = 64
_TRANSCRIPT_VARIABLE: Final = "RAFT_WORLD_TRANSCRIPT"
"""Names a file for every packet and entry of a run. Two such files show where two runs of one seed diverge."""


@dataclasses.dataclass(frozen=True)
class WorldReport:
    """Statistics of a run that passed all checks."""

    seed: int
    """The seed of the run."""
    seconds: float
    """Virtual seconds, including the time to recover and to stop."""
    took: float
    """Real seconds."""
    applied: int
    """Commands that the nodes have applied, each on every node."""
    leaders: int
    """The number of leaders elected in the main log."""
    restored: int
    """Snapshots that were restored."""
    faults: Mapping[str, int]
    """How often each kind of fault was injected."""
    story: Sequence[str] = dataclasses.field(repr=False)
    """The faults, process starts and exits, with their times."""
    digest: str
    """A digest of all packets and entries, with their times. The same seed produces the same digest."""


class World:
    """An application in several processes, with real nodes, but virtual clocks, disks and network.

    docs/reference/testing.md has an example.

    ```python
    World(1, processes=3, main=shop).run(seconds=600, deploy=[shop_v2, shop], check=no_double_sale)
    ```

    - `main`: a coroutine function that creates its objects, starts its node, and works until it is cancelled. It may
      take its `Process`. If it exits with an error from a call, such as a timeout, it is restarted. Other exceptions
      fail the test, and so does a process that keeps failing after the faults.
    - `app`: in place of `main`, an aiohttp or ASGI web application, or its factory, as `"module:attribute"` or
      `"folder/module:attribute"`. Each process imports its own copy. It may also be a function that does the import.
    - `processes`: how many machines bootstrap the cluster. Each runs `main`.
    - `workers`: how many processes run on each machine. They share a node through `Node.from_env`.
    - `clients`: additional machines, without a node. There, `Node.from_env` only connects.
    - `spares`: additional machines, which join and leave during `run`.
    - `environment`: variables for `Node.from_env`, besides those that place its node.
    - `restarts_after`: additional exceptions after which a process is restarted.
    """

    def __init__(
        self,
        seed: int,
        *,
        main: Main | None = None,
        app: App | None = None,
        processes: int = 3,
        workers: int = 1,
        clients: int = 0,
        spares: int = 0,
        environment: Mapping[str, str] | None = None,
        restarts_after: Collection[type[BaseException]] = (),
    ) -> None:
        """Nothing runs before `run` or `play`, each of which begins with empty disks."""
        if not 0 <= seed < 1 << 64:
            raise ValueError(f"a seed of {seed}: it must be between 0 and 2**64 - 1")
        counts = ("processes", processes, 1), ("workers", workers, 1), ("clients", clients, 0), ("spares", spares, 0)
        for name, count, least in counts:
            if type(count) is not int or not least <= count <= _COUNT_MAX:
                raise ValueError(f"{name} = {count!r}: it must be an integer from {least} to {_COUNT_MAX}")
        if not (main is None if app is not None else takes_arguments(main, 0) or takes_arguments(main, 1)):
            raise TypeError(
                'give either a web application, as app="service:app", or main=, a coroutine function that takes its '
                "Process or no arguments"
            )
        self._applications: dict[App, Application] | None = None if app is None else {}
        main = self._build("main", main) if app is None else self._build("app", app)
        self.seed = seed
        """The seed that determines all events."""
        self.machines: list[Machine] = []
        """During a run: the initial members, then the clients, then the spares."""
        self._main = main
        self._workers = workers
        self._environment = dict(environment or {})
        self._founders = processes
        """The number of initial members."""
        self._clients = clients
        self._spares = spares
        self._restarts_after: tuple[type[BaseException], ...] = (RemovedError, *restarts_after)
        self._repeat_command = f"World({seed}, ...)"
        self._faults: Mapping[str, int] = {}
        self._calls: Calls
        self._rollbacks: Rollbacks
        self.__readiness: Readiness

    def run(
        self,
        *,
        seconds: Duration = 60.0,
        visitor: Visitor | None = None,
        deploy: Sequence[Main | App] = (),
        check: Callable[[Node[Any]], object] | Callable[[], object] | None = None,
        faults: Collection[str] | None = None,
    ) -> WorldReport:
        """Inject faults for this many virtual seconds, let the cluster recover, and check it. Raises `SimulationError`.

        - `visitor`: for an `app`, a coroutine function that takes a `WebClient`, and sends the requests of one visit.
          Three tasks call it repeatedly. After the faults, responses with a status of 500 or above must stop.
        - `deploy`: builds that replace `main` during the run, in this order, as rolling deployments. A build that is
          followed by its predecessor may be rolled back halfway. Until a state machine's version is upgraded, the
          builds must restore each other's snapshots. After that, a rollback to an older version is skipped, as is
          one to a build without the state machine after its first command.
          Each new build must start, and its SQL migrations must succeed, even if it is rolled back later.
        - `check`: a function or coroutine function with assertions, called at the end. If it takes an argument, it is
          called with each `Node`, in that node's process. It also fails by returning False.
        - `faults`: the kinds from which the seed chooses; by default all.
        """
        __tracebackhide__ = True
        seconds = as_seconds(seconds)
        if not 0 < seconds < 1e8:
            raise ValueError(f"seconds = {seconds}: it must be a positive number below 1e8")
        known = [*FAULTS, *CALL_FAULTS]
        if not (kinds := set(known if faults is None else faults)).issubset(known):
            raise ValueError(f"faults = {faults!r}: it must list some of {', '.join(map(repr, known))}")
        if isinstance(deploy, str):
            raise TypeError(f"deploy = {deploy!r}: it must be a list of builds")
        builds = [self._build("a build in deploy", it) for it in deploy]
        if not (takes_arguments(visitor, 1) if self._applications else visitor is None):
            raise TypeError(
                'app= and visitor= must be used together, as in `async def visitor(client): await client.get("/")`'
            )
        if check is not None:
            _check_function("check", check, "a Node")

        async def script() -> None:
            spares = self.machines[self._founders + self._clients :]
            injector = FaultInjector(self._site.scheduler, self.machines, spares, self._rollbacks, self.__readiness)
            workload = None if visitor is None else HttpWorkload(self._site.scheduler, self.machines, visitor)
            self._calls.faults.begin(self.seed, seconds, kinds)
            await injector.run(seconds, kinds & FAULTS.keys(), builds)
            self._faults = injector.counts + self._calls.faults.counts
            if workload is not None:
                await workload.finish()
            await self.settle()
            if check is not None:
                await wait_for_jobs(self.machines, self._calls.faults.longest_lease_s or LIMIT_S)
                await self._check(check)

        return self._play(script, 1e9 - 1, deploys=bool(builds))

    def play(self, script: Callable[[], Awaitable[object]], *, timeout: Duration = 3600.0) -> WorldReport:
        """Run a coroutine function that injects the faults itself, through `machines`. Raises `SimulationError`.

        The script has a dedicated machine, on which it may use `aioraft.connect`, and `timeout` virtual seconds.
        """
        __tracebackhide__ = True
        return self._play(script, as_seconds(timeout))

    def isolate(self, *machines: Machine) -> contextlib.AbstractContextManager[None]:
        """In a script, partition these machines from the others for the duration of a `with` block."""
        return network_partition(self._site.scheduler, machines, [it for it in self.machines if it not in machines])

    async def settle(self) -> None:
        """In a script, wait until the nodes are running, `Process.rounds` have finished, and all replicas agree."""
        await settle(self._site, self.machines)

    @property
    def client(self) -> WebClient:
        """A client that sends requests to the `app`, for use in a script or a `check`."""
        if not self._applications:
            raise RuntimeError('this world has no web application: name one, as app="service:app"')
        return WebClient(self._site.scheduler, self.machines)

    def _build(self, argument: str, given: Any) -> Main:
        """An application that is named twice is one build, so that its second deployment is a rollback."""
        if self._applications is None:
            _check_function(argument, given, "its Process")
            return cast("Main", given)
        return self._applications.setdefault(given, Application(argument, given))

    @property
    def _site(self) -> RunContext:
        """The `RunContext` of the current run. Raises RuntimeError outside of a run."""
        if not self.machines:
            raise RuntimeError("this world is not running: call this in the script of play()")
        return self.machines[0]._context

    async def _check(self, check: Any) -> None:
        name = getattr(check, "__name__", "check")

        async def run() -> object:
            if takes_arguments(check, 0):
                result = check()
                return await result if inspect.isawaitable(result) else result
            for machine in [it for it in self.machines if it.node is not None]:
                _check_result(name, await machine.call(check), f" on {machine}")
            return None

        try:
            await _within(name, run, 5 * LIMIT_S)
        except ViolationError as error:
            if self._applications:
                error.args = error.args[0], error.args[1] + advice_for(error.__cause__)
            raise

    async def _direct(self, script: Callable[[], Awaitable[object]], timeout: float) -> None:
        """Start the machines, run the script, and stop them. This is the main task of the test's own event loop."""
        for machine in self.machines[: self._founders + self._clients]:
            machine.start()
        try:
            await _within(getattr(script, "__name__", "script"), script, timeout)
            await stop_all(self.machines)
        except ViolationError as violation:
            self._site.scheduler.fail(violation.args[0], violation.args[1], violation.__cause__)

    def _play(self, script: Callable[[], Awaitable[object]], timeout: float, *, deploys: bool = False) -> WorldReport:
        __tracebackhide__ = True
        if asyncio._get_running_loop() is not None:  # pyright: ignore[reportUnnecessaryComparison]
            raise RuntimeError("a world has its own event loops: run it in a plain function, not in an `async def`")
        began = runtime.monotonic()
        self._faults = dict[str, int]()
        with simulation_lock, tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
            scheduler = Scheduler(self.seed, record=_TRANSCRIPT_VARIABLE in os.environ)
            stack.callback(self._close, scheduler)
            context = RunContext(
                scheduler, os.path.realpath(folder), self._workers, self._environment, self._restarts_after
            )
            roles = [False] * self._founders + [True] * self._clients + [False] * self._spares
            self.machines = [Machine(context, self._main, is_client=is_client) for is_client in roles]
            context.seeds = [it.address for it in self.machines[: self._founders]]
            if self._applications:
                modules = stack.enter_context(isolated_modules(list(self._applications.values()), self._environment))
                scheduler.on_enter = modules.enter
            self._calls = Calls(context)
            self._rollbacks = Rollbacks(context, self.machines)
            self.__readiness = Readiness(context, self.machines)
            with simulated(context, self.seed, held_datetime_methods()), self._calls.watched():
                with contextlib.ExitStack() as watchers:
                    if deploys:
                        watchers.enter_context(self.__readiness.migrations.watched())
                        watchers.enter_context(self._rollbacks.watched())
                        watchers.enter_context(SnapshotExchange(context).watched())
                    scheduler.run(directing := scheduler.director.create_task(self._direct(script, timeout)))
                failure = scheduler.failure
                events = scheduler.trace.events()
                seconds = scheduler.now_ns / 1e9
                digest, applied, leaders, restored = scheduler.machines.summary()
                # What these refer to must be freed inside the simulation.
                del self._calls, self._rollbacks, self.__readiness
                if failure is None:
                    directing.result()
        if failure is not None:
            events = scheduler.trace.lines()
            last_lines = "\n".join(events[-_TRACE_LINES:])
            raise SimulationError(
                failure.check,
                seed=self.seed,
                entry=None,
                details=f"{failure.details}\nPreceding events, in virtual time:\n{last_lines}",
                again=self._repeat_command,
                tell=lambda: events if len(events) > _TRACE_LINES else [],
            ) from failure.cause
        took = runtime.monotonic() - began
        return WorldReport(
            self.seed, seconds, took, applied, leaders, restored, dict(self._faults), events, f"{digest:016x}"
        )

    def _close(self, scheduler: Scheduler) -> None:
        self.machines = []
        if transcript := scheduler.machines.close():
            with open(os.environ[_TRANSCRIPT_VARIABLE], "w", encoding="utf-8") as file:
                file.writelines(f"{line}\n" for line in transcript)


async def _within(name: str, function: Callable[[], Any], seconds: float) -> None:
    """Run the test's script or check. Raise `ViolationError` if it fails, or takes longer than `seconds`."""
    task: asyncio.Task[object] = asyncio.create_task(function())
    if not (await asyncio.wait([task], timeout=seconds))[0]:
        raise ViolationError("no call hangs", f"After {seconds:g} s, {name} waits at{format_await_stack(task)}")
    if isinstance(error := task.exception(), ViolationError):
        raise error
    if error is not None:
        raise ViolationError(name, f"{type(error).__name__}: {error}") from error
    _check_result(name, task.result())


def _check_result(name: str, result: object, where: str = "") -> None:
    if result is False:
        raise ViolationError(name, f"It returned False{where}")
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise ViolationError(name, "It returned a generator, whose body does not run: define it without `yield`")


def _check_function(name: str, function: object, argument: str) -> None:
    if not takes_arguments(function, 0) and not takes_arguments(function, 1):
        raise TypeError(
            f"{name} = {describe_type(function)}: it must be a function that takes {argument} or no arguments"
        )
