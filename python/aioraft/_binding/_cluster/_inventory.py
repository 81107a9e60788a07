"""`Inventory`: lists the objects, timers and builds in a node's copies.

It reads each copy as it is. So it needs no majority, sends no message, and wakes no resting group.
"""

from __future__ import annotations

import asyncio
import re
import zlib
from collections.abc import Callable
from typing import Final

from .._coordination._last_ticks import last_and_next
from .._replica._replica import Replica
from .._runtime import runtime
from .._runtime._cross_loop_calls import post_soon
from .._runtime._futures import ignore_failure
from .._runtime._tasks import shielded, start_task
from .._wire._inventory_rows import Contents, InGroup, ListedBuild, ListedMember
from ._groups import NodeGroups

_NEW_S: Final = 1.0
_ROWS_PER_S: Final = 500
"""A listing is reused for one second per this many rows, so that open dashboards take little of the event loop."""
_FIRST_GROUP: Final = 1
"""The id that the core gives the cluster's own log."""
_TIMERS_MAX: Final = 20_000
_ROWS_PER_TURN: Final = 16
"""Other tasks run after this many objects or timers: about half a millisecond."""

_FURTHER_RECORD: Final = re.compile(r"cron:.*@[0-9a-f]{16}", re.DOTALL)
"""The lock under which a timer continues after its clock was set back."""


class Inventory:
    def __init__(self, groups: NodeGroups) -> None:
        self._groups = groups
        self.latest: Contents | None = None
        """Any thread may read it: it is replaced, and never changed."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._task: asyncio.Task[Contents] | None = None
        self._begun = self._finished = 0

    def attach(self) -> None:
        """Called by the node once it runs."""
        self._loop = asyncio.get_running_loop()

    async def take(self) -> Contents:
        """Calls at about the same time share one listing. Raises `NodeClosedError` and `FatalError`."""
        if self.latest is not None and _is_recent(self.latest, 0):
            return self.latest
        return await shielded(self._begin())

    def renew_soon(self) -> None:
        """Have `latest` replaced, unless it is new. Any thread may call this."""
        is_new = self.latest is not None and _is_recent(self.latest, _NEW_S)
        if self._loop is not None and not is_new:
            post_soon(self._loop, self._begin)

    def answer(self, ticket: int) -> Contents | int:
        """See `ListContents`."""
        if self.latest is not None and 0 < ticket <= self._finished:
            return self.latest
        _ = self._begin()
        return self._begun

    def _begin(self) -> asyncio.Task[Contents]:
        if self._task is None or self._task.done():
            self._begun += 1
            self._task = start_task(self._list())
            ignore_failure(self._task)
        return self._task

    async def _list(self) -> Contents:
        self.latest = contents = await _Listing(self._groups).run()
        self._finished = self._begun
        return contents


def _is_recent(contents: Contents, least_s: float) -> bool:
    rows = len(contents["objects"]) + len(contents["timers"])
    return abs(runtime.wall_ns() / 1e9 - contents["at"]) < max(least_s, rows // _ROWS_PER_S)


class _Listing:
    def __init__(self, groups: NodeGroups) -> None:
        self._groups, self._core, context = groups, groups.driver, groups.first.context
        known = context.members()
        members = [ListedMember(id=id, address=it.address, connected=it.connected) for id, it in known.items()]
        self.found = Contents(
            node=context.id,
            at=runtime.wall_ns() / 1e9,
            members=members,
            led=[],
            objects=[],
            timers=[],
            builds=[],
            waiting=[],
        )
        self._with_build: set[tuple[str | None, int]] = set()
        self._labels = {id: it.metadata.get("build", "") for id, it in known.items()}
        self._rows = 0

    async def run(self) -> Contents:
        await self._add_timers()
        await self._add_copy(self._groups.first, _place(None))
        for group, copy in self._groups.copies():
            await self._add_copy(copy, _place(group))
        return self.found

    async def pace(self) -> None:
        self._rows += 1
        if self._rows % _ROWS_PER_TURN == 0:
            await asyncio.sleep(0)

    async def _add_timers(self) -> None:
        for group_id, lock, at_ns, is_done, keep_ns, holder, now_ns in await self._core.timers(_TIMERS_MAX):
            await self.pace()
            group = self._groups.routes.name_of(group_id)
            if (group is None and group_id != _FIRST_GROUP) or (holder is None and _FURTHER_RECORD.fullmatch(lock)):
                continue
            kind, _, name = lock.partition(":")
            epoch_s = self.found["at"] - now_ns / 1e9 if kind == "every" else 0.0
            last_at, next_at = (it and epoch_s + it / 1e9 for it in last_and_next(kind, at_ns, keep_ns))
            self.found["timers"].append(
                {
                    **_place(group),
                    "name": name,
                    "kind": kind,
                    "last_at": last_at,
                    "next_at": next_at,
                    "is_running": holder is not None and last_at is not None and not is_done,
                    "holder": holder,
                }
            )

    async def _add_copy(self, copy: Replica, place: InGroup) -> None:
        await self.pace()
        if copy.context.driver.leads:
            self.found["led"].append(place["group"])
        await copy.applier.describe(self, place)

    def add_builds(self, place: InGroup, digests_of: Callable[[int], dict[str, str] | None]) -> None:
        found = self.found
        kind = place["group_kind"]  # a node runs one build for all groups of a kind
        for node in (it["id"] for it in found["members"] if (kind, it["id"]) not in self._with_build):
            if (digests := digests_of(node)) is not None:
                self._with_build.add((kind, node))
                build = f"{self._labels[node]} {zlib.crc32(ascii(digests).encode()):08x}".lstrip()
                found["builds"].append(ListedBuild(node=node, group_kind=kind, build=build, objects=digests))


def _place(group: tuple[str, str] | None) -> InGroup:
    return InGroup(group=group and "/".join(group), group_kind=group and group[0])
