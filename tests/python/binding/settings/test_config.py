"""aioraft.Config: every field is checked, and an error names the field, its value and the valid values."""

from __future__ import annotations

import dataclasses
import math
from typing import Any

import pytest

import aioraft
from aioraft._binding._errors import safe_repr
from tests.support.documents import blocks

pytestmark = pytest.mark.unit

SECONDS = ["election_timeout", "heartbeat_interval", "close_timeout", "handshake_timeout"]
SECONDS += ["absence_timeout", "key_lifetime", "propose_timeout", "read_timeout", "membership_timeout", "log_retention"]
OPTIONAL = ["snapshot_entries", "snapshot_bytes", "max_state_bytes"]
OTHERS = ["tls", "insecure", "release_locks_on_exit", "admin_from", "join_only", "leave_on_close", "consistency_checks"]
COUNTS = [field.name for field in dataclasses.fields(aioraft.Config) if field.name not in [*SECONDS, *OTHERS]]


def test_defaults_are_valid_and_frozen() -> None:
    config = aioraft.Config()
    with pytest.raises(dataclasses.FrozenInstanceError):
        config.insecure = True


@pytest.mark.parametrize("field", SECONDS)
@pytest.mark.parametrize("value", ["1", True, -1, math.nan, math.inf, 10**5000, b""], ids=safe_repr)
def test_seconds_are_checked(field: str, value: Any) -> None:
    with pytest.raises(aioraft.ConfigError, match=rf"Config\.{field} = .*seconds"):
        aioraft.Config(**{field: value})


@pytest.mark.parametrize("field", COUNTS)
@pytest.mark.parametrize("value", [1.5, "1", True, -1, None, 2**60, 10**5000], ids=safe_repr)
def test_counts_are_checked(field: str, value: Any) -> None:
    if value is None and field in OPTIONAL:
        assert getattr(aioraft.Config(**{field: value}), field) is None
        return
    with pytest.raises(aioraft.ConfigError, match=rf"Config\.{field} = .*whole number"):
        aioraft.Config(**{field: value})


def test_call_timeouts_and_snapshot_thresholds_may_be_none_but_not_close_timeout() -> None:
    aioraft.Config(propose_timeout=None, read_timeout=None)
    aioraft.Config(snapshot_entries=None, snapshot_bytes=None)
    with pytest.raises(aioraft.ConfigError, match=r"snapshot_bytes = 1: .* or None"):
        aioraft.Config(snapshot_bytes=1)
    with pytest.raises(aioraft.ConfigError, match=r"close_timeout = None"):
        aioraft.Config(close_timeout=None)


def test_insecure_must_be_a_bool() -> None:
    with pytest.raises(aioraft.ConfigError, match="insecure = 1"):
        aioraft.Config(insecure=1)


def test_releasing_locks_on_exit_is_on_or_off() -> None:
    with pytest.raises(aioraft.ConfigError, match=r"release_locks_on_exit = 'no': .*True or False"):
        aioraft.Config(release_locks_on_exit="no")


def test_admin_from_is_localhost_or_anywhere() -> None:
    assert aioraft.Config().admin_from == "localhost"
    assert aioraft.Config(admin_from="anywhere").admin_from == "anywhere"
    for value in ("loopback", "", None, True):
        with pytest.raises(aioraft.ConfigError, match=r"Config\.admin_from = .*'localhost' or 'anywhere'"):
            aioraft.Config(admin_from=value)


@pytest.mark.parametrize(
    ("field", "value", "seconds"),
    [
        ("election_timeout", 1000, "1"),
        ("election_timeout", 150, "0.15"),
        ("propose_timeout", 5000, "5"),
        ("read_timeout", 2500, "2.5"),
        ("membership_timeout", 60_000, "60"),
        ("close_timeout", 500, "0.5"),
        ("handshake_timeout", 500, "0.5"),
        ("key_lifetime", 3_600_000, "3600"),
    ],
)
def test_a_value_that_looks_like_milliseconds_causes_a_warning(field: str, value: float, seconds: str) -> None:
    asked = rf"^Config\.{field} = {value} means {value} seconds: write {seconds} if milliseconds were meant$"
    with pytest.warns(UserWarning, match=asked) as found:
        assert getattr(aioraft.Config(**{field: value}), field) == value
    assert found[0].filename == __file__


def test_a_heartbeat_in_milliseconds_causes_a_warning_and_is_refused() -> None:
    with (
        pytest.warns(UserWarning, match=r"write 0\.05 if"),
        pytest.raises(aioraft.ConfigError, match="150 seconds, or"),
    ):
        aioraft.Config(heartbeat_interval=50)


def test_plausible_long_times_cause_no_warning() -> None:
    for timeout in (60, 300, 600, 1800, 3600, 7200, 86_400, 1e9):
        aioraft.Config(propose_timeout=timeout, membership_timeout=timeout)
    aioraft.Config(close_timeout=3600, key_lifetime=30 * 86_400, election_timeout=60, heartbeat_interval=20)


def test_an_election_takes_several_lost_heartbeats() -> None:
    with pytest.raises(aioraft.ConfigError, match=r"election_timeout = 0\.2 .* at least 0\.3"):
        aioraft.Config(election_timeout=0.2)


@pytest.mark.parametrize("limit", ["max_pending_bytes", "max_uncommitted_bytes"])
def test_byte_limits_must_allow_the_longest_command(limit: str) -> None:
    with pytest.raises(aioraft.ConfigError, match=rf"Config\.{limit} = 4096 .* at least 8388608"):
        aioraft.Config(**{limit: 4096})


def test_the_settings_for_long_distances_are_valid() -> None:
    (program,) = blocks("docs/operations/running.md#multi-region-clusters-and-slow-networks", "python")
    shown: dict[str, aioraft.Config] = {}
    exec(program, shown)
    assert shown["config"].election_timeout == 10 * shown["config"].heartbeat_interval


@pytest.mark.parametrize(("election_timeout", "heartbeat_interval"), [(0.3, 0.1), (0.15, 0.05)])
def test_exactly_three_heartbeats_are_enough(election_timeout: float, heartbeat_interval: float) -> None:
    config = aioraft.Config(election_timeout=election_timeout, heartbeat_interval=heartbeat_interval)
    assert config.election_timeout == election_timeout
