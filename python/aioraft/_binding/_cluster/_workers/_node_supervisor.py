"""`NodeSupervisor` runs a machine's node in this process whenever it is its turn, and starts it again after a failure.

It does so on a thread of its own, so that the other workers do not depend on this one's event loop. Only a node that
runs the application's code stays on that loop: such code need not be safe for threads.
"""

from __future__ import annotations

import asyncio
import logging
import math
import weakref
from typing import Any, Final

from ..._errors import BuildRefusal, ConfigError, FatalError, RemovedError
from ..._replica._machine_record import MachineMissing
from ..._runtime import runtime
from ..._runtime._cross_loop_calls import post, run_on_thread
from ..._runtime._futures import failure_of
from ..._runtime._tasks import start_task
from ..._session._session import Session
from ..._shortages import mentions_shortage
from ..._system.serving import LOOKS_S, listener_of
from .._failure_log import log_stops_once
from .._node import Node
from .._voter_policy import Standing
from ._data_directory import is_log_locked, prepare_directory
from ._declaration import Build
from ._environment import Environment
from ._host_eligibility import Eligibility, WaitForHost, eligibility_of
from ._host_lock import HostLock
from ._host_selection import MACHINE, Card, chosen
from ._hosting import Hosting
from ._shared_lifetime import MachineRun
from ._socket import prepare_socket
from ._startup_errors import StartupErrors
from ._takeover_signal import TakeoverSignal

_POLL_S: Final = 0.05
"""The pause between two looks at the lock, while no `TakeoverSignal` can be awaited."""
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


