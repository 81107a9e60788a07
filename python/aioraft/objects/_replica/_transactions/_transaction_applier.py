"""`Ledger`: applies the entries of transactions, and keeps the replicated state by which it decides on them.

An object's *history* records which of its keys the recent entries have changed. A *step* is one command of a
transaction, and a *verdict* says whether a commit was applied, or why not.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from typing import Any, Final, NamedTuple

from ...._binding._codec._values import encoder
from ...._binding._errors import AppliedWithoutResultError, ConfigError, NotCommittedError
from ...._binding._state_machine import LOCAL_ERRORS
from ...._binding._wire._entries import RELEASE_LEVEL, epoch_of
from ...._binding._wire._outcomes import of_error, of_replicated_error
from ...._core import Entry
from ..._apply_progress import Progress
from ..._classes._bound_command import Method
from ..._classes._replicated import Replicated
from ..._collections._dict import Dict
from ..._evolution._registry._registry import Registry
from ..._queues._queue import Queue
from ..._ready_made_bases import ready_made_base, ready_made_methods
from ..._tables._key_change_history import Recent, shortened
from ..._transactions._idempotency_fingerprints import (
    ANY_CALL,
    CALL_DIGEST_BYTES,
    call_digest_in,
    digest_of_command,
    result_schema_in,
)
from ..._transactions._read_scopes import is_about_one_job, keyed_table
from ..._wire._key_ranges import Ranges
from ..._wire._transactions import (
    KEY,
    KEYS,
    PREFIX,
    RANGE,
    RECEIPTS,
    RESULT_BYTES_MAX,
    SIZE,
    Commit,
    Decision,
    Guarded,
    Read,
    Receipt,
    RequestKey,
    Verdict,
)
from .._change_journal import Journal
from .._checks._unexpected_errors import log_if_defect
from .._dispatcher import Dispatcher, Step
from .._drafts._draft import Draft
from .._edits import run_command
from ._idempotency_records import REQUEST_DIGESTS, RESULT_SCHEMAS, IdempotencyRecords
from ._priorities import Priorities, Priority, WrittenKeys

_CONSUMERS_WAIT_MAX_S: Final = 0.5
"""How long a read of a whole queue with priority holds up the calls about one job. Verdicts depend on this value."""

_NAME: Final = operator.attrgetter("name")


class _Change(NamedTuple):
    """Why a commit conflicts."""

    read: Read
    """The read that no longer holds."""
    part: Read
    """The changed key if the read is a range, and otherwise the read itself."""


class SavedLedger:
    """The ledger's state as read from the chunks of a snapshot, until `Ledger.restore` installs it."""

    def __init__(self) -> None:
        self.histories: dict[str, list[Any]] = {}
        self.receipts = IdempotencyRecords()
        self.rejected = Recent(0, 0)
        self.priorities = Priorities()

    def read(self, part: str, *content: Any) -> None:
        """Add one chunk. Idempotency records pose as histories of unknown objects, which nodes of format 5 ignore."""
        if part == "history" and content[0] == RECEIPTS:
            self.receipts.restore_shards(content[1])
        elif part == "history" and content[0] == RESULT_SCHEMAS:
            self.receipts.schemas = content[1]
        elif part == "history" and content[0] == REQUEST_DIGESTS:
            for number, requests in content[1]:
                self.receipts.set_requests(number, requests)
        elif part == "history":
            self.histories[content[0]] = content[1]
        elif part == "receipts":
            self.receipts.restore_rows(*content)
        elif part == "rejected":
            self.rejected.restore(content[0])
        else:
            self.priorities.restore(*content)


