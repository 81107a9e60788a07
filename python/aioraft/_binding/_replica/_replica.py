"""`Replica`: a node's copy of a log, be it the first group or another one."""

from __future__ import annotations

import asyncio
import contextvars
import functools
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from ..._core import DriverHandle, QueryCaller
from .._config import Config
from .._database import UNFINISHED
from .._errors import ConfigError, FatalError, NodeClosedError, ReadTimeoutError
from .._log._claims import Leftovers
from .._log._log import Log
from .._log._route import Route
from .._memory import Budget, check_read
from .._runtime import runtime
from .._runtime._deadline import Deadline
from .._state_machine import (
    StateMachine,
    _overrides,
    fault_check,
    has_batch,
    has_database,
    has_schedule,
    has_snapshot,
    is_durable,
    is_refusal,
)
from .._wire._entries import plain_index
from .._wire._idempotency_cache import FirstCall, keep
from .._wire._moved import CopyMovedError
from .._wire._outcomes import SHORT_ANSWER_BYTES, of_error
from .._wire._queries import ABOUT_NODE, FindFirstCall, NodeQuery, ReportVersion, decode_node_query, decode_wait
from .._wire._query_result import Answer
from .._wire._versions import VersionReport
from ._applier import Applier
from ._checks._apply_failures import ApplyFailures
from ._checks._readiness import Readiness
from ._checks._replay_check import CheckSchedule, ReplayCheck
from ._checks._snapshot_check import SnapshotCheck
from ._checks._state_comparison import StateComparison
from ._client_waits import ClientWaits
from ._compared_machine import ComparedMachine
from ._database_machine import DatabaseMachine
from ._database_queries import DatabaseQueries
from ._machine_health import MachineHealth
from ._missing_machine_guard import MissingMachineGuard
from ._replica_context import ReplicaContext
from ._scheduled_commands import Schedule
from ._upgrades import Upgrades
from ._watched_queries import WatchedQueries


class NodeParts(NamedTuple):
    """What all copies on a node share."""

    id: int
    data_dir: str | None
    checks: CheckSchedule | None
    """None without a data directory."""
    answer: Callable[[NodeQuery], object]
    has_workers: bool
    """Whether clients on its machine may share its memory. One takes twice an answer's size to receive it."""
    is_in_test: bool
    """Whether to make the checks that cost too much for production."""
    context: contextvars.Context
    """That of the node's start. The copy of a group is made within some caller's, of which its tasks are no part."""
    health: MachineHealth


class Placement(NamedTuple):
    """What sets the copy of a further group apart."""

    first: Replica
    id: int
    kind: str
    path: str
    """Its kind and name, with a slash."""
    is_common: bool
    leftovers: Callable[[], Leftovers]


