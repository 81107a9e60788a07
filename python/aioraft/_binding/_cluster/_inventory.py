"""`Inventory`: lists the contents of a node's replicas, for the dashboard, the command line and metrics.

It lists the members and timers itself. The rows for a replica's state come from its applier (`Applier.describe`).
It reads each replica as it is. So it needs no quorum, sends no message, and wakes no hibernating group.
"""

from __future__ import annotations

import asyncio
import re
from typing import Final

from .._coordination._tick_retention import last_and_next
from .._replica._replica import Replica
from .._runtime import runtime
from .._runtime._cross_loop_calls import post_soon
from .._runtime._futures import ignore_failure
from .._runtime._tasks import shielded, start_task
from .._wire._inventory_rows import Contents, InGroup, ListedMember
from ._groups import NodeGroups

_NEW_S: Final = 1.0
_ROWS_PER_S: Final = 500
"""A listing is reused for one second per this many rows, so that open dashboards take little of the event loop."""
_MAIN_LOG: Final = 1
"""The group ID that the driver gives the main log."""
_TIMERS_MAX: Final = 20_000
_ROWS_PER_TURN: Final = 16
"""Other tasks run after this many rows: about half a millisecond."""

_FURTHER_RECORD: Final = re.compile(r"cron:.*@[0-9a-f]{16}", re.DOTALL)
"""The lock under which a timer continues after its clock was set back."""


class Inventory:
    """Caches a node's latest listing, and runs at most one listing at a time."""

    def __init__(self, groups: NodeGroups) -> None:
        self._groups = groups
        self.latest: Contents | None = None
        """The last finished listing. Any thread may read it: it is replaced, and never changed."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._task: asyncio.Task[Contents] | None = None
        self._begun = self._finished = 0
        """The numbers of the last listing that has begun, and of the last one that has finished."""

    def attach(self) -> None:
        """Remember the node's event loop, for `renew_soon`. The node calls this once it runs."""
        self._loop = asyncio.get_running_loop()

    async def take(self) -> Contents:
        """Return a recent listing. Calls at about the same time share one. Raises `NodeClosedError` and
        `FatalError`.
        """
        if self.latest is not None and _is_recent(self.latest, 0):
            return self.latest
        return await shielded(self._begin())

    def renew_soon(self) -> None:
        """Start a listing in the background, unless `latest` is recent. Any thread may call this."""
        is_new = self.latest is not None and _is_recent(self.latest, _NEW_S)
        if self._loop is not None and not is_new:
            post_soon(self._loop, self._begin)

    def answer(self, ticket: int) -> Contents | int:
        """Answer a client's query `ListContents`, which cannot wait for a listing, and so polls.

        Return the listing if the one numbered `ticket` has finished. Otherwise make sure that one runs, and return its
        number as the next ticket. A client begins with ticket 0.
        """
        if self.latest is not None and 0 < ticket <= self._finished:
            return self.latest
        _ = self._begin()
        return self._begun

    def _begin(self) -> asyncio.Task[Contents]:
        """Return the task of the running listing, after starting one if there is none."""
        if self._task is None or self._task.done():
            self._begun += 1
            self._task = start_task(self._list())
            ignore_failure(self._task)
        return self._task

    async def _list(self) -> Contents:
        """Make one listing, and store it as `latest`."""
        self.latest = contents = await _Listing(self._groups).run()
        self._finished = self._begun
        return contents


def _is_recent(contents: Contents, least_s: float) -> bool:
    """Return whether a listing may be reused: for `least_s` seconds, or longer if it has many rows."""
    rows = len(contents["objects"]) + len(contents["timers"])
    return abs(runtime.wall_ns() / 1e9 - contents["at"]) < max(least_s, rows // _ROWS_PER_S)


class _Listing:
    """One pass over a node's replicas, which collects its rows in `found`."""

    def __init__(self, groups: NodeGroups) -> None:
        self._groups = groups
        self._driver = groups.driver
        context = groups.main_replica.context
        self.members = context.members()
        member_rows = [
            ListedMember(id=id, address=member.address, connected=member.connected)
            for id, member in self.members.items()
        ]
        self.found = Contents(
            node=context.id,
            at=runtime.wall_ns() / 1e9,
            members=member_rows,
            led=[],
            objects=[],
            timers=[],
            builds=[],
            waiting=[],
        )
        self._rows = 0

    async def run(self) -> Contents:
        """List the timers, then the state of the main log and of each group, and return the result."""
        await self._add_timers()
        await self._add_replica(self._groups.main_replica, _group_fields(None))
        for group, replica in self._groups.all_replicas():
            await self._add_replica(replica, _group_fields(group))
        return self.found

    async def pace(self) -> None:
        """Count one row, and let other tasks run after every `_ROWS_PER_TURN` rows."""
        self._rows += 1
        if self._rows % _ROWS_PER_TURN == 0:
            await asyncio.sleep(0)

    async def _add_timers(self) -> None:
        """Add a row for each timer, with its last and next tick in Unix time, from the driver's table of
        timer locks.
        """
        for group_id, lock, at_ns, is_done, keep_ns, holder, now_ns in await self._driver.timers(_TIMERS_MAX):
            await self.pace()
            group = self._groups.routes.name_of(group_id)
            # Skip the timers of groups that this node no longer knows, and the unused extra locks of a `cron` timer.
            if (group is None and group_id != _MAIN_LOG) or (holder is None and _FURTHER_RECORD.fullmatch(lock)):
                continue
            kind, _, name = lock.partition(":")
            # An `every` timer ticks in cluster time, which this offset converts to Unix time. `cron` needs none.
            epoch_s = self.found["at"] - now_ns / 1e9 if kind == "every" else 0.0
            # The cluster stores no schedule, so the next tick is derived from the last one and its retention time.
            last_at, next_at = (tick_ns and epoch_s + tick_ns / 1e9 for tick_ns in last_and_next(kind, at_ns, keep_ns))
            self.found["timers"].append(
                {
                    **_group_fields(group),
                    "name": name,
                    "kind": kind,
                    "last_at": last_at,
                    "next_at": next_at,
                    "is_running": holder is not None and last_at is not None and not is_done,
                    "holder": holder,
                }
            )

    async def _add_replica(self, replica: Replica, place: InGroup) -> None:
        """Have a replica's applier add its rows, and record whether this node leads its log."""
        await self.pace()
        if replica.context.driver.leads:
            self.found["led"].append(place["group"])
        await replica.applier.describe(self, place)


def _group_fields(group: tuple[str, str] | None) -> InGroup:
    """Return the fields that say which log a row belongs to, given the group's kind and name, or None for
    the main log.
    """
    return InGroup(group=group and "/".join(group), group_kind=group and group[0])
