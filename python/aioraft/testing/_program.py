"""`Program`: the application in one simulated cluster. `World` here is the Rust simulator of `_core`."""

from __future__ import annotations

import contextlib
import itertools
import random
from collections.abc import Callable, Generator
from typing import Any, Final, Generic, TypeVar

from .._binding._state_machine import (
    LOCAL_ERRORS,
    StateMachine,
    already_claimed_error,
    check_state_machine,
    has_folder,
    has_schedule,
    has_snapshot,
    is_durable,
)
from .._binding._usage_warnings import warn_of_usage
from .._core import Entry
from ..objects._replica._objects import Objects
from ._clocks import Clock, Clocks, seeded_random
from ._durable_replicas import Disks, DurableReplica
from ._experiments._calls import Question
from ._experiments._instances import InstanceFactory, SnapshotFailure
from ._experiments._isolation import CheckSkipped
from ._experiments._restore_check import RESTORE_CHECK, RestoreCheck, Trial
from ._experiments._shared_state import SharedStateCheck
from ._experiments._states import own_machine
from ._findings import Disagreement, Finding
from ._host_reads import HostReads
from ._query_check import QueryCheck
from ._replayer import Replayer
from ._replicas import (
    AgreementChecker,
    SimulatedReplica,
    as_command,
    parts_of,
    upgrade_to_known_version,
)
from ._simulation_findings import SimulationFindings

R = TypeVar("R")

START_TIME_S: Final = 1_735_689_000.0
"""Ten minutes before the end of a year, in UTC, so that the clocks of the nodes differ even in the year."""

CLOCK_OFFSET_S: Final = 1.5 * 86_400.0
"""Seconds between the initial clocks of two nodes with consecutive ids, varied at random by up to a third."""

REPLAY_SHIFTS_S: Final = (-5 * 365 * 86_400.0, 10 * 365 * 86_400.0)
"""What is added to the clock of a replica that replays the log, in turn. So that happens both before and long after any
deadline that `apply` has computed from an entry."""

CLOCK_SPEEDS: Final = (1, 60, 3600)
"""The speeds of the nodes' clocks. They differ so much that the nodes disagree on whether a second or a day is over."""

_TRIAL_POSITIONS_MAX: Final = (8, 32, 100, 200, 400, 1 << 32)
"""One snapshot is tried within each of these numbers of entries. Most come early, since each trial replays the log."""

_EARLY_ENTRIES: Final = 400
_SHRINKING_TRIALS: Final = 2

_LAGS_MAX: Final = (8, 32, 1 << 32)
"""How far a node lags that receives a snapshot."""

_ENTRIES_AFTER_RESTORE: Final = 32
_COMPARED_QUERIES: Final = 24

_APPLY_CALLERS: Final = SimulatedReplica[Any].apply.__code__, SimulatedReplica[Any].apply_batch.__code__


