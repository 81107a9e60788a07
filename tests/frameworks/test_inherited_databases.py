"""uWSGI and Celery fork their workers from a process that has used a SQLite state machine at import (rule D10)."""

import os
import signal
import subprocess
import sys
import time

import pytest

from tests.support.preloaded_sites import lose_no_rows_in_takeovers, preloaded
from tests.support.processes import DEADLINE_S

TASKS = """
import json, os, pathlib
import celery, celery.signals
from tests.support.programs.preloaded_site import add

app = celery.Celery(broker="memory://")
app.conf.update(worker_max_tasks_per_child=1, worker_hijack_root_logger=False)


@app.task
def work(number):
    pathlib.Path(f"{number}.done").write_text(json.dumps(add(50)))


@celery.signals.worker_ready.connect
def submit(**_):
    for number in range(4):
        work.delay(number)
"""


@pytest.mark.parametrize("machine", ["Database", "Items"])
def test_the_workers_of_uwsgi_take_over_without_loss(machine, tmp_path):
    with preloaded("uwsgi", tmp_path, MACHINE=machine) as site:
        lose_no_rows_in_takeovers(site)


@pytest.mark.parametrize("machine", ["Database", "Items"])
def test_the_pool_of_celery_uses_the_node_of_its_main_process(machine, tmp_path):
    (tmp_path / "tasks.py").write_text(TASKS)
    options = {"cwd": tmp_path, "env": os.environ | {"MACHINE": machine, "PYTHONWARNINGS": ""}}  # it warns about root
    with (tmp_path / "log").open("wb") as log:
        command = [sys.executable, "-m", "celery", "--app", "tasks", "worker", "--concurrency", "2"]
        main = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True, **options)
    try:
        deadline = time.monotonic() + DEADLINE_S
        while len(list(tmp_path.glob("*.done"))) < 4:
            assert main.poll() is None and time.monotonic() < deadline, (tmp_path / "log").read_text()
            time.sleep(0.05)
    finally:
        os.killpg(main.pid, signal.SIGKILL)
        main.wait()
    assert (tmp_path / "log").read_text().count("runs node") == 1
    totals = subprocess.check_output([sys.executable, "-c", "import tasks; print(tasks.add(0))"], text=True, **options)
    assert totals.strip() == str({"rows": 400, "updates": 200})
