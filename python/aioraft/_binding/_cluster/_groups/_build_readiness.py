"""`ReadyBuilds`: keeps a node from being ready while a group refuses its new build (rule E21).

A deployment then stops at its first machine. A build is known by the types of each kind of groups. It is held back only
if it has never been ready on this node, so that a rollback goes through, and only while another member is ready with
other types, so that one bad group never makes the whole cluster unready.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import pathlib
import weakref
from collections.abc import Callable
from typing import Final, NamedTuple

from ...._core import Groups
from ..._errors import RaftError
from ..._replica._replica import Replica
from ..._system import files

_FILE: Final = "READY"
"""Has a line for each kind and its types that were ready here. It is not synced: a loss can only hold a build back."""
_LINES_MAX: Final = 1000
_POLL_S: Final = 0.25
_ELECTIONS_UNTIL_PEERS_ARE_READY: Final = 10
"""A member that was ready with other types may only be restarting. It counts for so many election timeouts more."""


class BuildOfKind(NamedTuple):
    """This node's build, as far as one kind of groups is concerned."""

    name: str
    """The kind of groups."""
    types: int
    """A digest of the types of its objects."""
    is_unaccepted: Callable[[], bool]
    """Whether one of its groups has refused the build, or is about to check it."""

    @property
    def line(self) -> str:
        """The line that stands for this kind and its types in the file `READY`."""
        return f"{self.types:016x} {self.name!a}"


class ReadyBuilds:
    """Decides when this node's build counts as ready, and records that on disk and for the peers."""

    def __init__(self, main_replica: Replica, table: Groups) -> None:
        """`main_replica` is the node's replica of the main log, and `table` is the driver's interface for groups."""
        self._main_replica = main_replica
        self._table = table
        self._path = None if main_replica.node.data_dir is None else pathlib.Path(main_replica.node.data_dir, _FILE)
        self._undecided: list[BuildOfKind] = []
        """The kinds whose types are not yet recorded as ready in this run."""
        self._seen: set[str] = set()
        """The names of all kinds that were passed to `add`."""
        self._held_until: dict[str, float] = {}
        """For each kind, until when a member that was ready with other types still counts."""

    def add(self, kind: BuildOfKind) -> None:
        """Begin to track a kind that has replicated objects, when its first replica starts.

        It is polled, so it becomes ready even without a readiness probe.
        """
        self._seen.add(kind.name)
        if not self._undecided:
            _poll_later(weakref.ref(self))
        self._undecided.append(kind)

    def knows(self, kind: str) -> bool:
        """Return whether `add` was called for this kind of groups."""
        return kind in self._seen

    def holds_back(self) -> bool:
        """Return whether the node must not be ready yet. Otherwise record its build as ready, and report that to the
        peers.
        """
        if not self._undecided:
            return False
        # All kinds are asked, also after one must wait, because asking renews a kind's time in `_held_until`.
        waits = [self._must_wait(kind) for kind in self._undecided]
        if any(waits):
            return True
        for kind in self._undecided:
            # The peers use this report to decide whether to hold back a build of their own.
            self._table.state_ready(kind.name, kind.types)
        self._record([kind.line for kind in self._undecided])
        self._undecided.clear()
        return False

    def _must_wait(self, kind: BuildOfKind) -> bool:
        """Return whether this kind keeps the node from being ready.

        It does if its types were never ready here, a group has not accepted them, and a peer is or just was ready with
        other types. Without a leader that is unknown, so new types wait too.
        """
        if kind.line in self._ready_lines:
            return False
        driver = self._main_replica.running_driver()
        now = asyncio.get_running_loop().time()
        until = now + _ELECTIONS_UNTIL_PEERS_ARE_READY * self._main_replica.config.election_timeout
        # A node without a leader may lack the reports of its peers. Or it is stopping, and its groups have ended.
        if driver.status()["leader"] is None:
            self._held_until = dict.fromkeys(self._held_until, until)
            return True
        if driver.has_ready_peer_with_other_types(kind.name, kind.types):
            self._held_until[kind.name] = until
        return now < self._held_until.get(kind.name, now) and kind.is_unaccepted()

    @functools.cached_property
    def _ready_lines(self) -> list[str]:
        """The lines of the file `READY`: the builds that have been ready here. A node without groups never reads it."""
        if self._path is not None:
            with contextlib.suppress(OSError):
                return self._path.read_text("ascii", errors="replace").splitlines()
        return []

    def _record(self, lines: list[str]) -> None:
        """Add lines to the file `READY`, keeping the newest `_LINES_MAX`. A failed write is ignored."""
        if self._path is None or set(lines) <= set(self._ready_lines):
            return
        self._ready_lines = [*(line for line in self._ready_lines if line not in lines), *lines][-_LINES_MAX:]
        with contextlib.suppress(OSError):
            files.replace_without_sync(self._path, "\n".join(self._ready_lines).encode("ascii", errors="replace"))


def _poll_later(reference: weakref.ref[ReadyBuilds]) -> None:
    """Call `holds_back` periodically until the build is ready, so that the peers learn of that without a readiness
    probe.

    The reference is weak, so that a node that its program has dropped still ends.
    """

    def poll() -> None:
        """Check once, and schedule the next check if the build is still held back."""
        with contextlib.suppress(RaftError):  # the node has ended
            if (builds := reference()) is not None and builds.holds_back():
                _poll_later(reference)

    asyncio.get_running_loop().call_later(_POLL_S, poll)
