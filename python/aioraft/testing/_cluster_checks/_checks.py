"""`ClusterChecks`: records the replicas of one test cluster, and checks them after it has closed."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import functools
import weakref
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final, TypeVar

from ..._binding._replica._replica import Replica
from ..._binding._state_machine import StateMachine, applies_only_sql, has_folder, has_snapshot, is_durable
from ..._core import Entry
from .._clocks import REAL_FUNCTIONS, Clocks, seeded_random
from .._experiments._behavior import repeat_commands
from .._experiments._calls import Question
from .._experiments._instances import InstanceFactory, SnapshotFailure, with_folders
from .._experiments._isolation import CheckSkipped, run_isolated
from .._experiments._restore_check import RestoreCheck, Trial
from .._experiments._shared_state import SharedStateCheck, describe_class_attributes
from .._experiments._states import classes_of, freeze_state, list_attributes, name_classes, owners_by_label
from .._experiments._values import Freezer, find_difference
from .._findings import Disagreement, Finding
from .._patches import Patches
from ._clock_check import describe_clock_use
from ._history import History
from ._recording import record
from ._replica_comparison import AttributeComparison, ReplicaView, differing_pairs, find_different_results

T = TypeVar("T")

_SNAPSHOTS_MAX: Final = 4
_LATER_ENTRIES_MAX: Final = 32

_GROUPS_PER_KIND_MAX: Final = 2
"""The groups of one kind run the same code, so only the busiest get experiments."""


@dataclasses.dataclass
class _ClosedLog:
    """Those replicas of the main log or of a group that ran the same build when the cluster closed."""

    name: str
    kind: str | None
    """The kind of the group; None for the main log."""
    replicas: list[ReplicaView] = dataclasses.field(default_factory=list[ReplicaView])
    obstacle: str | None = None
    """Why the states cannot be checked, if so."""

    @property
    def history(self) -> History:
        """The history that begins earliest, and among those the longest. A restarted replica has missed the start."""
        histories = [replica.history for replica in self.replicas]
        return min(histories, key=lambda history: (min(history.results, default=float("inf")), -len(history.results)))


class ClusterChecks:
    """The checks of one cluster that need the history of its replicas, or further instances."""

    def __init__(self, make_state: Callable[[str | None], StateMachine[Any]]) -> None:
        """`make_state` returns a new state for a kind of group, or for the main log if it gets None."""
        self._make_state = make_state
        self._histories: weakref.WeakValueDictionary[int, History] = weakref.WeakValueDictionary()
        """By the `id` of the state. Only its replica keeps a history alive, so that a removed group is freed."""
        self._patches: dict[tuple[type, ...], Patches] = {}
        self._logs: list[_ClosedLog] = []

    def watch(self, replica: Replica) -> None:
        """Begin to record a replica that has no driver yet, if it runs any of the application's code."""
        if classes := classes_of(replica.machine):
            if classes not in self._patches:
                self._patches[classes] = Patches(classes)
            self._histories[id(replica.machine)] = record(replica, self._patches[classes].observe)

    def view(self, replica: Replica) -> ReplicaView:
        """Return the present state of a running replica, with its history."""
        return view_of(replica, self._histories.get(id(replica.machine)))

    def collect(self, logs: Mapping[str, Sequence[Replica]], diverged: Collection[str]) -> None:
        """Keep the states of the running replicas, which are about to close. `diverged` logs were reported already."""
        closed: dict[object, _ClosedLog] = {}
        for name, replicas in logs.items():
            for replica in replicas:
                history = self._histories.get(id(replica.machine))
                if history is None or name in diverged:
                    continue
                kind = None if replica._group is None else replica._group.kind
                log = closed.setdefault((name, classes_of(replica.machine)), _ClosedLog(name, kind))
                freezer = Freezer()
                log.replicas.append(view_of(replica, history, freezer))
                if freezer.budget < 0:
                    log.obstacle = "the state is too large"
                elif freezer.resource is not None:
                    # Another instance could overwrite the same file, and nothing would close it.
                    log.obstacle = f"the state holds a {freezer.resource}, so no further instance is made"
        self._logs = list(closed.values())

    def findings(self) -> list[Finding]:
        """Check the collected replicas. This calls the test's factory and the methods of the application."""
        logs_by_kind: dict[str | None, list[_ClosedLog]] = collections.defaultdict(list)
        for log in self._logs:
            log.obstacle = log.obstacle or self._patches[classes_of(log.replicas[0].machine)].obstacle()
            logs_by_kind[log.kind].append(log)
        self._logs = []
        return [finding for logs in logs_by_kind.values() for finding in self._check_kind(logs)]

    def _check_kind(self, logs: list[_ClosedLog]) -> list[Finding]:
        """Return the first proven finding for the main log or for the groups of one kind, or else all others."""
        findings: list[Finding] = []
        for log in logs:
            if finding := find_different_results(log.replicas):
                finding = _about(log, dataclasses.replace(finding, text=finding.text + self._name_shared_cause(log)))
                if finding.is_proven:
                    return [finding]
                findings = [finding]
        logs.sort(key=lambda log: (any(differing_pairs(log.replicas)), len(log.history.results)), reverse=True)
        for log in filter(_needs_experiments, logs[:_GROUPS_PER_KIND_MAX]):
            try:
                finding = self._run(log, functools.partial(_experiment, log))
            except CheckSkipped as skipped:
                names = name_classes(log.replicas[0].machine)
                findings.append(Finding(f"The state of {names} was not checked: {skipped}.", is_note=True))
                continue
            if finding is not None and finding.is_proven:
                return [_about(log, finding)]
            if finding is not None:
                findings.append(_about(log, finding))
        return findings

    def _name_shared_cause(self, log: _ClosedLog) -> str:
        """Return a further line for a finding about results, if the replicas share an attribute."""
        machine = log.replicas[0].machine
        if is_durable(machine):
            return ""
        with contextlib.suppress(CheckSkipped):
            if text := self._run(log, lambda factory: describe_class_attributes(factory, machine, log.history.entries)):
                return f"\n{text}"
        return ""

    def _run(self, log: _ClosedLog, experiment: Callable[[InstanceFactory], T]) -> T:
        """Run an experiment with new instances of a log's state. Raises `CheckSkipped`."""
        if log.obstacle is not None:
            raise CheckSkipped(log.obstacle)
        machine = log.replicas[0].machine
        clocks = Clocks()
        now_s = REAL_FUNCTIONS["time"]()

        def run() -> T:
            clocks.move_to_this_thread()
            with with_folders(functools.partial(self._make_state, log.kind)) as make:
                return experiment(InstanceFactory(make, machine, clocks, now_s))

        with seeded_random(0), contextlib.ExitStack() as stack:
            try:
                stack.enter_context(clocks.installed(*owners_by_label(machine).values()))
            except (KeyError, TypeError, ValueError):
                raise CheckSkipped("the test has replaced datetime.datetime") from None
            return run_isolated(run)


