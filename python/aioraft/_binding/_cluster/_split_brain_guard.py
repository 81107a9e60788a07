"""Lets nodes with the same cluster name find each other, so that they never serve as two clusters (rules M5, M6, M8).

All messages here are join requests without an address, which add no member (src/core/node/admin/members.rs). The kind
of error in the reply shows whether the receiver has a cluster.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import weakref
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

from ..._core import AdminClient, DriverHandle
from .._config import TLS
from .._errors import ConfigError
from .._wire._admin import AdminError
from .._wire._status import Status
from ._targets import LOOKUP_TIMEOUT_S, Target

_log: Final = logging.getLogger("aioraft.node")

_TIMEOUT_S: Final = 2.0
_RETRY_S: Final = 0.5
_WARN_EVERY_S: Final = 10.0


class SplitBrainGuard:
    """Sends these requests for the node whose address is `advertise`."""

    def __init__(self, cluster: str, tls: TLS | None, advertise: str) -> None:
        self._cluster = cluster
        self._tls = tls
        self._advertise = advertise

    async def member_that_reached(self, initial_member: str) -> str | None:
        """Ask the initial member at `initial_member` whether an existing cluster has announced itself there.

        Return the address of the member that did, or None.
        """
        answer = await self._send(Target(initial_member), {})
        # The reply carries the announcing member's address in the field that normally names the leader.
        return None if answer is None else answer.leader_address

    async def has_cluster(self, address: str) -> bool:
        """Return whether a member of any cluster of this name answers there in time."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LOOKUP_TIMEOUT_S + _TIMEOUT_S):
                answer = await self._send(Target(address), {})
                return answer is not None and answer.kind == "refused"
        return False

    async def remind_initial_members(
        self,
        status: weakref.WeakMethod[Callable[[], Status]],
        addresses_to_remind: Callable[[Status], Sequence[str] | None],
        election_timeout: float,
    ) -> None:
        """While this node votes, keep announcing its cluster to `addresses_to_remind`, until that returns None.

        Otherwise removed initial members that return with empty disks could bootstrap a second cluster, because the
        driver dials only current members. `status` is weak so that a dropped node still ends.
        """
        while (read_status := status()) is not None:
            current = read_status()
            read_status = None
            if (addresses := addresses_to_remind(current)) is None:
                return
            if current.votes:
                metadata = {"member_id": str(current.id)}
                await asyncio.gather(*(self._send(Target(address), metadata) for address in addresses))
            await asyncio.sleep(min(election_timeout, 1))  # initial members listen for longer before they bootstrap

    async def admit_lone_directory(
        self, data_dir: str, seeds: Callable[[], Awaitable[list[Target]]], must_be_empty: Sequence[str]
    ) -> None:
        """Wait until a cluster that has never had a second node may serve, and grow by the other `seeds`.

        It may once all of `must_be_empty` report that they have no cluster. Raises `ConfigError` if a seed has a
        cluster, which must be another one.
        """
        clock = asyncio.get_running_loop().time
        warn_at = clock() + _RETRY_S
        while True:
            targets = await seeds()
            answers = await asyncio.gather(*(self._send(target, {}) for target in targets))
            kinds = {seed: answer.kind for seed, answer in zip(targets, answers, strict=True) if answer is not None}
            if formed := [seed for seed, kind in kinds.items() if kind == "refused"]:
                raise lone_directory_error(data_dir, f"the seed {formed[0]} belongs to another cluster")
            if not (silent := [address for address in must_be_empty if kinds.get(Target(address)) != "forming"]):
                return
            if clock() >= warn_at:
                warn_at = clock() + _WARN_EVERY_S
                _log.warning(
                    "%s",
                    f"data_dir = {data_dir!r} holds a single-node cluster, which serves requests only after "
                    f"confirming that no other cluster exists: start {' and '.join(silent)} with an empty directory",
                )
            await asyncio.sleep(_RETRY_S)

    async def _send(self, target: Target, metadata: dict[str, str]) -> AdminError | None:
        """Send one request, and return the error that is its reply.

        Its kind is "refused" from a node with a cluster, and "forming" from one without. Other kinds mean that there
        was no such answer.
        """
        client = AdminClient(target.address, cluster=self._cluster, tls=self._tls, endpoint=target.endpoint)
        try:
            await client.join(self._advertise, 0, "", metadata, _TIMEOUT_S)
        except AdminError as answer:
            return answer
        finally:
            client.give_up()
        return None


def listed_initial_members(
    driver: weakref.ref[DriverHandle], listed: Mapping[int, str], status: Status
) -> list[str] | None:
    """Return the addresses in a numbered node's `members=` at which initial members could bootstrap a second cluster.

    They need each other for that, so there are none while one is connected. Return None if this node is one of them.
    """
    running = driver()
    if running is None or status.id in running.initial_members:
        return None
    connected = [peer for peer in status.peers if peer.connected]
    if any(peer.id in running.initial_members for peer in connected):
        return []
    in_use = {status.address, *(peer.address for peer in connected)}
    return [listed[member] for member in running.initial_members if member in listed and listed[member] not in in_use]


def lone_directory_error(data_dir: str, contradiction: str) -> ConfigError:
    """Return the error for a directory with a single-node cluster, which must not serve because of `contradiction`."""
    return ConfigError(
        f"data_dir = {data_dir!r} holds a cluster that this node formed alone, for example in a run without seeds, "
        f"and {contradiction}. To join the seeds' cluster, move this directory away. To grow a cluster from its data "
        "instead, make this node the first seed, and start all other nodes with empty directories"
    )
