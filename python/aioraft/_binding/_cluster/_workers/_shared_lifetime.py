"""`MachineRun`: what outlasts takeovers, and ends with a machine's last worker (rules V5, V7).

Each fact is an empty file, which needs no sync: a loss of power ends the run too.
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
from .._voter_policy import Standing
from ._host_lock import living_cards
from ._lock_file import LockFile, read_all, remove

_DRAINS: Final = ("closes", "leaves")
_JOINED: Final = "joined"
"""The member has joined in this run, and has yet to offer its vote back."""
_CLOSING_SUFFIX: Final = ".closing"
_TOLERANT_VOTERS: Final = 3
_POLL_S: Final = 0.05
_SIGNALS_S: Final = 0.5
"""How long the node's process waits whether the other workers close too, which saves a start of the node."""


class MachineRun:
    def __init__(self, data_dir: str) -> None:
        """Call this before the worker has a card: two that start together would each take the other for a survivor."""
        self._data_dir = data_dir
        self._watch: asyncio.Task[None] | None = None
        self._closing: LockFile | None = None
        self._forget_if_over()

    @property
    def drain(self) -> str | None:
        """With which the next node of this run starts."""
        return next((it for it in reversed(_DRAINS) if self._has(it)), None)

    async def prepare_close(self, card: str, node_here: Callable[[], Standing | None], timeout: float) -> None:
        """If a new member's last workers close, have its node lend its vote. They may have to take it over for that."""
        if not self._may_lend():
            return
        with contextlib.suppress(OSError):
            self._closing = LockFile(self._data_dir, _CLOSING_SUFFIX)
            self._closing.append(card.encode())
        began = runtime.monotonic()
        while self._has(_JOINED) and (waited := runtime.monotonic() - began) < timeout:
            node = node_here()
            if self._do_others_stay(card):
                if node is None or waited >= _SIGNALS_S:
                    return  # the worker that stays comes here later
            elif node is not None:
                self._lend(node)
                return
            await asyncio.sleep(_POLL_S)

    def lend_if_last(self, card: str, node: Standing) -> None:
        """As `prepare_close`, without a wait: a loop that ends without `aclose` only cancels its tasks."""
        if self._may_lend() and not self._do_others_stay(card):
            self._lend(node)

    def close(self) -> None:
        """Call this once the worker has no card any more."""
        if self._watch is not None:
            self._watch.cancel()
        if self._closing is not None:
            self._closing.close()
        self._forget_if_over()

    def on_driver(self, node: Standing, driver: DriverHandle, *, has_joined: bool) -> None:
        if has_joined and not node.hands_over:
            with contextlib.suppress(OSError):
                self._path(_JOINED).touch()
        self._watch = start_task(self._record_drains(node, driver))

    async def _record_drains(self, node: Standing, driver: DriverHandle) -> None:
        recorded = node.drain
        with contextlib.suppress(RaftError):  # the core has ended
            while True:
                _, leaves = await driver.watch_drain(recorded)
                drain = node.drain = _DRAINS[leaves[0]] if leaves else None  # it may join anew
                try:
                    self._record(drain)
                    recorded = drain
                except OSError:  # `aioraft drain` reports that
                    await asyncio.sleep(_POLL_S)

    def _record(self, drain: str | None) -> None:
        if drain is not None:
            self._path(drain).touch()
        for other in _DRAINS:
            if other != drain:
                self._path(other).unlink(missing_ok=True)

    def _may_lend(self) -> bool:
        notice = EndpointFile.read(self._data_dir) if self._has(_JOINED) else None
        return notice is not None and len(notice.members) > _TOLERANT_VOTERS

    def _lend(self, node: Standing) -> None:
        node.lends_vote = True
        remove(str(self._path(_JOINED)))

    def _do_others_stay(self, card: str) -> bool:
        return bool(living_cards(self._data_dir) - self._closing_cards() - {card})

    def _closing_cards(self) -> set[str]:
        cards: set[str] = set()
        for path, card, lives in read_all(self._data_dir, _CLOSING_SUFFIX):
            if lives:
                cards.add(card.decode(errors="replace"))
            else:
                remove(path)
        return cards

    def _forget_if_over(self) -> None:
        facts = [it for it in (*_DRAINS, _JOINED) if self._has(it)]
        # Without a file descriptor, no card is found.
        if facts and not living_cards(self._data_dir) and not is_out_of_descriptors():
            for fact in facts:
                remove(str(self._path(fact)))

    def _has(self, fact: str) -> bool:
        return os.path.exists(self._path(fact))

    def _path(self, fact: str) -> pathlib.Path:
        return pathlib.Path(self._data_dir, FOLDER, f"run.{fact}")
