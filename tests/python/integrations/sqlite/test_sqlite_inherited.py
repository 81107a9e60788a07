"""A process never runs a node on SQLite state that it has inherited through a fork (rule D10)."""

import os
import subprocess
import sys

import pytest

from tests.support.preloaded_sites import lose_no_rows_in_takeovers, preloaded
from tests.support.processes import DEADLINE_S, FAULT
from tests.support.programs import inheriting_programs

pytestmark = [pytest.mark.processes, pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")]

PROGRAMS = [name for name in vars(inheriting_programs) if name.startswith(("a_", "the_"))]


@pytest.mark.mostly_slow("a_daemon_gets_an_error_at_its_first_call")
@pytest.mark.parametrize("program", PROGRAMS)
def test_forks(program, tmp_path):
    command = [sys.executable, "-m", inheriting_programs.__name__, program, str(tmp_path)]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert ended.returncode == 0 and not FAULT.search(ended.stderr), ended.stderr


@pytest.mark.slow
@pytest.mark.parametrize("machine", ["Database", "Items"])
def test_the_preloaded_workers_of_gunicorn_take_over_without_loss(machine, tmp_path):
    with preloaded("gunicorn", tmp_path, MACHINE=machine) as site:
        lose_no_rows_in_takeovers(site)


@pytest.mark.slow
def test_the_master_of_gunicorn_keeps_its_lock(tmp_path):
    with preloaded("gunicorn", tmp_path, HOLDS_LOCK="1") as site:
        assert site.get("/locks") == ["scheduler"]
        site.kill_host()
        assert site.get("/locks") == ["scheduler"]


@pytest.mark.slow
def test_the_master_of_gunicorn_keeps_the_node_if_its_workers_inherit_another_connection(tmp_path):
    with preloaded("gunicorn", tmp_path, READS_FILE="1") as site:
        assert site.get("/add/3") == {"rows": 400, "updates": 3}
        assert set(site.hosts()) == {site.server.pid}
