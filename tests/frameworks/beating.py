"""A Celery application whose scheduler (`celery beat`) records its process id five times a second."""

from __future__ import annotations

import os

from celery import Celery

import aioraft.sync
from aioraft.objects import List

app = Celery("beating", broker="memory://")
app.conf.update(
    cluster_nodes=os.environ["NODES"].split(","),
    beat_schedule={"note": {"task": "note", "schedule": float(os.environ.get("INTERVAL_S", 0.2))}},
    beat_max_loop_interval=0.2,
    task_always_eager=True,  # the beat runs the task itself, without a worker
)
beats = aioraft.sync.connect(app.conf.cluster_nodes).object(List[int], "beats")


@app.task(name="note")  # type: ignore[untyped-decorator]
def note() -> None:
    beats.append(os.getpid())
