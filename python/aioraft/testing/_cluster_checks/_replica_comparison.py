"""Compares the results and the states of a log's replicas.

A differing attribute is reported only if a snapshot saves it, and then only in two cases:

- It was equal before a command, and differed after it. So the command is not deterministic.
- It came to differ elsewhere, and commands or queries depend on it. A cache that a pickle happens to include comes to
  differ in a query too, but nothing changes if it is emptied.

The order of a mapping counts only if a query changes it, as in an LRU. A correct restore may change it too.
"""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Collection, Iterator, Sequence
from typing import Any, Final, NamedTuple

from ..._binding._state_machine import StateMachine, has_snapshot
from .._experiments._behavior import is_essential, repeat_commands, steady_questions
from .._experiments._calls import Question, describe_command
from .._experiments._instances import Instance, InstanceFactory, Snapshot
from .._experiments._saved_state import saved_differences
from .._experiments._states import State, state_differences
from .._experiments._values import Difference, find_difference
from .._findings import Finding
from ._history import History

_LISTED_ATTRIBUTES_MAX: Final = 3

_DETERMINISM_ADVICE: Final = (
    "A command must depend only on the state and its entry: not on a clock, randomness, a global variable or a cache."
)
_OUTSIDE_ADVICE: Final = "Only commands may change the state: not a query, and not the caller of one."
_SAVED_STATES_DIFFER: Final = "The replicas have applied the same entries, but their snapshots save different states."


@dataclasses.dataclass(frozen=True)
class ReplicaView:
    """A replica as it was when its cluster closed."""

    node: int
    applied: int
    machine: StateMachine[Any]
    history: History
    state: State | None
    """None if the state is durable, too large, or in the middle of an entry."""

    @property
    def place(self) -> str:
        """Where the replica is, for a message."""
        return f"on node {self.node}"


class Origin(NamedTuple):
    """Where an attribute has come to differ between two replicas."""

    is_command: bool
    text: str
    """A sentence for a message, or "" if the origin is unknown."""


def find_origin(label: str, one: History, other: History) -> Origin:
    """Return where an attribute has first differed, as far as the histories of two replicas show."""
    changes = [history.changed_outside[label] for history in (one, other) if label in history.changed_outside]
    outside = min(changes, default=None)
    equal_at: int | None = None
    for index in sorted(one.states.keys() & other.states.keys()):
        if find_difference(label, one.states[index].get(label), other.states[index].get(label)) is None:
            equal_at = index
        elif equal_at is None:
            return Origin(False, f"It differed before entry {index + 1} already.")
        elif outside is not None and outside <= index:
            return Origin(False, f"Something other than a command changed it before entry {outside}.")
        else:
            return Origin(True, _describe_entries(one, equal_at, index))
    if equal_at is not None and one.has_all_states and other.has_all_states:
        return Origin(False, f"Something other than a command changed it after entry {equal_at}.")
    return Origin(False, "")


def _describe_entries(history: History, equal_at: int, index: int) -> str:
    commands = [entry for entry, _ in history.results.values() if equal_at < entry.index <= index]
    if len(commands) == 1:
        return f"It first differed after entry {commands[0].index}, {describe_command(commands[0])}."
    if commands:  # a replica has applied them in one batch
        return f"It first differed after one of the entries {commands[0].index} to {commands[-1].index}."
    return f"It first differed after entry {index}, or an earlier one of its batch."


def describe_attributes(one: ReplicaView, other: ReplicaView, labels: Collection[str] | None = None) -> list[str]:
    """Return a line for each of the first attributes that differ: among `labels`, or else among all."""
    differences = _attribute_differences(one, other)
    origins = {
        label: find_origin(label, one.history, other.history)
        for label in differences
        if labels is None or label in labels
    }
    likeliest = sorted(origins, key=lambda label: not origins[label].is_command)[:_LISTED_ATTRIBUTES_MAX]
    return [
        f"  {differences[label].describe(one.place, other.place)}. {origins[label].text}".rstrip()
        for label in likeliest
    ]


def _attribute_differences(one: ReplicaView, other: ReplicaView, *, exact: bool = False) -> dict[str, Difference]:
    if one.state is None or other.state is None or one.applied != other.applied:
        return {}
    return state_differences(one.state, other.state, exact=exact)


def find_different_results(replicas: Sequence[ReplicaView]) -> Finding | None:
    """Return a finding about the first command whose result or exception differs between replicas."""
    first_seen: dict[int, ReplicaView] = {}
    for index in sorted({index for replica in replicas for index in replica.history.results}):
        for replica in replicas:
            if index not in replica.history.results:
                continue
            first = first_seen.setdefault(index, replica)
            entry, result = first.history.results[index]
            if difference := find_difference("the result", result, replica.history.results[index][1]):
                summary = (
                    f"The replicas disagree on entry {index}, {describe_command(entry)}: "
                    f"{difference.describe(first.place, replica.place)}."
                )
                text = "\n".join([summary, *describe_attributes(first, replica), _DETERMINISM_ADVICE])
                return Finding(text, is_proven=not difference.is_in_private_attribute)
    return None


