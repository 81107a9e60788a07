"""aioraft._binding._coordination._timer: when ticks are due."""

from __future__ import annotations

import datetime
import sys
import zoneinfo

import pytest

import aioraft
from aioraft._binding._coordination._schedules import Cron, Interval

pytestmark = pytest.mark.unit


def at(text: str, tz: datetime.tzinfo = datetime.UTC) -> int:
    return round(datetime.datetime.fromisoformat(text).replace(tzinfo=tz).timestamp()) * 10**9


def test_cron_handles_time_zones_and_daylight_saving_time() -> None:
    berlin = zoneinfo.ZoneInfo("Europe/Berlin")
    nightly = Cron("30 2 * * *", berlin)
    repeated = datetime.datetime(2026, 10, 25, 2, 10, tzinfo=berlin, fold=1)  # the clock went back ten minutes ago
    next_day = datetime.datetime(2026, 10, 26, 2, 30, tzinfo=berlin)
    assert nightly.after(round(repeated.timestamp()) * 10**9) == round(next_day.timestamp()) * 10**9
    assert nightly.after(at("2027-01-01T12:00", berlin)) == at("2027-01-02T02:30", berlin)
    # On 2027-03-28 there is no 02:30, on 2027-10-31 there are two; it ticks once all the same.
    moment, moments = at("2027-03-27T02:30", berlin), []
    for _ in range(3):
        moment = nightly.after(moment)
        moments.append(moment)
    assert moments == [at("2027-03-28T03:00", berlin), *(at(f"2027-03-{day}T02:30", berlin) for day in (29, 30))]
    autumn = nightly.after(at("2027-10-30T02:30", berlin))
    assert nightly.after(autumn) == at("2027-11-01T02:30", berlin)


def test_newest_returns_the_latest_due_tick() -> None:
    for schedule, minute in ((Cron("*/5 * * * *", datetime.UTC), at("2027-01-01T00:00")), (Interval(300), 0)):
        last = minute + 300 * 10**9
        for waited_s, expected_s in ((0, 300), (299.9, 300), (300, 300), (599, 300), (600, 600), (100_000, 99_900)):
            now = last + round(waited_s * 1e9)
            assert schedule.newest(last, now) == last + expected_s * 10**9, waited_s
        assert schedule.newest(last, minute) == schedule.after(last)  # `now` is before `last`: a slow clock


def test_cron_says_what_is_wrong(monkeypatch: pytest.MonkeyPatch) -> None:
    for expression in ("* * *", "61 * * * *", "often"):
        with pytest.raises(aioraft.ConfigError, match="it takes minute, hour"):
            Cron(expression, datetime.UTC)
    with pytest.raises(aioraft.ConfigError, match="no such day"):
        Cron("* * */20 * 1L", datetime.UTC)
    monkeypatch.setitem(sys.modules, "cronsim", None)
    with pytest.raises(aioraft.ConfigError, match=r"pip install 'aioraft\[cron\]'"):
        Cron("* * * * *", datetime.UTC)
