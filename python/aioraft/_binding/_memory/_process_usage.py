"""Computes how much of this process's memory limit is left, and sizes buffers and reads to fit it.

A part of the limit, the *reserve*, is never given to the state. What the state may still take is the *room* (`Gauge`).
What a call may take for a moment is the *spare* memory (`check_spare`), which includes a part of the reserve.
"""

from __future__ import annotations

import copy
from typing import Final, NamedTuple

from .._config import DEFAULT_SNAPSHOT_TRAIL, Config
from .._errors import MemoryLimitError, format_bytes
from .._runtime import runtime
from .._wire._status import reserve_bytes
from . import _system_limits

UNCHECKED_BYTES: Final = 1 << 20
"""A call that does not grow the state may always take this much memory for a moment. So deletions go on."""

_IN_PAGES: Final = "read less at once, as scan() does, or raise the limit"
"""Clients recognize this sentence: see `says_never_fits`."""

_HEAP_CHECK_FROM: Final = 0.4
"""The part of the limit from which the free memory of `malloc` matters."""

_HEAP_INTERVAL_S: Final = 1.0

_BUFFER_SHARE: Final = 32
"""Each buffer of entries gets this fraction of the limit at most. A node with groups has four, and they may fill while
the state is at its limit, such as during a restart."""

_INFLIGHT_MESSAGES_MIN: Final = 4

_ENTRY_INDEX_BYTES: Final = 128
"""The most memory that the log's index takes for one entry."""

_RETENTION_SHARE: Final = 8
"""The index of the entries that `Config.log_retention` keeps gets this fraction of the limit at most."""

_READ_RESERVE_BYTES_MAX: Final = 128 << 20
"""Reads leave a part of the reserve free, for buffers that do not grow with the limit."""

_unmeasured_bytes = 0
"""What reads have taken since the last measurement. Threads may lose an addition, which only delays the next one."""


class Usage(NamedTuple):
    """One measurement of the process against its tightest memory limit."""

    limit_bytes: int
    used_bytes: int
    room_bytes: int
    """How much more the state may take; negative if it has too much."""
    spare_bytes: int
    """How much may be taken for a moment."""


