"""The check that `restore` reproduces the state that `snapshot` has returned, and that the state then stays equal."""

from __future__ import annotations

import contextlib
import random
from collections.abc import Callable, Generator
from typing import Any, Final, cast

from .._binding._replica._checks._snapshot_check import lost_state_text, state_digest_of
from .._binding._state_machine import LOCAL_ERRORS, StateMachine, has_batch, has_snapshot, restore_at_once
from .._core import Entry
from ._replicas import (
    BYTES_PER_ENTRY,
    BYTES_TYPES,
    OUTCOME_CHECK,
    UNEQUAL_BYTES_CAUSE,
    Disagreement,
    Record,
    chunks_of,
    compare_outcome,
    own_machine,
    state_bytes,
    state_method,
    upgrade_to_known_version,
    without_advice,
)
from ._saved_state import SavedState, UnequalSnapshots, attribute_texts, describe_attributes
from ._state_text import format_difference, format_result

SNAPSHOTS_PER_CLUSTER: Final = 6
"""How many snapshots are checked for each simulated cluster."""

ENTRIES_AFTER_RESTORE: Final = 32
"""How many later entries a restored state machine applies at least, unless the log ends first."""

ENTRIES_PER_COMPARISON: Final = 4
"""How often a small restored state is compared meanwhile. A later entry may overwrite a difference."""

RESTORE_LABELS: Final = "in the replica", "in the restored one"
_RESTORE_CHECK: Final = "restore brings back what snapshot took"
_RESTORE_ADVICE: Final = (
    "`restore` must bring back the same types and order, and rebuild what the snapshot omits. JSON, for example,\n"
    "turns integer keys into strings, and tuples into lists."
)
_LOST_STATE_ADVICE: Final = f"Only the restored one has this outcome: does `snapshot` omit a field?\n{_RESTORE_ADVICE}"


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
            compare_outcome(record, format_result(*self.outcome(record.entry)), self._where)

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


def check_snapshots(
    factory: Callable[[], StateMachine[Any]],
    log: list[Record],
    rng: random.Random,
    on_unequal: Callable[[UnequalSnapshots], None],
) -> int:
    """Take snapshots after random entries of a log and restore them. Return how many. Raises `Disagreement`.

    `on_unequal` gets the differences that may be harmless.
    """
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
            unequal = _round_trip(replayer, factory, log, rng)
        except LOCAL_ERRORS:
            break
        if unequal is not None:
            on_unequal(unequal)
        checked += 1
    return checked


