"""`MemoryGate`: admits a command to a log only if the voters have the memory to apply it.

The node's `Budget` knows their free memory. Its *allowance* is how much may be admitted without asking it again.
"""

from __future__ import annotations

import asyncio
import operator
from collections.abc import Callable, Mapping, Sequence
from typing import Final, cast

from ..._binding._errors import MemoryLimitError
from ..._binding._log._route import before_sending
from ..._binding._memory import ROW_BYTES, Need, Size
from ..._core import Entry
from .._classes._bound_command import Method
from .._classes._memory_estimate import ENTRY_COPIES, SMALL_BYTES
from .._classes._replicated import Replicated
from .._queues._state import QueueState
from .._replica_context import ObjectContext
from ._dead_letter_counts import DeadLetterCounts

NO_CAPACITY_YET: Final = (
    "earlier commands that are not applied yet may take the memory that is left; send less at once, and check that a "
    "majority of the members is up"
)

_DATA: Final = operator.attrgetter("data")

_RETRY_S: Final = 0.005
"""How often the first waiting call checks for free capacity."""

_JOB_OVERDRAFT: Final = 1 / 32
"""Entries that end jobs may take the state beyond its limit by this fraction. Needs are estimated from above, so
without it a full store could not move a job on to its next queue."""


class MemoryGate:
    """Counts the tables of a log's objects, and decides whether a command may enter that log."""

    def __init__(
        self, context: ObjectContext, targets: Mapping[str, Replicated], idempotency_size: Callable[[], Size]
    ) -> None:
        """`idempotency_size` returns the size of the idempotency keys and their results."""
        self._idempotency_size = idempotency_size
        self.budget = context.budget
        self.is_common = context.is_common
        self._context = context
        self._targets = targets
        self._dead_letter_counts = DeadLetterCounts.of(context)
        self._has_ended = False
        self.applied(())

    def size(self) -> Size:
        targets = {id(target): target for target in self._targets.values()}  # an object can have several names
        sizes = [
            Size(*getattr(target, table)._size()) for target in targets.values() for table in target._schema().tables
        ]
        return Size(*map(sum, zip(*sizes, self._idempotency_size(), strict=True)))

    def parts(self) -> dict[str, int]:
        """Return the size of each object, and of the idempotency records, by a name for messages."""
        where = "" if self._context.path is None else f" of group {self._context.path!r}"
        return {f"idempotency keys{where}": self._idempotency_size().state_bytes} | {
            f"{target._name!r}{where}": sum(
                Size(*getattr(target, table)._size()).state_bytes for table in target._schema().tables
            )
            for target in self._targets.values()
        }

    def count_failed_jobs(self) -> int:
        targets = {id(target): target for target in self._targets.values()}  # an object can have several names
        queues = [cast("QueueState[object]", target) for target in targets.values() if isinstance(target, QueueState)]
        return sum(len(queue._failed) for queue in queues)

    def is_led_here(self) -> bool:
        return self._context.driver.leads

    def applied(self, entries: Sequence[Entry]) -> None:
        """Called after the objects have applied these entries, or restored a snapshot."""
        if not self._has_ended:
            budget, commands = self.budget, [*map(_DATA, entries)]
            budget.changed[self] = None
            self._dead_letter_counts.changed[self] = None
            # The allowance is a share of the memory that was free. Other nodes, or a replay, may have filled that.
            left_bytes = max(0, budget.allowance_bytes - budget.taken_bytes)
            grown_bytes = sum(map(len, commands)) + len(commands) * ROW_BYTES if entries else left_bytes
            budget.allowance_bytes -= min(left_bytes, grown_bytes)
            if budget.promises:
                budget.settle(commands)

    def end(self) -> None:
        self._has_ended = True
        self.budget.forget(self)
        self._dead_letter_counts.forget(self)

    def admit_now(self, method: Method, data: bytes) -> int | None:
        """Return what `check` returns for a command of this node, or None if it would overtake those that wait."""
        must_queue = self.budget.turn.locked() and method.growth.rows
        return None if must_queue else self.check(method.signature.what, [(method, data)])

    async def admit(self, method: Method, data: bytes, seconds: float | None) -> int:
        """Wait until a command of this node may be proposed. Return the bytes that it counts for while it is in flight.
        Raises `MemoryLimitError` and `ProposalTimeoutError`.
        """
        if (size_bytes := self.admit_now(method, data)) is not None:
            return size_bytes
        with before_sending(what := method.signature.what, lambda: NO_CAPACITY_YET):
            async with asyncio.timeout(seconds), self.budget.turn:
                self.budget.allowance_bytes = 0
                while (size_bytes := self.check(what, [(method, data)])) is None:
                    self._context.check_running()
                    await asyncio.sleep(_RETRY_S)
        return size_bytes

    def check(
        self,
        what: str,
        commands: list[tuple[Method, bytes]],
        extra_bytes: int = 0,
        *,
        is_dry_run: bool = False,
        is_final: bool = True,
    ) -> int | None:
        """Return the bytes that an entry counts for while it is in flight, or None if it has to wait. It adds
        `extra_bytes` besides its commands. Raises `MemoryLimitError`, which the metrics count if it `is_final`.

        A dry run only shows that a command can be decoded: it is a step, and the other steps of its entry may free
        memory.
        """
        budget, size_bytes = self.budget, extra_bytes
        try:
            if is_dry_run:
                for method, data in commands:
                    if len(data) > SMALL_BYTES:
                        need = method.growth.need(method.target, data[len(method.head) :])
                        budget.judge(what, need._replace(growth_bytes=0, can_wait=False), self._voters)
                return 0
            for method, data in commands:
                if len(data) <= method.short_bytes:
                    size_bytes += method.short_growth_bytes
                elif method.short_bytes and len(data) <= SMALL_BYTES and len(commands) == 1:
                    size_bytes += method.growth.most_bytes(len(data))
                else:
                    return self._check_need(what, commands, extra_bytes)
            is_allowed = not size_bytes or budget.taken_bytes + size_bytes <= budget.allowance_bytes
            return size_bytes if is_allowed else self._check_need(what, commands, extra_bytes)
        except MemoryLimitError as error:
            if is_final:
                budget.count_refusal(error)
            raise

    def check_each(self, method: Method, entries: list[bytes], *, is_dry_run: bool) -> list[int] | None:
        """Return what `check` returns for each entry, if all of them may be proposed now."""
        budget, sizes = self.budget, list[int]()
        has_capacity = budget.taken_bytes + len(entries) * method.short_growth_bytes <= budget.allowance_bytes
        if has_capacity and max(map(len, entries)) <= method.short_bytes:
            return [0 if is_dry_run else method.short_growth_bytes] * len(entries)
        try:
            for data in entries:
                size_bytes = self.check(method.signature.what, [(method, data)], is_dry_run=is_dry_run, is_final=False)
                if size_bytes is None:
                    return None
                sizes.append(size_bytes)
                budget.taken_bytes += size_bytes
        except (MemoryLimitError, TypeError):
            return None
        finally:
            budget.taken_bytes -= sum(sizes)
        return sizes

    def _check_need(self, what: str, commands: list[tuple[Method, bytes]], extra_bytes: int) -> int | None:
        """Finish `check` for commands that the allowance does not cover: estimate their need, and ask the budget."""
        calls = [(method, data[len(method.head) :]) for method, data in commands]
        entry_bytes = sum(len(arguments) for _, arguments in calls)
        growth, transient, values, waits, _ = zip(
            *(method.growth.need(method.target, data) for method, data in calls), strict=True
        )
        need = Need(sum(growth) + extra_bytes, sum(transient), max(values), can_wait=any(waits) or extra_bytes > 0)
        try:
            may_go = self.budget.judge(what, need, self._voters)
        except MemoryLimitError:
            if not any(method.growth.unless or method.growth.ends for method, _ in calls):
                raise
            need = need._replace(growth_bytes=0, can_wait=entry_bytes > SMALL_BYTES)
            may_go = self.budget.judge(what, need, self._voters)  # this also shows that they can be decoded
            added_bytes = extra_bytes + sum(added for added, call in zip(growth, calls, strict=True) if _adds(*call))
            if added_bytes > extra_bytes and len(calls) == 1 and _evicts_as_much(*calls[0]):
                # Such calls go one at a time, and count while in flight. Otherwise all would count on the same item.
                if self.budget.taken_bytes > self.budget.ended_bytes:
                    return None
                added_bytes, need = extra_bytes, need._replace(can_wait=True)
            if added_bytes > (freed_bytes := _bytes_of_ended_jobs(calls)):
                overdraft = _JOB_OVERDRAFT if freed_bytes > 0 else 0.0
                need = need._replace(growth_bytes=added_bytes - freed_bytes, can_wait=True, overdraft=overdraft)
                may_go = self.budget.judge(what, need, self._voters)
        if not may_go:
            return None
        return need.growth_bytes + ENTRY_COPIES * entry_bytes if need.can_wait else 0

    def _voters(self) -> list[int]:
        return [node_id for node_id, member in self._context.members().items() if member.votes]


def _adds(method: Method, arguments: bytes) -> bool:
    """Whether a call would add data to its object, as the object is now."""
    unless = method.growth.unless
    return unless is None or not unless(method.target, *method.signature.read_arguments(arguments))


def _evicts_as_much(method: Method, arguments: bytes) -> bool:
    """Whether a call would make its object evict as much as the call adds."""
    evicts = method.growth.evicts
    return evicts is not None and evicts(method.target, *method.signature.read_arguments(arguments))


def _bytes_of_ended_jobs(calls: list[tuple[Method, bytes]]) -> int:
    """Return the bytes that these calls free by ending jobs. Each lease counts once."""
    sizes: dict[tuple[str, int], int] = {}
    for method, arguments in calls:
        if method.growth.ends is not None:
            lease = method.signature.read_arguments(arguments)[0]
            sizes[method.target._name, lease] = method.growth.ends(method.target, lease)
    return sum(sizes.values())
