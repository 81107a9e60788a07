"""A `SQLiteStateMachine` on disks that are full, read-only or failing."""

import errno
import os
import subprocess
import sys

import pytest

from tests.support import PROGRAMS
from tests.support.disks import Disks, preload

pytestmark = [pytest.mark.processes, pytest.mark.slow]


@pytest.fixture
def run_program(shim, tmp_path):
    for disk in "data", "tmp":
        (tmp_path / disk).mkdir()
    environment = os.environ | preload(shim, tmp_path) | {"SQLITE_TMPDIR": str(tmp_path / "tmp")}
    command = sys.executable, PROGRAMS / "sqlite_disk_programs.py"
    return lambda *arguments: subprocess.check_output([*command, *arguments], env=environment, text=True).strip()


@pytest.mark.parametrize("kind", ["command", "migration"])
@pytest.mark.parametrize(
    ("disk", "call", "outcome"), [("tmp", "write", "applied"), ("tmp", "open", "stopped"), ("data", "write", "stopped")]
)
def test_a_full_volume_is_no_result(kind, disk, call, outcome, run_program, tmp_path):
    assert run_program("update_with_fault", kind, disk, f"{call} {errno.ENOSPC} 0 *") == outcome
    assert (tmp_path / f"{disk}.hits").exists()


def test_the_data_directory_may_be_the_only_writable_one(run_program, tmp_path):
    Disks(tmp_path).fail("tmp", fault := f"open {errno.EROFS} 0 *")
    assert run_program("update_with_fault", "command", "tmp", fault) == "applied"


def test_the_event_loop_calls_no_fsync(run_program):
    assert run_program("serve_with_fault", f"mainsync {errno.EIO} 0 *") == "hits: []"


def test_a_failed_checkpoint_stops_the_node(run_program):
    assert "checkpoint or sync has failed" in run_program("serve_with_fault", f"sync {errno.EIO} 0 .sqlite3")
