"""The check that `restore` reproduces the state that `snapshot` has returned."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any, Final, cast

from .._binding._replica._checks._snapshot_check import lost_state_text, state_digest_of
from .._binding._state_machine import LOCAL_ERRORS, StateMachine, has_batch, has_snapshot, restore_at_once
from .._core import Entry
from ._replicas import (
    BYTES_TYPES,
    LIKELY_CAUSES,
    Disagreement,
    Record,
    chunks_of,
    compare_outcome,
    own_machine,
    state_bytes,
    state_method,
    upgrade_to_known_version,
)
from ._state_text import format_difference, format_result

SNAPSHOTS_PER_CLUSTER: Final = 6
"""How many snapshots are checked for each simulated cluster."""

ENTRIES_AFTER_RESTORE: Final = 32
"""How many later entries a restored state machine applies at least, unless the log ends first."""


class Replayer:
    """Applies the log to a state machine, and compares the outcomes."""

    def __init__(self, machine: StateMachine[Any], log: list[Record], where: str, position: int = 0) -> None:
        self.machine = machine
        self.position = position
        self._log = log
        self._where = where
        self._is_batch = has_batch(machine)

    def step(self) -> None:
        """Apply the next entry, if there is one, which must have the same outcome as before."""
        if self.position < len(self._log):
            record = self._log[self.position]
            self.position += 1
            compare_outcome(record, self._outcome(record.entry), self._where)

    def advance_to(self, position: int) -> None:
        while self.position < min(position, len(self._log)):
            self.step()

    def _outcome(self, entry: Entry) -> str:
        value: object = None
        try:
            value = self.machine.apply_batch([entry])[0] if self._is_batch else self.machine.apply(entry)
        except LOCAL_ERRORS:
            raise
        except Exception as error:
            return format_result(None, error)
        return (
            format_result(None, value)
            if isinstance(value, Exception) and self._is_batch
            else format_result(value, None)
        )


def check_snapshots(factory: Callable[[], StateMachine[Any]], log: list[Record], rng: random.Random) -> int:
    """Take snapshots after random entries of a log and restore them. Return how many. Raises `Disagreement`."""
    if not log:
        return 0
    replayer = Replayer(upgrade_to_known_version(factory()), log, "a replica that replayed the log")
    if not has_snapshot(replayer.machine):
        return 0
    positions = sorted({rng.randint(1, len(log)) for _ in range(SNAPSHOTS_PER_CLUSTER)})
    checked = 0
    for position in positions:
        if position < replayer.position:  # the check of an earlier snapshot went further
            continue
        try:
            replayer.advance_to(position)
            _round_trip(replayer, factory, log, rng)
        except LOCAL_ERRORS:
            break
        checked += 1
    return checked


def _round_trip(
    replayer: Replayer, factory: Callable[[], StateMachine[Any]], log: list[Record], rng: random.Random
) -> None:
    position = replayer.position
    entry = log[position - 1].entry
    expected = state_bytes(replayer.machine, entry)
    expected_digest = state_digest_of(own_machine(replayer.machine))
    chunks, is_single_chunk = _take_interleaved_snapshot(replayer, entry)
    # With `comparable_state`, equal states may have different snapshots. The restored state shows this mistake too.
    if state_method(replayer.machine) == "snapshot" and (found := b"".join(chunks)) != expected:
        raise Disagreement(
            "a snapshot does not observe later entries",
            entry,
            "The snapshot was taken after this entry. Read immediately, it is\n"
            f"  {format_difference(expected, found)};\n"
            "with entries applied before and between its chunks it is\n"
            f"  {format_difference(found, expected)}.\n"
            "Copy the result of `snapshot`, or the data behind it, before it returns.",
        )
    # A node that lags behind has an older state, which `restore` must replace. A faulty `restore` keeps data that later
    # entries have removed. A short lag detects this best.
    restored = factory()
    lag = rng.choice(
        [position, 1 + rng.randrange(position), *(1 + rng.randrange(min(position, max_lag)) for max_lag in (8, 32))]
    )
    if lag < position:  # a node that starts from a snapshot calls no `upgrade` before it
        Replayer(upgrade_to_known_version(restored), log, "").advance_to(position - lag)
    try:
        restore_at_once(restored, chunks[0] if is_single_chunk else iter(chunks))
    except LOCAL_ERRORS:
        raise
    except NotImplementedError as error:
        raise _restore_failure(entry, "The state machine defines snapshot(), but no restore().", error) from error
    except Exception as error:
        raise _restore_failure(entry, f"restore() raised {error!r}.", error) from error
    if state_digest_of(own_machine(restored)) != expected_digest:
        raise _restore_failure(entry, f"{lost_state_text(own_machine(restored))}.")
    has_equality = type(restored).__eq__ is not object.__eq__
    if not has_equality and (restored_state := state_bytes(restored, entry)) != expected:
        raise _restore_failure(entry, _state_mismatch_text(state_method(restored), expected, restored_state))
    restored_replayer = Replayer(
        restored, log, f"a state machine restored from a snapshot after the entry at index {entry.index}", position
    )
    end = max(replayer.position, position + ENTRIES_AFTER_RESTORE)
    restored_replayer.advance_to(end)
    replayer.advance_to(end)
    if has_equality and restored != replayer.machine:
        raise _restore_failure(entry, "The restored state machine differs from the replica according to its own ==.")


def _take_interleaved_snapshot(replayer: Replayer, entry: Entry) -> tuple[list[bytes], bool]:
    """Take a snapshot, and apply entries before and between its chunks. Return the chunks, and whether the snapshot
    was a single bytes value.
    """
    try:
        snapshot = replayer.machine.snapshot()
        replayer.step()
        if callable(snapshot):
            snapshot = snapshot()
        if isinstance(snapshot, BYTES_TYPES):
            return [bytes(cast("bytes", snapshot))], True
        chunks: list[bytes] = []
        for chunk in chunks_of(snapshot):
            chunks.append(chunk)
            replayer.step()
        return chunks, False
    except (Disagreement, *LOCAL_ERRORS):
        raise
    except Exception as error:
        text = f"It raised {error!r} when entries were applied before and between its chunks."
        raise Disagreement("a snapshot does not observe later entries", entry, text, error) from error


def _state_mismatch_text(method: str, one: bytes, other: bytes) -> str:
    return (
        f"{method}() returned\n  {format_difference(one, other)}  in the replica,\n"
        f"  {format_difference(other, one)}  in the restored one.\n"
        "`restore` does not replace the whole state, or " + LIKELY_CAUSES.partition("or\n")[2]
    )


def _restore_failure(entry: Entry, details: str, cause: BaseException | None = None) -> Disagreement:
    return Disagreement(
        "restore brings back what snapshot took", entry, f"The snapshot was taken after this entry. {details}", cause
    )
