"""The times that `--at`, `--since` and `--until` take."""

import argparse
import datetime
import time

import pytest

from aioraft._cli._parser import wall_time_ns, wall_time_or_age_ns

pytestmark = pytest.mark.unit

MOMENT_NS = int(datetime.datetime(2026, 3, 14, 14, 5, tzinfo=datetime.UTC).timestamp()) * 10**9


@pytest.mark.parametrize(
    "text",
    [
        "2026-03-14T14:05Z",
        "2026-03-14t15:05+01:00",
        "2026-03-14 09:05-05",
        "2026-03-14_14:05:00.000+0000",
        "20260314T1405Z",
        "20260314-140500Z",
        "2026-W11-6T14:05Z",
        "2026-03-14 14:05 UTC",
        "2026-03-14T14:05:00utc",
        "2026-03-14 15:05:00 +0100",
        "2026-03-14T14:05:00.000000000Z",
        "2026-03-14T10:35-03:30",
        "2026-03-14T19:50+05:45",
        "2026-03-15T04:05+14:00",
    ],
)
def test_a_time_with_minutes_and_a_zone_is_read(text):
    assert wall_time_ns(text) == MOMENT_NS


@pytest.mark.parametrize(
    "text",
    [
        "2026-03-14_14-05",
        "2026-03-14-14-05",
        "20260314T14-0500",
        "2026-03-14T14Z",
        "2026-03-14 14 UTC",
        "2026-03-14T14.05Z",
        "2026-03-14T14,05+01:00",
        "2026-03-14T14:05.30Z",
        "2026-03-14T14.05",
        "2026-03-14 UTC",
        "2026-03-14T14:05 UTC+1",
        "2026-03-14T14:05-14:10",
        "2026-03-14T14:00-15:00",
        "2026-03-14T09:05-09:10",
        "2026-03-14T10:00-10:30",
        "2026-03-14T09:00:00-09:00:30",
        "2026-03-14 02:05 PM UTC",
        "2026-03-14 02:05P+01:00",
        "2026-03-14 02:05:00.000000 PM UTC",
        "2026-03-14 02:05:00.000000pm+01:00",
        "2026-03-14 02:05+01:00 PM",
    ],
)
def test_a_time_that_could_be_misread_is_refused_with_an_example(text):
    with pytest.raises(argparse.ArgumentTypeError, match=r"(as in|such as) \d{4}-"):
        wall_time_ns(text)


def test_the_error_for_a_date_alone_suggests_its_midnight():
    with pytest.raises(argparse.ArgumentTypeError, match="2026-03-14T00:00:00Z"):
        wall_time_ns("2026-03-14")


@pytest.mark.parametrize(
    ("text", "age_s"), [("5min", 300), ("1.5 h", 5400), ("0s", 0), ("2026-03-14T14:00Z", 300), ("20260314T1400Z", 300)]
)
def test_a_duration_counts_back_from_now(text, age_s, monkeypatch):
    monkeypatch.setattr(time, "time_ns", lambda: MOMENT_NS)
    assert wall_time_or_age_ns(text) == MOMENT_NS - age_s * 10**9


def test_a_very_long_duration_ends_in_1970():
    assert wall_time_or_age_ns("9" * 30 + "d") == 0


@pytest.mark.parametrize("text", ["5", "5m", "5 minutes ago", "-5min"])
def test_the_error_for_a_wrong_duration_names_the_units(text):
    with pytest.raises(argparse.ArgumentTypeError, match="min, h or d"):
        wall_time_or_age_ns(text)