def _experiment(log: _ClosedLog, factory: InstanceFactory) -> Finding | None:
    questions = list({question: None for replica in log.replicas for question in replica.history.questions})
    try:
        for one, other in differing_pairs(log.replicas):
            if finding := AttributeComparison(factory, one, other, questions).run():
                return finding
        return _replay(log, factory, questions)
    except Disagreement as disagreement:
        return Finding(disagreement.details, is_proven=True)
    except SnapshotFailure as failure:
        names = {attribute.name for replica in log.replicas for attribute in list_attributes(replica.machine)}
        # The test may have set the attribute on its own instances.
        if not failure.points_to_code or failure.missing_attribute in names:
            raise CheckSkipped(str(failure)) from None
        # This is no proof, because a new instance may lack something that the test has set up.
        return Finding(f"{failure}, for a state that the test's commands lead to.")


def _replay(log: _ClosedLog, factory: InstanceFactory, questions: list[Question]) -> Finding | None:
    """Run the experiments that repeat the first entries of a log."""
    history = log.history
    # A *position* is a number of applied entries. The entries after the last command are of no interest.
    positions = [number for number, entry in enumerate(history.entries, 1) if entry.index in history.results]
    if not positions:
        return None
    entries = history.entries[: positions[-1]]
    has_same_results = True
    if not factory.is_durable:
        sharing = SharedStateCheck(factory, entries, questions)
        has_same_results = _has_same_results(factory, entries, history)
        if text := sharing.finish():
            return Finding(text)  # it may be a fake of an external service
    if text := describe_clock_use(factory, entries, questions):
        return Finding(text, is_proven=True)
    if factory.is_durable or not has_snapshot(log.replicas[0].machine):
        return None
    if not has_same_results:
        raise CheckSkipped("the test's commands have other results on a new instance, outside a node")
    return next(iter(RestoreCheck(factory, entries, questions).run(_trials(entries, positions))), None)


def _has_same_results(factory: InstanceFactory, entries: list[Entry], history: History) -> bool:
    """Apply the entries to a new instance. Return whether it has the results of the replicas."""
    instance = factory.new()
    results = {entry.index: instance.apply(entry) for entry in entries}
    recorded = history.results
    return not any(find_difference("", results[index], recorded[index][1]) for index in results.keys() & recorded)


def _trials(entries: list[Entry], positions: list[int]) -> list[Trial]:
    """Spread snapshots over the commands, because the end of a test often has nothing pending."""
    count = min(_SNAPSHOTS_MAX, len(positions))
    chosen = [positions[len(positions) * part // count - 1] for part in range(1, count + 1)]
    again = repeat_commands([entries[position - 1] for position in positions], entries[-1])
    return [
        Trial(position, previous, entries[position : position + _LATER_ENTRIES_MAX] or again)
        for previous, position in zip([0, *chosen], chosen, strict=False)
    ]


def view_of(replica: Replica, history: History | None, freezer: Freezer | None = None) -> ReplicaView:
    """Return the present state of a running replica. Without `history`, it has an empty one."""
    state = None
    if not replica.is_partly_applied and not is_durable(replica.machine):
        with contextlib.suppress(Exception):  # it is too large, or another thread is changing it
            state = freeze_state(replica.machine, freezer or Freezer())
    applied = replica.started_driver().applied
    return ReplicaView(replica.node.id, applied, replica.machine, history or History(replica.machine), state)


def _needs_experiments(log: _ClosedLog) -> bool:
    """Whether the test has used the state, and further instances can run the application's code without harm."""
    machine = log.replicas[0].machine
    has_own_storage = is_durable(machine) and not has_folder(machine)
    return log.history.last_entry is not None and not has_own_storage and not applies_only_sql(machine)


def _about(log: _ClosedLog, finding: Finding) -> Finding:
    where = "" if log.kind is None else f" in {log.name}"
    return dataclasses.replace(finding, text=f"{name_classes(log.replicas[0].machine)}{where}: {finding.text}")