class Ledger:
    """Decides on commits, and applies their steps.

    A verdict depends on indexes and keys alone. It must not depend on values: builds encode them differently.
    """

    receipts: IdempotencyRecords
    rejected: Recent
    """The numbers of the commits that were not applied, for callers that have missed their verdict (rule X5)."""
    _priorities: Priorities

    def __init__(
        self,
        progress: Progress,
        registry: Registry,
        journal: Journal,
        dispatcher: Dispatcher,
        move_alarm: Callable[[], None],
    ) -> None:
        """`move_alarm` is called when the first idempotency record to expire is another one."""
        self.progress = progress
        self.registry = registry
        self._dispatcher = dispatcher
        self._move_alarm = move_alarm
        self.journal = journal
        self._trails = journal.trails
        self._drafts: dict[str, Draft] = {}
        self.restore(SavedLedger())

    # Entries

    def apply_commit(self, commit: Commit) -> Decision | bool:
        """Apply all steps of a transaction and return True, or apply none and return why.

        The check of a replay does not look into tuples. It notices another verdict only because True is a scalar.
        """
        entry = self.progress.entry
        try:
            rejection = self._check_reads(commit, entry) if commit.reads else None
            if rejection is None:
                rejection = self._apply_steps(commit, entry)
        except ConfigError as error:  # an object is gone
            rejection = Decision(Verdict.FAILED, None, of_error(error))
        if rejection is not None:
            self.rejected.note(commit.number, entry)
        # After a conflict, `_check_reads` has decided on the transaction's priority. Any other verdict ends it.
        if self._priorities.all and (rejection is None or rejection.verdict is not Verdict.CONFLICT):
            self._priorities.end(commit)
        return True if rejection is None else rejection

    def _check_reads(self, commit: Commit, entry: Entry) -> Decision | None:
        """Return why a commit is rejected for what it has read; None if all its reads still hold (rule X1)."""
        reads = self._tracked_reads(commit, entry)
        if reads is None:
            return Decision(Verdict.UNTRACKED, None, None)
        change = self._first_change(reads, commit.read_index)
        if not self.registry.is_in_use:
            return self._decide_without_registry(commit, change, entry)
        if change is None:
            return None
        self._priorities.grant(commit, change.read, entry.timestamp)
        return Decision(Verdict.CONFLICT, change.part, None)

    def _decide_without_registry(self, commit: Commit, change: _Change | None, entry: Entry) -> Decision | None:
        """End `_check_reads` in a log that nodes of format 5 may still apply, and so as they would.

        There, a conflict names the whole read, and a commit gives way if it only *reads* what an older one has read.
        """
        if change is not None:
            self._priorities.grant_without_registry(commit, entry.timestamp)
            return Decision(Verdict.CONFLICT, change.read, None)
        for older in self._priorities.older_than(commit, entry.timestamp):
            for read in commit.reads:
                if older.overlaps(read):
                    return Decision(Verdict.GIVES_WAY, read, None)
        return None

    def _tracked_reads(self, commit: Commit, entry: Entry) -> list[Read] | None:
        """Return the reads that must be compared with the histories. None if the replicas could disagree about one.

        An object's history is the same on all replicas only from the first commit that has read the object, which may
        be this one (rule X2). A read from before that entry is *untracked*.
        """
        untracked_names: set[str] = set()
        for name in dict.fromkeys(map(_NAME, commit.reads)):
            if name != RECEIPTS:
                history = self.journal.history(self._dispatcher.logged_target(name))
                if history.replicated_at is None:
                    history.replicate(entry)
                if commit.read_index < (history.replicated_at or 0):
                    untracked_names.add(name)
        if not untracked_names:
            return commit.reads
        # Such a read needs no history if nothing can have changed since: this entry follows it directly, and has not
        # woken the object, which might have let keys expire.
        if entry.index != commit.read_index + 1:
            return None
        if any(self._trails[self.registry.targets[name]._name].woken_at == entry.index for name in untracked_names):
            return None
        return [read for read in commit.reads if read.name not in untracked_names]

    def _apply_steps(self, commit: Commit, entry: Entry) -> Decision | None:
        """Apply the steps of a commit whose reads hold, and return None. Or apply none of them, and return why."""
        steps = [*map(self._dispatcher.decode_step, commit.steps)]
        try:
            if commit.key is not None:
                self.receipts.ensure_capacity(entry.timestamp)
            self._try_steps(steps, entry)
            if self._priorities.all and (protected := self._protected_from(commit, steps, entry)) is not None:
                return Decision(Verdict.GIVES_WAY, protected, None)
        except LOCAL_ERRORS:  # another replica might not get this error, so it is no verdict: the node stops
            raise
        except Exception as error:
            return Decision(Verdict.FAILED, None, of_error(error))
        for step in steps:
            self._run(step, entry)
        if commit.key is not None:
            receipt = Receipt(entry.index, commit.result)
            call_digest = _as_of_level(call_digest_in(commit.reads), entry)
            self._remember(commit.key, call_digest, receipt, result_schema_in(commit.reads))
        return None

    def _try_steps(self, steps: list[Step], entry: Entry) -> None:
        """Raise what a step would raise, before the first one has changed anything (rule X3).

        All steps of an object run on a draft of it if one of them may fail.
        """
        may_fail: dict[int, Replicated] = {}
        for method, arguments in steps:
            if _may_fail(method, arguments):
                may_fail[id(method.target)] = method.target
        for target in may_fail.values():
            with self.draft(target).at(entry) as draft:
                _run_on(draft, target, steps)

    def _protected_from(self, commit: Commit, steps: list[Step], entry: Entry) -> Read | None:
        """Return a read of an older transaction with priority that these steps would change; None if there is none."""
        if not self.registry.is_in_use:  # `_decide_without_registry` has applied the rule of such a log
            return None
        older = self._priorities.older_than(commit, entry.timestamp)
        for name, target in {method.target._name: method.target for method, _ in steps}.items():
            readers = _possibly_affected(older, target, steps, entry.timestamp)
            if not readers:
                continue
            written = self._keys_written_by(target, steps, entry)
            for reader in readers:
                if (changed := reader.changed_by(name, written)) is not None:
                    return changed
        return None

    def _keys_written_by(self, target: Replicated, steps: list[Step], entry: Entry) -> WrittenKeys | None:
        """Run the steps of an object on a draft, and return the keys that they change. None if that may be any key."""
        # Outside of the registry, builds may store the keys of a `Map` or `Set` differently, and would disagree (rule
        # X2).
        has_same_keys_everywhere = target._name in self.registry.objects or ready_made_base(target.__class__) is Dict
        with self.draft(target).at(entry) as draft:
            _run_on(draft, target, steps)
            table = keyed_table(draft) if has_same_keys_everywhere else None
            if table is None or table._rows.is_emptied:
                return None
            rows = table._rows
            # A key has another place than before if it was added, removed, or removed and added again.
            return {shortened(key): rows.place(key) != rows.base.place(key) for key in rows.differences}

    def _run(self, step: Step, entry: Entry) -> Any:
        """Apply a step to its object, and return its result."""
        method, arguments = step
        self._trails[method.target._name].changed_at = entry.index
        try:
            if method.has_edits:
                return run_command(method.signature.function, method.target, *arguments)
            return method.signature.function(method.target, *arguments)
        except Exception as error:
            log_if_defect(method, error)
            raise

    def apply_guarded(self, guarded: Guarded) -> Receipt | str:
        """Apply a command unless its key was used. Return the first call's `Receipt`, or why there can be none."""
        entry, key = self.progress.entry, guarded.key
        call_digest = ANY_CALL
        method, _ = step = self._dispatcher.decode_step(guarded.step)
        if key is not None:
            call_digest = digest_of_command(method, lambda: guarded.step[len(method.head) :], guarded.fingerprint)
            call_digest = _as_of_level(call_digest, entry)
            receipt = self.receipts.find(key.digest, entry.timestamp, call_digest, as_parcel=not method.is_registered)
            if receipt is not None:
                return receipt._replace(result=receipt.result and method.signature.from_receipt(receipt.result))
            try:
                self.receipts.ensure_capacity(entry.timestamp)
            except NotCommittedError as error:
                return str(error)
        try:
            result = method.signature.write(returned := self._run(step, entry))
        except Exception as error:
            # A ready-made command that raises has changed nothing, so its key stays unused. Others may have.
            if key is not None and method.command not in ready_made_methods(method.target.__class__):
                kept = _if_small(of_replicated_error(error)) or of_replicated_error(_in_place_of_long(error, entry))
                self._remember(key, call_digest, Receipt(entry.index, None, kept))
            raise
        if key is not None:
            receipt = Receipt(entry.index, _if_small(method.signature.for_receipt(returned, result)))
            # In the registry, the values in a result have their own prefixes.
            self._remember(key, call_digest, receipt, b"" if method.is_registered else method.signature.result_schema)
        return Receipt(entry.index, result)

    def lift_limit(self) -> None:
        """Apply the entry that lifts the limit on the number of idempotency keys."""
        self.receipts.is_limited = False

    def _remember(self, key: RequestKey, call_digest: bytes, receipt: Receipt, schema: bytes = b"") -> None:
        """Keep the outcome of a key's first call for the key's lifetime. `schema` describes the type of its result."""
        now, first_end = self.progress.entry.timestamp, self.receipts.first_end()
        self.receipts.add(key, call_digest, now, receipt, schema)
        if first_end is None or now + key.lifetime_s < first_end:
            self._move_alarm()

    # Histories

    def is_unchanged(self, reads: Iterable[Read], index: int) -> bool:
        """Whether all these reads certainly have the same result now as after the entry `index`."""
        return self._first_change(reads, index) is None

    def _first_change(self, reads: Iterable[Read], index: int) -> _Change | None:
        """Find a read that may have another result now than after the entry `index` (rule X1)."""
        entry = self.progress.entry
        if index > entry.index or epoch_of(index) != epoch_of(entry.index):  # a recovery may have lost that entry
            return next((_Change(read, read) for read in reads), None)
        ranges_by_changes: dict[Recent, list[Read]] = {}
        for read in reads:
            name, scope, key = read
            if name == RECEIPTS:  # the idempotency key was unused
                if self.receipts.find(key, entry.timestamp) is not None:
                    return _Change(read, read)
                continue
            if (target := self.registry.targets.get(name)) is None:  # the object was dropped
                return _Change(read, read)
            trail = self._trails[target._name]
            history = trail.history or self.journal.history(target)
            if trail.changed_at <= index:  # nothing in the object has changed
                continue
            if scope == KEY:
                has_changed = history.has_changed(key, index)
            elif scope == SIZE:
                has_changed = history.resized_at > index
            elif scope == PREFIX or (scope in (RANGE, KEYS) and self.registry.is_in_use):
                # These are checked together below, so that the changed keys are gone through only once.
                ranges_by_changes.setdefault(history.resized if scope == KEYS else history.keys, []).append(read)
                continue
            else:
                has_changed = True
            if has_changed:
                return _Change(read, read)
        return _first_change_in_ranges(ranges_by_changes, index) if ranges_by_changes else None

    def begin_ranges(self) -> None:
        """Reset `History.resized` when the log gets its registry.

        Until now, a replica that restored a snapshot has lost it.
        """
        for _, history in self.journal.histories():
            history.forget_resized(self.progress.entry)

    def begin_job_keys(self) -> None:
        """Count all jobs as changed when the command gate opens.

        Until now, the histories of queues had only their leases.
        """
        for name, history in self.journal.histories():
            if isinstance(self.registry.targets.get(name), Queue):
                history.note_all(self.progress.entry)

    def forget(self, name: str) -> None:
        """Drop an object's draft, because another instance has its state now, or none."""
        self._drafts.pop(name, None)

    def draft(self, target: Replicated) -> Draft:
        """Return the reusable draft of an object, on which steps can be tried without changing the object."""
        if target._name not in self._drafts:
            self._drafts[target._name] = Draft(target)
        return self._drafts[target._name]

    # Snapshots

    def save(self) -> Iterator[bytes]:
        """Return chunks that later entries do not change. There are none until the log has had a transaction or a key,
        so earlier releases read the snapshots of unchanged programs.
        """
        parts: list[tuple[Any, ...]] = [
            ("history", name, history.save(self._trails[name].changed_at, is_former=not self.registry.is_in_use))
            for name, history in self.journal.histories()
            if history.replicated_at is not None
        ]
        if next(self.rejected.after(0), None) is not None:
            parts.append(("rejected", self.rejected.save()))
        parts += self._priorities.save()
        chunks = (encoder()(("transactions", *part)) for part in chain(parts, self.receipts.save()))
        return chunks if self.receipts.is_limited else chain([encoder()(("unlimited keys",))], chunks)

    def restore(self, saved: SavedLedger) -> None:
        """Replace the ledger's state by that of a snapshot. Call it once the objects have the snapshot's state."""
        self.receipts = saved.receipts
        self.rejected = saved.rejected
        self._priorities = saved.priorities
        targets = self.registry.targets
        for name, history in self.journal.histories():
            self._trails[name].changed_at = history.restore(None, self.progress.entry)
        for name in saved.histories.keys() & targets.keys():
            history = self.journal.history(target := targets[name])
            self._trails[target._name].changed_at = history.restore(saved.histories[name], self.progress.entry)