def differing_pairs(replicas: Sequence[ReplicaView]) -> Iterator[tuple[ReplicaView, ReplicaView]]:
    """Yield pairs of replicas that have applied the same entries and have different attributes, even harmless ones."""
    for _, same_index in itertools.groupby(sorted(replicas, key=_applied), key=_applied):
        first, *others = same_index
        seen = [first.state]
        for other in others:
            if other.state not in seen and _attribute_differences(first, other, exact=True):
                seen.append(other.state)
                yield first, other


def _applied(replica: ReplicaView) -> int:
    return replica.applied


class AttributeComparison:
    """Decides whether the differing attributes of two closed replicas matter."""

    def __init__(
        self, factory: InstanceFactory, one: ReplicaView, other: ReplicaView, questions: Collection[Question]
    ) -> None:
        self._factory = factory
        self._one = one
        self._other = other
        self._questions = questions
        labels = _attribute_differences(one, other)
        self._origins = {label: find_origin(label, one.history, other.history) for label in labels}

    def run(self) -> Finding | None:
        """Return the divergence, if there is one. Raises `CheckSkipped` and `SnapshotFailure`."""
        if not has_snapshot(self._one.machine):
            return self._compare_answers()
        instances = [self._instance(replica) for replica in (self._one, self._other)]
        states = [instance.saved() for instance in instances]
        if states[0] == states[1]:
            return None
        saved = saved_differences(self._factory, *states).keys() & self._origins.keys()
        if by_commands := [label for label in saved if self._origins[label].is_command]:
            return self._report(by_commands, _DETERMINISM_ADVICE)
        snapshots = [instance.snapshot() for instance in instances]
        if saved and any(self._is_essential(saved, snapshot) for snapshot in snapshots):
            return self._report(saved, _OUTSIDE_ADVICE)
        return self._compare_order(snapshots, saved_differences(self._factory, *states, exact=True))

    def _compare_order(self, snapshots: list[Snapshot], saved: Collection[str]) -> Finding | None:
        """Describe an attribute among `saved` that has the same items on both replicas, but that a query reorders."""
        for label, difference in _attribute_differences(self._one, self._other, exact=True).items():
            if label in self._origins or label not in saved:
                continue
            for snapshot in snapshots:
                if self._is_changed_by_queries(label, snapshot) and self._is_essential([label], snapshot):
                    line = f"  {difference.describe(self._one.place, self._other.place)}. A query changes it."
                    return Finding(f"{_SAVED_STATES_DIFFER}\n{line}\n{_OUTSIDE_ADVICE}")
        return None

    def _is_changed_by_queries(self, label: str, snapshot: Snapshot) -> bool:
        instance = self._factory.restored(snapshot)
        before = instance.state().get(label)
        for question in self._questions:
            instance.ask(question)
            if instance.state().get(label) != before:
                return True
        return False

    def _instance(self, replica: ReplicaView) -> Instance:
        last = replica.history.last_entry
        return self._factory.adopt(replica.machine, 1 if last is None else last.version)

    def _report(self, labels: Collection[str], advice: str) -> Finding:
        lines = [_SAVED_STATES_DIFFER, *describe_attributes(self._one, self._other, labels), advice]
        return Finding("\n".join(lines), is_proven=True)

    def _is_essential(self, labels: Collection[str], snapshot: Snapshot) -> bool:
        history = self._one.history
        commands = [entry for entry, _ in history.results.values()]
        entries = [] if history.last_entry is None else repeat_commands(commands, history.last_entry)
        return is_essential(self._factory, labels, snapshot, entries, list(self._questions))

    def _compare_answers(self) -> Finding | None:
        """Without snapshots, only the queries show which attributes belong to the replicated state."""
        by_commands = [label for label, origin in self._origins.items() if origin.is_command]
        if not by_commands:
            return None
        one = self._instance(self._one)
        other = self._instance(self._other)
        for question in steady_questions(one, self._questions):
            if difference := find_difference(f"the answer to {question}", one.ask(question), other.ask(question)):
                summary = f"After the same entries, {difference.describe(self._one.place, self._other.place)}."
                attributes = describe_attributes(self._one, self._other, by_commands)
                return Finding("\n".join([summary, *attributes, _DETERMINISM_ADVICE]), is_proven=True)
        return None
