"""How long the cluster keeps the last tick of a timer, and how a listing derives the next tick from that.

The cluster stores no schedule, only the last tick and its retention time, which is computed from the schedule. So every
replica can tell when the next tick is due, even once no process runs the timer. Times are in nanoseconds.
"""

from __future__ import annotations

from typing import Final

from .._runtime import runtime
from ._schedules import SECOND_NS, Interval, Schedule

# When no node waits for a timer any more, the cluster remembers its last tick for this long, plus one interval. If the
# cluster forgot the tick earlier, the next one could come too early.
_KEEP_NS: Final = 60 * SECOND_NS
# Replaces `_KEEP_NS` for `cron`, and for `missed="run"`, where missed ticks run later. Two intervals are added to it.
_KEEP_LONG_NS: Final = 30 * 86_400 * SECOND_NS


def interval_ns(schedule: Schedule) -> int:
    """Return the time between a schedule's next two ticks. For `cron` it varies, so this is only a sample."""
    due = schedule.after(runtime.wall_ns())
    return schedule.after(due) - due


def keep_ns(schedule: Schedule, *, runs_missed: bool) -> int:
    """Return how long the cluster remembers the last tick of a timer for which no node waits any more.

    One interval after its last tick, an `every` timer ticks at once when a node waits for it again, whether or not the
    cluster remembers that tick. So the cluster may forget the tick then, unless missed ticks must run later.
    """
    interval = interval_ns(schedule)
    return _KEEP_NS + interval if schedule.ticks_at_once and not runs_missed else _KEEP_LONG_NS + 2 * interval


def mark_of(schedule: Schedule, last: int) -> int:
    """Return the nanoseconds that a `cron` timer adds to `keep_ns`, to encode when its tick after `last` is due.

    Its intervals vary, so `last_and_next` could not compute that otherwise. The value is twice the seconds to the next
    tick, plus 1 if `last` is not a tick but the time at which the timer began. It is 0 for an `every` timer, or if it
    does not fit into a second.
    """
    if schedule.is_replicated or not last:
        return 0
    last -= last % SECOND_NS
    mark = 2 * ((schedule.after(last) - last) // SECOND_NS) + (schedule.after(last - 1) != last)
    return mark if mark < SECOND_NS else 0


def last_and_next(kind: str, last: int, keep: int) -> tuple[int | None, int | None]:
    """Return a timer's last and next tick, each None if unknown, from its stored tick and retention time.

    This reverses `keep_ns` and `mark_of`. A `cron` timer of an earlier release has no mark, and so no known next tick.
    """
    if not last or not keep:
        return last or None, None
    if kind != Interval.kind:
        last -= last % SECOND_NS
        seconds, is_beginning = divmod(keep % SECOND_NS, 2)
        return None if is_beginning else last, last + seconds * SECOND_NS if seconds else None
    short = keep - _KEEP_NS
    long = (keep - _KEEP_LONG_NS) // 2
    # From an interval of a month on, both are possible. The tick has a digest of the right one.
    fitting = (
        interval for interval in (long, short) if interval > 0 and not Interval(interval / 1e9).is_edited_since(last)
    )
    return last, last + next(fitting, long if long > 0 else short)
