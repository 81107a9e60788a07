"""Admits a command only if every voter has memory for it (rule B1).

Each node reports its *capacity* to its peers: the size of the state for which it has memory. Unlike free memory, the
capacity is also right for a voter that has not applied the latest entries yet. A member's *room* is its capacity minus
its state. The *common* logs are those that every node replicates: the main log, and groups without `replicas=`.

All members admit commands at the same time, by the same reports. So each keeps its commands *in flight*, admitted but
not applied yet, within its *share*: the room divided by the number of connected members. A *promise* tracks a command
in flight that no local task awaits, such as a client's.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import dataclasses
import heapq
import logging
import math
import weakref
from collections.abc import Callable, Container, Iterable
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from .._errors import MemoryLimitError, RaftError, format_bytes
from .._wire._entries import UNREACHABLE_INDEX
from .._wire._status import MemoryStatus
from ._process_usage import UNCHECKED_BYTES, Gauge

if TYPE_CHECKING:
    from ..._core import DriverHandle
    from .._config import Config

_NEVER_FITS: Final = "; it would not fit into an empty store either"
"""Clients recognize this sentence: see `says_never_fits`."""


_ROW_OBJECTS_BYTES: Final = 96
"""A table's row, and its place in the index of the keys."""

_ROW_RESIZE_BYTES: Final = 128
"""Pages of rows that change while a snapshot is written are copied. This much is kept free for each row."""

ROW_BYTES: Final = _ROW_OBJECTS_BYTES + _ROW_RESIZE_BYTES
"""What a row adds to the size of the state, besides its key and value."""

_VALUE_SHARE: Final = 16
"""A decoded value may take this fraction of a voter's limit. Then it can still be read and removed when the state has
reached its limit."""

_WARNING_FILL: Final = 0.85
"""The `MemoryStatus.fill` from which the status names a voter. The alert in examples/prometheus has the same."""

_LARGEST_NAMED: Final = 3
_LARGEST_LOGS: Final = 16
"""Refusals and the status name so many objects, from so many logs."""

_ALLOWANCE_BYTES: Final = 4 << 20
"""Small commands may take this much before the figures are renewed."""

_IDLE_INTERVAL_S: Final = 1.0
"""The driver also takes the reports as heartbeats of the event loop (the watchdogs in src/core/node/health)."""
_BUSY_INTERVAL_S: Final = 0.2
"""The time between two reports; the shorter one while the state changes, or a voter is short of memory."""

_READING_AGE_MAX_S: Final = 0.25
"""How old a measurement of the process may be for a small command."""

_REPORT_DELAY_MAX_S: Final = 2.0
"""How soon a peer's report is assumed to show a command that this node has applied."""

_FREEING_S: Final = 5.0
"""How soon a member is assumed to report the memory of deleted rows as free. A snapshot that runs still holds them."""

_PROMISE_S: Final = 10.0
"""How long a promised command may take to be applied while there is a leader. Its sender may have given it up."""

_log: Final = logging.getLogger("aioraft.node")


class Size(NamedTuple):
    """The size of the tables in which replicated objects keep their data."""

    rows: int = 0
    content_bytes: int = 0
    keys: int = 0
    """The number of idempotency keys."""

    @property
    def state_bytes(self) -> int:
        """The memory that these tables take: their keys and values, and the overhead of each row."""
        return self.content_bytes + self.rows * ROW_BYTES


class Need(NamedTuple):
    """The memory that a command takes on each node, at most."""

    growth_bytes: int
    """What it adds to the size of the state."""
    transient_bytes: int
    """What it takes only until it is applied."""
    value_bytes: int = 0
    """The largest value that it stores, decoded."""
    can_wait: bool = False
    """Whether it waits for the commands in flight, if they may take the memory."""
    overdraft: float = 0.0
    """The fraction by which it may take the state beyond a member's capacity and `Config.max_state_bytes`."""


class Counted(Protocol):
    """The replicated objects of one log, whose size the budget counts: the main log's, or a group's."""

    @property
    def is_common(self) -> bool:
        """Whether every node has a replica of this log."""
        ...

    def size(self) -> Size:
        """Return the current total size of the log's objects."""
        ...

    def parts(self) -> dict[str, int]:
        """Return the `Size.state_bytes` of each object, by its name in a message."""
        ...