def _first_change_in_ranges(ranges_by_changes: dict[Recent, list[Read]], index: int) -> _Change | None:
    """Find a key that has changed after the entry `index` within a range. A `Recent` is an object's history."""
    for changes, ranges in ranges_by_changes.items():
        if index < changes.horizon:  # what the history has forgotten counts as changed
            return _Change(ranges[0], ranges[0])
        covering = Ranges(ranges).covering
        for key in changes.after(index):
            if (read := covering(key)) is not None:
                return _Change(read, Read(read.name, KEY, key))
    return None


def _possibly_affected(older: list[Priority], target: Replicated, steps: list[Step], now: float) -> list[Priority]:
    """Return the priorities to which the steps of an object may have to give way, without running the steps."""
    name = target._name
    readers = [priority for priority in older if name in priority.wide_reads]
    if target._home._is_gate_open and all(is_about_one_job(target, command) for command in _commands_of(target, steps)):
        # Consumers end their jobs by such steps. A reader of the whole queue holds them up only near its priority's
        # end.
        soon = now + _CONSUMERS_WAIT_MAX_S
        readers = [priority for priority in readers if priority.until <= soon or not priority.has_read_whole(name)]
    if readers and (put_keys := _put_keys(target, steps)) is not None:
        # A `put` changes only its own key, so it cannot affect a transaction that has read only other keys.
        readers = [
            priority
            for priority in readers
            if priority.wide_reads[name] or not priority.reads.keys().isdisjoint(put_keys)
        ]
    return readers


