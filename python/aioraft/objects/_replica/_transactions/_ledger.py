"""`Ledger`: applies the entries of transactions, and keeps the replicated state by which it decides on them."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from typing import Any, Final

from ...._binding._codec._values import encoder
from ...._binding._errors import ConfigError, NotCommittedError
from ...._binding._state_machine import LOCAL_ERRORS
from ...._binding._wire._entries import epoch_of
from ...._binding._wire._outcomes import of_error
from ...._core import Entry
from ..._classes._methods import Method
from ..._classes._replicated import Replicated
from ..._collections._dict import Dict
from ..._evolution._registry._registry import Registry
from ..._progress import Progress
from ..._queues._queue import Queue
from ..._ready_made_bases import ready_made_base, ready_made_methods
from ..._tables._history import Recent, shortened
from ..._transactions._marks import NO_MARK, mark_in, mark_of_command, result_shape_in
from ..._transactions._scopes import is_about_one_job, keyed_table
from ..._wire._ranges import Ranges
from ..._wire._transactions import (
    KEY,
    KEYS,
    PREFIX,
    RANGE,
    RECEIPTS,
    RESULT_BYTES_MAX,
    SIZE,
    WHOLE,
    Commit,
    Decision,
    Guarded,
    Read,
    Receipt,
    RequestKey,
    Verdict,
)
from .._checks._defects import log_if_defect
from .._dispatcher import Dispatcher, Step
from .._drafts._draft import Draft
from .._journal import Journal
from ._favour import Favours, Written
from ._receipts import RESULT_SHAPES, Receipts

_WORKERS_WAIT_MAX_S: Final = 0.5
"""A favoured read of a whole queue holds up the calls about one job for this long at most. Verdicts depend on it."""

_NAME: Final = operator.itemgetter(0)

_APPLIED: Final[Decision] = Verdict.APPLIED, None, None


class SavedLedger:
    """The chunks of a snapshot that `Ledger.save` has written."""

    def __init__(self) -> None:
        self.histories: dict[str, list[Any]] = {}
        self.receipts = Receipts()
        self.rejected = Recent(0, 0)
        self.favours = Favours()

    def read(self, part: str, *content: Any) -> None:
        if part == "history" and content[0] == RECEIPTS:
            self.receipts.restore_shards(content[1])
        elif part == "history" and content[0] == RESULT_SHAPES:
            self.receipts.shapes = content[1]
        elif part == "history":
            self.histories[content[0]] = content[1]
        elif part == "receipts":
            self.receipts.restore_rows(*content)
        elif part == "rejected":
            self.rejected.restore(content[0])
        else:
            self.favours.restore(*content)


class Ledger:
    """A verdict depends on indexes and keys alone. It must not depend on values: builds encode them differently."""

    receipts: Receipts
    rejected: Recent
    """The numbers of the commits that were not applied, for callers that have missed their verdict (rule X5)."""
    _favours: Favours

    def __init__(
        self,
        progress: Progress,
        registry: Registry,
        journal: Journal,
        dispatcher: Dispatcher,
        move_alarm: Callable[[], None],
    ) -> None:
        """`move_alarm` is called when the first receipt to expire is another one."""
        self.progress, self.registry = progress, registry
        self._dispatcher, self._move_alarm = dispatcher, move_alarm
        self.journal, self._trails = journal, journal.trails
        self._drafts: dict[str, Draft] = {}
        self.restore(SavedLedger())

    # Entries

    def apply_commit(self, commit: Commit) -> Decision | bool:
        """Apply all steps of a transaction and return True, or apply none and return why.

        The check of a replay does not look into tuples. It notices another verdict only because True is a scalar.
        """
        entry = self.progress.entry
        try:
            decision = (self._check_reads(commit, entry) if commit.reads else None) or self._apply_steps(commit, entry)
        except ConfigError as error:  # an object is gone
            decision = Verdict.FAILED, None, of_error(error)
        if decision is not _APPLIED:
            self.rejected.note(commit.number, entry)
        if self._favours.all and decision[0] != Verdict.CONFLICT:
            self._favours.end(commit)
        return True if decision is _APPLIED else decision

    def _check_reads(self, commit: Commit, entry: Entry) -> Decision | None:
        reads = self._tracked_reads(commit, entry)
        if reads is None:
            return Verdict.UNTRACKED, None, None
        is_former = not self.registry.is_in_use
        if (changed := self._first_changed(reads, commit.read_index)) is not None:
            self._favours.note_conflict(commit, changed[0], entry.timestamp, is_former=is_former)
            return Verdict.CONFLICT, changed[0 if is_former else 1], None
        for older in self._favours.older_than(commit, entry.timestamp) if is_former else ():
            if (shared := next(filter(older.overlaps, commit.reads), None)) is not None:
                return Verdict.GIVES_WAY, shared, None
        return None

    def _tracked_reads(self, commit: Commit, entry: Entry) -> list[Read] | None:
        """Return the reads to check; None if the replicas' histories may differ about one (rule X2)."""
        untracked: set[str] = set()
        for name in dict.fromkeys(map(_NAME, commit.reads)):
            if name != RECEIPTS:
                history = self.journal.history(self._dispatcher.logged_target(name))
                if history.replicated_at is None:
                    history.replicate(entry)
                if commit.read_index < (history.replicated_at or 0):
                    untracked.add(name)
        if not untracked:
            return commit.reads
        woken_at = (self._trails[self.registry.targets[name]._name].woken_at for name in untracked)
        is_next = entry.index == commit.read_index + 1 and entry.index not in woken_at
        return [read for read in commit.reads if read[0] not in untracked] if is_next else None

    def _apply_steps(self, commit: Commit, entry: Entry) -> Decision:
        steps = [*map(self._dispatcher.decode_step, commit.steps)]
        try:
            if commit.key is not None:
                self.receipts.make_room(entry.timestamp)
            self._try_steps(steps, entry)
            if self._favours.all and (spoiled := self._spoiled_by(commit, steps, entry)) is not None:
                return Verdict.GIVES_WAY, spoiled, None
        except LOCAL_ERRORS:
            raise
        except Exception as error:
            return Verdict.FAILED, None, of_error(error)
        for step in steps:
            self._run(step, entry)
        if commit.key is not None:
            self._remember(
                commit.key, mark_in(commit.reads), Receipt(entry.index, commit.result), result_shape_in(commit.reads)
            )
        return _APPLIED

    def _try_steps(self, steps: list[Step], entry: Entry) -> None:
        """Raise what a step would raise, before the first one has changed anything (rule X3)."""
        for target in {id(it.target): it.target for it, arguments in steps if _may_fail(it, arguments)}.values():
            with self.draft(target).at(entry) as draft:
                _run_on(draft, target, steps)

    def _spoiled_by(self, commit: Commit, steps: list[Step], entry: Entry) -> Read | None:
        """Return what the steps would change of the reads of an older, favoured transaction."""
        older = self._favours.older_than(commit, entry.timestamp) if self.registry.is_in_use else []
        for name, target in {it.target._name: it.target for it, _ in steps}.items():
            readers = [it for it in older if name in it.objects]
            if target._home._is_gate_open and all(is_about_one_job(target, it) for it in _commands_of(target, steps)):
                soon = entry.timestamp + _WORKERS_WAIT_MAX_S
                readers = [it for it in readers if it.until <= soon or (name, WHOLE, None) not in it.reads]
            if readers and (keys := _put_keys(target, steps)) is not None:  # this may save the draft
                readers = [it for it in readers if it.objects[name] or not it.reads.keys().isdisjoint(keys)]
            if readers:
                written = self._written_by(target, steps, entry)
                if spoiled := next(filter(None, (it.spoiled_by(name, written) for it in readers)), None):
                    return spoiled
        return None

    def _written_by(self, target: Replicated, steps: list[Step], entry: Entry) -> Written:
        has_same_keys = target._name in self.registry.objects or ready_made_base(target.__class__) is Dict  # rule X2
        with self.draft(target).at(entry) as draft:
            _run_on(draft, target, steps)
            if not has_same_keys or (table := keyed_table(draft)) is None or (rows := table._rows).is_emptied:
                return None
            return {shortened(key): rows.place(key) != rows.base.place(key) for key in rows.differences}

    def _run(self, step: Step, entry: Entry) -> Any:
        method, arguments = step
        self._trails[method.target._name].changed_at = entry.index
        try:
            return method.signature.function(method.target, *arguments)
        except Exception as error:
            log_if_defect(method, error)
            raise

    def apply_guarded(self, guarded: Guarded) -> Receipt | str:
        """Apply a command unless its key was used. Return the receipt of the first call, or why there can be none."""
        entry, key, mark = self.progress.entry, guarded.key, NO_MARK
        method, _ = step = self._dispatcher.decode_step(guarded.step)
        if key is not None:
            mark = mark_of_command(method, lambda: guarded.step[len(method.head) :], guarded.fingerprint)
            receipt = self.receipts.find(key.digest, entry.timestamp, mark, as_parcel=not method.is_registered)
            if receipt is not None:
                return receipt._replace(result=receipt.result and method.signature.from_receipt(receipt.result))
            try:
                self.receipts.make_room(entry.timestamp)
            except NotCommittedError as error:
                return str(error)
        try:
            result = method.signature.write(returned := self._run(step, entry))
        except Exception as error:
            # A ready-made command that raises has changed nothing, so its key stays unused. Others may have.
            if key is not None and method.command not in ready_made_methods(method.target.__class__):
                kept = _if_small(of_error(error)) or of_error(RuntimeError(f"a long {type(error).__name__}"))
                self._remember(key, mark, Receipt(entry.index, None, kept))
            raise
        if key is not None:
            receipt = Receipt(entry.index, _if_small(method.signature.for_receipt(returned, result)))
            # In the registry, the values in a result have their own prefixes.
            self._remember(key, mark, receipt, b"" if method.is_registered else method.signature.result_shape)
        return Receipt(entry.index, result)

    def lift_limit(self) -> None:
        self.receipts.is_limited = False

    def _remember(self, key: RequestKey, mark: bytes, receipt: Receipt, shape: bytes = b"") -> None:
        now, first_end = self.progress.entry.timestamp, self.receipts.first_end()
        self.receipts.add(key, mark, now, receipt, shape)
        if first_end is None or now + key.lifetime_s < first_end:
            self._move_alarm()

    # Histories

    def is_unchanged(self, reads: Iterable[Read], index: int) -> bool:
        return self._first_changed(reads, index) is None

    def _first_changed(self, reads: Iterable[Read], index: int) -> tuple[Read, Read] | None:
        """Find a read that may have another result now than after the entry `index` (rule X1). Return it, and the part
        of it that has changed.
        """
        entry = self.progress.entry
        if index > entry.index or epoch_of(index) != epoch_of(entry.index):  # a recovery may have lost that entry
            return next(((read, read) for read in reads), None)
        ranges: dict[Recent, list[Read]] = {}
        for read in reads:
            name, scope, key = read
            if name == RECEIPTS:
                if self.receipts.find(key, entry.timestamp) is not None:
                    return read, read
                continue
            if (target := self.registry.targets.get(name)) is None:  # it was dropped
                return read, read
            trail = self._trails[target._name]
            history = trail.history or self.journal.history(target)
            if trail.changed_at <= index:
                continue
            if scope == PREFIX or (scope in (RANGE, KEYS) and self.registry.is_in_use):
                ranges.setdefault(history.resized if scope == KEYS else history.keys, []).append(read)
            elif history.has_changed(key, index) if scope == KEY else scope != SIZE or history.resized_at > index:
                return read, read
        for recent, wide in ranges.items():
            if index < recent.horizon:
                return wide[0], wide[0]
            covering = Ranges(wide).covering
            for key in recent.after(index):
                if (found := covering(key)) is not None:
                    return found, (found[0], KEY, key)
        return None

    def begin_ranges(self) -> None:
        """The log gets its registry. Until now, a replica that restored a snapshot has lost `History.resized`."""
        for _, history in self.journal.histories():
            history.forget_resized(self.progress.entry)

    def begin_job_keys(self) -> None:
        """The command gate opens. Until now, the histories of queues had only their leases."""
        for name, history in self.journal.histories():
            if isinstance(self.registry.targets.get(name), Queue):
                history.note_all(self.progress.entry)

    def forget(self, name: str) -> None:
        """Another instance has the object's state now, or none."""
        self._drafts.pop(name, None)

    def draft(self, target: Replicated) -> Draft:
        if target._name not in self._drafts:
            self._drafts[target._name] = Draft(target)
        return self._drafts[target._name]

    # Snapshots

    def save(self) -> Iterator[bytes]:
        """Return chunks that later entries do not change. There are none until the log has had a transaction or a key,
        so former releases read the snapshots of unchanged programs.
        """
        parts: list[tuple[Any, ...]] = [
            ("history", name, history.save(self._trails[name].changed_at, is_former=not self.registry.is_in_use))
            for name, history in self.journal.histories()
            if history.replicated_at is not None
        ]
        if next(self.rejected.after(0), None) is not None:
            parts.append(("rejected", self.rejected.save()))
        parts += self._favours.save()
        chunks = (encoder()(("transactions", *part)) for part in chain(parts, self.receipts.save()))
        return chunks if self.receipts.is_limited else chain([encoder()(("unlimited keys",))], chunks)

    def restore(self, saved: SavedLedger) -> None:
        """Called once the objects have the snapshot's state."""
        self.receipts, self.rejected, self._favours = saved.receipts, saved.rejected, saved.favours
        targets = self.registry.targets
        for name, history in self.journal.histories():
            self._trails[name].changed_at = history.restore(None, self.progress.entry)
        for name in saved.histories.keys() & targets.keys():
            history = self.journal.history(target := targets[name])
            self._trails[target._name].changed_at = history.restore(saved.histories[name], self.progress.entry)


