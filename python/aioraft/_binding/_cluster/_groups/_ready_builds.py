"""`ReadyBuilds`: keeps a node from being ready while a group refuses its new build (rule E21).

A deployment then stops at its first machine. A build is known by the types of each kind of groups. It is held back only
if it has never been ready on this node, so that a rollback goes through, and only while another member is ready with
other types, so that one bad group never makes the whole cluster unready.
"""

from __future__ import annotations

import asyncio
import contextlib
import pathlib
import weakref
from typing import TYPE_CHECKING, Any, Final

from ..._errors import RaftError

if TYPE_CHECKING:
    from ._of_node import Kind, NodeGroups

_FILE: Final = "READY"
"""Has a line for each kind and its types that were ready here. It is not synced: a loss can only hold a build back."""
_LINES_MAX: Final = 1000
_POLL_S: Final = 0.25
_ELECTIONS_UNTIL_PEERS_ARE_READY: Final = 10
"""A member that was ready with other types may only be restarting. It counts for so many election timeouts more."""


class ReadyBuilds:
    def __init__(self, groups: NodeGroups) -> None:
        self._groups = groups
        self._undecided: dict[str, int] = {}
        """The types of the kinds that have objects, and are not ready yet."""
        self._seen: set[str] = set()
        self._held_until: dict[str, float] = {}
        self._lines: list[str] | None = None

    def note_kind(self, kind: str, types: int) -> None:
        """Call this for the first copy of a kind with objects. It becomes ready also if nobody asks."""
        self._seen.add(kind)
        if not self._undecided:
            _poll_later(weakref.ref(self))
        self._undecided[kind] = types

    def knows(self, kind: str) -> bool:
        return kind in self._seen

    def holds_back(self) -> bool:
        """Return whether the node must not be ready. Otherwise record its build as ready, and tell the peers."""
        if not self._undecided:
            return False
        if [kind for kind, types in self._undecided.items() if self._must_wait(self._groups.kinds[kind], types)]:
            return True
        for kind, types in self._undecided.items():
            self._groups.core.state_ready(kind, types)
        self._record([_line_of(kind, types) for kind, types in self._undecided.items()])
        self._undecided.clear()
        return False

    def _must_wait(self, kind: Kind[Any], types: int) -> bool:
        if _line_of(kind.name, types) in self._read():
            return False
        core, now = self._groups.node._log.running_core(), asyncio.get_running_loop().time()
        if core.status()["leader"] is None:  # so it may lack the reports of the peers
            self._held_until = dict.fromkeys(self._held_until, now + self._grace_s())
            return True
        if core.has_ready_peer_with_other_types(kind.name, types):
            self._held_until[kind.name] = now + self._grace_s()
        if now >= self._held_until.get(kind.name, now):
            return False
        return kind.lacks_states or any(copy.applier.has_unaccepted_build for copy in kind.copies.values())

    def _grace_s(self) -> float:
        return _ELECTIONS_UNTIL_PEERS_ARE_READY * self._groups.node.config.election_timeout

    def _path(self) -> pathlib.Path | None:
        data_dir = self._groups.first.node.data_dir
        return None if data_dir is None else pathlib.Path(data_dir, _FILE)

    def _read(self) -> list[str]:
        if self._lines is None:
            self._lines = []
            if (path := self._path()) is not None:
                with contextlib.suppress(OSError):
                    self._lines = path.read_text("ascii", errors="replace").splitlines()
        return self._lines

    def _record(self, lines: list[str]) -> None:
        if (path := self._path()) is None or set(lines) <= set(self._read()):
            return
        self._lines = [*(line for line in self._read() if line not in lines), *lines][-_LINES_MAX:]
        with contextlib.suppress(OSError):
            path.with_suffix(".part").write_text("\n".join(self._lines), "ascii", errors="replace")
            path.with_suffix(".part").replace(path)


def _line_of(kind: str, types: int) -> str:
    return f"{types:016x} {kind!a}"


def _poll_later(reference: weakref.ref[ReadyBuilds]) -> None:
    """The reference is weak, so that a node that its program has dropped still ends."""

    def poll() -> None:
        with contextlib.suppress(RaftError):  # the node has ended
            if (builds := reference()) is not None and builds.holds_back():
                _poll_later(reference)

    asyncio.get_running_loop().call_later(_POLL_S, poll)