def _run_on(draft: object, target: Replicated, steps: list[Step]) -> None:
    """Run those of the steps that belong to `target` on a draft of it. Raises what a step raises."""
    for method, arguments in steps:
        if method.target is target:
            try:
                method.signature.function(draft, *arguments)
            except Exception as error:
                log_if_defect(method, error)
                if isinstance(error, OverflowError) and isinstance(draft, Queue):
                    # The queue is full. If these steps would not even fit into an empty one, this raises that instead.
                    draft._check_fits(_commands_of(target, steps))
                raise


def _commands_of(target: Replicated, steps: list[Step]) -> list[str]:
    """Return the names of the commands among the steps of an object."""
    return [method.command for method, _ in steps if method.target is target]


def _put_keys(target: Replicated, steps: list[Step]) -> set[Read] | None:
    """Return the keys that the steps change in an object, as reads. None unless all its steps are `Dict.put`."""
    target_steps = [(method, arguments) for method, arguments in steps if method.target is target]
    if ready_made_base(target.__class__) is not Dict or any(method.command != "put" for method, _ in target_steps):
        return None
    return {Read(target._name, KEY, shortened(arguments[0])) for _, arguments in target_steps}


def _may_fail(method: Method, arguments: Sequence[Any]) -> bool:
    """Whether a step must be tried on a draft first. The most common one need not: `Dict.put` without a `ttl`.

    Raises if the value of such a step cannot be stored.
    """
    target: Any = method.target
    if method.command != "put" or ready_made_base(target.__class__) is not Dict:
        return True
    value, ttl = arguments[1], arguments[-1]
    if ttl is not None:
        return True
    if method.is_registered:
        # The fields of another build's stored value are merged into the new one, and that can fail (rule E7).
        return bool(target._items._encoded.may_need_merge(value))
    # This only encodes the value. That can fail, since the caller may have left a field to its default.
    target._items._write(value)
    return False


def _as_of_level(call_digest: bytes, entry: Entry) -> bytes:
    """Drop the request digest after a call digest, if a member that would ignore it may apply this entry (rule R2)."""
    return call_digest if entry._level >= RELEASE_LEVEL else call_digest[:CALL_DIGEST_BYTES]


def _in_place_of_long(error: Exception, entry: Entry) -> Exception:
    """Return what an idempotency record keeps of an exception that is too long."""
    if entry._level < RELEASE_LEVEL:
        return RuntimeError(f"a long {type(error).__name__}")
    message = f"its {type(error).__name__} had more than {RESULT_BYTES_MAX} bytes, and was not kept"
    return AppliedWithoutResultError(message, entry.index)


def _if_small(data: bytes) -> bytes | None:
    """Return a result or error if it is short enough to be kept in an idempotency record."""
    return data if len(data) <= RESULT_BYTES_MAX else None