def _run_on(draft: object, target: Replicated, steps: list[Step]) -> None:
    for method, arguments in steps:
        if method.target is target:
            try:
                method.signature.function(draft, *arguments)
            except Exception as error:
                log_if_defect(method, error)
                if isinstance(error, OverflowError) and isinstance(draft, Queue):
                    draft._check_fits(_commands_of(target, steps))
                raise


def _commands_of(target: Replicated, steps: list[Step]) -> list[str]:
    return [method.command for method, _ in steps if method.target is target]


def _put_keys(target: Replicated, steps: list[Step]) -> set[Read] | None:
    """Return the keys that the steps change in an object, if they are all `Dict.put`."""
    own = [it for it in steps if it[0].target is target]
    if ready_made_base(target.__class__) is not Dict or any(method.command != "put" for method, _ in own):
        return None
    return {(target._name, KEY, shortened(arguments[0])) for _, arguments in own}


def _may_fail(method: Method, arguments: Sequence[Any]) -> bool:
    """False for the most common step, `Dict.put` without a `ttl`. Raises if its value cannot be stored."""
    target: Any = method.target
    if method.command != "put" or arguments[-1] is not None or ready_made_base(target.__class__) is not Dict:
        return True
    if method.is_registered:
        return bool(target._items._encoded.may_need_merge(arguments[1]))
    target._items._write(arguments[1])  # the caller may have left a field to its default
    return False


def _if_small(data: bytes) -> bytes | None:
    return data if len(data) <= RESULT_BYTES_MAX else None
