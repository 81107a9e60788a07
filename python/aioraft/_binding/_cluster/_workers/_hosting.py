"""One run of the machine's node in this process, and what it does for the other workers.

It publishes the node's `EndpointFile`, answers the workers' forwarded calls, and closes the node when another worker
requests it.
"""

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
from ..._replica._missing_machine_guard import MachinePresence
from ..._runtime import runtime
from ..._runtime._futures import wait_uninterrupted
from ..._runtime._tasks import start_task
from ..._wire._host_info_queries import HasCode, Operate
from ..._wire._members import MemberInfo, members_from_status
from .._endpoint_file import EndpointFile
from ._admission_record import AdmissionRecord
from ._declared_state import Build
from ._forwarded_calls import ForwardedCalls
from ._host_lock import HostLock
from ._machine_class_guard import MachineClassGuard
from ._orphaned_sessions import end_sessions_of_killed
from ._persisted_drain_state import SharedLifetime
from ._settings_from_env import member_of

_POLL_S: Final = 0.2

_log: Final = logging.getLogger("aioraft.node")


class HostedNode:
    """Owns one `Node` from its creation to its close. The worker must hold the `HostLock` for that time."""

    def __init__(
        self,
        build: Build,
        host_lock: HostLock,
        lifetime: SharedLifetime,
        settings: dict[str, Any],
        *,
        class_guard: MachineClassGuard | None,
        has_peers: bool,
        has_implicit_port: bool,
        is_on_own_thread: bool,
    ) -> None:
        """Create the node, without starting it.

        `is_on_own_thread` says that this is the node's own thread, on which the application's code must not run.
        """
        self._build = build
        self._host_lock = host_lock
        self._settings = settings
        self._class_guard = class_guard
        self._has_peers = has_peers
        self._lifetime = lifetime
        self._is_on_own_thread = is_on_own_thread
        self._published: EndpointFile | None = None
        self._successor: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        """Done once the node must move. Its result says where to, for the log."""
        self.node = build.make(settings, class_guard)
        self._forwarded_calls = ForwardedCalls(self.node, self._publish)
        self._admission = AdmissionRecord(settings)
        self._removal: str | None = None
        """Why the node was removed from its cluster, if it cannot rejoin. The workers raise this as `RemovedError`."""
        # Keep the answers that a removed node has left: this run may begin before a worker has read them.
        previous = EndpointFile.read(settings["data_dir"])
        self._last_answers = [] if previous is None else previous.last_answers
        self.intent = self.node._use_in_worker(self, has_implicit_port=has_implicit_port)
        # A member that was drained under the previous host must start drained, or it would vote again.
        self.intent.drain = lifetime.drain
        self.offer_kinds()

    @property
    def serves(self) -> bool:
        """Whether this process is a server, rather than a script."""
        return self._host_lock.profile.serves

    def has_peer_with_machine(self) -> bool:
        """Return whether another member has stated that it has a state machine. Call this once the node has started."""
        stated = (presence for _, presence in self.node._log.driver().stated_machines())
        return any(presence in (MachinePresence.ALONE, MachinePresence.WITH_OBJECTS) for presence in stated)

    def answer(self, query: Operate | HasCode) -> object:
        """Answer a worker's query: whether this node runs all of that worker's replicated code, or a poll for a
        forwarded call.
        """
        if isinstance(query, HasCode):
            return query.code.items() <= self._host_lock.profile.code.items()
        return self._forwarded_calls.answer(query)

    def on_driver(self, driver: DriverHandle, *, has_joined: bool) -> None:
        """Begin to record the member's drains for the next run. The node calls this when its driver has started."""
        self._lifetime.on_driver(self.intent, driver, has_joined=has_joined)

    def offer_kinds(self) -> None:
        """Give the node the kinds of groups that were declared since the last call, and add their code to this worker's
        profile.

        If one has application code that must not run on this thread, make `run` return.
        """
        self._build.refresh()
        self._host_lock.publish(
            code=self._build.offer_kinds(self.node._groups, is_on_own_thread=self._is_on_own_thread)
            | self._host_lock.profile.code
        )
        if self._is_on_own_thread and self._build.runs_own_code:
            self.hand_over("its application's event loop")

    def hand_over(self, successor: str) -> None:
        """Make `run` close the node and return, without ending the node's membership."""
        if not self._successor.done():
            self._successor.set_result(successor)

    async def run(self, on_start: Callable[[], None], on_poll: Callable[[], None]) -> None:
        """Run the node until it must move to another worker or event loop, then close it. Raises the node's errors.

        `on_start` is called once the node has started, and `on_poll` every `_POLL_S`.
        """
        running = start_task(self._run_node(on_start))
        try:
            ends: list[asyncio.Future[Any]] = [running, self._successor]
            while True:
                done, _ = await asyncio.wait(ends, timeout=_POLL_S, return_when=asyncio.FIRST_COMPLETED)
                if running in done:
                    break
                if self._host_lock.is_asked_for():
                    self.hand_over("another worker")
                if self._successor.done():
                    _log.info("process %d is handing the node over to %s", runtime.pid(), self._successor.result())
                    self.intent.leaves = False  # the member stays
                    return
                self.offer_kinds()
                self._publish()
                on_poll()
            running.result()
        except (RemovedError, SupersededError):
            # The cluster no longer accepts this node, so its workers must stop failing over to other members.
            self._admission.delete()
            raise
        except asyncio.CancelledError:
            if self._host_lock.profile.has_started:
                # If this is the last worker of a newly joined member, the leader may demote it until it returns.
                self._lifetime.lend_if_last(self._host_lock.name, self.intent)
            raise
        finally:
            running.cancel()
            await wait_uninterrupted(start_task(self._close(running)))

    async def _close(self, running: asyncio.Task[None]) -> None:
        """Wait for the cancelled task `running` to end, then close the node."""
        self._host_lock.publish(has_started=False)
        await wait_uninterrupted(running)
        await self.node.aclose()

    async def _run_node(self, on_start: Callable[[], None]) -> None:
        """Start the node, announce it to the workers, and wait until it stops. Meanwhile free the locks of killed
        workers.

        If the node is removed from the cluster, leave its last answers and the reason in the `EndpointFile`.
        """
        await self.node.start()
        if self._class_guard is not None:
            self._class_guard.record()  # before `has_started`, which lets the other workers connect
        _log.info("process %d runs node %d for the workers of this machine", runtime.pid(), self.node.id)
        self._publish()
        self._host_lock.publish(has_started=True)
        on_start()
        ending = start_task(end_sessions_of_killed(self.node, self._settings["data_dir"]))
        try:
            await self.node.wait_stopped()
        except RemovedError as error:
            self._last_answers = await self._forwarded_calls.last_answers() or self._last_answers
            self._removal = None if self.node._can_join_anew else str(error)
            self._publish()
            raise
        finally:
            ending.cancel()

    def _publish(self) -> None:
        """Rewrite the `EndpointFile` if its content has changed, and update the admission record.

        This also runs during the start, so that `aioraft status` can reach a node that waits, and say why.
        """
        with contextlib.suppress(NodeClosedError, OSError):  # the next poll tries again
            listen = self.node.address
            status = self.node.status()
            # Workers may fail over only while the peers accept this node, and do not refuse it as cloned or removed.
            if self.node._log.driver().is_refused:
                self._admission.delete()
            elif any(peer.connected for peer in status.peers):
                self._admission.record()
            connected_first = sorted(status.peers, key=lambda peer: not peer.connected)
            endpoint = EndpointFile(
                card=self._host_lock.name,
                cluster=self.node.cluster,
                has_peers=self._has_peers,
                identity=status.identity,
                socket=self._settings["client_socket"],
                listen=listen,
                address=status.address if self.node.config.tls else _local_address(listen),  # as in its certificate
                members=[(id, _fields_of(member)) for id, member in members_from_status(status).items()],
                secret=self._forwarded_calls.secret,
                lineage=self.node._log.driver().lineage,
                peers=[peer.address for peer in connected_first if peer.address],
                id=status.id,
                configured_as=member_of(self._settings),
                removal=self._removal,
                last_answers=self._last_answers,
            )
            if endpoint != self._published:
                endpoint.write(self._settings["data_dir"])
                self._published = endpoint


def _fields_of(member: MemberInfo) -> dict[str, object]:
    """Return a member's fields for JSON. `dataclasses.asdict` makes deep copies, which is too slow for each poll."""
    return {name: getattr(member, name) for name in member.__slots__}


@functools.lru_cache(64)
def _local_address(listen: str) -> str:
    """Return the address at which a process on this machine reaches `listen`: loopback in place of a wildcard."""
    host, port = parse_address("listen", listen)
    if (ip := parse_ip(host)) is None or not ip.is_unspecified:
        return listen
    return f"127.0.0.1:{port}" if ip.version == 4 else f"[::1]:{port}"
