"""`Simulation`: a state machine in a simulated cluster, where a seed decides everything.

In this module, `World` is the Rust simulator of `_core`, not `aioraft.testing.World`.
"""

from __future__ import annotations

import dataclasses
import functools
import hashlib
import random
import sys
import threading
import time
import traceback
from collections.abc import Callable, Generator, Mapping, Sequence
from typing import Any, Final, Generic, TypeVar

from .._binding._config import Duration, as_seconds
from .._binding._errors import RaftError, safe_repr
from .._binding._state_machine import StateMachine
from .._binding._usage_warnings import warn_of_usage
from .._core import Entry, World
from .._importing import publish_errors
from ._application_code import innermost_application_line
from ._clocks import seeded_random
from ._experiments._isolation import CheckSkipped
from ._experiments._values import canonical_text
from ._findings import Disagreement, Finding
from ._program import START_TIME_S, Program
from ._replicas import Record
from ._second_process._comparison import ProcessComparison
from ._simulation_findings import SimulationFindings
from ._state_factory import GivenObjects, state_factory
from ._state_text import digest

__all__ = ["Simulation", "SimulationError", "SimulationReport"]

R = TypeVar("R")

CLUSTER_DURATION_S: Final = 60.0
"""How many virtual seconds each simulated cluster runs, up to the final comparison of its replicas."""

TRANSCRIPT_LINES: Final = 40

_REPLAYED_LOGS_MAX: Final = 20
"""A second process replays only the first clusters of a long run, whose logs have to be kept in memory."""

simulation_lock = threading.RLock()


class SimulationError(AssertionError):
    """A simulated state machine failed a check.

    `seed` reproduces the simulated cluster that failed. `check` names the violated property, and `entry` is the first
    entry that violates it, if there is one.
    """

    def __init__(
        self,
        check: str,
        *,
        seed: int,
        entry: Entry | None,
        details: str,
        again: str,
        tell: Callable[[], list[str]] = list,
    ) -> None:
        self.seed = seed
        self.check = check
        self.entry = entry
        self._make_transcript = tell
        self._details = details
        self._repeat_command = again
        at = "" if entry is None else f"\nFirst diverging entry: {_format_entry(entry)}"
        super().__init__(f"with seed {seed} this does not hold: {check}{at}\n{details}\nTo run it again: {again}")

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the error with its transcript, since another process may be unable to reproduce the simulation."""
        make = functools.partial(
            SimulationError,
            self.check,
            seed=self.seed,
            entry=self.entry,
            details=self._details,
            again=self._repeat_command,
        )
        return make, (), {"transcript": self.transcript}

    @functools.cached_property
    def transcript(self) -> tuple[str, ...]:
        """The events before the failure. The first access runs the simulation again to record them.

        Empty if that run does not fail in the same way, or if the failure was found after the cluster had stopped.
        """
        return tuple(self._make_transcript())


@dataclasses.dataclass(frozen=True)
class SimulationReport:
    """Statistics of a simulation that passed all checks."""

    seed: int
    """The seed of the simulation."""
    seconds: float
    """Virtual seconds."""
    took: float
    """Real seconds."""
    lives: int
    """How many clusters were simulated, one after the other, for a virtual minute each."""
    entries: int
    """Entries in the logs of these clusters."""
    applied: int
    """Entries that the replicas have applied. Each applies every entry, and replays them all after a restart."""
    starts: int
    """How often a node was started or restarted."""
    stops: int
    """How often a node stopped because `apply` raised OSError, MemoryError or RecursionError."""
    leaders: int
    """The number of leaders elected."""
    faults: Mapping[str, int]
    """How often each kind of fault was injected."""
    snapshots: int | None
    """Snapshots that were taken, compared and restored; None if the state machine has no snapshot()."""
    digest: str
    """A digest of all entries and results. It must be the same in every process with this seed."""

    @property
    def crashes(self) -> int:
        """Processes that were killed, or lost their machine's power."""
        return self.faults.get("crash", 0)

    @property
    def partitions(self) -> int:
        """Network partitions and link failures."""
        return self.faults.get("partition", 0) + self.faults.get("cut link", 0)

    def __str__(self) -> str:
        snapshots = "no snapshot() to check" if self.snapshots is None else f"{self.snapshots} snapshots restored"
        return (
            f"seed {self.seed}: {self.seconds / 60:g} virtual minutes in {self.took:.1f} s, {self.entries} entries, "
            f"{self.applied} applied, {snapshots},\n"
            f"{self.leaders} leaders, {self.starts} starts, {self.crashes} crashes, {self.partitions} partitions, "
            f"{sum(self.faults.values())} faults in all"
        )


