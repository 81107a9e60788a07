"""Runs Patroni's own tests of a configuration store on aioraft, after fetching them: `make test-patroni`."""

from __future__ import annotations

import importlib.metadata
import os
import pathlib
import subprocess
import sys
import tempfile

import pytest

from tests.patroni.postgres_machines import AS_NOBODY, BINARIES, DEADLINE_S

HERE = pathlib.Path(__file__).parent
VERSION = importlib.metadata.version("patroni")
SOURCE = os.environ.get("PATRONI_SOURCE", "https://github.com/patroni/patroni")
FEATURES = (
    "basic_replication",
    "cascading_replication",
    "custom_bootstrap",
    "dcs_failsafe_mode",
    "ignored_slots",
    "nostream_node",
    "patroni_api",
    "permanent_slots",
    "priority_failover",
    "priority_sync",
    "quorum_commit",
    "recovery",
    "standby_cluster",
    "watchdog",
)
"""All of Patroni's acceptance tests but those of Kubernetes and Citus."""
IN_NETWORK_NAMESPACE = ("--keep-caps", "--net", "sh", "-c", 'ip link set lo up && "$@"; exit', "sh")
"""The tests use fixed ports. With a network namespace for each, `ARGS="-n 4 tests/patroni"` runs four at a time. The
shell stays as the first process of the PID namespace, and reaps orphans. Otherwise a killed PostgreSQL would remain a
zombie, and look alive to Patroni.
"""


@pytest.fixture(scope="module")
def checkout(tmp_path_factory: pytest.TempPathFactory) -> pathlib.Path:
    """Fetch Patroni's repository."""
    folder = tmp_path_factory.mktemp("patroni") / "patroni"
    quiet = ("-c", "advice.detachedHead=false")
    subprocess.run(["git", *quiet, "clone", f"--branch=v{VERSION}", SOURCE, folder], check=True)
    return folder


def run(checkout: pathlib.Path, *command: str, **variables: str) -> None:
    """Run a program in the checkout, with aioraft in place of Patroni's own Raft library."""
    with tempfile.TemporaryDirectory() as temporary:  # a short path: PostgreSQL has its sockets there
        environment = {"PYTHONPATH": f"{HERE}:{checkout}", "TMPDIR": temporary, **variables}
        isolated = (*AS_NOBODY, *IN_NETWORK_NAMESPACE, *command)
        subprocess.run(isolated, cwd=checkout, env=os.environ | environment, check=True)


@pytest.mark.timeout(DEADLINE_S)
def test_patronis_unit_test_of_the_store(checkout: pathlib.Path) -> None:
    run(checkout, sys.executable, "-m", "pytest", "tests/test_raft.py::TestRaft::test_raft")


@pytest.mark.timeout(6 * DEADLINE_S)
@pytest.mark.parametrize("feature", FEATURES)
def test_patronis_acceptance_tests(checkout: pathlib.Path, feature: str) -> None:
    behave = (sys.executable, "-m", "behave", f"features/{feature}.feature")
    path = f"{BINARIES}:{os.environ['PATH']}"
    # With BUILD_NUMBER, the tests use the deadlines of Patroni's own CI, which are five times as long.
    run(checkout, *behave, DCS="raft", PATH=path, BUILD_NUMBER="1")
