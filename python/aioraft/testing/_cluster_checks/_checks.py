"""`ClusterChecks`: records the replicas of one test cluster, and checks them at the fixture's teardown."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import functools
import weakref
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final

from ..._binding._replica._replica import Replica
from ..._binding._state_machine import StateMachine, has_snapshot, is_durable
from .._findings import Finding
from .._patches import Patches
from ._history import History
from ._instances import InstanceFactory, SnapshotFailure
from ._isolation import CheckSkipped, run_isolated
from ._recording import record
from ._replica_comparison import AttributeComparison, ReplicaView, describe_different_results, differing_pairs
from ._restore_check import RestoreCheck
from ._shared_state import describe_class_attributes
from ._states import classes_of, freeze_state, list_attributes, name_classes
from ._values import Freezer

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
    """The checks of `raft_cluster` that have no proof of a bug, and so report findings."""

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
        """Return the first finding for the main log or for the groups of one kind, or else the notes."""
        for log in logs:
            if text := describe_different_results(log.replicas):
                return [_finding(log, text + self._name_shared_cause(log))]
        notes: list[Finding] = []
        logs.sort(key=lambda log: (any(differing_pairs(log.replicas)), len(log.history.results)), reverse=True)
        for log in logs[:_GROUPS_PER_KIND_MAX]:
            machine = log.replicas[0].machine
            if is_durable(machine) or not _needs_experiments(log):
                continue
            try:
                if log.obstacle is not None:
                    raise CheckSkipped(log.obstacle)
                if text := run_isolated(functools.partial(self._experiment, log)):
                    return [_finding(log, text)]
            except CheckSkipped as skipped:
                notes.append(Finding(f"The state of {name_classes(machine)} was not checked: {skipped}.", is_note=True))
        return notes

    def _name_shared_cause(self, log: _ClosedLog) -> str:
        """Return a further line for a finding about results, if the replicas share an attribute."""
        machine = log.replicas[0].machine
        if is_durable(machine) or log.obstacle is not None:
            return ""
        with contextlib.suppress(CheckSkipped):
            if text := run_isolated(
                lambda: describe_class_attributes(self._factory(log), machine, log.history.entries)
            ):
                return f"\n{text}"
        return ""

    def _factory(self, log: _ClosedLog) -> InstanceFactory:
        return InstanceFactory(functools.partial(self._make_state, log.kind), classes_of(log.replicas[0].machine))

    def _experiment(self, log: _ClosedLog) -> str | None:
        factory = self._factory(log)
        questions = {question: None for replica in log.replicas for question in replica.history.questions}
        try:
            for one, other in differing_pairs(log.replicas):
                if text := AttributeComparison(factory, one, other, questions).run():
                    return text
            if any(entry.index in log.history.results for entry in log.history.entries):
                return RestoreCheck(factory, log.history, questions).run()
        except SnapshotFailure as failure:
            names = {attribute.name for replica in log.replicas for attribute in list_attributes(replica.machine)}
            if failure.missing_attribute in names:  # the test has set it on its own instances
                raise CheckSkipped(str(failure)) from None
            return f"{failure}, for a state that the test's commands lead to."
        return None


def view_of(replica: Replica, history: History | None = None, freezer: Freezer | None = None) -> ReplicaView:
    """Return the present state of a running replica. Without `history`, it has an empty one."""
    state = None
    if not replica.is_partly_applied and not is_durable(replica.machine):
        with contextlib.suppress(Exception):  # it is too large, or another thread is changing it
            state = freeze_state(replica.machine, freezer or Freezer())
    applied = replica.started_driver().applied
    return ReplicaView(replica.node.id, applied, replica.machine, history or History(replica.machine), state)


def _needs_experiments(log: _ClosedLog) -> bool:
    """Whether the test has used the state, and snapshots or queries could show a mistake in it."""
    has_questions = any(replica.history.questions for replica in log.replicas)
    return log.history.last_entry is not None and (has_snapshot(log.replicas[0].machine) or has_questions)


def _finding(log: _ClosedLog, text: str) -> Finding:
    where = "" if log.kind is None else f" in {log.name}"
    return Finding(f"{name_classes(log.replicas[0].machine)}{where}: {text}")
