"""`Replayer`: applies the log of a simulated cluster to a further state machine."""

from __future__ import annotations

from typing import Any

from .._binding._state_machine import LOCAL_ERRORS, StateMachine, has_batch
from .._core import Entry
from ._replicas import Record, compare_outcome, freeze_result


class Replayer:
    """Applies the log to a state machine, and compares the outcomes."""

    def __init__(self, machine: StateMachine[Any], log: list[Record], where: str) -> None:
        self.machine = machine
        self.position = 0
        self._log = log
        self._where = where
        self._is_batch = has_batch(machine)

    def step(self) -> None:
        """Apply the next entry, if there is one, which must have the same outcome as before."""
        if self.position < len(self._log):
            record = self._log[self.position]
            self.position += 1
            compare_outcome(record, freeze_result(*self.outcome(record.entry)), self._where)

    @property
    def last_entry(self) -> Entry:
        """The entry that was applied last."""
        return self._log[self.position - 1].entry

    def advance_to(self, position: int) -> None:
        while self.position < min(position, len(self._log)):
            self.step()

    def outcome(self, entry: Entry) -> tuple[object, Exception | None]:
        """Apply an entry without any comparison, and return its result or its exception. Raises `LOCAL_ERRORS`."""
        try:
            value = self.machine.apply_batch([entry])[0] if self._is_batch else self.machine.apply(entry)
        except LOCAL_ERRORS:
            raise
        except Exception as error:
            return None, error
        if self._is_batch and isinstance(value, Exception):
            return None, value
        return value, None
