"""Records the clients' calls and their results, line by line. The format is documented in `src/sim/cli/recorded_history.rs`."""

from __future__ import annotations

import dataclasses
import os
import pathlib
from typing import Any, Literal

import aioraft
from tests.chaos.clocks import now_ns
from tests.chaos.objects import NOTHING

End = Literal["ok", "applied", "refused", "unknown"]


class Recorder:
    """Writes the history of one process. Lines are not buffered, so SIGKILL loses none."""

    def __init__(self, path: pathlib.Path) -> None:
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND, 0o644)
        self.calls = 0

    def begin(self, key: int, action: list[Any]) -> int:
        """Record that a call begins, and return its number."""
        call = self.calls
        self.calls += 1
        # `_write` reads the clock: here before the call, and again after its end. So the two times enclose the call.
        self._write(call, "call", key, *action)
        return call

    def answer(self, call: int, answer: int) -> None:
        """Record a call's answer."""
        self._write(call, "ok", answer)

    def end(self, call: int, outcome: Literal["applied", "refused", "unknown"]) -> None:
        """Record that a call ended without an answer."""
        self._write(call, outcome)

    def _write(self, call: int, what: str, *rest: Any) -> None:
        words = [call, what, now_ns(), *("-" if word == NOTHING else word for word in rest)]
        line = " ".join(map(str, words)).encode() + b"\n"
        assert os.write(self._file, line) == len(line)


def outcome_of(error: aioraft.RaftError) -> Literal["applied", "refused", "unknown"]:
    """Return the history's outcome for a call that raised `error`. A failed read counts as refused."""
    match error.outcome:
        case None | aioraft.Outcome.NOT_COMMITTED:
            return "refused"
        case aioraft.Outcome.UNKNOWN:
            return "unknown"
        case _:
            return "applied"


@dataclasses.dataclass(slots=True)
class Call:
    """The outcome of one call."""

    is_read: bool
    end: End | None = None


def read(path: pathlib.Path) -> dict[int, Call]:
    """Read back what a `Recorder` wrote."""
    calls: dict[int, Call] = {}
    for line in path.read_text().splitlines(keepends=True):
        if not line.endswith("\n"):
            break  # its process was killed while it wrote
        match line.split():
            case [number, "call", _, _, action, *_]:
                calls[int(number)] = Call(action == "read")
            case [number, ("ok" | "applied" | "refused" | "unknown") as end, *_]:
                calls[int(number)].end = end
            case _:
                raise ValueError(f"{path}: {line!r} is no event of a history")
    return calls
