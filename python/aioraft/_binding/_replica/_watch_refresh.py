"""`RefreshRounds`: runs watched queries again, in a bounded share of the event loop."""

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
    """No query may run while an entry is applied only in part (rule C8)."""

    @property
    def is_midway(self) -> bool: ...

    async def entry_ended(self) -> None: ...


class RefreshRounds(Generic[T]):
    """A *round* refreshes all queries that were outdated when it began. Rounds go on until none is."""

    def __init__(
        self, progress: Progress, take_outdated: Callable[[], Iterable[T]], refresh: Callable[[T], None]
    ) -> None:
        self._progress = progress
        self._take_outdated = take_outdated
        self._refresh = refresh
        self._is_scheduled = False
        self._paused: asyncio.Task[None] | None = None

    def schedule(self) -> None:
        """Some queries may be outdated."""
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._run_slice, deque[T]())

    def _run_slice(self, outdated: deque[T]) -> None:
        if self._progress.is_midway:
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
        with contextlib.suppress(RaftError):  # the end of the node reaches each watcher itself
            await self._progress.entry_ended()
            self._run_slice(outdated)
