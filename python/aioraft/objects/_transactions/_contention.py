"""`Contention`: what the caller of one transaction does when it keeps conflicting (rule X4).

Conflicts are decided by the log alone. These three mechanisms only make sure that a transaction ends, and save entries:

- **Priority.** After repeated conflicts, a commit asks the replicas to reject younger transactions that would change
  its reads, for about as long as its next attempt takes. Those then *give way*.
- **Wait queues.** The transactions of one process that change the same keys run one after the other.
- **Deferral.** A wait queue that has given way to another process proposes nothing until that one has become quiet.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from typing import Final

from ..._binding._errors import ProposalTimeoutError, RaftError, safe_repr
from ..._binding._runtime import runtime
from ..._binding._runtime._deadline import Deadline
from .._log._backend import Compound
from .._log._contention_queues import Place
from .._log._object_log import ObjectLog
from .._tables._key_change_history import shortened
from .._wire._key_ranges import Ranges
from .._wire._transactions import KEY, KEYS, PREFIX, RANGE, WHOLE, Age, Commit, Read, Verdict
from ._attempt import Attempt

_CONFLICTS_UNTIL_PRIORITY: Final = 2
_SLOW_ATTEMPT_S: Final = 0.25
"""A function that takes longer asks for priority with its first commit: it has time for few runs."""
_PRIORITY_MIN_S: Final = 0.02
_PRIORITY_SPARE_MAX_S: Final = 1.5
_PRIORITY_MAX_S: Final = 10.0
_GIVE_WAY_S: Final = 0.002
"""The backoff after giving way, for each conflict so far."""
_DEFERRED_ROUNDS: Final = 6
"""For each transaction in the same wait queue: those have to wait for several rounds in any case."""
_DEFERRAL_MAX_S: Final = 0.5

_KEPT_CHANGING: Final = "kept changing"


class Contention:
    """The conflict handling of one transaction, across its attempts.

    Most transactions never conflict. They only set `attempt_began_at` and `age`, so the rest are class defaults.
    """

    attempt_began_at = 0.0
    """When the newest attempt began, moved on by the time that it has backed off."""
    age: Age | None = None
    """Set at the first commit, and the same for all later ones."""
    deferred_until = 0.0
    """Attempts that begin before this time call `wait_for_quiet` before they propose."""
    _failed_attempts = 0
    _longest_attempt_s = 0.0
    _round_s = 0.0
    """How long the last attempt took that has given way, from its beginning to its verdict."""
    _place: Place | None = None
    """The transaction's place in a wait queue."""
    _first_ranges_digest: int | None = None
    """The `ReadSet.ranges_digest` of the attempt with which it has first joined a wait queue."""
    _last_lost_range: Read | None = None
    """The range over which it has last conflicted."""

    def __init__(self, log: ObjectLog, deadline: Deadline) -> None:
        self._log = log
        self._deadline = deadline
        self._causes: list[str] = []
        """A description of each conflict, for the error at the timeout."""

    def timeout_error(self) -> ProposalTimeoutError:
        commonest = "".join(f": {cause}" for cause, _ in Counter(self._causes).most_common(1))
        return ProposalTimeoutError(
            f"the transaction did not commit within {self._deadline.timeout:g} s, after {self._failed_attempts} "
            f"conflicts{commonest}; nothing was written: make its function read less or finish sooner, or raise "
            "the timeout"
        )

    def _record_conflict(self, attempt: Attempt, about: Read, how: str) -> None:
        self._log.id.home.transactions.conflicts += 1
        key = attempt.reads.subjects.get(about, about.key)  # as the function has written it, if it has read that key
        part = f"the key {safe_repr(key)} of " if about.scope == KEY else ""
        self._causes.append(f"{part}{about.name!r} {how}")

    # Between attempts

    async def after_rejection(self, attempt: Attempt, age: Age, verdict: Verdict, about: Read) -> None:
        """The replicas have rejected a commit because of the read `about`, or of an older transaction that has it."""
        if verdict is Verdict.GIVES_WAY:
            self._defer()
            await self._give_way(attempt, about)
        else:
            self._record_conflict(attempt, about, _KEPT_CHANGING)
        have_ranges_moved = self._first_ranges_digest not in (None, attempt.reads.ranges_digest)
        read = attempt.reads.responsible_for(about, have_ranges_moved=have_ranges_moved)
        # A transaction that only reads the key does not disturb the others, and gains nothing from waiting for them.
        if attempt.steps.may_change(read, attempt.reads.subjects.get(read)):
            self._join_wait_queue(attempt, age, read)
            if verdict is Verdict.CONFLICT and read.scope in (RANGE, KEYS):
                await self._widen_priority_if_outrun(attempt, read, about)

    async def before_next_attempt(self, failed: Attempt) -> None:
        """Wait until the next attempt may begin."""
        self._longest_attempt_s = max(self._longest_attempt_s, runtime.monotonic() - self.attempt_began_at)
        self._failed_attempts += 1
        if failed.reads.has_conflict and failed.unanswered is not None:
            # It has failed at a read. A writer that never reaches its commit needs priority too.
            whole_object = Read(failed.unanswered.target._name, WHOLE, None)
            self._record_conflict(failed, whole_object, _KEPT_CHANGING)
            if failed.steps.encoded or not failed.unanswered.is_query:
                await self._ask_for_priority(failed, [whole_object, *failed.reads.subjects])
        if self._place is not None and not self._place.turn.done():
            await asyncio.wait([self._place.turn], timeout=self._deadline.seconds())

    async def before_proposing_again(self, attempt: Attempt, about: Read) -> None:
        """An attempt that has read nothing had to give way. Wait until its commit may be proposed again."""
        self._failed_attempts += 1
        await self._give_way(attempt, about)

    async def _give_way(self, attempt: Attempt, about: Read) -> None:
        self._record_conflict(attempt, about, "was needed by an older transaction")
        await self._back_off(_GIVE_WAY_S * self._failed_attempts)

    async def _back_off(self, seconds: float) -> None:
        """Sleep. The time does not count as that of the attempt, by which its priority is measured."""
        await asyncio.sleep(seconds)
        self.attempt_began_at += seconds

    # Priority

    def priority_s(self) -> float:
        """Return for how long younger transactions should give way if the next commit conflicts; 0 for not at all.

        That is the time of one more attempt, with some to spare.
        """
        attempt_s = max(self._longest_attempt_s, runtime.monotonic() - self.attempt_began_at)
        if self._failed_attempts < _CONFLICTS_UNTIL_PRIORITY and attempt_s < _SLOW_ATTEMPT_S:
            return 0.0
        wanted_s = _PRIORITY_MIN_S + attempt_s + min(2 * attempt_s, _PRIORITY_SPARE_MAX_S)
        left_s = self._deadline.seconds()
        return min(wanted_s, _PRIORITY_MAX_S, _PRIORITY_MAX_S if left_s is None else left_s)

    async def _ask_for_priority(self, attempt: Attempt, reads: list[Read]) -> None:
        """Get priority for these reads outside of a real commit, if the transaction has conflicted often enough.

        This proposes a commit without steps. Its reads have changed, so it conflicts, and the replicas grant the
        priority.
        """
        priority_s, index = self.priority_s(), attempt.reads.index
        if not priority_s or index is None:
            return
        self.age = self.age or (index, next(self._log.numbers))
        commit = Commit(next(self._log.numbers), index, reads, [], self.age, priority_s, key=None, result=None)
        with contextlib.suppress(RaftError):  # the next attempt meets the same trouble, and reports it
            await self._log.base.send(Compound("the transaction", commit, []), self._deadline.seconds())

    async def _widen_priority_if_outrun(self, attempt: Attempt, lost_range: Read, changed: Read) -> None:
        """Ask for priority over the whole prefix, if the range that the function reads moves faster than its attempts.

        That happens to the first or last page of a prefix. Priority for the range of the previous attempt is of no use
        if the next change is outside of it. So this acts from the second conflict over a range on, if `changed`, the
        key that has changed within `lost_range`, was not in the range before.
        """
        previous_range, self._last_lost_range = self._last_lost_range, lost_range
        if previous_range is not None and not Ranges([previous_range]).covering(changed.key):
            prefix = shortened(attempt.reads.subjects[lost_range] or "")
            await self._ask_for_priority(attempt, [Read(lost_range.name, PREFIX, prefix)])

    # Wait queues

    def join_others_that_wait(self, attempt: Attempt, age: Age) -> bool:
        """Before a commit, join a wait queue of a read that the attempt changes. Return whether there is one.

        The attempt must then not commit: it would overtake older transactions, and make the one whose turn it is
        conflict.
        """
        if self._place is not None:
            return False
        for read, subject in attempt.reads.subjects.items():
            if self._log.wait_queues.find(read) and attempt.steps.may_change(read, subject):
                self._join_wait_queue(attempt, age, read)
                self._record_conflict(attempt, read, _KEPT_CHANGING)
                return True
        return False

    def _join_wait_queue(self, attempt: Attempt, age: Age, read: Read) -> None:
        """Wait for `read` from now on. A transaction is in one queue at a time, so two never wait for each other."""
        if self._place is None:
            self._first_ranges_digest = attempt.reads.ranges_digest
        # Join first. If the queue is the same, leaving passes the turn to the oldest, which may be this transaction.
        place = self._log.wait_queues.join(read, age)
        self.leave_wait_queue()
        self._place = place

    def leave_wait_queue(self) -> None:
        if self._place is not None:
            self._log.wait_queues.leave(self._place)

    # Deferral

    def _defer(self) -> None:
        """Let the process with the older transaction work off its wait queue, if this one has a queue too.

        If both proposed in each round, one of them would lose each time, and its entries would only slow the log.
        """
        if self._place is None:
            return
        now, left_s = runtime.monotonic(), self._deadline.seconds()
        self._round_s = now - self.attempt_began_at
        wanted_s = _DEFERRED_ROUNDS * len(self._place.queue.waiting) * self._round_s
        most_s = _DEFERRAL_MAX_S if left_s is None else min(_DEFERRAL_MAX_S, left_s / 4)
        self.deferred_until = now + min(wanted_s, most_s)

    async def wait_for_quiet(self, attempt: Attempt) -> None:
        """Back off for a few rounds, and raise `Conflict` if the other process has changed the attempt's reads
        meanwhile.

        That check is a read, so it costs no entry.
        """
        backoff_s = self._round_s * runtime.random.uniform(1, 3)
        await self._back_off(min(backoff_s, self.deferred_until - self.attempt_began_at))
        await attempt.reads.request([])