class NodeSupervisor:
    def __init__(
        self,
        build: Build,
        environment: Environment,
        settings: dict[str, Any],
        session: Session,
    ) -> None:
        """Begin in the running loop. Raises `ConfigError`."""
        self._build, self._settings, self._has_peers = build, settings, environment.has_peers
        data_dir, pid, parents = settings["data_dir"], runtime.pid(), runtime.parents()
        card = Card(pid=pid, parents=parents, loaded_at=build.loaded_at, code=build.code, serves=self._serves())
        try:
            prepare_directory(data_dir, environment)
            prepare_socket(settings["client_socket"])
            self._run = MachineRun(data_dir)
            self._seat = HostLock(data_dir, card)
        except OSError as error:
            raise ConfigError(
                f"data_dir = {data_dir!r} cannot be used ({error}): specify a writable directory"
            ) from error
        self._bell = TakeoverSignal(settings["client_socket"])
        self._session = session
        self._obstacles = StartupErrors(settings, build.code.get(MACHINE)) if self._has_peers else None
        self._loop = self._callers_loop = asyncio.get_running_loop()
        """Where the work is done; and where the futures and the task below belong."""
        self._hosting: Hosting | None = None
        self._is_closing = self._is_settled = False
        self._is_client_only = False
        self._wait_for_host: WaitForHost | None = None
        """Set once this process has withdrawn, because it lacks the state machine."""
        self._pause_s = 0.0
        self._looks_at: list[float] = []
        self._failed_at = self._described_at = -math.inf
        self.trouble: str | None = None
        """Why the node has failed here, until it runs again in any process."""
        self.failure: asyncio.Future[Exception] = self._loop.create_future()
        """Gets the next error that the application should know of. Replaced when the node runs again."""
        self.settled: asyncio.Future[None] = self._loop.create_future()
        """Done once the node runs where it should, or has failed here."""
        self.task = start_task(self._keep_on_right_loop())
        self.task.add_done_callback(self._on_end)

    @property
    def node(self) -> Node[Any] | None:
        """The node, from the end of its start until it closes."""
        hosting = self._hosting
        return hosting.node if hosting is not None and self._seat.card.has_started else None

    def why_down(self) -> str | None:
        return self.trouble if self._wait_for_host is None else self._wait_for_host.reason

    def _standing(self) -> Standing | None:
        hosting = self._hosting
        return hosting.standing if hosting is not None and self._seat.card.has_started else None

    def offer_kinds(self) -> None:
        """Any thread may call this."""

        def offer() -> None:
            if self._hosting is not None:
                self._hosting.offer_kinds()

        post(self._loop, offer)

    async def wait_for_kind(self, kind: str) -> None:
        """Wait while a node runs here that has yet to get this kind of groups, and so would refuse to create one."""
        while (hosting := self._hosting) is not None and kind not in hosting.node._groups.kinds:  # noqa: ASYNC110
            await asyncio.sleep(_POLL_S / 10)

    async def aclose(self) -> None:
        """Close the node if it runs here, so that another process takes over."""
        if not self._is_closing:
            self._is_closing = True
            try:
                if not self.task.done():
                    timeout = self._settings["config"].close_timeout
                    await self._run.prepare_close(self._seat.name, self._standing, timeout)
            finally:
                self.task.cancel()
        await asyncio.wait([self.task])

    @property
    def _is_apart(self) -> bool:
        return self._loop is not self._callers_loop

    async def _keep_on_right_loop(self) -> None:
        if not (self._build.own.has_own_loop or self._build.runs_own_code or runtime.green_threads()):
            await run_on_thread("aioraft-node", self._keep)
        _counts[self._callers_loop] = _counts.get(self._callers_loop, 0) + 1
        try:
            await self._keep()
        finally:
            _counts[self._callers_loop] -= 1

    async def _keep(self) -> None:
        self._loop = asyncio.get_running_loop()
        log_stops_once(self._build.own.last_failure)
        self._looks_at = [self._loop.time() + it for it in LOOKS_S]
        while not self._is_client_only and await self._wait_for_turn():
            began = self._loop.time()
            self._bell.hold()
            try:
                self._hosting = Hosting(
                    self._build,
                    self._seat,
                    self._run,
                    self._settings,
                    has_peers=self._has_peers,
                    is_apart=self._is_apart,
                )
                if self._obstacles is not None:
                    self._obstacles.check_room()
                await self._host(self._hosting)
            except Exception as error:
                if isinstance(error.__cause__, MachineMissing) and not self._seat.card.has_machine:
                    self._withdraw()
                else:
                    self._on_failure(error, self._loop.time() - began)
                    if isinstance(error, FatalError) and self._blocks_log(error):
                        await self._end_process(error)
                    self._report(error)
            self._hosting = None
            self._session.forget_log_here()
            self._bell.close()
            self._seat.leave()
            await asyncio.sleep(2 * _POLL_S)  # the worker that has asked comes first

    async def _host(self, hosting: Hosting) -> None:
        beside: list[asyncio.Task[None]] = []

        def begin_beside() -> None:
            """A blocking worker starts by itself, perhaps before the program has made its admin application."""
            if not beside and (run := self._build.own.beside_node) is not None:
                beside.append(start_task(run(self._settings["client_socket"])))

        def review() -> None:
            begin_beside()
            self._describe()

        try:
            begin_beside()
            await hosting.run(self._on_running, review)
        finally:
            if beside and beside[0].cancel():
                await asyncio.wait(beside)

    async def _wait_for_turn(self) -> bool:
        """Take the seat. Return False if this process takes no part any more, or not on this loop."""
        taken_at, reviewed_at = self._loop.time(), -math.inf
        while True:
            now, is_free = self._loop.time(), self._seat.is_free()
            if not is_free:
                taken_at = now
            if is_free or not self._is_settled or now >= reviewed_at + _REVIEW_S:
                reviewed_at = now
                self._build.refresh()
                if self._is_apart and self._build.runs_own_code:
                    return False
                has_failed = now < self._failed_at + self._pause_s
                self._seat.publish(code=self._build.code, loaded_at=self._build.loaded_at)
                self._describe()
                others = self._seat.others()
                eligibility = eligibility_of(self._seat.card, others, self._settings["data_dir"])
                if eligibility is Eligibility.CLIENT_ONLY:
                    self._withdraw()
                    return False
                self._seat.publish(has_failed=has_failed or eligibility is Eligibility.LAST_RESORT)
                own = self._seat.card
                if self._is_master and any(own.pid in it.parents for it in others):
                    return False  # it forks again and again, which a process with a node should not
                fit = chosen([own, *others])
                is_overdue = now >= taken_at + _VACANT_S and (not has_failed or now >= self._failed_at + _RETRY_MAX_S)
                if not is_free:
                    self._review(next((it for it in others if it.has_node), None), fit)
                elif (own in fit or is_overdue) and self._seat.take():
                    return True
            if not is_free and self._is_settled and await self._bell.wait(_REVIEW_S + _POLL_S):
                taken_at = self._loop.time()
            else:
                await asyncio.sleep(_POLL_S)

    def _withdraw(self) -> None:
        """Continue only as a client. The card stays until the application's loop ends the task, which may take long."""
        self._is_client_only = True
        self._seat.publish(has_failed=True)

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
        elif not self._is_settled and (pid := listener_of(self._settings["client_socket"])) is not None:
            self._seat.ask_for(pid)

    @property
    def _is_master(self) -> bool:
        return self._build.own.master_pid == runtime.pid()

    def _serves(self, *, looks: bool = True) -> bool:
        return not self._is_master and (self._build.has_main or (looks and runtime.serves()))

    def _describe(self) -> None:
        """A server may begin to listen only after it has started the application."""
        card, now = self._seat.card, self._loop.time()
        if now >= self._described_at + _REVIEW_S and card.has_node == card.has_started:  # else a socket is the node's
            looks = any(self._described_at < it <= now for it in self._looks_at)
            self._described_at = now
            self._seat.publish(serves=card.serves or self._serves(looks=looks), is_main=self._build.own.is_main)

    def _on_running(self) -> None:
        if self.trouble is not None:
            self.trouble = None
            post(self._callers_loop, self._forget_failure)
        if self.node is not None:
            self._session.log_here = None if self._is_apart else self.node._log
            if self._obstacles is not None:
                self._obstacles.note_start()
            self._failed_at = -math.inf
            self._seat.publish(has_failed=False)
        self._settle()

    def _on_failure(self, error: Exception, ran_s: float) -> None:
        """The pause has no limit, because each attempt takes the node from a process in which it may work."""
        self._pause_s = max(0.5, 0 if ran_s > _STABLE_S else 2 * self._pause_s)
        self._failed_at, self.trouble = self._loop.time(), str(error)
        self._seat.publish(has_failed=True)
        if isinstance(error.__cause__, BuildRefusal):  # dozens of lines of aioraft's own code would hide the reason
            error.__traceback__ = error.__cause__.__traceback__ = None
        if self._build.own.last_failure.record(str(error)):
            _log.error("the node has failed in process %d: %s", runtime.pid(), error)

    def _report(self, error: Exception) -> None:
        """Let `start` or `wait_stopped` raise the error, unless it is likely to pass."""
        if isinstance(error, RemovedError) and self._hosting is not None and self._hosting.node._can_join_anew:
            return
        may_pass = self._obstacles is not None and self._hosting is not None and self._obstacles.may_pass(error)
        needs_new_process = isinstance(error, FatalError) and error.needs_new_process
        if may_pass and not needs_new_process:
            return self._settle()
        if self._is_settled:
            is_passing = isinstance(error, ConfigError)  # a killed process has lost the lock, but not yet its port
            is_passing |= mentions_shortage(error) and not needs_new_process
        elif is_passing := self._can_rely_on_others():
            self._pause_s = math.inf
        if not is_passing:
            self._settle(error)

    def _can_rely_on_others(self) -> bool:
        """A script need not have all the code, nor need a server that uses only a part of another process's."""
        own, others = self._seat.card, [it for it in self._seat.others() if not it.has_failed]
        return any(not own.serves or it.code.items() > own.code.items() for it in others)

    def _blocks_log(self, error: FatalError) -> bool:
        """A log whose write has failed, even during the start, stays locked until its process ends."""
        return error.needs_new_process or is_log_locked(self._settings["data_dir"])

    async def _end_process(self, error: FatalError) -> None:
        if error.needs_new_process and self._is_settled:  # after a failed `start`, a server may live on
            self._report(error)
        await asyncio.sleep(_EXIT_S)
        if self._blocks_log(error) and not self._build.own.is_closed:
            _log.critical("this process is exiting so that the node can restart in another process")
            runtime.exit(1)

    def _settle(self, error: Exception | None = None) -> None:
        """Let the worker's start end."""
        if error is not None or not self._is_settled:
            self._is_settled = True
            post(self._callers_loop, self._resolve, error)

    def _resolve(self, error: Exception | None) -> None:
        if error is not None and not self.failure.done():
            self.failure.set_result(error)
        if not self.settled.done():
            self.settled.set_result(None)

    def _forget_failure(self) -> None:
        if self.failure.done():
            self.failure = self._callers_loop.create_future()

    def _on_end(self, task: asyncio.Task[None]) -> None:
        self._hosting = None
        self._session.forget_log_here()
        self._bell.close()
        self._seat.close()
        self._run.close()
        if self._is_client_only:
            self._forget_failure()
            self._wait_for_host = WaitForHost(self._session, self._settings["data_dir"])
        error = failure_of(task)  # as when no thread can be started
        self._settle(error if isinstance(error, Exception) else None)
