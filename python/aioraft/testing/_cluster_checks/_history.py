"""`History`: what one replica has applied and was asked, and how its state has changed."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from ..._binding._state_machine import StateMachine, is_durable
from ..._core import Entry
from .._experiments._calls import Question, freeze_outcome
from .._experiments._states import State, freeze_state
from .._experiments._values import Freezer, Frozen, find_difference

# These limits keep the cost of a long test from growing with its length.
_ENTRIES_MAX: Final = 64
_ENTRY_BYTES_MAX: Final = 1 << 18
_QUESTIONS_MAX: Final = 12
_QUESTION_BYTES_MAX: Final = 4096
_RESULT_VALUES_MAX: Final = 2000
_STATE_VALUES_MAX: Final = 2000


class History:
    """The start of one replica's run. No method raises, because that would change the outcome of a command."""

    def __init__(self, machine: StateMachine[Any], on_use: Callable[[], None] = lambda: None) -> None:
        """`on_use` is called for each query or batch of entries that is recorded."""
        self._machine = machine
        self._on_use = on_use
        self.entries: list[Entry] = []
        """The first entries that the replica has applied, without a gap."""
        self.last_entry: Entry | None = None
        self._entry_bytes = 0
        self.questions: dict[Question, None] = {}
        self.results: dict[int, tuple[Entry, Frozen]] = {}
        """The first commands of the application's classes, with their results or exceptions, by index."""
        self._result_freezer = Freezer(_RESULT_VALUES_MAX)
        self.states: dict[int, State] = {}
        """The state after each of the first entries or batches, by index. It begins with the state before them."""
        self._state_freezer = None if is_durable(machine) else Freezer(_STATE_VALUES_MAX)
        self._last_state: State | None = None
        self.changed_outside: dict[str, int] = {}
        """The attributes that have changed between two entries, each with the index of the first such later entry."""

    def add_question(self, question: Question) -> None:
        """Record a query."""
        if len(self.questions) < _QUESTIONS_MAX and len(question.data) <= _QUESTION_BYTES_MAX:
            self.questions[question] = None
            self._on_use()

    def add_entries(self, entries: Sequence[Entry]) -> None:
        """Record entries that the replica has applied."""
        self.last_entry = entries[-1]
        if len(self.entries) < _ENTRIES_MAX:
            self._on_use()
        for entry in entries[: _ENTRIES_MAX - len(self.entries)]:
            self._entry_bytes += len(entry.data)
            if self._entry_bytes <= _ENTRY_BYTES_MAX:
                self.entries.append(entry)

    @property
    def wants_results(self) -> bool:
        """Whether there is room for more results."""
        return self._result_freezer.budget > 0

    def add_result(self, entry: Entry, outcome: object) -> None:
        """Record what a command has returned or raised, before its caller or the next command can change that."""
        if not self.wants_results:
            return
        try:
            self._result_freezer.spend(4 + len(entry.data) // 1024)  # for keeping the entry
            self.results[entry.index] = entry, freeze_outcome(outcome, self._result_freezer)
        except Exception:  # it is too large, or another thread is changing it
            return

    def before_entry(self, entry: Entry) -> None:
        """Record which attributes have changed since the last entry: by a query, a restore or the test itself."""
        state = self._freeze_state()
        if state is None:
            return
        if self._last_state is None:
            self.states[entry.index - 1] = state
        elif state != self._last_state:
            for label in state | self._last_state:
                if find_difference(label, state.get(label), self._last_state.get(label)):
                    self.changed_outside.setdefault(label, entry.index)
        self._last_state = state

    def after_entry(self, entry: Entry) -> None:
        """Record the state after an entry."""
        if (state := self._freeze_state()) is not None:
            self.states[entry.index] = self._last_state = state

    @property
    def has_all_states(self) -> bool:
        """Whether `states` goes up to the last command."""
        return self._state_freezer is not None

    def _freeze_state(self) -> State | None:
        if self._state_freezer is None:
            return None
        try:
            self._state_freezer.spend(8)  # even an empty state takes time
            return freeze_state(self._machine, self._state_freezer)
        except Exception:  # the budget is spent, or another thread is changing it
            self._state_freezer = None
            return None