Command = Callable[[random.Random], bytes]


class Simulation(Generic[R]):
    """`n` replicas (2 to 9) of a state machine in a deterministic simulation, with the real engine, but virtual clocks,
    disks and network.

    ```python
    report = Simulation(1, 3, Stock, command=lambda rng: b'["bolt", %d]' % rng.randrange(9)).run(seconds=600)
    ```

    The seed determines all events: crashes, power failures, partitions, broken connections, slow and failing disks,
    blocked applications, elections, and the commands with their times. `factory` creates a new state machine each time
    a node starts. `command` returns the next command, and may choose it only with the `random.Random` that it receives;
    or it is a sequence of commands to choose from. docs/reference/testing.md lists the checks.

    `query` generates queries in the same way. They must change nothing, and have the same answers after a restore.
    To check that, `run` makes further state machines with `factory`, and replays the log on them.

    A state machine with `folder=True` restarts from its files: as a kill left them, or as they were at its last
    `make_durable`. For any other state machine with `durable_applied`, `run` warns that it checks neither method.

    Each cluster begins at the `version` of the state machine, and also gets the scheduled commands that are due.

    `objects` are replicated objects as for `Cluster`, with commands like `Counter.add.encode("hits", 5)`, and queries
    like `Counter.value.encode("hits")`.

    Exceptions in `apply` have the same effect as in a `Node`: an Exception is a result; OSError, MemoryError,
    RecursionError and exception groups with one of them stop that node, which is restarted. Others, such as
    KeyboardInterrupt, abort `run`. If every command, or every query, raises an exception that no `raises=` declares,
    `run` issues a `UsageWarning`. The fixture `raft_simulation` also reports likely bugs, in pytest's summary.
    """

    def __init__(
        self,
        seed: int,
        n: int,
        factory: Callable[[], StateMachine[R]] | None = None,
        *,
        objects: GivenObjects | None = None,
        command: Command | Sequence[bytes],
        query: Command | Sequence[bytes] | None = None,
    ) -> None:
        """Nothing runs before `run`."""
        if not 0 <= seed < 1 << 64:
            raise ValueError(f"a seed of {seed}: it must be between 0 and 2**64 - 1")
        if not callable(command) and not command:
            raise ValueError("an empty sequence of commands: give at least one")
        if query is not None and not callable(query) and not query:
            raise ValueError("an empty sequence of queries: give at least one, or leave out query=")
        if factory is None and objects is None:
            raise ValueError("there is nothing to simulate: give a state machine factory, or objects=")
        World(seed, n)
        self._seed = seed
        self._n = n
        self._factory = state_factory(factory, objects, has_node=False)
        self._command = _as_generator(command)
        self.__query = None if query is None else _as_generator(query)
        self.__findings = SimulationFindings()
        self.__was_run = False
        self.__created_at = innermost_application_line(traceback.walk_stack(sys._getframe()))
        self._aioraft_uses_second_process = False
        self._repeat_template = f"Simulation(SEED, {n}, ...).run()"

    @property
    def seed(self) -> int:
        """The seed that determines all events."""
        return self._seed

    def run(self, *, seconds: Duration = CLUSTER_DURATION_S) -> SimulationReport:
        """Simulate this many virtual seconds, and return the statistics. Raises `SimulationError` if a check fails.

        The time is rounded up to whole minutes, and each minute simulates a new cluster. A cluster runs with faults for
        most of its minute and then without, and at the end its replicas are compared. Each cluster has its own seed,
        which errors report. Ctrl-C stops the simulation promptly.
        """
        __tracebackhide__ = True  # pytest shows the test instead
        self.__was_run = True
        began = time.monotonic()
        seeds = list(self._seeds(as_seconds(seconds)))
        total = dict.fromkeys(("applied", "starts", "leaders", "entries", "stops"), 0)
        faults: dict[str, int] = {}
        snapshots: int | None = None
        log_digest = hashlib.blake2b(digest_size=8)
        logs: list[list[Record]] = []
        sample: StateMachine[R] | None = None
        with simulation_lock:
            for seed in seeds:
                program = Program(seed, self._factory, self._command, self.__findings)
                figures = self._run_cluster(program)
                log = program.checker.log
                log_digest.update("\n".join(map(_format_record, log)).encode(errors="replace"))
                if self._aioraft_uses_second_process and len(logs) < _REPLAYED_LOGS_MAX:
                    logs.append(log)
                    sample = program.sample
                for name, count in {**figures, "entries": len(log), "stops": program.checker.stops}.items():
                    if name in total:
                        total[name] += count
                for kind, count in figures["faults"].items():
                    faults[kind] = faults.get(kind, 0) + count
                if program.has_snapshot:
                    snapshots = (snapshots or 0) + program.snapshots
        if sample is not None:
            self.__compare_processes(ProcessComparison(self._factory, sample, logs), seeds, time.monotonic() - began)
        for errors in (self.__findings.command_errors, self.__findings.query_errors):
            if (warning := errors.total_failure_text()) is not None:
                warn_of_usage(warning)
        return SimulationReport(
            seed=self._seed,
            seconds=CLUSTER_DURATION_S * len(seeds),
            took=time.monotonic() - began,
            lives=len(seeds),
            faults=faults,
            snapshots=snapshots,
            digest=log_digest.hexdigest(),
            **total,
        )

    def __compare_processes(self, comparison: ProcessComparison, seeds: list[int], simulation_s: float) -> None:
        __tracebackhide__ = True
        try:
            found = comparison.run(simulation_s)
        except CheckSkipped as skipped:
            note = f"The state machine was not checked in a second process, with other string hashes: {skipped}."
            self.__findings.add("second process", Finding(note, is_note=True))
            return
        if found is not None:
            number, disagreement = found
            raise self._error(disagreement, seeds[number], is_over=True)

    def _aioraft_findings_at_teardown(self) -> list[Finding]:
        """Return what belongs into pytest's summary. The fixture calls this after the test's own assertions."""
        if not self.__was_run:
            return [Finding(f"The simulation at {self.__created_at} was never run, so it checked nothing: call run().")]
        with simulation_lock, seeded_random(self._seed):
            return self.__findings.finish(self._factory, START_TIME_S)

    def _seeds(self, seconds: float) -> Generator[int, None, None]:
        if not 0 < seconds < 1e9:
            raise ValueError(f"seconds = {seconds}: it must be a positive number below 1e9")
        yield self._seed
        rng = random.Random(self._seed)
        for _ in range(-int(-seconds // CLUSTER_DURATION_S) - 1):
            yield rng.getrandbits(48)

    def _run_cluster(self, program: Program[R]) -> dict[str, Any]:
        __tracebackhide__ = True
        figures: dict[str, Any] | None = None
        try:
            with program.simulated_environment():
                figures = World(program.seed, self._n).run(program)
                program.check_log(self.__query)
        except Disagreement as disagreement:
            raise self._error(disagreement, program.seed, is_over=figures is not None) from disagreement.cause
        except RaftError:
            # `World`, the simulator, raises this if a node is down at the end. If an exception in `apply` has stopped a
            # node, report that exception instead.
            if program.checker.last_stop is None:
                raise
            raise self._error(program.checker.last_stop, program.seed) from program.checker.last_stop.cause
        self.__findings.add_host_reads(program.host_reads.found, program.checker.log)
        return figures

    def _error(self, disagreement: Disagreement, seed: int, *, is_over: bool = False) -> SimulationError:
        again = self._repeat_template.replace("SEED", str(seed))
        # Snapshots are checked after the cluster has ended, so its transcript does not explain the failure.
        make_transcript = list if is_over else functools.partial(self._transcript, disagreement, seed)
        return SimulationError(
            disagreement.check,
            seed=seed,
            entry=disagreement.entry,
            details=disagreement.details,
            again=again,
            tell=make_transcript,
        )

    def _transcript(self, disagreement: Disagreement, seed: int) -> list[str]:
        program = Program(seed, self._factory, self._command, SimulationFindings())
        world = World(seed, self._n)
        try:
            with simulation_lock, program.simulated_environment():
                world.run(program, True)
        except Disagreement as repeated:
            if (repeated.check, repeated.entry) == (disagreement.check, disagreement.entry):
                return world.transcript[-TRANSCRIPT_LINES:]
        except Exception:  # noqa: S110  # only the first failure is reported
            pass
        return []


def _format_entry(entry: Entry) -> str:
    """Return an entry with its data, which is needed to debug a state machine."""
    return f"Entry(index={entry.index}, term={entry.term}, data={safe_repr(entry.data)}, timestamp={entry.timestamp!r})"


def _format_record(record: Record) -> str:
    """Return an entry with its outcome. The state is left out, because equal ones may have different snapshots."""
    return f"{record.entry.index} {record.entry.term} {digest(record.entry.data)} {canonical_text(record.outcome)}"


def _as_generator(given: Command | Sequence[bytes]) -> Command:
    """Return the function that generates commands or queries. From a sequence, it chooses at random."""
    return given if callable(given) else lambda rng: rng.choice(given)


publish_errors("aioraft.testing", [SimulationError])
