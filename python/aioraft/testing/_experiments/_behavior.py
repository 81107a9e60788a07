"""Observes what an instance does with further commands and queries, to tell whether a difference has a visible effect.

Visible are the results of commands, the answers to queries, `state_digest`, and the state that a snapshot saves.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Final, NamedTuple, TypeAlias

from ..._core import Entry
from ._calls import Question, describe_command
from ._instances import Instance, InstanceFactory, SavedState, Snapshot, SnapshotFailure
from ._saved_state import COMPARABLE_STATE, SNAPSHOT_BYTES, saved_differences
from ._states import can_be_compared, state_differences
from ._values import Difference, Frozen, find_difference

_COMMANDS_MAX: Final = 16
_SNAPSHOTS_AFTER: Final = (0, 1, 3)
_STRIDE: Final = 8
"""After this many entries, an instance is examined only once per this many."""
_ROUNDS: Final = 30
"""Even a random choice between two answers does not repeat itself this often."""

_RESULT: Final = "the result"
DIGEST: Final = "state_digest()"
_SNAPSHOT: Final = "the snapshot"

Subject: TypeAlias = Question | str
"""What is observed: a question, the results of commands, the digest, or the label of a saved attribute."""


class Observation(NamedTuple):
    """A result, an answer or a snapshot."""

    subject: Subject
    after: Entry | None
    """The last command before it, if any."""
    value: Frozen | SavedState

    @classmethod
    def of_command(cls, entry: Entry, outcome: Frozen) -> Observation:
        return cls(_RESULT, entry, outcome)


class Effect(NamedTuple):
    """A visible difference between two instances."""

    subject: Subject
    after: Entry | None
    difference: Difference

    @property
    def is_result(self) -> bool:
        """Whether a command has another result."""
        return self.subject == _RESULT

    def describe(self, one_place: str, other_place: str) -> str:
        """Return a clause that says what differs, and when."""
        text = self.difference.describe(one_place, other_place)
        return text if self.after is None else f"after the command {describe_command(self.after)}, {text}"


def repeat_commands(commands: Sequence[Entry], after: Entry) -> list[Entry]:
    """Return the test's first commands as new entries that follow the entry `after`, with the same intervals."""
    repeated: list[Entry] = []
    for number, command in enumerate(commands[:_COMMANDS_MAX], start=1):
        delay_ns = command.timestamp_ns - commands[0].timestamp_ns + 1
        repeated.append(
            Entry(
                after.index + number,
                after.term,
                command.data,
                timestamp_ns=after.timestamp_ns + delay_ns,
                wall_time=None if after.wall_time is None else after.wall_time + delay_ns / 1e9,
                kind=command.kind,
                version=after.version,
                _level=command._level,
            )
        )
    return repeated


def steady_questions(instance: Instance, questions: Collection[Question]) -> list[Question]:
    """Return the questions whose answers do not change by themselves or by asking, as statistics of a cache do."""
    answers = {question: instance.ask(question) for question in questions}
    for _ in range(_ROUNDS):
        answers = {question: answer for question, answer in answers.items() if instance.ask(question) == answer}
    return list(answers)


def observe(instance: Instance, entries: Sequence[Entry], questions: Sequence[Question]) -> list[Observation]:
    """Apply the entries, and return what is visible before the first and after each."""
    observations: list[Observation] = []
    for number, entry in enumerate([None, *entries]):
        if entry is not None:
            observations.append(Observation.of_command(entry, instance.apply(entry)))
        is_milestone = number % _STRIDE == 0 or number == len(entries)
        if number < _STRIDE or is_milestone:
            observations += [Observation(question, entry, instance.ask(question)) for question in questions]
        # Reading the whole state costs the most, and a difference in it usually lasts.
        if number in _SNAPSHOTS_AFTER or is_milestone:
            observations.append(Observation(DIGEST, entry, instance.digest()))
            if can_be_compared(instance.machine):
                observations.append(Observation(_SNAPSHOT, entry, _saved_or_failure(instance)))
    return observations


