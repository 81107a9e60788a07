"""How long the cluster keeps the last tick of a timer, and what that tells operators. Times are in nanoseconds.

The cluster stores no schedule, but the time to keep a tick is made from it. So every replica knows when the next tick
is due, also once no process runs the timer.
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
    """Return the fraction of a second that `cron` adds to `keep_ns`, because its intervals vary: twice the seconds to
    the next tick, and 1 if `last` is only the timer's beginning.
    """
    if schedule.is_replicated or not last:
        return 0
    last -= last % SECOND_NS
    mark = 2 * ((schedule.after(last) - last) // SECOND_NS) + (schedule.after(last - 1) != last)
    return mark if mark < SECOND_NS else 0


def last_and_next(kind: str, last: int, keep: int) -> tuple[int | None, int | None]:
    """Reverse `keep_ns` and `mark_of`. The `cron` of a former release has no mark, and so no known next tick."""
    if not last or not keep:
        return last or None, None
    if kind != Interval.kind:
        last -= last % SECOND_NS
        seconds, is_beginning = divmod(keep % SECOND_NS, 2)
        return None if is_beginning else last, last + seconds * SECOND_NS if seconds else None
    short, long = keep - _KEEP_NS, (keep - _KEEP_LONG_NS) // 2
    # From an interval of a month on, both are possible. The tick has a digest of the right one.
    fitting = (it for it in (long, short) if it > 0 and not Interval(it / 1e9).is_edited_since(last))
    return last, last + next(fitting, long if long > 0 else short)