@dataclasses.dataclass(slots=True)
class _Member:
    """What this node knows of one member's memory, which may be its own."""

    memory: MemoryStatus
    """Its last report."""
    votes: bool
    capacity_max_bytes: int = 0
    """The highest capacity that it has reported since it connected."""
    absent_since: float | None = None
    """The loop time at which the member was first found disconnected, or without a report; None while it reports."""

    def mark_absent(self, now: float) -> None:
        """Record that the member has stopped reporting, and assume its highest capacity from now on.

        It will probably restart, which frees what the rest of its process has taken.
        """
        spare_bytes = self.memory.spare_bytes + self.capacity_max_bytes - self.memory.capacity_bytes
        self.memory = dataclasses.replace(self.memory, capacity_bytes=self.capacity_max_bytes, spare_bytes=spare_bytes)
        self.absent_since = now


class Budget:
    """The memory of a node, which all its logs share, and what it knows of its peers' memory."""

    NO_REFUSALS: Final = (("memory", 0), ("max_state_bytes", 0))
    """The limits that it counts in `Metrics.limits`."""

    def __init__(
        self, node_id: int, driver: DriverHandle, config: Config, on_report: Callable[[DriverHandle], None]
    ) -> None:
        """Report this node's memory from now on, until `driver` ends. `on_report` shares the timer of these reports."""
        self.taken_bytes = self.ended_bytes = 0
        """The sums of all admitted commands, and of those that are no longer in flight."""
        self.allowance_bytes = 0
        """Small commands need no `judge` while `taken_bytes` stays within this."""
        self.changed: dict[Counted, None] = {}
        """The logs whose size may have changed since it was counted. Their order shows in `_recent_sizes`."""
        self.promises: dict[int, list[tuple[int, float]]] = {}
        """Commands in flight that no task of this node awaits, by their hashes: the bytes and the expiry of each."""
        self.keys = 0
        """The idempotency keys of all logs."""
        self.refusals = dict(self.NO_REFUSALS)
        self.turn = asyncio.Lock()
        """Held by the call that waits for room, so that calls keep their order."""
        self.on_report = [on_report]
        """These send the node's other periodic status reports, after each report of its memory."""
        self._id = node_id
        self._driver = driver
        self._config = config
        self._loop = asyncio.get_running_loop()
        self._sizes: dict[Counted, Size] = {}
        self._rows = self._state_bytes = self._common_bytes = 0
        self._newest_common_bytes = 0
        """The largest size of the common logs that any connected member has."""
        self._unreported_bytes = 0
        """Growth of the other logs that the peers' reports may lack."""
        self._partial_sizes: collections.deque[tuple[float, int]] = collections.deque()
        """The recent sizes of the groups that only some nodes have, with their times."""
        self._recent_sizes: collections.deque[tuple[float, int]] = collections.deque()
        """Likewise for the whole state."""
        self._largest: str | None = None
        """Kept until the next report: a node may have thousands of groups, and of refusals."""
        self._gauge = Gauge()
        self._members: dict[int, _Member] = {}
        """This node, and the peers that have reported."""
        self._shares = 2
        """Into how many shares each member's room is divided."""
        # These say whether the state has changed since the last report, and whether this node has warned of its memory.
        self._was_busy = self._is_short = False
        self._measured_at = -math.inf
        self._timer: asyncio.TimerHandle | None = None
        self._report()
        with contextlib.suppress(RaftError):  # the node has stopped already, which its calls report
            # No log reaches this index, so the wait ends only when the driver does.
            driver.wait_applied(UNREACHABLE_INDEX).add_done_callback(self._end)

    # Commands

    def judge(self, what: str, need: Need, voters: Callable[[], Container[int]]) -> bool:
        """Return whether a command with this `need` may be proposed now. `what` names the command in errors.

        False means that there may be room once the commands in flight are applied, or the peers have reported again.
        Raises `MemoryLimitError` if a voter has no room, and waiting would not help or is not allowed. `voters` returns
        the voters of the command's log. It is called only if some member lacks room.
        """
        self.renew(measures=need.growth_bytes + need.transient_bytes > UNCHECKED_BYTES)
        may_go = True
        counted = None
        for node_id, member in self._members.items():
            excess = self._excess(node_id, member, need)
            refusal = excess[1] if excess else self._shortage(node_id, member, need)
            if refusal is None and (not need.can_wait or self._has_share(node_id, member, need)):
                continue
            counted = voters() if counted is None else counted
            if node_id != self._id and node_id not in counted:
                continue
            if excess or (refusal and not (need.can_wait and self._may_free_memory(member))):
                hints = self._absence_hint(node_id, member)
                # The message either says that deleting data would not help, or names the objects that take most space.
                hints += _NEVER_FITS if self._never_fits(member, need) else self._largest_hint()
                raise _limit_error(f"{what} was refused: {refusal}{hints}", "memory" if excess is None else excess[0])
            may_go = False
        return may_go

    def count_refusal(self, error: MemoryLimitError) -> None:
        """Count a refused command in `Metrics.limits`, under the limit that it has exceeded."""
        self.refusals[error._limit] += 1

    def promise(self, commands: list[bytes], sizes: list[int]) -> None:
        """Count each command as in flight, with its size in bytes, until an entry with its data is applied."""
        promises = self.promises
        expiry = self._loop.time() + _PROMISE_S
        self.taken_bytes += sum(sizes)
        for key, size_bytes in zip(map(hash, commands), sizes, strict=True):
            if size_bytes:
                promises.setdefault(key, []).append((size_bytes, expiry))

    def settle(self, commands: Iterable[bytes]) -> None:
        """End the promises for these commands, which are applied or given up."""
        promises = self.promises
        for key in map(hash, commands):
            if (same := promises.get(key)) is not None:
                self.ended_bytes += same.pop()[0]
                if not same:
                    del promises[key]

    def _never_fits(self, member: _Member, need: Need) -> bool:
        """Return whether a command is too large for a member even with an empty state, so that deleting data would not
        help.
        """
        memory = member.memory
        return (
            need.value_bytes > memory.limit_bytes // _VALUE_SHARE
            or need.growth_bytes > (memory.max_state_bytes or math.inf)
            or _lasting_bytes(need, memory) * self._shares > memory.limit_bytes
        )

    def _excess(self, node_id: int, member: _Member, need: Need) -> tuple[str, str] | None:
        """Return the name of the fixed limit of a member that a command exceeds, and a message; None if it exceeds
        none.

        The fixed limits are the size of one value, and `Config.max_state_bytes`. Free memory does not help with them.
        """
        memory = member.memory
        state_bytes = self._state_of(member, self._common_bytes)
        if need.value_bytes > (most := memory.limit_bytes // _VALUE_SHARE):
            return "memory", (
                f"one of its values takes about {format_bytes(need.value_bytes)} when decoded, and node {node_id} "
                f"allows {format_bytes(most)} with {_limit_text(memory)}: split the value, or raise the limit"
            )
        max_bytes = memory.max_state_bytes
        if need.growth_bytes and max_bytes is not None and state_bytes + need.growth_bytes > _widened(max_bytes, need):
            return "max_state_bytes", (
                f"it adds about {format_bytes(need.growth_bytes)} to a state of {format_bytes(state_bytes)}, and "
                f"node {node_id} has Config.max_state_bytes = {max_bytes}: delete data, or raise that"
            )
        return None

    def _shortage(self, node_id: int, member: _Member, need: Need) -> str | None:
        """Return why a member has no memory for a command, even without the commands in flight; None if it
        has enough.
        """
        memory = member.memory
        state_bytes = self._state_of(member, self._common_bytes)
        limit = _limit_text(memory)
        if need.growth_bytes:
            needed_bytes = _lasting_bytes(need, memory)
            left_bytes = max(0, _widened(memory.capacity_bytes, need) - state_bytes) // self._shares
            if needed_bytes > left_bytes:
                return (
                    f"it needs about {format_bytes(needed_bytes)}, and node {node_id} has room for commands of "
                    f"{format_bytes(left_bytes)} within {limit}: delete data, send less at once, or raise the limit"
                )
        spare_bytes = max(0, memory.spare_bytes - max(0, state_bytes - memory.state_bytes))
        if need.transient_bytes > max(UNCHECKED_BYTES, spare_bytes):
            return (
                f"it needs about {format_bytes(need.transient_bytes)} for a moment, and node {node_id} has "
                f"{format_bytes(spare_bytes)} to spare within {limit}: handle less at once, or raise the limit"
            )
        return None

    def _has_share(self, node_id: int, member: _Member, need: Need) -> bool:
        """Return whether a command, together with those in flight, fits this node's share of a member's room."""
        memory = member.memory
        in_flight_bytes = self.taken_bytes - self.ended_bytes
        if not need.growth_bytes:
            return not in_flight_bytes or in_flight_bytes * self._shares + need.transient_bytes <= memory.spare_bytes
        state_bytes = self._newest_state_of(node_id, member)
        if (most := memory.max_state_bytes) is not None and (
            state_bytes + in_flight_bytes * self._shares + need.growth_bytes > _widened(most, need)
        ):
            return False
        needed_bytes = (in_flight_bytes + _lasting_bytes(need, memory)) * self._shares
        return state_bytes + needed_bytes <= _widened(memory.capacity_bytes, need)

    def _may_free_memory(self, member: _Member) -> bool:
        """Return whether so much was deleted recently that a member's next reports may show more room, so a command
        should wait.
        """
        deleted_bytes = max(size for _, size in self._recent_sizes) - self._state_bytes
        return member.absent_since is None and deleted_bytes > member.memory.limit_bytes // 64

    def _state_of(self, member: _Member, common_bytes: int) -> int:
        """Return the size that a member's state has once its common logs have the size `common_bytes`."""
        return member.memory.state_bytes - member.memory.common_bytes + common_bytes

    def _newest_state_of(self, node_id: int, member: _Member) -> int:
        """Return the size of a member's state with everything that any member is known to have applied."""
        unreported_bytes = 0 if node_id == self._id else self._unreported_bytes
        return self._state_of(member, self._newest_common_bytes) + unreported_bytes

    def _absence_hint(self, node_id: int, member: _Member) -> str:
        """Return the part of a refusal that explains why an absent member still counts; empty if the member
        is present.
        """
        if member.absent_since is None:
            return ""
        return f"; node {node_id} is absent, and counts until it is removed or Config.absence_timeout has passed"

    def _largest_hint(self) -> str:
        """Return the part of a message that names this node's largest objects; empty if all are empty. Cached until the
        next report.
        """
        if not self._largest:
            logs = heapq.nlargest(_LARGEST_LOGS, self._sizes, key=lambda log: self._sizes[log].state_bytes)
            parts = heapq.nlargest(_LARGEST_NAMED, ((size, name) for log in logs for name, size in log.parts().items()))
            self._largest = ", ".join(f"{name} ({format_bytes(size)})" for size, name in parts if size)
        return self._largest and f"; largest on node {self._id}: {self._largest}; `aioraft clear` empties an object"

    # Figures

    def forget(self, log: Counted) -> None:
        """Stop counting a log that has ended."""
        self.changed.pop(log, None)
        self._resize(log, Size())
        del self._sizes[log]

    def renew(self, *, measures: bool = False) -> None:
        """Recount the changed logs, read the peers' reports, and compute the allowance for small commands again.

        The process is measured again if the last measurement is old, or with `measures`.
        """
        now = self._loop.time()
        self._was_busy |= bool(self.changed)
        while self.changed:
            log, _ = self.changed.popitem()
            self._resize(log, log.size())
        if measures or now > self._measured_at + _READING_AGE_MAX_S:
            self._measure()
        self._read_peers(now)
        present = [member.memory.common_bytes for member in self._members.values() if member.absent_since is None]
        self._newest_common_bytes = max(self._common_bytes, *present)
        # A report has no position in the logs that only some nodes have. So their recent growth counts for every peer.
        partial_bytes = self._state_bytes - self._common_bytes
        self._unreported_bytes = partial_bytes - min([partial_bytes, *(size for _, size in self._partial_sizes)])
        room_bytes = min(
            member.memory.state_limit_bytes - self._newest_state_of(node_id, member)
            for node_id, member in self._members.items()
        )
        share_bytes = room_bytes // self._shares - (self.taken_bytes - self.ended_bytes)
        self.allowance_bytes = 0 if self.turn.locked() else self.taken_bytes + min(_ALLOWANCE_BYTES, share_bytes)

    def _resize(self, log: Counted, size: Size) -> None:
        """Record the new size of one log, and update the totals. After a large deletion, remember the size
        before it.
        """
        before = self._sizes.get(log, Size())
        self._sizes[log] = size
        growth_bytes = size.state_bytes - before.state_bytes
        if -growth_bytes > UNCHECKED_BYTES:
            _remember(self._recent_sizes, self._loop.time(), self._state_bytes, _FREEING_S)
        self.keys += size.keys - before.keys
        self._rows += size.rows - before.rows
        self._state_bytes += growth_bytes
        self._common_bytes += growth_bytes if log.is_common else 0

    def _measure(self) -> None:
        """Measure this process, and store the result as this node's own entry in `_members`."""
        # The size of the state includes a reserve for each row, which is not allocated, and so must stay free.
        resize_bytes = self._rows * _ROW_RESIZE_BYTES
        reading = self._gauge.read(self._state_bytes - resize_bytes)
        memory = MemoryStatus(
            limit_bytes=reading.limit_bytes,
            used_bytes=reading.used_bytes,
            spare_bytes=reading.spare_bytes,
            state_bytes=self._state_bytes,
            common_bytes=self._common_bytes,
            capacity_bytes=max(0, self._state_bytes + reading.room_bytes - resize_bytes),
            max_state_bytes=self._config.max_state_bytes,
        )
        self._members[self._id] = _Member(memory, votes=True)
        self._measured_at = self._loop.time()

    def _read_peers(self, now: float) -> None:
        """Update `_members` from the reports that the driver has received, and `_shares` from the connected peers.

        A peer that has stopped reporting keeps counting for `Config.absence_timeout`, because it must catch up when it
        returns.
        """
        members = {self._id: self._members[self._id]}
        peers = self._driver.peers_memory()
        for peer in peers:
            known = self._members.get(peer["id"])
            if peer["connected"] and peer["memory"] is not None:
                memory = MemoryStatus(**peer["memory"])
                before_bytes = known.capacity_max_bytes if known is not None and known.absent_since is None else 0
                members[peer["id"]] = _Member(memory, peer["votes"], max(before_bytes, memory.capacity_bytes))
            elif known is not None:
                known.votes = peer["votes"]
                if known.absent_since is None:
                    known.mark_absent(now)
                if now < (known.absent_since or now) + self._config.absence_timeout:
                    members[peer["id"]] = known
        self._members = members
        # At least two, because the needs of commands are estimates.
        self._shares = max(2, 1 + sum(peer["connected"] for peer in peers))

    # Reports

    def _report(self) -> None:
        """Send one report, and schedule the next, even if the measurement has failed."""
        try:
            interval_s = self._send_report()
        except (OSError, MemoryError):
            # Without further reports, the driver would take this event loop for stalled.
            _log.exception("node %d could not measure its memory", self._id)
            interval_s = _IDLE_INTERVAL_S
        # The timer must not keep a node alive that the application has dropped.
        self._timer = self._loop.call_later(interval_s, _report_again, weakref.WeakMethod(self._report))

    def _send_report(self) -> float:
        """Measure this node's memory, and pass it to the driver for the peers. Return the seconds until the next
        report.

        This also names the voters that are nearly full in the status, warns if this node is one, and runs the other
        periodic reports.
        """
        self._largest = None
        self._expire_promises()
        self.renew(measures=True)
        now = self._loop.time()
        own = self._members[self._id].memory
        _remember(self._partial_sizes, now, self._state_bytes - self._common_bytes, _REPORT_DELAY_MAX_S)
        _remember(self._recent_sizes, now, self._state_bytes, _FREEING_S)
        short = {node_id: self._projected(member) for node_id, member in self._members.items() if member.votes}
        short = {node_id: memory for node_id, memory in sorted(short.items()) if memory.fill >= _WARNING_FILL}
        trouble = "; ".join(_describe(node_id, memory) for node_id, memory in short.items())
        advice = f"delete data, or raise the limit{self._largest_hint()}" if short else ""
        self._driver.set_memory(own, f"{trouble}: {advice}" if trouble else None)
        for report in self.on_report:
            report(self._driver)
        if own.fill >= _WARNING_FILL and not self._is_short:
            fields = {"node": self._id, "limit": "memory"}
            _log.warning("%s: %s", _describe(self._id, own), advice, extra={"aioraft": fields})
        self._is_short = own.fill >= _WARNING_FILL - 0.05 * self._is_short  # one warning while it stays near that
        interval_s = _BUSY_INTERVAL_S if self._was_busy or short else _IDLE_INTERVAL_S
        self._was_busy = False
        return interval_s

    def _projected(self, member: _Member) -> MemoryStatus:
        """Return a member's memory once it has applied what this node has."""
        return dataclasses.replace(member.memory, state_bytes=self._state_of(member, self._common_bytes))

    def _expire_promises(self) -> None:
        """Stop counting promised commands that were not applied in time. Without a leader none can be, so their time
        restarts.
        """
        now = self._loop.time()
        # The third field of `leadership` is the ID of the known leader.
        has_leader = self._driver.leadership[2] is not None
        for key, same in list(self.promises.items()):
            if not has_leader:
                same[:] = [(size_bytes, now + _PROMISE_S) for size_bytes, _ in same]
            while same and same[0][1] < now:
                self.ended_bytes += same.pop(0)[0]
            if not same:
                del self.promises[key]

    def _end(self, applied: asyncio.Future[None]) -> None:
        """Stop reporting, because the driver has ended. `applied` is a wait that only that end completes."""
        _ = applied.cancelled() or applied.exception()  # retrieves the error, so that asyncio does not log it
        if self._timer is not None:
            self._timer.cancel()


def _report_again(reference: Callable[[], Callable[[], None] | None]) -> None:
    """The timer's callback: call `Budget._report` through its weak reference, unless the budget was garbage
    collected.
    """
    if (report := reference()) is not None:
        with contextlib.suppress(RaftError):  # the node has ended, or this is a forked child
            report()


def _remember(sizes: collections.deque[tuple[float, int]], now: float, size_bytes: int, window_s: float) -> None:
    """Append a size with its time to `sizes`, and drop those that are older than `window_s`."""
    sizes.append((now, size_bytes))
    while sizes[0][0] < now - window_s:
        sizes.popleft()


def _lasting_bytes(need: Need, memory: MemoryStatus) -> int:
    """Return how much of a member's room a command takes: its growth, and temporary memory beyond the size of one
    value.

    The reserve that the member keeps free outside its room has space for one value.
    """
    return need.growth_bytes + max(0, need.transient_bytes - memory.limit_bytes // _VALUE_SHARE)


def _limit_error(message: str, limit: str) -> MemoryLimitError:
    """Return a `MemoryLimitError` that records which limit was exceeded, for `count_refusal`.

    This is a function because an error in a variable of the raising frame would form a cycle, and keep the refused
    command in memory until a garbage collection.
    """
    error = MemoryLimitError(message)
    error._limit = limit
    return error


def _widened(limit_bytes: int, need: Need) -> int:
    """Return the limit that applies to a command, including its overdraft."""
    return limit_bytes + int(limit_bytes * need.overdraft) if need.overdraft else limit_bytes


def _limit_text(memory: MemoryStatus) -> str:
    """Return the phrase that names a member's memory limit in a refusal."""
    return f"its memory limit of {format_bytes(memory.limit_bytes)}"


def _describe(node_id: int, memory: MemoryStatus) -> str:
    """Return the warning that a node is nearly full, with the figures of whichever limit is the tighter one."""
    state = f"a state of {format_bytes(memory.state_bytes)}"
    if memory.state_limit_bytes == memory.max_state_bytes:
        reason = f"{state}, and Config.max_state_bytes = {memory.max_state_bytes}"
    else:
        reason = f"{format_bytes(memory.used_bytes)} of {format_bytes(memory.limit_bytes)} in use, with {state}"
    return f"node {node_id} is at {min(memory.fill, 1):.0%} of the threshold at which it rejects new data ({reason})"
