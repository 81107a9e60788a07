"""`RefreshRounds`: runs watched queries again after the state has changed, in a bounded share of the event loop."""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final, Generic, Protocol, TypeVar

from .._errors import RaftError
from .._runtime import runtime
from .._runtime._tasks import start_task

T = TypeVar("T")

_SLICE_S: Final = 0.001
_PAUSE_FACTOR: Final = 3
"""Watched queries run in slices, each followed by a pause this many times as long. So they take a bounded share of the
event loop, however many there are, and however often the state changes."""


class Progress(Protocol):
    """Says when a replica's state may be read. No query may run while an entry is applied only in part (rule C8)."""

    @property
    def is_partly_applied(self) -> bool:
        """Whether an entry or a snapshot is applied only in part."""
        ...

    async def wait_until_fully_applied(self) -> None:
        """Wait until nothing is applied only in part. Raises `RaftError` if the node ends first."""
        ...


class RefreshRounds(Generic[T]):
    """A *round* refreshes all queries that were outdated when it began. Rounds go on until none is."""

    def __init__(
        self, progress: Progress, take_outdated: Callable[[], Iterable[T]], refresh: Callable[[T], None]
    ) -> None:
        """`take_outdated` returns the queries whose answers may have changed, and `refresh` runs one of them again."""
        self._progress = progress
        self._take_outdated = take_outdated
        self._refresh = refresh
        self._is_scheduled = False
        self._paused: asyncio.Task[None] | None = None
        """The task that resumes a round after a long entry. This reference keeps it from being garbage-collected."""

    def schedule(self) -> None:
        """Start a round soon, unless rounds are running already. Call this when some queries may be outdated."""
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._run_slice, deque[T]())

    def _run_slice(self, outdated: deque[T]) -> None:
        """Refresh queries for about a millisecond, and schedule the next slice after a pause.

        `outdated` is the rest of the current round. If it is empty, begin the next round, or stop if nothing is
        outdated.
        """
        if self._progress.is_partly_applied:
            self._paused = start_task(self._run_slice_after_entry(outdated))
            return
        began = runtime.monotonic()
        if not outdated:
            outdated.extend(self._take_outdated())
        if not outdated:
            self._is_scheduled = False
            return
        while outdated:
            self._refresh(outdated.popleft())
            if runtime.monotonic() - began > _SLICE_S:
                break
        asyncio.get_running_loop().call_later(_PAUSE_FACTOR * (runtime.monotonic() - began), self._run_slice, outdated)

    async def _run_slice_after_entry(self, outdated: deque[T]) -> None:
        """Run a slice once the entry that is applied only in part is complete."""
        with contextlib.suppress(RaftError):  # the end of the node reaches each watcher itself
            await self._progress.wait_until_fully_applied()
            self._run_slice(outdated)
