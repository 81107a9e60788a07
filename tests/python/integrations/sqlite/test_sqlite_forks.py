"""A forked child can use `sqlite3`, whatever the threads of a database were doing (rule C13)."""

import os
import subprocess
import sys
import threading
from unittest import mock

import pytest

from aioraft._binding._runtime import _sqlite_fork_gate
from aioraft._binding._runtime._sqlite_fork_gate import ForkGate, fork_gate
from tests.support.databases import configured, fill, numbers, run
from tests.support.processes import DEADLINE_S
from tests.support.programs import forking_programs
from tests.support.sql_requests import copy_state

pytestmark = [pytest.mark.processes, pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")]


@pytest.mark.slow
@pytest.mark.parametrize("program", ["query", "write", "loop_in_another_thread", "child_that_finalizes"])
def test_forks_harm_neither_the_child_nor_the_call(program, tmp_path):
    command = [sys.executable, forking_programs.__file__, program, str(tmp_path)]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=4 * DEADLINE_S, check=False)
    assert ended.returncode == 0, ended.stderr


def test_a_fork_waits_only_for_a_bounded_time(caplog):
    def stay_inside():
        with gate.inside():
            entered.set()
            released.wait(DEADLINE_S)

    gate, entered, released = ForkGate(), threading.Event(), threading.Event()
    thread = threading.Thread(target=stay_inside)
    thread.start()
    entered.wait(DEADLINE_S)
    with mock.patch.multiple(_sqlite_fork_gate, _PAUSE_WAIT_S=0.01, _FINAL_WAIT_S=0.01):
        gate.close()
    assert "may deadlock" in caplog.text
    released.set()
    thread.join()


def test_checkpoints_snapshots_and_restores_pass_through_the_gate(opened):
    source, target, was_inside = opened(), opened(), []
    run(source, fill(10))
    store = source._aioraft_database()

    def record():
        was_inside.append(fork_gate.is_inside())

    with mock.patch.object(fork_gate, "pause_if_forking", record), mock.patch.object(store.wal, "checkpoint", record):
        store.checkpoint()
        copy_state(source, target)
    assert was_inside == [True] * 3


def test_a_query_that_can_pause_keeps_the_progress_handler_of_the_application(opened, monkeypatch):
    handler, pause = mock.Mock(return_value=False), mock.Mock(return_value=None)
    machine = opened(configured(lambda db: db.set_progress_handler(handler, 1000), query_threads=1))
    monkeypatch.setattr(fork_gate, "has_interrupted", True)
    monkeypatch.setattr(fork_gate, "pause_if_forking", pause)
    handler.reset_mock()
    for _ in range(2):
        read = machine._aioraft_database().pin()
        assert read.run(f"{numbers(1000)} SELECT count(*) FROM n".encode()) == [(1000,)]
    assert handler.call_count == pause.call_count > 0
