"""A brief shortage of threads or file descriptors has no lasting effect. Each case has its own process."""

import subprocess
import sys

import pytest

from tests.support import PROGRAMS

pytestmark = [
    pytest.mark.processes,
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux counts threads against RLIMIT_NPROC"),
]

PROGRAM = PROGRAMS / "shortage_programs.py"


@pytest.mark.parametrize(
    "program",
    [
        "log_rotation",
        "group_restore",
        "worker_restart",
        "sqlite_write",
        "sqlite_migration",
        "database_calls",
        "sqlite_restore begin_restore descriptors",
        "sqlite_restore _check_snapshot descriptors",
        "sqlite_restore begin_restore threads",
        "sqlite_threads",
        "lookup_threads",
        "handler_threads",
    ],
)
def test_work_continues_after_a_shortage(program):
    command = [sys.executable, PROGRAM, *program.split()]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert ended.returncode == 0, ended.stderr
    assert "panicked" not in ended.stderr
