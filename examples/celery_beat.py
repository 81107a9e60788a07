"""Celery's beat on several machines: each task is sent by one of them. When that one fails, another one takes over.

app.conf.cluster_nodes = ["node-1:7400", "node-2:7400", "node-3:7400"]
celery -A your_app beat --scheduler celery_beat.ElectedScheduler
"""

import contextlib
import threading
from typing import Any

from celery import schedules
from celery.beat import Scheduler

import aioraft.sync
from aioraft.coordination import Grant


class ElectedScheduler(Scheduler):  # type: ignore[misc]  # Celery has no types
    """A task with an interval follows a timer of the cluster, which keeps counting across deployments. It is first
    sent at once. The elected process sends the other tasks, such as crontabs, and skips those due before its election.
    """

    def __init__(self, app: Any, *args: Any, **kwargs: Any) -> None:
        self._cluster = aioraft.sync.connect(app.conf.cluster_nodes, timeout=None)  # waits while the cluster is away
        self._election = self._cluster.election("celery beat")
        self._leading = contextlib.ExitStack()
        self._grant: Grant | None = None
        self._sending = threading.Lock()  # the threads share one connection to the broker
        super().__init__(app, *args, **kwargs)

    def tick(self, *args: Any, **kwargs: Any) -> Any:
        """Send the tasks that are due. Beat calls this in a loop, and sleeps for the returned number of seconds."""
        for name, entry in list(self.schedule.items()):
            if isinstance(entry.schedule, schedules.schedule):  # an interval
                threading.Thread(target=self._follow_timer, args=[self.schedule.pop(name)], daemon=True).start()
        if self._grant is None or self._grant.lost:
            self._resign()
            self._grant = self._leading.enter_context(self._election)  # waits until this process is elected
            for entry in self.schedule.values():
                entry.last_run_at = self.app.now()
            self._heap = None  # beat rebuilds it from the entries
        with self._sending:
            return super().tick(*args, **kwargs)

    def close(self) -> None:
        self._resign()
        super().close()

    def _follow_timer(self, entry: Any) -> None:
        def send(_: object) -> None:
            with self._sending:
                self.apply_entry(entry, producer=self.producer)

        self._cluster.every(entry.schedule.seconds, name=f"celery beat: {entry.name}").run(send)

    def _resign(self) -> None:
        with contextlib.suppress(aioraft.LockLostError):
            self._leading.close()
