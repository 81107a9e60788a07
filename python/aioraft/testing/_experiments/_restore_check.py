"""`RestoreCheck`: compares instances that have restored a snapshot with one that has only applied the log.

An attribute that a restore loses or changes is reported only if that has a visible effect. So a cache, a counter that
only the node reads, and a tuple that comes back as a list are all correct, as long as nothing depends on them.
"""

from __future__ import annotations

import functools
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from ..._core import Entry
from .._findings import Disagreement, Finding
from ._behavior import (
    DIGEST,
    Effect,
    Observation,
    changed_by_queries,
    find_effects,
    is_about_other_queries,
    is_bookkeeping,
    observe,
    without_noise,
)
from ._calls import Question
from ._instances import Instance, InstanceFactory, SavedState, Snapshot, SnapshotFailure
from ._saved_state import SNAPSHOT_BYTES, list_differences, saved_differences
from ._states import State, state_differences
from ._values import Difference

RESTORE_CHECK: Final = "restore brings back what snapshot took"
_ANSWER_CHECK: Final = "queries agree after a restore"
_LATE_READING_CHECK: Final = "a snapshot does not observe later entries"

_PLACES: Final = "without a restore", "with one"
_SNAPSHOT_PLACES: Final = "without a snapshot", "after one"
_PROBED_ATTRIBUTES_MAX: Final = 3


class Trial(NamedTuple):
    """One snapshot to try. A *position* is a number of applied entries."""

    position: int
    lagging_position: int
    """Where a node is that receives the snapshot. This is before `position`, because a node never goes back."""
    later_entries: Sequence[Entry]
    """What the instances go on to apply."""


