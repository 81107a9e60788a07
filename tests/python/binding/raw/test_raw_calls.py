"""No call crashes the process or hangs. These calls are the same in each run; `make raw-calls` tries others."""

from __future__ import annotations

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.stateful import run_state_machine_as_test

from tests.support.raw_calls import CALLS, AnyCalls, call_over_lies


@pytest.mark.slow
def test_any_calls_with_any_arguments_are_answered_or_refused() -> None:
    assert len(CALLS) > 150
    checks = [HealthCheck.too_slow, HealthCheck.data_too_large, HealthCheck.filter_too_much]
    limits = settings(max_examples=60, stateful_step_count=40, deadline=None, suppress_health_check=checks)
    run_state_machine_as_test(AnyCalls, settings=limits)


@pytest.mark.slow
def test_calls_are_answered_or_refused_whatever_the_storage_returns() -> None:
    assert call_over_lies(seed=5, nodes=1000) > 10_000
