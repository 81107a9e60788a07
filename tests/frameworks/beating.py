"""A Celery application whose scheduler (`celery beat`) records its process id five times a second."""

from __future__ import annotations

import os
from typing import Any

from celery import Celery
from celery.schedules import BaseSchedule, schedule

import aioraft.sync
from aioraft.objects import List


class Calendar(BaseSchedule):  # Celery has no types
    """Stands for a crontab, which is due once a minute at most."""

    def is_due(self, last_run_at: Any) -> Any:
        return schedule(0.2).is_due(last_run_at)


INTERVAL = {"note": {"task": "note", "schedule": float(os.environ.get("INTERVAL_S", 0.2))}}
CALENDAR = {"note": {"task": "note", "schedule": Calendar()}, "other": {"task": "other", "schedule": 0.1}}

app = Celery("beating", broker="memory://")
app.conf.update(
    cluster_nodes=os.environ["NODES"].split(","),
    beat_schedule=CALENDAR if os.environ.get("SCHEDULE") == "calendar" else INTERVAL,
    beat_max_loop_interval=0.2,
    task_always_eager=True,  # the beat runs the task itself, without a worker
)
beats = aioraft.sync.connect(app.conf.cluster_nodes).object(List[int], "beats")


@app.task(name="note")
def note() -> None:
    beats.append(os.getpid())
