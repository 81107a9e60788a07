"""Selects the worker process that should run a machine's node.

Each worker publishes a `WorkerProfile`. All workers compute the selection from the same profiles, regardless of which
one runs the node now. So they never pass the node around in a circle.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable
from typing import Final

MACHINE_KEY: Final = "state machine"
"""The key of the state machine in `WorkerProfile.code`."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class WorkerProfile:
    """What a worker publishes about itself to the other workers of its data directory. It is stored as JSON."""

    pid: int
    parents: list[int]
    """The IDs of the processes that may have started it."""
    loaded_at: float
    """When its code was loaded, by the machine's monotonic clock. A forked child has its parent's."""
    code: dict[str, str]
    """A digest for each object, kind of groups and state machine of the node that it runs, or would run."""
    serves: bool
    """Whether its process is a server, which has a web application or a listening socket, rather than a script."""
    is_main: bool = False
    """Whether a web application has this worker. Within a process, the node belongs in that event loop."""
    has_failed: bool = False
    """Whether the node has failed in it lately, or is likely to."""
    has_node: bool = False
    """Whether it holds the `HostLock`, and so starts or runs the node."""
    has_started: bool = False
    """Whether the node has finished its start in this worker."""
    failure: str = ""
    """Why the node has last failed in this worker, for the errors of all workers."""
    failed_at_ns: int = 0
    """The wall time of that failure."""

    @property
    def has_machine(self) -> bool:
        """Whether the worker's code includes a state machine."""
        return MACHINE_KEY in self.code


def select_hosts(profiles: Iterable[WorkerProfile]) -> list[WorkerProfile]:
    """Return the workers that are best suited to run the node. The node moves only if it runs in none of them.

    Workers in which the node has failed are left out. Of the others, prefer in this order: servers; those with a state
    machine; those with the most recently loaded code; those with the most code; and, within one process, the worker of
    the web application.
    """
    best = [worker for worker in profiles if not worker.has_failed]
    best = [worker for worker in best if worker.serves] or best
    best = [worker for worker in best if worker.has_machine] or best
    if not best:
        return []
    newest = max(best, key=lambda worker: (worker.loaded_at, sorted(worker.code.items())))
    best = [worker for worker in best if worker.code.items() >= newest.code.items()]
    best = [worker for worker in best if not any(_has_reloaded(worker, other) for other in best)]
    most_code = max(len(worker.code) for worker in best)
    best = [worker for worker in best if len(worker.code) == most_code]
    pids_with_main = {worker.pid for worker in best if worker.is_main}
    return [worker for worker in best if worker.is_main or worker.pid not in pids_with_main]


def _has_reloaded(parent: WorkerProfile, child: WorkerProfile) -> bool:
    """Return whether `parent` is a reloader that has started `child` to serve with newer code.

    A reloader may own the listening socket, and so look like a server, but the node belongs in its child.
    """
    return parent.pid in child.parents and child.serves and child.loaded_at > parent.loaded_at
