"""`Keeper` runs a machine's node in this process whenever it is its turn, and starts it again after a failure."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import math
import weakref
from collections.abc import Callable
from typing import Any, Final, TypeAlias

from ..._errors import ConfigError, FatalError, RemovedError
from ..._runtime import runtime
from ..._session._session import Session
from ..._system.serving import listener_of
from .._node import Node
from ._choice import Card, chosen
from ._declaration import Build
from ._directory import is_log_locked, prepare_directory
from ._environment import Environment
from ._hosting import Hosting
from ._machine_run import MachineRun
from ._seat import Seat
from ._socket import prepare_socket

__all__ = ["Beside", "Keeper", "may_run_node_here"]

Beside: TypeAlias = contextlib.AbstractAsyncContextManager[object]

_POLL_S: Final = 0.05
"""The pause between two looks at the lock. A thread that waited for it could not be cancelled."""
_REVIEW_S: Final = 1.0
"""The pause between two looks at the other workers, while the node runs."""
_VACANT_S: Final = 1.0
"""How long the node is left to the chosen workers, which may hang. Then any worker takes it."""
_RETRY_MAX_S: Final = 15.0
_STABLE_S: Final = 60.0
"""After a run of this length, the pauses between attempts begin anew."""
_EXIT_S: Final = 2.0
"""How long the application has to close its worker after a failure of the disk."""

_log: Final = logging.getLogger("aioraft.node")

_counts: Final = weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, int]()
"""How many keepers each loop has."""


def may_run_node_here() -> bool:
    """Whether this thread's event loop runs a machine's node, or may take it over."""
    try:
        return bool(_counts.get(asyncio.get_running_loop()))
    except RuntimeError:
        return False


class Keeper:
    def __init__(
        self,
        build: Build,
        environment: Environment,
        settings: dict[str, Any],
        beside: Callable[[str], Beside],
        session: Session,
    ) -> None:
        """Begin in the running loop. `beside(client_socket)` is entered with the node. Raises `ConfigError`."""
        self._build, self._settings, self._has_peers = build, settings, environment.has_peers
        data_dir, pid, parents = settings["data_dir"], runtime.pid(), runtime.parents()
        card = Card(pid=pid, parents=parents, loaded_at=build.loaded_at, code=build.code, serves=self._serves())
        try:
            prepare_directory(data_dir, environment)
            prepare_socket(settings["client_socket"])
            self._run = MachineRun(data_dir)
            self._seat = Seat(data_dir, card)
        except OSError as error:
            raise ConfigError(f"data_dir = {data_dir!r} cannot be used ({error}): name a writable directory") from error
        self._beside = functools.partial(beside, settings["client_socket"])
        self._session = session
        self._loop = asyncio.get_running_loop()
        self._hosting: Hosting | None = None
        self._is_closing = False
        self._pause_s = 0.0
        self._failed_at = self._described_at = -math.inf
        self.trouble: str | None = None
        """Why the node has failed here, until it runs again in any process."""
        self.failure: asyncio.Future[Exception] = self._loop.create_future()
        """Gets the next error that the application should know of. Replaced when the node runs again."""
        self.settled: asyncio.Future[None] = self._loop.create_future()
        """Done once the node runs where it should, or has failed here."""
        self.task = asyncio.create_task(self._keep())
        self.task.add_done_callback(self._on_end)
        _counts[self._loop] = _counts.get(self._loop, 0) + 1

    @property
    def node(self) -> Node[Any] | None:
        """The node, from the end of its start until it closes."""
        hosting = self._hosting
        return hosting.node if hosting is not None and self._seat.card.has_started else None

    def offer_kinds(self) -> None:
        """Any thread may call this. On the node's own, an `open` can follow before the loop's next turn."""
        if asyncio._get_running_loop() is not self._loop:
            self._loop.call_soon_threadsafe(self.offer_kinds)
        elif self._hosting is not None:
            self._hosting.offer_kinds()

    async def aclose(self) -> None:
        """Close the node if it runs here, so that another process takes over."""
        if not self._is_closing:
            self._is_closing = True
            try:
                if not self.task.done():
                    timeout = self._settings["config"].close_timeout
                    await self._run.prepare_close(self._seat.name, lambda: self.node, timeout)
            finally:
                self.task.cancel()
        await asyncio.wait([self.task])

    async def _keep(self) -> None:
        while await self._wait_for_turn():
            began = self._loop.time()
            try:
                self._hosting = Hosting(self._build, self._seat, self._settings, has_peers=self._has_peers)
                self._run.attach(self._hosting.node)
                async with self._beside():
                    await self._hosting.run(self._on_running, self._describe)
            except Exception as error:
                self._on_failure(error, self._loop.time() - began)
                if isinstance(error, FatalError) and self._blocks_log(error):
                    await self._end_process(error)
                self._report(error)
            self._hosting = self._session.log_here = None
            self._seat.leave()
            await asyncio.sleep(2 * _POLL_S)  # the worker that has asked comes first

    async def _wait_for_turn(self) -> bool:
        """Take the seat. Return False if this process takes no part any more."""
        taken_at, reviewed_at = self._loop.time(), -math.inf
        while True:
            now, is_free = self._loop.time(), self._seat.is_free()
            if not is_free:
                taken_at = now
            if is_free or not self.settled.done() or now >= reviewed_at + _REVIEW_S:
                reviewed_at = now
                self._build.refresh()
                has_failed = now < self._failed_at + self._pause_s
                self._seat.publish(code=self._build.code, loaded_at=self._build.loaded_at, has_failed=has_failed)
                self._describe()
                own, others = self._seat.card, self._seat.others()
                if self._is_master and any(own.pid in it.parents for it in others):
                    return False  # it forks again and again, which a process with a node should not
                fit = chosen([own, *others])
                is_overdue = now >= taken_at + _VACANT_S and (not has_failed or now >= self._failed_at + _RETRY_MAX_S)
                if not is_free:
                    self._review(next((it for it in others if it.has_node), None), fit)
                elif (own in fit or is_overdue) and self._seat.take():
                    return True
            await asyncio.sleep(_POLL_S)

    def _review(self, holder: Card | None, fit: list[Card]) -> None:
        """Ask for the node if it runs in the wrong process."""
        own = self._seat.card
        if holder is not None:
            if own in fit and holder not in fit:
                self._seat.ask_for(holder.pid)
            elif holder.has_started:
                self._on_running()
        elif not own.serves:
            self._settle()
        # Workers of the former release have no cards. Those that come later than this one are a rollback.
        elif not self.settled.done() and (pid := listener_of(self._settings["client_socket"])) is not None:
            self._seat.ask_for(pid)

    @property
    def _is_master(self) -> bool:
        return self._build.own.master_pid == runtime.pid()

    def _serves(self) -> bool:
        return not self._is_master and (self._build.has_main or runtime.serves())

    def _describe(self) -> None:
        """A server may begin to listen only after it has started the application."""
        card, now = self._seat.card, self._loop.time()
        if now >= self._described_at + _REVIEW_S and card.has_node == card.has_started:  # else a socket is the node's
            self._described_at = now
            self._seat.publish(serves=card.serves or self._serves(), is_main=self._build.own.is_main)

    def _on_running(self) -> None:
        self.trouble = None
        if self.node is not None:
            self._session.log_here = self.node._log
            self._failed_at = -math.inf
            self._seat.publish(has_failed=False)
        if self.failure.done():
            self.failure = self._loop.create_future()
        self._settle()

    def _on_failure(self, error: Exception, ran_s: float) -> None:
        """The pause has no limit, because each attempt takes the node from a process in which it may work."""
        self._pause_s = max(0.5, 0 if ran_s > _STABLE_S else 2 * self._pause_s)
        self._failed_at, self.trouble = self._loop.time(), str(error)
        self._seat.publish(has_failed=True)
        _log.error("the node has failed in process %d: %s", runtime.pid(), error)

    def _report(self, error: Exception) -> None:
        """Let `start` or `wait_stopped` raise the error, unless it is likely to pass."""
        if isinstance(error, RemovedError) and self._hosting is not None and self._hosting.node._can_join_anew:
            return
        if self.settled.done():
            is_passing = isinstance(error, ConfigError)  # a killed process has lost the lock, but not yet its port
        elif is_passing := self._can_rely_on_others():
            self._pause_s = math.inf
        if not is_passing and not self.failure.done():
            self.failure.set_result(error)
            self._settle()

    def _can_rely_on_others(self) -> bool:
        """A script need not have all the code, nor need a server that uses only a part of another process's."""
        own, others = self._seat.card, [it for it in self._seat.others() if not it.has_failed]
        return any(not own.serves or it.code.items() > own.code.items() for it in others)

    def _blocks_log(self, error: FatalError) -> bool:
        """A log whose write has failed, even during the start, stays locked until its process ends."""
        return error.needs_new_process or is_log_locked(self._settings["data_dir"])

    async def _end_process(self, error: FatalError) -> None:
        if error.needs_new_process and self.settled.done():  # after a failed `start`, a server may live on
            self._report(error)
        await asyncio.sleep(_EXIT_S)
        if self._blocks_log(error) and not self._build.own.is_closed:
            _log.critical("this process exits, so that the node can start again in another one")
            runtime.exit(1)

    def _settle(self) -> None:
        if not self.settled.done():
            self.settled.set_result(None)

    def _on_end(self, _: asyncio.Task[None]) -> None:
        _counts[self._loop] -= 1
        self._hosting = self._session.log_here = None
        self._seat.close()
        self._run.close()
        self._settle()
