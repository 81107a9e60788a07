"""`Announcer`: writes this node's announcement into a log, at its start and whenever the log may lack it."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any

from ...._binding._errors import AppliedWithoutResultError, FatalError, NodeClosedError, ProposalTooLargeError
from ...._binding._runtime import runtime
from ...._binding._runtime._background_proposal_limit import BackgroundProposals
from ...._binding._runtime._futures import failure_of, has_succeeded
from ...._binding._wire._entries import NOTE
from ..._replica_context import ObjectContext
from .._announcements import Announcements


class Announcer:
    """Proposes the announcement of this node's build to one log."""

    def __init__(
        self,
        context: ObjectContext,
        announcements: Announcements,
        background_proposals: BackgroundProposals,
        has_caught_up: Callable[[], bool],
    ) -> None:
        """`background_proposals` lets the logs of a node propose a few at a time.

        `has_caught_up` returns whether this node has applied an announcement of this run.
        """
        self._context = context
        self._announcements = announcements
        self._background_proposals = background_proposals
        self._has_caught_up = has_caught_up
        self.run = runtime.random.getrandbits(63)
        """Marks the announcements of this run. The log may also have those of the node's earlier runs."""
        self.error: str | None = None
        """Why this node's announcement cannot be written."""
        self._pending: asyncio.Future[Any] | None = None
        self._has_asked_for_repeats = False

    def announce_when_led(self) -> None:
        """Announce this build once the log has a leader, and it is this log's turn among those of the node."""
        self._background_proposals.add(self._announce_if_led)

    def _announce_if_led(self) -> asyncio.Future[Any] | None:
        """Announce now, and return that entry's future. Without a leader, try again when the leadership changes.

        A proposal that waited for a leader in the driver would delay the closing of the node.
        """
        driver = self._context.driver
        leadership_version, _, leader, _ = driver.leadership
        if leader is not None:
            self.announce()
            return self._pending
        with contextlib.suppress(NodeClosedError, FatalError):  # the node ends
            driver.wait_leadership(leadership_version).add_done_callback(self._on_leadership_change)
        return None

    def _on_leadership_change(self, wait: asyncio.Future[None]) -> None:
        """Try to announce again, now that the log may have a leader. The wait fails only if the node has ended."""
        if has_succeeded(wait):
            self.announce_when_led()

    def announce(self, *, asks_for_repeats: bool = False) -> None:
        """Propose the announcement, unless one is in flight. One that asks for the others' is always proposed."""
        if not asks_for_repeats and self._pending is not None and not self._pending.done():
            return
        context, types = self._context, self._announcements.types
        try:
            removed_members = types.removed_members(context.members)
            data = self._announcements.encode(
                context.id, asks_for_repeats=asks_for_repeats, removed_members=removed_members, run=self.run
            )
            self._pending = context.driver.propose(data, None, NOTE)
        except (NodeClosedError, FatalError):  # the node ends
            return
        except ProposalTooLargeError as error:
            if types.shorten_announcement():  # it leaves out the types that have no migration
                self.announce(asks_for_repeats=asks_for_repeats)
            else:
                self.error = f"the initial values of this node's objects are too large together: {error}"
            return
        self._pending.add_done_callback(self._on_announced)

    def _on_announced(self, proposal: asyncio.Future[Any]) -> None:
        """Announce again if a snapshot has brought the entry. This build is checked when the node applies it itself."""
        came_in_snapshot = isinstance(failure_of(proposal), AppliedWithoutResultError)
        if came_in_snapshot and not self._has_caught_up():
            self.announce_when_led()

    def complete_log(self, serving: list[int]) -> None:
        """Propose whatever may bring missing announcements to this replica. Call it when a command waits for some."""
        announced, context = self._announcements.commands, self._context
        # This node may have started from a snapshot that lacks a member's announcement. Asking once is enough, since a
        # member that is down announces its build anyway when it starts. Or this node has to announce again: a snapshot
        # has lost its types, or those of a removed member still hold up commands.
        lacks_other = context.id in announced and not announced.keys() >= set(serving)
        if lacks_other and not self._has_asked_for_repeats:
            self._has_asked_for_repeats = True
            self.announce(asks_for_repeats=True)
        elif context.knows_leader and (
            not self._has_caught_up() or self._announcements.types.needs_announcement(context.members)
        ):
            self.announce()