class Replica(Route):
    """The local route. It wires an `Applier` to a core, with the comparison of its state and the check of its replay.

    Call `open`, and `attach` once the core runs.
    """

    node: NodeParts
    copies: StateComparison
    context: ReplicaContext
    upgrades: Upgrades
    """Also used by the core."""
    database_queries: DatabaseQueries | None = None
    """Set if the state machine has an embedded database."""
    machine_guard: MissingMachineGuard | None = None
    """Set before `open`, for the main log of a node without a state machine."""

    def __init__(
        self,
        machine: StateMachine[Any],
        name: str,
        config: Config,
        group: Placement | None = None,
        log: Log | None = None,
    ) -> None:
        """With `log`, it is to replace the route of that one."""
        beside = group.first if group is not None else None if log is None else log.route
        super().__init__(name, config, beside, 0 if group is None else group.id)
        self.machine = machine
        self.replay: ReplayCheck | None = None
        """Set if the state is checked after a restart. It must not be shown before."""
        self.is_fault: Callable[[BaseException], bool] | None = None
        """If set, the core asks it about each exception of `apply`, and stops the node for a fault of the machine."""
        self.keep_outcome: Callable[[Any, bool], bytes | None] | None = None
        """If set, the core calls it for each command with a key, and keeps what it returns."""
        self.on_exception: Callable[[BaseException, int, int], None] | None = None
        """If set, the core calls it with each exception that is a command's result, its index and its wall time."""
        self.schedule: Schedule | None = None
        """Set if the state machine has `scheduled_command`."""
        self.on_end: Callable[[], None] | None = None
        """If set, the core calls it once it has ended, and before the calls that wait for that end."""
        self.client_waits = ClientWaits(self._wait_for_news)
        self._group = group
        self._is_outdated = False
        self.applier = make_applier(machine, self)
        self.backend = self.applier.backend
        self.serve(log or Log(self))

    def serve(self, log: Log) -> None:
        """Let the back end of this copy call `log`."""
        self.log = log
        if self.backend is not None:
            self.backend.serve(log)

    def open(
        self, node: NodeParts, make_driver: Callable[[object, bool, bool], DriverHandle], durable_index: int = 0
    ) -> DriverHandle:
        """`make_driver` gets what applies the entries, whether that takes batches, and whether it has snapshots.

        `durable_index` is the plain index up to which a state that is durable by itself has applied the log.
        """
        machine, applier, own, group = self.machine, self.applier, self.applier.own, self._group
        self.node, self.copies = node, applier.copies
        if group is None:
            self.copies.node = node.id
            if applier.has_digests:
                self.copies.compare_when_quiet()
        else:
            self.copies.begin_group(group.path, group.first.copies)
            self.clock = asyncio.get_running_loop().time
        if own is not None:
            raised = self.copies.raised = ApplyFailures(self.copies, durable_index)
            if group is None:
                readiness = Readiness(self.copies, raised, functools.partial(is_refusal, own))
                node.health.readiness = raised.readiness = readiness
                self.copies.on_report = readiness.receive
            self.is_fault = fault_check(own, node.data_dir)
            self.keep_outcome = keep if own._aioraft_keeps_results else None
            self.on_exception = node.health.add_machine(own, None if group is None else group.path)
        if node.checks is not None and has_snapshot(machine) and not is_durable(machine):
            snapshot_check = None
            if node.is_in_test and _overrides(self.state_machine, "state_digest"):
                snapshot_check = SnapshotCheck(self.state_machine)
            self.replay = ReplayCheck(node.checks, applier, None if group is None else group.path, snapshot_check)
        kind = None if group is None else group.kind
        self.upgrades = Upgrades(self.state_machine, self.name, node.id, kind, applier)
        if has_schedule(self.state_machine):
            self.schedule = Schedule(self, self.version_gate, self.state_machine.scheduled_command, node.health)
        for_driver = applier.open(self, self.replay, self.copies.raised)
        self.driver = driver = make_driver(for_driver, has_batch(machine), has_snapshot(machine))
        if isinstance(applier, DatabaseMachine):
            applier.connect(driver)
            database = machine._aioraft_database()
            node.health.add_database(database, node.id)
            self.database_queries = DatabaseQueries(self, applier, database)
        if self.machine_guard is not None:
            self.machine_guard.connect(driver)
        if self.replay is not None:
            self.replay.attach(driver)
        if self.copies.raised is not None:
            self.copies.raised.attach(driver)
        return driver

    async def wait_for_state(self, durable_index: int) -> None:
        """Wait until the node's own log has restored its snapshot, and checked its replay. Raises `FatalError`."""
        if self.replay is not None:
            return await self.replay.wait()
        driver = self.started_driver()
        snapshot_index = plain_index(driver.status()["snapshot_index"])
        if durable_index and durable_index == snapshot_index:
            # The snapshot of a repair is restored even then (rule E3). Any answer of the core waits behind that.
            await driver.locks(0)
        while max(durable_index, plain_index(driver.applied)) < snapshot_index:
            await driver.wait_applied(driver.applied)

    def prepare_to_close(self) -> None:
        """A state that is durable by itself takes no snapshot when it closes, which is when others store this."""
        if self.driver is not None and self.copies.raised is not None and is_durable(self.machine):
            self.copies.raised.store()

    def close_state(self, close_folder: Callable[[], None]) -> None:
        """The core has ended."""
        if isinstance(self.applier, DatabaseMachine):
            self.applier.pause_checks()
        close_folder()
        if self.database_queries is not None:
            self.database_queries.close()

    def attach(self) -> None:
        driver, group = self.started_driver(), self._group
        if group is None:
            node_driver, budget, is_common = (
                driver,
                Budget(self.node.id, driver, self.config, self.node.health.report),
                True,
            )
        else:
            node_driver, budget, is_common = group.first.context.driver, group.first.context.budget, group.is_common
        self.budget = budget
        path, shared = (None, {}) if group is None else (group.path, group.first.context.shared)
        self.context = ReplicaContext(
            self.node.id, self.config, driver, node_driver, budget, is_common, self.running_driver, path, shared
        )
        self.applier.attach(self.context)
        self.copies.attach(driver)
        self.client_waits.attach(driver)
        if self.schedule is not None:
            self.schedule.start(self.node.context.copy())

    # Versions

    @property
    def known_version(self) -> int:
        """The newest version of the state machine that this build knows."""
        return self.state_machine._aioraft_version

    async def report_version(self, needed: int, *, stale: bool) -> VersionReport:
        if needed > self.known_version:  # no wait could help: this process would have to start again
            remedy = (
                "add it to its schema"
                if self.state_machine._aioraft_sql_digests()
                else f"give its class the keyword version={needed}"
            )
            raise ConfigError(
                f"the call needs version {needed}, but {type(self.state_machine).__name__} knows only version "
                f"{self.known_version}: {remedy}"
            )
        self.running_driver()
        await self.wait_until_readable(stale, None)
        return self._report_version(needed)

    def _report_version(self, needed: int) -> VersionReport:
        first = self if self._group is None else self._group.first
        return self.upgrades.report(needed, self.started_driver(), first.started_driver())

    # The calls of this node

    @functools.cached_property
    def state_machine(self) -> StateMachine[Any]:
        """That of the application, if it has one."""
        return self.machine if self.applier.own is None else self.applier.own

    async def key_lifetime(self, deadline: Deadline) -> float:
        return self.config.key_lifetime

    async def first_call(self, digest: bytes, repeat: int, deadline: Deadline) -> FirstCall | None:
        return self._find_first_call(digest, repeat)

    def _find_first_call(self, digest: bytes, repeat: int) -> FirstCall | None:
        found = self.started_driver().first_call(digest, repeat)
        return None if found is None else FirstCall.from_driver(*found)

    async def query_machine(self, question: bytes, stale: bool, seconds: float | None) -> Any:
        driver = self.running_driver()
        queries = self.database_queries if self.database_queries and self.database_queries.has_threads else None
        began = 0.0 if queries is None else runtime.monotonic()
        await self.wait_until_readable(stale, seconds)
        try:
            driver.begin_query()
            if queries is None:
                return self.state_machine.query(question)
            if (answer := queries.begin(question)) is not UNFINISHED:
                return answer
        finally:
            driver.end_query()
        return await queries.finish(question, None if seconds is None else began + seconds - runtime.monotonic())

    def next_answer(self, question: bytes, seen: bytes, after: int, *, wants_pickle: bool) -> Awaitable[Answer]:
        return self._watched.next(question, seen, after, wants_pickle=wants_pickle)

    @functools.cached_property
    def _watched(self) -> WatchedQueries:
        return WatchedQueries(self, self.started_driver(), self.state_machine.query, self.database_queries)

    async def wait_until_readable(self, stale: bool, seconds: float | None) -> None:
        """Wait until the state may be shown; unless `stale`, also until it has all that was committed before."""
        if not stale:
            await self.started_driver().read_barrier_in_task(seconds)
        elif self.replay is not None:
            await self.replay.wait()
        if self.applier.is_midway or (self.driver is not None and self.driver.has_unconfirmed_upgrade):
            await self._wait_until_whole(seconds)
        if self._is_outdated:  # the wait has ended just before the copy
            raise CopyMovedError(f"this node's replica of {self.name} was replaced", False)

    async def _wait_until_whole(self, seconds: float | None) -> None:
        if self.started_driver().has_unconfirmed_upgrade:
            cause = "waiting for the outcome of an upgrade"
        elif self.applier.restored is not None:
            cause = "restoring a snapshot"
        elif self.database_queries is not None:
            cause = "committing a slow write"
        else:  # a paused entry waits for nothing but the event loop
            await self.entry_ended()
            return
        try:
            async with asyncio.timeout(seconds):
                await self.entry_ended()
        except TimeoutError:
            raise ReadTimeoutError(f"{self.name} is {cause}: retry, or read from another node") from None

    @property
    def is_midway(self) -> bool:
        return self.applier.is_midway or (self.driver is not None and self.driver.has_unconfirmed_upgrade)

    async def entry_ended(self) -> None:
        """Wait until no entry (rules C8, C12), snapshot (rule C9) or upgrade (rule E19) is applied only in part."""
        while self.is_midway:
            driver = self.started_driver()
            if self.applier.restored is None:
                await driver.wait_applied(driver.applied)
            else:
                await self.applier.restored.wait()  # a repair may restore the state of the same index
                self.running_driver()  # a restore that has failed has left half a state

    # The calls of clients

    def answer(self, question: bytes) -> object:
        """Answer a client. Called by `_outcomes.ask`."""
        if question[:1] != ABOUT_NODE:
            return self.applier.answer(question, has_workers=self.node.has_workers)
        match asked := decode_node_query(question):
            case FindFirstCall(digest, repeat):
                first = self._find_first_call(digest, repeat)
                return None if first is None else (first.entry_index, first.is_accepted, first.outcome)
            case ReportVersion(needed):
                return self._report_version(needed).for_client()
            case _:
                return self.node.answer(asked)

    async def _wait_for_news(self, question: bytes, caller: QueryCaller) -> tuple[bytes, int | None]:
        """See `ClientWaits`."""
        if question[:1] != ABOUT_NODE:
            return await self.applier.wait_for_news(question), None
        asked = decode_wait(question)
        try:
            answer = await self._watched.next(*asked, wants_pickle=False, caller=caller)
            if len(answer.outcome) > SHORT_ANSWER_BYTES:
                self.check_answer(len(answer.outcome))
        except (NodeClosedError, FatalError):
            raise
        except Exception as error:
            return of_error(error), None
        return answer.outcome, answer.applied_index

    def check_answer(self, size_bytes: int) -> None:
        """Raise `MemoryLimitError` if an encoded answer must not wait in a socket. Called by `_outcomes.ask`."""
        check_read(size_bytes)

    # The end of a copy

    def _leftovers(self) -> Leftovers | None:
        return None if self._group is None else self._group.leftovers()

    @property
    def can_be_rebuilt(self) -> bool:
        """Whether this copy has failed, and a new state may fare better: not if this build does not fit the log."""
        stopped = self.started_driver().stopped
        is_edited = self.replay is not None and self.replay.has_failed
        return stopped is not None and isinstance(stopped.__cause__, Exception | None) and not is_edited

    def outdate(self) -> None:
        """Make direct reads of this ended copy's state raise an error. The group's `read_barrier` goes on, so a program
        that has kept the state would take it for current.
        """
        self._is_outdated = True
        self.applier.hide_state()


@functools.singledispatch
def make_applier(machine: StateMachine[Any], replica: Replica) -> Applier:
    """Return the applier for a new replica, by the class of its state."""
    return DatabaseMachine(machine) if has_database(machine) else ComparedMachine(machine)