def _saved_or_failure(instance: Instance) -> SavedState | str:
    try:
        return instance.saved()
    except SnapshotFailure as failure:
        return f"a failure ({failure})"


def find_effects(factory: InstanceFactory, ours: list[Observation], theirs: list[Observation]) -> list[Effect]:
    """Return the first effect on each subject, given the observations of two instances for the same calls."""
    effects: dict[Subject, Effect] = {}
    for one, other in zip(ours, theirs, strict=True):
        if one.value != other.value:
            for subject, difference in _differences(factory, one, other):
                effects.setdefault(subject, Effect(subject, one.after, difference))
    return list(effects.values())


def _differences(
    factory: InstanceFactory, one: Observation, other: Observation
) -> Iterator[tuple[Subject, Difference]]:
    if isinstance(one.value, SavedState) and isinstance(other.value, SavedState):
        yield from sorted(saved_differences(factory, one.value, other.value).items())
        return
    path = f"the answer to {one.subject}" if isinstance(one.subject, Question) else one.subject
    values = ["taken" if isinstance(value, SavedState) else value for value in (one.value, other.value)]
    if difference := find_difference(path, *values):
        yield one.subject, difference


def is_bookkeeping(effect: Effect, changed_by_commands: Collection[str]) -> bool:
    """Whether an effect is on a saved attribute that only snapshots and restores change, such as a count of them."""
    methods = DIGEST, _SNAPSHOT, COMPARABLE_STATE, SNAPSHOT_BYTES
    is_attribute = not isinstance(effect.subject, Question) and effect.subject not in methods
    return is_attribute and effect.after is None and effect.subject not in changed_by_commands


def without_noise(effects: list[Effect], noise: list[Effect], instance: Instance) -> list[Effect]:
    """Return the effects that do not occur by themselves.

    `noise` has the effects between two instances with the same past. `instance` is asked whether an answer is random.
    """
    noisy = {effect.subject for effect in noise}
    questions = [effect.subject for effect in effects if isinstance(effect.subject, Question)]
    noisy |= set(questions) - set(steady_questions(instance, questions))
    return [effect for effect in effects if effect.subject not in noisy]


def is_essential(
    factory: InstanceFactory,
    labels: Collection[str],
    snapshot: Snapshot,
    entries: Sequence[Entry],
    questions: Sequence[Question],
) -> bool:
    """Whether a state behaves differently once these attributes are reset to their initial values. A cache does not."""
    reset = factory.restored(snapshot)
    before = reset.state()
    reset.take_attributes(factory.new(), labels)
    if reset.state() == before:
        return False

    expected = observe(factory.restored(snapshot), entries, questions)
    effects = find_effects(factory, expected, observe(reset, entries, questions))
    ignored = changed_by_queries(factory, questions).union(labels, [SNAPSHOT_BYTES])
    effects = [effect for effect in effects if effect.subject not in ignored]
    if not effects:
        return False
    noise = find_effects(factory, expected, observe(factory.restored(snapshot), entries, questions))
    effects = without_noise(effects, noise, reset)
    return any(not is_about_other_queries(effect, lambda: factory.restored(snapshot), questions) for effect in effects)


def is_about_other_queries(effect: Effect, make: Callable[[], Instance], questions: Collection[Question]) -> bool:
    """Whether an effect is on an answer that other queries change, such as the statistics of a cache."""
    if not isinstance(effect.subject, Question):
        return False
    instance = make()
    answer = instance.ask(effect.subject)
    for question in questions:
        instance.ask(question)
    return instance.ask(effect.subject) != answer


def changed_by_queries(factory: InstanceFactory, questions: Collection[Question]) -> set[str]:
    """Return the attributes that queries change, such as a cache and its counts of hits and misses.

    A pickle may include them. They differ between correct replicas anyway, so an effect on them proves nothing.
    """
    instance = factory.new()
    before = instance.state()
    for question in [*questions, *questions]:
        instance.ask(question)
    return set(state_differences(before, instance.state()))
