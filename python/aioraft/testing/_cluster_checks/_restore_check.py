"""`RestoreCheck`: compares instances that have restored a snapshot with one that has only applied the log.

An attribute that a restore loses or changes is reported only if that has a visible effect. So a cache, a counter that
only the node reads, and a tuple that comes back as a list are all correct, as long as nothing depends on them.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from ..._binding._state_machine import has_snapshot
from ..._core import Entry
from ._behavior import (
    DIGEST,
    Effect,
    Observation,
    changed_by_queries,
    find_effects,
    is_bookkeeping,
    observe,
    repeat_commands,
    without_noise,
)
from ._history import History, Question
from ._instances import Instance, InstanceFactory, Snapshot
from ._isolation import CheckSkipped
from ._shared_state import SharedStateCheck
from ._states import State, application_machine, has_local_state, state_differences
from ._values import Difference, Frozen, find_difference

_SNAPSHOTS_MAX: Final = 4
_LISTED_ATTRIBUTES_MAX: Final = 3


class RestoreCheck:
    """The experiments with the first entries of one log. The closed replicas are not touched."""

    def __init__(self, factory: InstanceFactory, history: History, questions: Collection[Question]) -> None:
        """`history` must have a command among its entries."""
        self._factory = factory
        self._history = history
        self._questions = list(questions)
        # A *position* is a number of applied entries. The entries after the last command are of no interest.
        positions = [number for number, entry in enumerate(history.entries, 1) if entry.index in history.results]
        self._log = history.entries[: positions[-1]]
        self._commands = [self._log[position - 1] for position in positions]
        count = min(_SNAPSHOTS_MAX, len(positions))
        self._positions = [positions[len(positions) * part // count - 1] for part in range(1, count + 1)]
        self._middle = self._positions[(count - 1) // 2]
        self._snapshots: dict[int, Snapshot] = {}
        self._states: dict[int, State] = {}
        """The initial state, and the state just before each snapshot, by position."""
        self._is_changed_by_snapshot = False
        self._changed_by_commands: set[str] = set()

    def run(self) -> str | None:
        """Return a description of the first mistake. Raises `CheckSkipped` and `SnapshotFailure`."""
        sharing = SharedStateCheck(self._factory, self._log, self._questions)
        reference = self._factory.new()
        self._states[0] = reference.state()
        has_same_results = self._replay_with_snapshots(reference)
        if text := sharing.finish():
            return text
        if not has_snapshot(reference.machine):
            return None
        if not has_same_results:
            raise CheckSkipped("the test's commands have other results on a new instance, outside a node")
        if text := self._check_restores(reference, sharing.bystander):
            return text
        if application_machine(reference.machine) is not None and self._snapshots[self._middle].is_read_later:
            return self._check_late_reading()
        return None

    def _replay_with_snapshots(self, instance: Instance) -> bool:
        """Apply the log, and take the snapshots. Return False at the first result that the replicas did not have."""
        applied = 0
        for position in self._positions:
            results = instance.apply_all(self._log[applied:position])
            # A snapshot that changes the state may explain other results, and is a mistake of its own.
            if not self._is_changed_by_snapshot and not self._are_as_recorded(results):
                return False
            applied = position
            if has_snapshot(instance.machine):
                self._states[position] = instance.state()
                self._snapshots[position] = instance.snapshot()
                self._is_changed_by_snapshot |= instance.state() != self._states[position]
        return True

    def _are_as_recorded(self, results: dict[int, Frozen]) -> bool:
        recorded = self._history.results
        return not any(find_difference("", results[index], recorded[index][1]) for index in results.keys() & recorded)

    def _entries_after(self, position: int) -> list[Entry]:
        """Return what the instances go on to apply: the rest of the log, or at its end the same commands again."""
        return self._log[position:] or repeat_commands(self._commands, self._log[-1])

    def _check_restores(self, reference: Instance, used: Instance) -> str | None:
        """`reference` has applied the log, and `used` has only answered queries."""
        end = len(self._log)
        entries = self._entries_after(end)
        if self._is_changed_by_snapshot:
            reference = self._factory.replayed(self._log)
        state = reference.state()
        self._changed_by_commands = set(state_differences(self._states[0], state))
        expected = observe(reference, entries, self._questions)

        restored = self._factory.restored(self._snapshots[end])
        restored_state = restored.state()
        changes = state_differences(state, restored_state, exact=True)
        if effect := self._first_effect(expected, restored, end, entries):
            return self._describe_loss(end, changes, effect)
        if text := self._describe_ignored_attribute(state_differences(state, restored_state)):
            return text

        if not has_local_state(reference.machine):  # then aioraft itself replaces all of it
            return self._check_middle(changes)
        self._catch_up_by_snapshots(used)
        used_state = used.state()
        # With the same attributes as `restored`, only a cache elsewhere can differ, such as an `lru_cache`.
        if effect := self._first_effect(expected, used, end, [] if used_state == restored_state else entries):
            leftovers = state_differences(state, used_state, exact=True)
            return _report(
                "restore() keeps a part of the previous state, which a lagging node has when it receives a snapshot.",
                [leftovers[label] for label in sorted(leftovers, key=changes.__contains__)],
                effect,
                "Let restore() replace every attribute, and clear the caches.",
            )
        return self._check_middle(changes)

    def _describe_ignored_attribute(self, losses: dict[str, Difference]) -> str | None:
        """Report an attribute that commands change and `snapshot` saves, but that `restore` never assigns.

        A cache that a pickle happens to include is different: `restore` assigns it, even if only to empty it.
        """
        end = len(self._log)
        for label in sorted(losses.keys() & self._changed_by_commands)[:_LISTED_ATTRIBUTES_MAX]:
            probe = self._factory.restored(self._snapshots[end])
            without_attribute = probe.snapshot()
            if without_attribute == self._snapshots[end]:  # nothing that is saved was lost
                return None
            if without_attribute != probe.snapshot():  # other bytes would prove nothing
                return None
            probe.take_attributes(self._factory.replayed(self._log), [label])
            value = probe.state().get(label)
            is_saved = probe.snapshot() != without_attribute
            probe.restore(self._snapshots[end])
            if is_saved and probe.state().get(label) == value:
                return (
                    "restore() ignores an attribute that snapshot() saves: "
                    f"{losses[label].describe('without a restore', 'with one')}.\n"
                    "The next snapshot then lacks it too. Let restore() assign it."
                )
        return None

    def _check_middle(self, changed_at_end: Collection[str]) -> str | None:
        """The end of a test often has nothing pending, so check a snapshot from its middle if that loses more."""
        position = self._middle
        saved = self._factory.saved_state(self._snapshots[position])
        if not state_differences(self._states[position], saved, exact=True).keys() - changed_at_end:
            return None
        entries = self._entries_after(position)
        reference = self._factory.replayed(self._log[:position])
        restored = self._factory.restored(self._snapshots[position])
        changes = state_differences(reference.state(), restored.state(), exact=True)
        effect = self._first_effect(observe(reference, entries, self._questions), restored, position, entries)
        return None if effect is None else self._describe_loss(position, changes, effect)

    def _catch_up_by_snapshots(self, instance: Instance) -> None:
        """Make an instance apply the first entries, and restore the later snapshots: a node never goes back."""
        first, *later = self._positions
        if later:
            instance.apply_all(self._log[:first])
        for position in later or [first]:
            for question in self._questions:  # this fills its caches
                instance.ask(question)
            instance.restore(self._snapshots[position])

    def _first_effect(
        self, expected: list[Observation], candidate: Instance, position: int, entries: list[Entry]
    ) -> Effect | None:
        """Return the first way in which `candidate` differs from an instance that has applied the log to `position`.

        `expected` has the observations of that instance, for `entries` and perhaps further ones.
        """
        actual = observe(candidate, entries, self._questions)
        expected = expected[: len(actual)]
        effects = find_effects(self._factory, expected, actual)
        effects = [effect for effect in effects if not is_bookkeeping(effect, self._changed_by_commands)]
        if effects:
            ignored = changed_by_queries(self._factory, self._questions) - self._changed_by_commands
            effects = [effect for effect in effects if effect.subject not in ignored]
            control = observe(self._factory.replayed(self._log[:position]), entries, self._questions)
            effects = without_noise(effects, find_effects(self._factory, expected, control), candidate)
        # A digest names nothing, so any other effect says more.
        return min(effects, key=lambda effect: effect.subject == DIGEST, default=None)

    def _describe_loss(self, position: int, changes: dict[str, Difference], effect: Effect) -> str:
        return _report(
            f"A snapshot after entry {self._log[position - 1].index} does not bring back the whole state.",
            [changes[label] for label in sorted(changes, key=lambda label: label != effect.subject)],
            effect,
            "Save everything that commands and queries depend on, with its types and order, or rebuild it on restore.",
        )

    def _check_late_reading(self) -> str | None:
        """Check that a snapshot which a node reads later does not see the entries that it has applied by then."""
        snapshot = self._snapshots[self._middle]
        instance = self._factory.replayed(self._log[: self._middle])
        at_once = self._factory.saved_state(instance.snapshot())
        late = instance.snapshot(meanwhile=self._entries_after(self._middle))
        if late == snapshot:
            return None
        changes = state_differences(at_once, self._factory.saved_state(late))
        # The snapshot may have a time or a number of its own.
        again = self._factory.saved_state(instance.snapshot())
        noise = state_differences(again, self._factory.saved_state(instance.snapshot()))
        for label, change in changes.items():
            if label not in noise:
                return (
                    "A snapshot sees the commands that are applied while the node reads it: "
                    f"{change.describe('when it is taken', 'when it is read')}.\n"
                    "Copy the state before snapshot() returns, or before its first yield."
                )
        return None


def _report(summary: str, changes: list[Difference], effect: Effect, advice: str) -> str:
    places = "without a restore", "with one"
    lines = [f"  {change.describe(*places)}." for change in changes[:_LISTED_ATTRIBUTES_MAX]]
    return "\n".join([summary, *lines, f"This has a visible effect: {effect.describe(*places)}.", advice])
