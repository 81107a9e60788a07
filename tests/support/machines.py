"""State machines that tests share."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any

import aioraft


class Adder(aioraft.StateMachine[int]):
    """Adds up numbers; `b"fail"` raises."""

    def __init__(self) -> None:
        self.total = 0

    def apply(self, entry: aioraft.Entry) -> int:
        if entry.data == b"fail":
            raise ValueError("told to fail")
        self.total += int(entry.data)
        return self.total


class Lagging(Adder):
    """An `Adder` that sleeps for `pause_s` before it applies each entry."""

    pause_s = 0.0

    def apply(self, entry: aioraft.Entry) -> int:
        time.sleep(self.pause_s)
        return super().apply(entry)


def lag(node: aioraft.Node[int], pause_s: float) -> None:
    assert isinstance(node.state_machine, Lagging)
    node.state_machine.pause_s = pause_s


class Kept(Adder):
    """An `Adder` with snapshots."""

    def snapshot(self) -> bytes:
        return str(self.total).encode()

    def restore(self, data: bytes) -> None:
        self.total = int(data)


class Stopping(Kept):
    """Like `Kept`, but `b"0"` stops the node that applies it, as if its disk were full."""

    def apply(self, entry: aioraft.Entry) -> int:
        if entry.data == b"0":
            raise OSError("no space left")
        return super().apply(entry)


class Counting(Adder):
    """An `Adder` that counts applied entries and records restores. `form` wraps the bytes of its snapshot."""

    form: Callable[[bytes], Any] = staticmethod(lambda state: state)

    def __init__(self) -> None:
        super().__init__()
        self.applied = 0
        self.restored: list[int] = []

    def apply(self, entry: aioraft.Entry) -> int:
        self.applied += 1
        return super().apply(entry)

    def snapshot(self) -> Any:
        return type(self).form(str(self.total).encode())

    def restore(self, data: Any) -> None:
        self.total = int(data if isinstance(data, bytes) else b"".join(data))
        self.restored.append(self.total)


class BatchAdder(Adder):
    """An `Adder` with `apply_batch`."""

    def apply_batch(self, entries: Sequence[aioraft.Entry]) -> list[int | Exception]:
        results: list[int | Exception] = []
        for entry in entries:
            try:
                results.append(self.apply(entry))
            except ValueError as error:
                results.append(error)
        return results


class Breaking(Kept):
    """Raises an `OSError` for `b"break"`. That stops the copy, because other replicas might not get the error."""

    def apply(self, entry: aioraft.Entry) -> int:
        if entry.data == b"break":
            raise OSError("no such device")
        return super().apply(entry)
