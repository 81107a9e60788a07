"""Celery's beat on one machine at a time. Start it on all of them: when the active one fails, another one takes over.

app.conf.cluster_nodes = ["node-1:7400", "node-2:7400", "node-3:7400"]
celery -A your_app beat --scheduler celery_beat.ElectedScheduler
"""

import contextlib
from typing import Any

from celery.beat import Scheduler

import aioraft.sync
from aioraft.coordination import Grant


class ElectedScheduler(Scheduler):  # type: ignore[misc]  # Celery has no types
    """Sends tasks while it is elected. It skips those due before its election: another process had to send them."""

    def __init__(self, app: Any, *args: Any, **kwargs: Any) -> None:
        self._election = aioraft.sync.connect(app.conf.cluster_nodes).election("celery beat")
        self._leading = contextlib.ExitStack()
        self._grant: Grant | None = None
        super().__init__(app, *args, **kwargs)

    def tick(self, *args: Any, **kwargs: Any) -> Any:
        """Send the tasks that are due. Beat calls this in a loop, and sleeps for the returned number of seconds."""
        if self._grant is None or self._grant.lost:
            self._resign()
            self._grant = self._leading.enter_context(self._election)  # waits until this process is elected
            for entry in self.schedule.values():
                entry.last_run_at = self.app.now()
            self._heap = None  # beat rebuilds it from the entries
        return super().tick(*args, **kwargs)

    def close(self) -> None:
        self._resign()
        super().close()

    def _resign(self) -> None:
        with contextlib.suppress(aioraft.LockLostError):
            self._leading.close()
