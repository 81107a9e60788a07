"""`Hosting`: one run of the machine's node in this process, with what it does for the other workers."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
from collections.abc import Callable
from typing import Any, Final

from ...._core import DriverHandle
from ..._config import parse_address, parse_ip
from ..._errors import NodeClosedError, RemovedError, SupersededError
from ..._runtime import runtime
from ..._runtime._futures import wait_uninterrupted
from ..._runtime._tasks import start_task
from ..._wire._members import MemberInfo, members_from_status
from ..._wire._queries import HasCode, Operate
from .._endpoint_file import EndpointFile
from ._admission_record import Admission
from ._declaration import Build
from ._environment import member_of
from ._forwarded_calls import Operations
from ._host_lock import HostLock
from ._orphaned_sessions import end_sessions_of_killed
from ._shared_lifetime import MachineRun

_POLL_S: Final = 0.2

_log: Final = logging.getLogger("aioraft.node")


class Hosting:
    def __init__(
        self,
        build: Build,
        seat: HostLock,
        run: MachineRun,
        settings: dict[str, Any],
        *,
        has_peers: bool,
        is_apart: bool,
    ) -> None:
        """`is_apart`: this is the node's own thread, on which the application's code must not run."""
        self._build, self._seat, self._settings, self._has_peers = build, seat, settings, has_peers
        self._run, self._is_apart = run, is_apart
        self._published: EndpointFile | None = None
        self._must_move: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.node = build.make(settings)
        self._operations = Operations(self.node, self._publish)
        self._admission = Admission(settings)
        self._removal: str | None = None
        # This run may begin before a worker has read them.
        former = EndpointFile.read(settings["data_dir"])
        self._last_answers = [] if former is None else former.last_answers
        self.standing = self.node._use_in_worker(self)
        self.standing.drain = run.drain
        self.offer_kinds()

    def answer(self, question: Operate | HasCode) -> object:
        if isinstance(question, HasCode):
            return question.code.items() <= self._seat.card.code.items()
        return self._operations.answer(question)

    def on_driver(self, driver: DriverHandle, *, has_joined: bool) -> None:
        self._run.on_driver(self.standing, driver, has_joined=has_joined)

    def offer_kinds(self) -> None:
        self._build.refresh()
        self._seat.publish(
            code=self._build.offer_kinds(self.node._groups, is_apart=self._is_apart) | self._seat.card.code
        )
        if self._is_apart and self._build.runs_own_code and not self._must_move.done():
            self._must_move.set_result(None)

    async def run(self, on_start: Callable[[], None], on_poll: Callable[[], None]) -> None:
        """Return when the node belongs to another worker or loop, and is closed. Raises the errors of the node."""
        running = start_task(self._run_node(on_start))
        try:
            ends = [running, self._must_move]
            while running not in (await asyncio.wait(ends, timeout=_POLL_S, return_when=asyncio.FIRST_COMPLETED))[0]:
                if self._must_move.done() or self._seat.is_asked_for():
                    heir = "its application's event loop" if self._must_move.done() else "another worker"
                    _log.info("process %d is handing the node over to %s", runtime.pid(), heir)
                    self.standing.leaves = False  # the member stays
                    return
                self.offer_kinds()
                self._publish()
                on_poll()
            running.result()
        except (RemovedError, SupersededError):
            self._admission.delete()
            raise
        except asyncio.CancelledError:
            if self._seat.card.has_started:
                self._run.lend_if_last(self._seat.name, self.standing)
            raise
        finally:
            running.cancel()
            await wait_uninterrupted(start_task(self._close(running)))

    async def _close(self, running: asyncio.Task[None]) -> None:
        self._seat.publish(has_started=False)
        await wait_uninterrupted(running)
        await self.node.aclose()

    async def _run_node(self, on_start: Callable[[], None]) -> None:
        await self.node.start()
        _log.info("process %d runs node %d for the workers of this machine", runtime.pid(), self.node.id)
        self._publish()
        self._seat.publish(has_started=True)
        on_start()
        ending = start_task(end_sessions_of_killed(self.node, self._settings["data_dir"]))
        try:
            await self.node.wait_stopped()
        except RemovedError as error:
            self._last_answers = await self._operations.last_answers() or self._last_answers
            self._removal = None if self.node._can_join_anew else str(error)
            self._publish()
            raise
        finally:
            ending.cancel()

    def _publish(self) -> None:
        """Also during the start: `aioraft status` says why a node waits."""
        with contextlib.suppress(NodeClosedError, OSError):  # the next poll tries again
            listen, status = self.node.address, self.node.status()
            if self.node._log.driver().is_refused:
                self._admission.delete()
            elif any(it.connected for it in status.peers):
                self._admission.record()
            notice = EndpointFile(
                card=self._seat.name,
                cluster=self.node.cluster,
                has_peers=self._has_peers,
                identity=status.identity,
                socket=self._settings["client_socket"],
                listen=listen,
                address=status.address if self.node.config.tls else _dialled(listen),  # as in its certificate
                members=[(id, _fields_of(it)) for id, it in members_from_status(status).items()],
                secret=self._operations.secret,
                lineage=self.node._log.driver().lineage,
                peers=[it.address for it in sorted(status.peers, key=lambda it: not it.connected) if it.address],
                id=status.id,
                configured_as=member_of(self._settings),
                removal=self._removal,
                last_answers=self._last_answers,
            )
            if notice != self._published:
                notice.write(self._settings["data_dir"])
                self._published = notice


def _fields_of(member: MemberInfo) -> dict[str, object]:
    """`dataclasses.asdict` makes deep copies, which is slow for each poll."""
    return {name: getattr(member, name) for name in member.__slots__}


@functools.lru_cache(64)
def _dialled(listen: str) -> str:
    host, port = parse_address("listen", listen)
    if (ip := parse_ip(host)) is None or not ip.is_unspecified:
        return listen
    return f"127.0.0.1:{port}" if ip.version == 4 else f"[::1]:{port}"