class Program(Generic[R]):
    """The application in one simulated cluster, with the methods that `World` calls."""

    def __init__(
        self,
        seed: int,
        factory: Callable[[], StateMachine[R]],
        command: Callable[[random.Random], bytes],
        findings: SimulationFindings,
    ) -> None:
        self.seed = seed
        self.host_reads = HostReads(_APPLY_CALLERS)
        self._findings = findings
        self.snapshots = 0
        self.has_snapshot = False
        self._objects: Objects | None = None
        self._disks: Disks | None = None
        self._factory = factory
        self._command = command
        self._clocks = Clocks()
        self._starts: dict[int, int] = {}
        self._replicas: dict[int, SimulatedReplica[R]] = {}
        self._rng = random.Random(seed)
        self._command_rng = random.Random(self._rng.getrandbits(64))
        self._client_clock = Clock(START_TIME_S)
        self.sample = factory()
        check_state_machine(self.sample)
        self.instances = InstanceFactory(self._make_machine, self.sample, self._clocks, START_TIME_S)
        self.checker = AgreementChecker(findings.command_errors, self.instances)

    @contextlib.contextmanager
    def simulated_environment(self) -> Generator[None, None, None]:
        """Replace the clocks, and seed `random`, so that a failure can be repeated. Record what `apply` reads from the
        host.
        """
        machine = self.sample
        self._objects = machine if isinstance(machine, Objects) else None
        self._findings.begin_cluster(machine)
        with contextlib.ExitStack() as stack:
            if has_folder(machine):
                self._disks = stack.enter_context(Disks(self._factory, self.checker))
            elif is_durable(machine):
                warn_of_usage(
                    f"{type(machine).__name__} has durable_applied() and no folder=True, so the simulation cannot "
                    "restart it from its database, and checks neither that position nor make_durable(): set "
                    "folder=True, and keep its files in the directory passed to open_folder()"
                )
            stack.enter_context(seeded_random(self.seed))
            stack.enter_context(self._clocks.installed(*parts_of(machine)))
            stack.enter_context(self.host_reads.installed(parts_of(machine)))
            yield

    def command(self, now: int) -> bytes:
        """Return the next command. Called by `World`."""
        self._client_clock.set(now)
        if (command := self._due_command()) is None:
            with self._clocks.at(self._client_clock):
                command = self._command(self._command_rng)
        if not isinstance(command, bytes):
            raise TypeError(f"command returned {type(command).__name__}: a command is bytes")
        return command if self._objects is None else as_command(command, self._command_rng, self._objects)

    def _due_command(self) -> bytes | None:
        """Sometimes return a scheduled command that is due. It comes from any replica, so it may be outdated."""
        replicas = [it for it in self._replicas.values() if has_schedule(own_machine(it.machine))]
        if not replicas or self._command_rng.random() < 0.5:
            return None
        return self._command_rng.choice(replicas).due_command()

    def start(self, now: int, node: int) -> SimulatedReplica[R]:
        """Start a replica on `node`. Called by `World`."""
        self._starts[node] = self._starts.get(node, 0) + 1
        restarts = sum(self._starts.values()) - len(self._starts)
        clock = self._make_clock(node, REPLAY_SHIFTS_S[restarts % 2] if self._starts[node] > 1 else 0.0)
        clock.set(now)
        with self._clocks.at(clock):
            machine = self._factory()
        check_state_machine(machine)
        # `_state_machine.claim` makes the same check, but keeps a weak reference. A Ctrl-C during the callback of that
        # reference would be lost, because Python ignores exceptions there.
        if any(machine is other.machine for other in self._replicas.values()):
            raise already_claimed_error(machine)
        self.has_snapshot = has_snapshot(machine)
        rng = random.Random(self._rng.getrandbits(64))
        kind = SimulatedReplica[R] if self._disks is None else DurableReplica[R]
        replica = kind(self.checker, self._clocks, machine, rng, clock, node=node, start=self._starts[node])
        with self._clocks.at(clock):
            if self._disks is not None and isinstance(replica, DurableReplica):
                replica.continue_on(*self._disks.restart(node, machine, loses_power=rng.random() < 0.5), rng)
            else:
                upgrade_to_known_version(machine)
        self._replicas[node] = replica
        return replica

    def _make_clock(self, node: int, shift_s: float = 0.0) -> Clock:
        return Clock(
            START_TIME_S + shift_s + CLOCK_OFFSET_S * (node - 2 + self._rng.uniform(0, 1 / 3)),
            CLOCK_SPEEDS[node % len(CLOCK_SPEEDS)],
        )

    def check_log(self, query: Callable[[random.Random], bytes] | None) -> None:
        """Once the cluster has ended, try queries and snapshots on further instances. Raises `Disagreement`."""
        with self._clocks.at(self._make_clock(0, REPLAY_SHIFTS_S[0])):
            if self._disks is not None:
                self._disks.compare_at_end(self._replicas.values())
            if not self.checker.log:
                return
            try:
                self._check_restores([] if query is None else self._check_queries(query))
            except CheckSkipped as skipped:
                self._findings.add("restores", Finding(f"The snapshots were not checked: {skipped}.", is_note=True))
            except SnapshotFailure as failure:
                if not isinstance(failure.__cause__, LOCAL_ERRORS):
                    raise Disagreement(RESTORE_CHECK, None, f"{failure}.", failure.__cause__) from None

    def _check_queries(self, query: Callable[[random.Random], bytes]) -> list[Question]:
        """Check that queries change nothing, and return some of them."""
        if self._findings.is_durable and self._disks is None:  # a further instance might share the database
            note = "The queries were not checked, because the state machine has durable_applied() and no folder=True."
            self._findings.add("queries", Finding(note, is_note=True))
            return []
        check = QueryCheck(query, self.seed, self.instances, self.checker.log, self._findings)
        check.run()
        return check.draw(_COMPARED_QUERIES)

    def _check_restores(self, questions: list[Question]) -> None:
        if not self.has_snapshot:
            return
        # The clock is now years before the log, where a replay must have the same outcomes too.
        machine = upgrade_to_known_version(self._make_machine())
        with contextlib.suppress(*LOCAL_ERRORS):
            Replayer(machine, self.checker.log, "a replica that replayed the log").advance_to(_EARLY_ENTRIES)
        entries = [record.entry for record in self.checker.log]
        if questions and not self._findings.is_durable:
            sharing = SharedStateCheck(self.instances, entries[:_ENTRIES_AFTER_RESTORE], questions)
            self.instances.replayed(entries[:_ENTRIES_AFTER_RESTORE])
            if text := sharing.finish():
                self._findings.add("shared state", Finding(text))
                return
        trials = [self._trial(entries, position_max) for position_max in _TRIAL_POSITIONS_MAX]
        trials += self._trials_after_removals(entries)
        for finding in RestoreCheck(self.instances, entries, questions).run(trials):
            self._findings.add("restores", finding)
        self.snapshots = len(trials)

    def _trial(self, entries: list[Entry], position_max: int) -> Trial:
        position = self._rng.randint(1, min(len(entries), position_max))
        lag = self._rng.randint(1, min(position, self._rng.choice(_LAGS_MAX)))
        return Trial(position, position - lag, entries[position : position + _ENTRIES_AFTER_RESTORE])

    def _trials_after_removals(self, entries: list[Entry]) -> list[Trial]:
        """Return trials at which the state has just shrunk most. Only there does a `restore` that merges show."""
        sizes = {
            position: len(record.state.to_bytes())
            for position, record in enumerate(self.checker.log[:_EARLY_ENTRIES], start=1)
            if record.state is not None
        }
        steps = [(before, after) for before, after in itertools.pairwise(sizes) if sizes[after] < sizes[before]]
        steps.sort(key=lambda step: sizes[step[1]] - sizes[step[0]])
        return [
            Trial(after, before, entries[after : after + _ENTRIES_AFTER_RESTORE])
            for before, after in steps[:_SHRINKING_TRIALS]
        ]

    def _make_machine(self) -> StateMachine[Any]:
        """Return a state machine that belongs to no node."""
        return self._factory() if self._disks is None else self._disks.make_machine()
