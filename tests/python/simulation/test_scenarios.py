"""The scenarios, with fixed seeds. `make sim-python` runs new ones."""

import logging
import os
import subprocess
import sys

import pytest

from aioraft._binding._system.unsynced_file_check import shows_unsynced
from tests.python.simulation import run_scenarios
from tests.python.simulation.scenarios import scenarios

SCENARIOS = scenarios()


@pytest.fixture(autouse=True)
def all_is_logged(caplog):
    caplog.set_level(logging.INFO)


@pytest.mark.mostly_slow("jobs", "leases", "releases")
@pytest.mark.parametrize("name", SCENARIOS)
def test_a_scenario_passes(name):
    assert SCENARIOS[name].run(1).applied > 50


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", [pytest.param(it, marks=[] if it == "releases" else pytest.mark.nightly) for it in SCENARIOS]
)
def test_a_seed_gives_one_trace_with_other_string_hashes_and_log_levels(name):
    environment = os.environ | {"PYTHONHASHSEED": "2" if os.environ.get("PYTHONHASHSEED") == "1" else "1"}
    command = [sys.executable, run_scenarios.__file__, name, "--seed", "2"]
    assert subprocess.check_output(command, env=environment, text=True) == f"{name} {SCENARIOS[name].run(2).digest}\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "bug"),
    [
        ("takeover", "keys-not-restored"),
        ("scripts", "scripts-host-freely"),
        ("terms", "term-not-sent"),
        ("versions", "last-member-not-awaited"),
        ("divergence", "state-not-pinned"),
        ("retries", "outcomes-not-journaled"),
    ],
)
def test_a_planted_bug_is_found(name, bug):
    """`make sim-mutants` tries all."""
    assert run_scenarios.find_bug(SCENARIOS[name], bug)


@pytest.mark.nightly
def test_a_power_failure_finds_a_database_that_is_not_synced_before_log_compaction(tmp_path):
    if not shows_unsynced(tmp_path):
        pytest.skip("this file system does not show whether a file is synced")
    assert run_scenarios.find_bug(SCENARIOS["databases"], "no-sync-before-compaction")
