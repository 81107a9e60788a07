"""Lets every replica record the changes of a `Dict` that is watched at one of them, so that a watch can move.

Recording them for every `Dict` would take too much memory. So the first watch is announced in the log, and snapshots
remember it. Earlier releases ignore both.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Mapping
from typing import Any

from ..._binding._errors import RaftError
from ..._binding._wire._entries import NOTE
from .._classes._replicated import Replicated
from .._replica_context import ObjectContext
from .._watching._waiting import Changes


def changes_of(target: Replicated | None) -> Changes[Any] | None:
    """Return the change feed of a `Dict`. None for any other object."""
    changes: Changes[Any] | None = getattr(target, "_changes", None)
    return changes if type(changes) is Changes else None


def save_watches(targets: Mapping[str, Replicated]) -> dict[str, Any]:
    """Return the part of a snapshot's head that lists the watched objects."""
    saved = {
        name: changes.save()
        for name, target in targets.items()
        if (changes := changes_of(target)) and changes.is_shared
    }
    return {"watches": saved} if saved else {}


def restore_watches(targets: Mapping[str, Replicated], head: Mapping[str, Any], *, continues: bool) -> None:
    """Record the changes of the objects that a snapshot's head lists as watched.

    `continues`: only commands have changed values. After a repair or a migration, readers need the whole content.
    """
    for name, saved in head.get("watches", {}).items():
        if (changes := changes_of(targets.get(name))) is not None:
            changes.share()
            if continues:
                changes.restore(*saved)


class WatchAnnouncer:
    """Proposes the announcement that makes every replica record the changes of a `Dict`."""

    def __init__(self, context: ObjectContext, announcement_for: Callable[[str], bytes]) -> None:
        self._context = context
        self._announcement_for = announcement_for
        self._pending: dict[str, asyncio.Future[Any]] = {}
        """For each object, its announcement, or the wait for a leader."""

    def announce(self, name: str) -> asyncio.Future[Any] | None:
        """Return a future that ends when the announcement is applied, or has failed. Without a leader return None, and
        propose later: it would delay the closing of the node.
        """
        driver = self._context.driver
        version, _, leader, _ = driver.leadership

        def end(step: asyncio.Future[Any]) -> None:
            del self._pending[name]
            if not step.cancelled() and step.exception() is None and leader is None:
                self.announce(name)

        if name not in self._pending:
            with contextlib.suppress(RaftError):  # the watch works without it, and its next read tries again
                if leader is None:
                    self._pending[name] = driver.wait_leadership(version)
                else:
                    self._pending[name] = driver.propose(
                        self._announcement_for(name), self._context.config.election_timeout, NOTE
                    )
                self._pending[name].add_done_callback(end)
        return None if leader is None else self._pending.get(name)
