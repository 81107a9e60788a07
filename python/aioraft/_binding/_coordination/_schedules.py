"""When a timer ticks: at an `Interval`, or on a `Cron` schedule. All times are in nanoseconds.

The cluster stores only the time of a timer's last tick, and not its schedule. So a digest of the schedule is encoded in
the lowest digits of that time. From it, a timer sees that the application's schedule was edited since that tick.
"""

from __future__ import annotations

import datetime
import zlib
from typing import Final, Protocol

from .._errors import ConfigError, safe_repr
from .._runtime import runtime

SECOND_NS: Final = 10**9
MILLISECOND_NS: Final = 10**6

_HAS_DIGEST: Final = 1
"""The microseconds of an interval's tick whose nanoseconds are a digest."""


class Schedule(Protocol):
    """An endless sequence of ticks, the same on every node."""

    kind: str
    """Part of the lock's name, so that timers with one name and different kinds of time are independent."""
    is_replicated: bool
    """Whether it follows cluster time (the timestamps that leaders write into the log); otherwise the wall clock."""
    ticks_at_once: bool
    """Whether the timer ticks as soon as it begins; otherwise it waits for the next scheduled time."""

    @property
    def identity(self) -> object:
        """A value that is equal for two schedules of one `kind` if they are the same."""
        ...

    def after(self, last: int) -> int:
        """Return the tick after `last`."""
        ...

    def newest(self, last: int, now: int) -> int:
        """Return the newest tick after `last` that is due, or else the next one."""
        ...

    def marked(self, tick: int) -> int:
        """Return the time `tick` with a digest of this schedule in its lowest digits, as the cluster stores it."""
        ...

    def is_edited_since(self, last: int) -> bool:
        """Return whether the stored tick `last` came from another schedule. Ticks of earlier releases have
        no digest.
        """
        ...


class Interval:
    """A tick every `seconds` seconds, the first one at once."""

    kind = "every"
    is_replicated = True
    ticks_at_once = True

    def __init__(self, seconds: float) -> None:
        self._step = max(1, round(seconds * SECOND_NS))

    @property
    def identity(self) -> object:
        return self._step

    def after(self, last: int) -> int:
        """Return the tick one interval after `last`."""
        return last + self._step

    def newest(self, last: int, now: int) -> int:
        """Return the latest tick after `last` that is due at `now`, or else the next one."""
        return last + max(1, (now - last) // self._step) * self._step

    def marked(self, tick: int) -> int:
        """Return `tick` with a digest of the interval in place of its fraction of a millisecond.

        An interval that is not a whole number of milliseconds needs those digits, so its ticks get no digest.
        """
        if self._step % MILLISECOND_NS:
            return tick
        return tick - tick % MILLISECOND_NS + _HAS_DIGEST * 1000 + zlib.crc32(b"%d" % self._step) % 1000

    def is_edited_since(self, last: int) -> bool:
        """Return whether the stored tick `last` has a digest, and that is one of another interval."""
        return last % MILLISECOND_NS // 1000 == _HAS_DIGEST and self.marked(last) != last


class Cron:
    """Ticks at the times of a crontab. For daylight saving time, the rules of Debian's cron apply."""

    kind = "cron"
    is_replicated = False
    ticks_at_once = False

    def __init__(self, expression: str, tz: datetime.tzinfo) -> None:
        """Check a crontab expression. Raises `ConfigError` if it is invalid, or if cronsim is not installed."""
        try:
            import cronsim
        except ImportError as error:
            raise ConfigError("cron() needs the package cronsim: pip install 'aioraft[cron]'") from error
        self._cronsim = cronsim.CronSim
        self._expression = expression
        self._tz = tz
        try:
            self.after(runtime.wall_ns())
        except cronsim.CronSimError as error:
            raise ConfigError(
                f"cron({safe_repr(expression)}): {error}; it takes minute, hour, day of the month, month and day of "
                "the week, such as '*/5 * * * *'"
            ) from error

    @property
    def identity(self) -> object:
        return self.marked(0)

    def after(self, last: int) -> int:
        """Return the first matching time after `last`. Raises `ConfigError` if the expression never matches."""
        for found in self._cronsim(self._expression, self._at(last)):
            tick = round(found.timestamp()) * SECOND_NS
            if tick > last:  # in the repeated hour after daylight saving time, cronsim may return a past time
                return tick
        raise ConfigError(f"cron({safe_repr(self._expression)}): there is no such day within 50 years")

    def newest(self, last: int, now: int) -> int:
        """Return the latest matching time after `last` that is due at `now`, or else the next one."""
        # In reverse, cronsim begins with the tick before its argument.
        found = next(self._cronsim(self._expression, self._at(now + SECOND_NS), reverse=True), None)
        newest = 0 if found is None else round(found.timestamp()) * SECOND_NS
        return newest if newest > last else self.after(last)

    def marked(self, tick: int) -> int:
        """Return `tick` with a nonzero digest of the schedule in place of its fraction of a second.

        The digest covers the expression, and the time zone's offsets in January and July.
        """
        offsets = [datetime.datetime(2026, month, 1, tzinfo=self._tz).strftime("%z") for month in (1, 7)]
        digest = zlib.crc32(" ".join([*self._expression.lower().split(), *offsets]).encode())
        return tick - tick % SECOND_NS + 1 + digest % (SECOND_NS - 1)

    def is_edited_since(self, last: int) -> bool:
        """Return whether the stored tick `last` came from another expression or time zone.

        A tick of an earlier release has no digest. It counts as edited if it is a whole minute that this schedule does
        not match.
        """
        if last % SECOND_NS:
            return self.marked(last) != last
        return last % (60 * SECOND_NS) == 0 and self.after(last - 1) != last  # else it may be the timer's beginning

    def _at(self, moment: int) -> datetime.datetime:
        """Convert nanoseconds of Unix time to a `datetime` in the schedule's time zone, in whole seconds."""
        return datetime.datetime.fromtimestamp(moment // SECOND_NS, self._tz)
