"""Stores the facts about a member that must survive a takeover of its node by another worker (rules V5, V7).

They last for the workers' *shared lifetime*: from the start of a machine's first worker to the end of its last one.
Each fact is an empty marker file, which needs no sync, because a power failure ends that lifetime too.

- A *drain* (`aioraft drain`) moves a member's votes to other members before it is shut down. The next node must start
  drained, or it would vote again.
- A member that has just joined a cluster without `voters=` *lends its vote* when its last worker closes: the leader may
  demote it until it returns. It does so only if the cluster can spare that vote.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import pathlib
from collections.abc import Callable
from typing import Final

from ...._core import DriverHandle
from ..._errors import RaftError
from ..._runtime import runtime
from ..._runtime._tasks import start_task
from ..._shortages import is_out_of_descriptors
from .._endpoint_file import FOLDER, EndpointFile
from .._voter_policy import MembershipIntent
from ._host_lock import live_worker_names
from ._lock_file import LockFile, read_all, remove

_DRAINS: Final = ("closes", "leaves")
"""The kinds of drain: the member will close and may return, or it will leave the cluster permanently."""
_JOINED: Final = "joined"
"""The marker of a member that has joined during this lifetime, and has not lent its vote yet."""
_CLOSING_SUFFIX: Final = ".closing"
"""A worker that has begun to close keeps a lock file with this suffix, which contains its `HostLock.name`."""
_TOLERANT_VOTERS: Final = 3
"""The fewest voters that tolerate a failure. Only a larger cluster can spare a vote."""
_POLL_S: Final = 0.05
_SIGNALS_S: Final = 0.5
"""How long the node's process waits whether the other workers close too, which saves a start of the node."""


class SharedLifetime:
    """One worker's access to the marker files. Its methods identify a worker by its `HostLock.name`."""

    def __init__(self, data_dir: str) -> None:
        """Delete the markers of an earlier lifetime.

        Call this before the worker creates its `HostLock`. Otherwise two workers that start together would each take
        the other for a survivor of that lifetime.
        """
        self._data_dir = data_dir
        self._drain_recorder: asyncio.Task[None] | None = None
        self._closing: LockFile | None = None
        self._clear_if_no_worker_lives()

    @property
    def drain(self) -> str | None:
        """The recorded kind of drain, with which the next node must start; None if the member is not drained."""
        return next((kind for kind in reversed(_DRAINS) if self._has_marker(kind)), None)

    async def prepare_close(
        self, worker_name: str, intent_here: Callable[[], MembershipIntent | None], timeout: float
    ) -> None:
        """Before this worker closes, make the node lend its vote if the member is new and all its workers are closing.

        `intent_here` returns the node's `MembershipIntent` while the node runs in this process. If no process runs
        it, this waits for a takeover, for at most `timeout` seconds.
        """
        if not self._may_lend():
            return
        with contextlib.suppress(OSError):
            self._closing = LockFile(self._data_dir, _CLOSING_SUFFIX)
            self._closing.append(worker_name.encode())
        began = runtime.monotonic()
        while self._has_marker(_JOINED) and (waited := runtime.monotonic() - began) < timeout:
            intent = intent_here()
            if self._do_others_stay(worker_name):
                if intent is None or waited >= _SIGNALS_S:
                    return  # the worker that stays does this when it closes
            elif intent is not None:
                self._lend(intent)
                return
            await asyncio.sleep(_POLL_S)

    def lend_if_last(self, worker_name: str, intent: MembershipIntent) -> None:
        """Make the node lend its vote if the member is new and no other worker stays open.

        Unlike `prepare_close`, this does not wait: an event loop that ends without `aclose` only cancels its tasks.
        """
        if self._may_lend() and not self._do_others_stay(worker_name):
            self._lend(intent)

    def close(self) -> None:
        """Stop recording drains, and delete the markers if this was the last worker. Close its `HostLock` first."""
        if self._drain_recorder is not None:
            self._drain_recorder.cancel()
        if self._closing is not None:
            self._closing.close()
        self._clear_if_no_worker_lives()

    def on_driver(self, intent: MembershipIntent, driver: DriverHandle, *, has_joined: bool) -> None:
        """Record whether the node, whose driver has just started, is a new member. Then keep recording its drains."""
        # With `voters=`, a closing node hands its vote over anyway, so it need not lend it.
        if has_joined and not intent.hands_over:
            with contextlib.suppress(OSError):
                self._marker_path(_JOINED).touch()
        self._drain_recorder = start_task(self._record_drains(intent, driver))

    async def _record_drains(self, intent: MembershipIntent, driver: DriverHandle) -> None:
        """Store each change of the node's drain until the driver ends, and confirm it to the driver, because
        `aioraft drain` succeeds only once the drain is stored.
        """
        recorded = intent.drain
        with contextlib.suppress(RaftError):  # the driver has ended
            while True:
                # This confirms `recorded`, and waits for another drain. `leaves` is empty if the drain was cancelled,
                # and otherwise has one flag: whether the member leaves permanently.
                _, leaves = await driver.watch_drain(recorded)
                drain = intent.drain = _DRAINS[leaves[0]] if leaves else None  # it may rejoin
                try:
                    self._record(drain)
                    recorded = drain
                except OSError:  # `aioraft drain` reports that
                    await asyncio.sleep(_POLL_S)

    def _record(self, drain: str | None) -> None:
        """Create the marker of this kind of drain, and delete that of the other kind. None deletes both."""
        if drain is not None:
            self._marker_path(drain).touch()
        for other in _DRAINS:
            if other != drain:
                self._marker_path(other).unlink(missing_ok=True)

    def _may_lend(self) -> bool:
        """Return whether the member has joined during this lifetime, and its cluster is large enough to
        spare a vote.
        """
        endpoint = EndpointFile.read(self._data_dir) if self._has_marker(_JOINED) else None
        return endpoint is not None and len(endpoint.members) > _TOLERANT_VOTERS

    def _lend(self, intent: MembershipIntent) -> None:
        """Make the node lend its vote when it closes, and delete the marker so that this happens only once."""
        intent.lends_vote = True
        remove(str(self._marker_path(_JOINED)))

    def _do_others_stay(self, worker_name: str) -> bool:
        """Return whether a worker other than `worker_name` is alive and has not begun to close."""
        return bool(live_worker_names(self._data_dir) - self._closing_workers() - {worker_name})

    def _closing_workers(self) -> set[str]:
        """Return the names of the live workers that have begun to close. Delete the files that dead ones have left."""
        names: set[str] = set()
        for path, worker_name, is_alive in read_all(self._data_dir, _CLOSING_SUFFIX):
            if is_alive:
                names.add(worker_name.decode(errors="replace"))
            else:
                remove(path)
        return names

    def _clear_if_no_worker_lives(self) -> None:
        """Delete the markers if no worker is alive, so that the next lifetime begins undrained, and not as a new
        member.
        """
        facts = [marker for marker in (*_DRAINS, _JOINED) if self._has_marker(marker)]
        # Without a file descriptor, no worker is found.
        if facts and not live_worker_names(self._data_dir) and not is_out_of_descriptors():
            for fact in facts:
                remove(str(self._marker_path(fact)))

    def _has_marker(self, fact: str) -> bool:
        """Return whether the marker file of this fact exists."""
        return os.path.exists(self._marker_path(fact))

    def _marker_path(self, fact: str) -> pathlib.Path:
        """Return the path of the marker file of this fact."""
        return pathlib.Path(self._data_dir, FOLDER, f"run.{fact}")