class RestoreCheck:
    """The experiments with the snapshots of one log. The replicas that have applied it are not touched."""

    def __init__(self, factory: InstanceFactory, log: Sequence[Entry], questions: Collection[Question]) -> None:
        self._factory = factory
        self._log = log
        self._questions = list(questions)
        self._changed_by_commands: set[str] = set()
        self._findings: list[Finding] = []

    def run(self, trials: Sequence[Trial]) -> list[Finding]:
        """Return the first difference that proves no bug, if any. Raises `Disagreement` for one that does.

        Also raises `CheckSkipped` and `SnapshotFailure`.
        """
        self._note_changes_by_commands(sorted(trial.position for trial in trials))
        for trial in trials:
            self._try(trial)
        return sorted(self._findings, key=lambda finding: finding.is_note)[:1]

    def _note_changes_by_commands(self, positions: list[int]) -> None:
        instance = self._factory.new()
        initial = instance.state()
        for begin, end in zip([0, *positions], positions, strict=False):
            instance.replay(self._log[begin:end])
            self._changed_by_commands.update(state_differences(initial, instance.state()))

    def _lagging(self, trial: Trial) -> Instance:
        """Return an instance that lags behind the snapshot. It has answered queries, which fills its caches."""
        instance = self._factory.replayed(self._log[: trial.lagging_position])
        for question in self._questions:
            instance.ask(question)
        return instance

    def _reference(self, trial: Trial) -> Instance:
        """Return an instance that has reached the snapshot's position by applying the log."""
        instance = self._lagging(trial)
        instance.replay(self._log[trial.lagging_position : trial.position])
        return instance

    def _try(self, trial: Trial) -> None:
        source = self._reference(trial)
        state = source.state()
        snapshot = source.snapshot()
        changes = state_differences(state, source.state(), exact=True)
        expected = observe(self._reference(trial) if changes else source, trial.later_entries, self._questions)
        if changes and (effect := self._first_effect(trial, expected, source)):
            advice = "Nodes take snapshots at different entries, so snapshot() must only read."
            self._report(trial, "snapshot() changes the state.", changes, effect, advice, _SNAPSHOT_PLACES)
        self._check_new_instance(trial, snapshot, state, expected)
        self._check_lagging_instance(trial, snapshot, state, expected)
        if snapshot.is_read_later:
            self._check_late_reading(trial)

    def _check_new_instance(self, trial: Trial, snapshot: Snapshot, state: State, expected: list[Observation]) -> None:
        restored = self._factory.restored(snapshot)
        restored_state = restored.state()
        if effect := self._first_effect(trial, expected, restored):
            self._report(
                trial,
                f"A snapshot after entry {self._last_entry(trial).index} does not bring back the whole state.",
                state_differences(state, restored_state, exact=True),
                effect,
                "Save everything that commands and queries depend on, with its types and order, or rebuild it on "
                "restore.\nJSON, for example, turns integer keys into strings, and tuples into lists. "
                "A cache must follow each command.",
            )
        self._check_ignored_attributes(trial, snapshot, state_differences(state, restored_state))

    def _check_lagging_instance(
        self, trial: Trial, snapshot: Snapshot, state: State, expected: list[Observation]
    ) -> None:
        lagging = self._lagging(trial)
        lagging.restore(snapshot)
        leftovers = state_differences(state, lagging.state(), exact=True)
        if effect := self._first_effect(trial, expected, lagging):
            self._report(
                trial,
                "restore() keeps a part of the previous state, which a lagging node has when it receives a snapshot.",
                leftovers,
                effect,
                "Let restore() replace every attribute, and clear the caches.",
            )

    def _check_ignored_attributes(self, trial: Trial, snapshot: Snapshot, losses: dict[str, Difference]) -> None:
        """Report an attribute that commands change and `snapshot` saves, but that `restore` never assigns.

        A cache that a pickle happens to include is different: `restore` assigns it, even if only to empty it.
        """
        for label in sorted(losses.keys() & self._changed_by_commands)[:_PROBED_ATTRIBUTES_MAX]:
            probe = self._factory.restored(snapshot)
            without_attribute = probe.saved()
            if without_attribute == SavedState(snapshot.data):  # nothing that is saved was lost
                return
            if without_attribute != probe.saved():  # other bytes would prove nothing
                return
            probe.take_attributes(self._reference(trial), [label])
            value = probe.state().get(label)
            is_saved = probe.saved() != without_attribute
            probe.restore(snapshot)
            if is_saved and probe.state().get(label) == value:
                raise Disagreement(
                    RESTORE_CHECK,
                    self._last_entry(trial),
                    f"restore() ignores an attribute that snapshot() saves: {losses[label].describe(*_PLACES)}.\n"
                    "The next snapshot then lacks it too. Let restore() assign it.",
                )

    def _first_effect(self, trial: Trial, expected: list[Observation], candidate: Instance) -> Effect | None:
        """Return the clearest way in which `candidate` differs from the reference, whose observations are given."""
        effects = find_effects(self._factory, expected, observe(candidate, trial.later_entries, self._questions))
        effects = [effect for effect in effects if self._may_matter(effect)]
        if not effects:
            return None
        ignored = changed_by_queries(self._factory, self._questions) - self._changed_by_commands
        effects = [effect for effect in effects if effect.subject not in ignored]
        control = observe(self._reference(trial), trial.later_entries, self._questions)
        effects = without_noise(effects, find_effects(self._factory, expected, control), candidate)
        # A digest names nothing, so any other effect says more.
        effects.sort(key=lambda effect: (not self._is_proof(effect), effect.subject == DIGEST))
        unasked = functools.partial(self._factory.replayed, self._log[: trial.position])
        return next((it for it in effects if not is_about_other_queries(it, unasked, self._questions)), None)

    def _may_matter(self, effect: Effect) -> bool:
        if effect.subject == SNAPSHOT_BYTES:  # later entries may well give equal states different bytes
            return effect.after is None
        return not is_bookkeeping(effect, self._changed_by_commands)

    def _is_proof(self, effect: Effect) -> bool:
        if effect.subject == SNAPSHOT_BYTES:
            return self._factory.is_durable or not self._factory.classes
        is_outcome = effect.is_result or isinstance(effect.subject, Question)
        if is_outcome and effect.difference.is_in_private_attribute:
            return False
        return effect.is_result or not effect.difference.is_order_only

    def _report(
        self,
        trial: Trial,
        summary: str,
        changes: dict[str, Difference],
        effect: Effect,
        advice: str,
        places: tuple[str, str] = _PLACES,
    ) -> None:
        """Raise `Disagreement` if the effect proves a bug. Otherwise keep a finding."""
        labels = sorted(changes, key=lambda label: (label != effect.subject, label not in self._changed_by_commands))
        lines = list_differences({label: changes[label] for label in labels}, *places)
        text = "\n".join([summary, *lines, f"This has a visible effect: {effect.describe(*places)}.", advice])
        if self._is_proof(effect):
            check = _ANSWER_CHECK if isinstance(effect.subject, Question) else RESTORE_CHECK
            raise Disagreement(check, self._last_entry(trial), text)
        if effect.subject == SNAPSHOT_BYTES:
            text = (
                "A restore changes the bytes of the snapshot, and the attributes do not show the whole state. Define "
                "comparable_state() to check that it stays the same."
            )
        self._findings.append(Finding(text, is_note=effect.subject == SNAPSHOT_BYTES))

    def _check_late_reading(self, trial: Trial) -> None:
        """Check that a snapshot which a node reads later does not see the entries that it has applied by then."""
        instance = self._reference(trial)
        at_once = instance.snapshot()
        summary = "A snapshot sees the commands that are applied while the node reads it"
        advice = "Copy the state before snapshot() returns, or before its first yield."
        try:
            late = instance.snapshot(meanwhile=trial.later_entries)
        except SnapshotFailure as failure:
            instance.snapshot()  # raises if the new state is the cause
            text = f"{summary}: {failure}.\n{advice}"
            raise Disagreement(_LATE_READING_CHECK, self._last_entry(trial), text, failure.__cause__) from None
        changes = self._compare_snapshots(instance, at_once, late)
        if not changes:
            return
        # The snapshot may have a time or a number of its own.
        noise = self._compare_snapshots(instance, instance.snapshot(), instance.snapshot())
        for label, change in changes.items():
            if label not in noise:
                text = f"{summary}: {change.describe('when it is taken', 'when it is read')}.\n{advice}"
                raise Disagreement(_LATE_READING_CHECK, self._last_entry(trial), text)

    def _compare_snapshots(self, source: Instance, one: Snapshot, other: Snapshot) -> dict[str, Difference]:
        states = [SavedState(one.data), SavedState(other.data)]
        if one != other and source.saved().is_comparable:
            states = [self._factory.restored(snapshot).saved() for snapshot in (one, other)]
        return saved_differences(self._factory, *states)

    def _last_entry(self, trial: Trial) -> Entry:
        return self._log[trial.position - 1]