class Gauge:
    """Measures the process's memory, and corrects it for freed memory that the allocators keep."""

    def __init__(self) -> None:
        self._peak_state_bytes = self._used_at_peak_bytes = 0
        self._free_heap_bytes = self._used_at_heap_check_bytes = 0
        self._heap_due = 0.0
        self._state_max_bytes = 0
        """The largest state since the heap was checked."""

    def read(self, state_bytes: int) -> Usage:
        """Measure the process, given that the state takes `state_bytes` of its memory.

        A part of the memory that Python or `malloc` has freed but kept counts as available, because they will reuse it.
        """
        limit = self._limit(state_bytes)
        limit_bytes = limit.limit_bytes
        used_bytes = limit.used_bytes
        # Python seldom returns the memory of deleted rows to the system, but it uses that memory for new ones.
        kept_bytes = self._peak_state_bytes - state_bytes - max(0, self._used_at_peak_bytes - used_bytes)
        if kept_bytes <= 0:
            self._peak_state_bytes = state_bytes
            self._used_at_peak_bytes = used_bytes
        free_heap_bytes = self._free_heap_bytes - max(0, self._used_at_heap_check_bytes - used_bytes)
        # Freed memory may replace only a part of the reserve: the holes of small values are useless for large ones.
        reserve = reserve_bytes(limit_bytes)
        left_bytes = limit_bytes - used_bytes
        # A burst of large requests leaves much of the heap free. Half of that counts, and less as the limit comes near:
        # the stacks of new threads cannot use it.
        heap_bytes = min(free_heap_bytes // 2, 2 * (left_bytes - reserve // 4))
        reusable_bytes = max(0, min(kept_bytes, limit_bytes // 10), heap_bytes)
        room_bytes = left_bytes - reserve + reusable_bytes
        spare_bytes = left_bytes - reserve // 2 + min(reusable_bytes, reserve // 4)
        return Usage(limit_bytes, used_bytes, room_bytes, max(0, spare_bytes))

    def _limit(self, state_bytes: int) -> _system_limits.Limit:
        """Return the tightest limit with its current usage. Near that limit, first update how much of the heap is free.

        That check is slow, so it runs only periodically, or after the state has shrunk.
        """
        limit = _tightest_limit()
        self._state_max_bytes = max(self._state_max_bytes, state_bytes)
        has_shrunk = self._state_max_bytes - state_bytes > limit.limit_bytes // 64
        if limit.used_bytes < _HEAP_CHECK_FROM * limit.limit_bytes:
            self._free_heap_bytes = 0
        elif has_shrunk or runtime.monotonic() >= self._heap_due:
            began = runtime.monotonic()
            self._state_max_bytes = state_bytes
            self._free_heap_bytes = _system_limits.free_heap_bytes(limit)
            self._heap_due = began + max(_HEAP_INTERVAL_S, 200 * (runtime.monotonic() - began))  # 0.5 % of the time
            limit = _tightest_limit()
            self._used_at_heap_check_bytes = limit.used_bytes
        return limit


def _tightest_limit() -> _system_limits.Limit:
    """Return the memory limit that leaves the least room, with its usage; in a simulation, the one that the test has
    set.
    """
    if (given := runtime.given_memory()) is not None:
        return _system_limits.Limit(*given)
    return min(
        _system_limits.limits(),
        key=lambda limit: limit.limit_bytes - reserve_bytes(limit.limit_bytes) - limit.used_bytes,
    )


def is_half_used() -> bool:
    """Whether this process uses more than half of its memory limit."""
    limit = _tightest_limit()
    return 2 * limit.used_bytes > limit.limit_bytes


def check_spare(needed_bytes: int, what: str, *, keeps_reserve: bool = False) -> None:
    """Raise `MemoryLimitError` if this process cannot take `needed_bytes` for a moment, to decode `what`.

    `keeps_reserve` is for memory that many calls take at once: the heap keeps its size afterwards.
    """
    if needed_bytes <= UNCHECKED_BYTES:
        return
    reading = Gauge().read(0)
    spare_bytes = max(0, reading.room_bytes) if keeps_reserve else reading.spare_bytes
    if needed_bytes > spare_bytes:
        raise MemoryLimitError(
            f"decoding {what} needs about {format_bytes(needed_bytes)}, and this process has "
            f"{format_bytes(spare_bytes)} to spare of {format_bytes(reading.limit_bytes)}: send less at once, "
            "or raise its memory limit; nothing was sent"
        )


def check_read(needed_bytes: int, *, is_long: bool = False) -> None:
    """Raise `MemoryLimitError` if this process has no memory for the result of a read (rule B2).

    The process is measured, so results that callers hold, or that wait in sockets, count without any bookkeeping.
    One that `is_long` must leave more free, for pages and single values.
    """
    global _unmeasured_bytes
    _unmeasured_bytes += needed_bytes
    if _unmeasured_bytes <= UNCHECKED_BYTES:
        return
    limit = _tightest_limit()
    kept_bytes = min(reserve_bytes(limit.limit_bytes), _READ_RESERVE_BYTES_MAX) // (2 if is_long else 4)
    if needed_bytes > limit.limit_bytes - limit.used_bytes - kept_bytes:
        # Before refusing, allow for free heap. This call may also return it to the kernel, so measure again.
        heap_bytes = _system_limits.free_heap_bytes(limit)
        limit = _tightest_limit()
        left_bytes = limit.limit_bytes - limit.used_bytes
        if needed_bytes > (spare_bytes := max(0, left_bytes + min(heap_bytes // 2, left_bytes) - kept_bytes)):
            raise MemoryLimitError(
                f"the result of a read needs {format_bytes(needed_bytes)} or more, in a process that has "
                f"{format_bytes(spare_bytes)} to spare of {format_bytes(limit.limit_bytes)}: {_IN_PAGES}"
            )
    _unmeasured_bytes = 0


def retention_memory_bytes() -> int:
    """Return how much memory the log may use for the index of its retained entries."""
    return _tightest_limit().limit_bytes // _RETENTION_SHARE


def catch_up_entries(config: Config) -> int:
    """Return up to how many entries the log may grow for a member that lacks them (rule P6)."""
    if config.snapshot_trail < DEFAULT_SNAPSHOT_TRAIL:  # the application has asked for a short log
        return 0
    # The entries stay on disk, so only their in-memory index counts, and it gets as much as one buffer.
    return _tightest_limit().limit_bytes // _BUFFER_SHARE // _ENTRY_INDEX_BYTES


def fit_to_memory(config: Config) -> Config:
    """Return `config` with buffers that fit the memory limit."""
    share_bytes = _tightest_limit().limit_bytes // _BUFFER_SHARE
    fitted = copy.copy(config)  # `dataclasses.replace` would repeat the warnings of `Config`
    for field in ("entry_cache_bytes", "max_unapplied_bytes"):
        object.__setattr__(fitted, field, min(getattr(config, field), share_bytes))
    # A leader holds the unacknowledged messages of each follower that catches up, and one entry can fill a message.
    messages = max(_INFLIGHT_MESSAGES_MIN, 2 * share_bytes // max(config.max_entry_bytes, config.max_message_bytes))
    object.__setattr__(fitted, "max_inflight_messages", min(config.max_inflight_messages, messages))
    return fitted