def _round_trip(
    replayer: Replayer, factory: Callable[[], StateMachine[Any]], log: list[Record], rng: random.Random
) -> UnequalSnapshots | None:
    position = replayer.position
    entry = replayer.last_entry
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
    restore(restored, chunks[0] if is_single_chunk else chunks, entry)
    if state_digest_of(own_machine(restored)) != expected_digest:
        raise _restore_failure(entry, f"{lost_state_text(own_machine(restored))}.")
    has_equality = type(restored).__eq__ is not object.__eq__
    if not has_equality and (restored_state := state_bytes(restored, entry)) != expected:
        raise _restore_failure(entry, _state_mismatch_text(state_method(restored), expected, restored_state))
    restored_replayer = Replayer(
        restored, log, f"a state machine restored from a snapshot after the entry at index {entry.index}", position
    )
    end = min(len(log), max(replayer.position, position + ENTRIES_AFTER_RESTORE))
    with _explaining_outcomes(restored_replayer, factory, log):
        if not has_equality:
            stride = ENTRIES_PER_COMPARISON * (1 + len(expected) // BYTES_PER_ENTRY)
            return _compare_while_applying(replayer, restored_replayer, entry, end, stride)
        restored_replayer.advance_to(end)
    replayer.advance_to(end)
    if restored != replayer.machine:
        raise _restore_failure(entry, "The restored state machine differs from the replica according to its own ==.")
    return None


@contextlib.contextmanager
def _explaining_outcomes(
    restored: Replayer, factory: Callable[[], StateMachine[Any]], log: list[Record]
) -> Generator[None, None, None]:
    """Blame the restore for a different outcome, and name the attributes, if a replay without it has the right one."""
    try:
        yield
    except Disagreement as disagreement:
        if disagreement.check == OUTCOME_CHECK and disagreement.entry is restored.last_entry:
            with contextlib.suppress(Exception):
                original = Replayer(upgrade_to_known_version(factory()), log, "")
                original.advance_to(restored.position)
                lines = without_advice(disagreement), _attribute_difference(original, restored), _LOST_STATE_ADVICE
                disagreement.details = "\n".join(filter(None, lines))
        raise


def restore(machine: StateMachine[Any], snapshot: bytes | list[bytes], entry: Entry) -> None:
    """Restore a snapshot that was taken after `entry`. Raises `Disagreement`, and `LOCAL_ERRORS`."""
    try:
        restore_at_once(machine, snapshot if isinstance(snapshot, bytes) else iter(snapshot))
    except LOCAL_ERRORS:
        raise
    except NotImplementedError as error:
        raise _restore_failure(entry, "The state machine defines snapshot(), but no restore().", error) from error
    except Exception as error:
        raise _restore_failure(entry, f"restore() raised {error!r}.", error) from error


def _compare_while_applying(
    original: Replayer, restored: Replayer, snapshot_entry: Entry, end: int, stride: int
) -> UnequalSnapshots | None:
    """Advance both to the position `end`, and compare their states after every `stride` entries.

    Right after `restore`, the keys 1 and "1" give the same JSON. They differ only once `apply` has used them.
    """
    unequal = None
    for position in [*range(original.position + stride, end, stride), end]:
        restored.advance_to(position)
        original.advance_to(position)
        unequal = _compare_states(original, restored, snapshot_entry) or unequal
    # With equal attributes, only the encoding differs.
    return unequal if unequal is not None and _attribute_difference(original, restored) else None


def _compare_states(original: Replayer, restored: Replayer, snapshot_entry: Entry) -> UnequalSnapshots | None:
    """Raise `Disagreement` if the states certainly differ. Return their snapshots if they may."""
    entry = original.last_entry
    expected = SavedState.of(original.machine, entry)
    try:
        found = SavedState.of(restored.machine, entry)
    except Disagreement as failure:
        details = f"After the entry at index {entry.index}, snapshot() of the restored one raised {failure.cause!r}."
        raise _restore_failure(snapshot_entry, f"{details}\n{_RESTORE_ADVICE}", failure.cause) from failure.cause
    if found == expected:
        return None
    method = expected.declared_difference(found) or ("snapshot" if expected.has_other_values(found) else None)
    if method is None:
        event = (
            f"A replica that was restored after the entry at index {snapshot_entry.index} has another state than the "
            f"original after the entry at index {entry.index}."
        )
        return UnequalSnapshots(event, _RESTORE_ADVICE, (expected, found), RESTORE_LABELS)
    lines = [f"Both then applied the entries up to index {entry.index}, after which {method}() differs."]
    if method != "state_digest":
        lines.append(f"  {format_difference(expected.data, found.data)}  {RESTORE_LABELS[0]},")
        lines.append(f"  {format_difference(found.data, expected.data)}  {RESTORE_LABELS[1]}.")
    if attributes := _attribute_difference(original, restored):
        lines.append(attributes)
    raise _restore_failure(snapshot_entry, "\n".join([*lines, _RESTORE_ADVICE]))


def _attribute_difference(original: Replayer, restored: Replayer) -> str:
    return describe_attributes(attribute_texts(original.machine), attribute_texts(restored.machine), RESTORE_LABELS)


def _take_interleaved_snapshot(replayer: Replayer, entry: Entry) -> tuple[list[bytes], bool]:
    """Take a snapshot, and apply entries before and between its chunks. Return the chunks, and whether the snapshot
    was a single bytes value.
    """
    try:
        snapshot, is_live = replayer.machine._aioraft_take_snapshot()
        if not is_live:  # a node applies nothing until it has read a live snapshot
            replayer.step()
        if callable(snapshot):
            snapshot = snapshot()
        if isinstance(snapshot, BYTES_TYPES):
            return [bytes(cast("bytes", snapshot))], True
        chunks: list[bytes] = []
        for chunk in chunks_of(snapshot):
            chunks.append(chunk)
            if not is_live:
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
        f"`restore` does not replace the whole state, or\n{UNEQUAL_BYTES_CAUSE}"
    )


def _restore_failure(entry: Entry, details: str, cause: BaseException | None = None) -> Disagreement:
    return Disagreement(_RESTORE_CHECK, entry, f"The snapshot was taken after this entry. {details}", cause)
