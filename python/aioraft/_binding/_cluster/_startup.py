"""What a node does at its start: it binds its address, finds its place in the cluster if it has `name=`, and logs both.

A node's *place* (`InitialMembership`) is its ID and its initial list of members. The data directory records the ID.
Without such a record, the node asks the seeds (the addresses in `seeds=`), and a cluster that answers gives it an ID.
If there is no cluster yet, the first `bootstrap_expect` seeds, the *initial members*, form one once they are all
connected. An initial member that has lost its disk finds the existing cluster, and joins it as a new node. So all pods
in Kubernetes can have the same manifest. Stored data calls the initial members "founders".
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import errno
import ipaddress
import itertools
import logging
import os
import socket
from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping, Sequence
from typing import Any, cast

from ..._core import AdminClient, DriverHandle, listeners, recorded
from .._config import Config, canonical_host, check_reachable, is_loopback, is_short_text, is_whole, parse_address
from .._errors import ConfigError, FatalError, RaftError, safe_repr
from .._log._leadership import wait_until_leader_known
from .._runtime import runtime
from .._runtime._tasks import start_task
from .._wire._admin import AdminError, Kind
from .._wire._status import Status
from ._removed_node_archive import archive_files, finish_archiving, is_retired
from ._split_brain_guard import SplitBrainGuard, lone_directory_error
from ._targets import Target, endpoints_in

_log = logging.getLogger("aioraft.node")


# Binding the address


def check_listen(listen: str | socket.socket) -> str | socket.socket:
    """Return `listen` if it is "host:port", or a socket that a node can listen on."""
    if isinstance(listen, socket.socket):
        _check_socket(listen)
    else:
        parse_address("listen", listen, least_port=0)
    return listen


def _check_socket(listen: socket.socket) -> None:
    """Raise `ConfigError` unless `listen` is an open TCP socket that is bound to a port."""
    if listen.family not in (socket.AF_INET, socket.AF_INET6) or listen.type != socket.SOCK_STREAM:
        raise ConfigError(f"listen = {safe_repr(listen)}: it must be a TCP socket over IPv4 or IPv6")
    if listen.fileno() < 0:
        raise ConfigError(
            f"listen = {safe_repr(listen)}: the socket is closed; a node closes the socket that it gets, so make a "
            "new one for each node"
        )
    port = 0
    with contextlib.suppress(OSError):  # on Windows, a socket that is not bound has no name
        port = listen.getsockname()[1]
    if port == 0:
        raise ConfigError(f"listen = {safe_repr(listen)}: bind the socket first, such as to ('127.0.0.1', 0)")


async def bind(listen: str | socket.socket, *, insecure: bool) -> socket.socket:
    """Bind to `listen`, or take a bound socket as it is. The socket does not accept connections yet.

    Raises `ConfigError` if the address is not available, or if other machines can reach it and `insecure` is not set.
    """
    if isinstance(listen, socket.socket):
        _check_socket(listen)
        _check_exposure(f"listen = {safe_repr(listen)}", listen.getsockname()[0], insecure=insecure)
        return listen
    host, port = parse_address("listen", listen, least_port=0)
    what = f"listen = {safe_repr(listen)}"
    try:
        candidates = await runtime.resolve(host, port, socket.AI_PASSIVE)
    except OSError as error:
        raise ConfigError(f"{what}: the name cannot be resolved ({error}); use an address of this machine") from error
    bind_error: OSError | None = None
    for family, kind, protocol, _, address in candidates:
        _check_exposure(what, str(address[0]), insecure=insecure)
        try:
            with contextlib.ExitStack() as on_error:
                bound = on_error.enter_context(socket.socket(family, kind, protocol))
                if os.name == "posix":  # elsewhere this option would let two programs share the port
                    bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                if family == socket.AF_INET6 and host != "::":
                    bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                bound.bind(address)
                bound.setblocking(False)
                on_error.pop_all()
                return bound
        except OSError as error:
            bind_error = error
            if error.errno == errno.EADDRINUSE:  # stop: peers that resolve the name could reach the port's owner
                break
    if bind_error is not None and bind_error.errno == errno.EADDRINUSE:
        holders = await runtime.to_thread(listeners, port)
        raise ConfigError(
            f"{what}: cannot be bound, because {holders or 'another process'} listens there. Where several processes "
            "serve one application, as the workers of a web server do, one process is the node, and the others "
            "connect to it with aioraft.connect (docs/reference/workers.md#clients). Otherwise stop that process, or "
            "use a free address"
        ) from bind_error
    raise ConfigError(
        f"{what}: cannot be bound ({bind_error}); use an address of this machine, and set `advertise` if other nodes "
        "reach it at a different address"
    ) from bind_error


def _check_exposure(what: str, host: str, *, insecure: bool) -> None:
    """Raise `ConfigError` if other machines can reach `host`, unless `insecure` allows that, as it does with TLS.

    `what` names the setting in the message.
    """
    if insecure or is_loopback(host):
        return
    raise ConfigError(
        f"{what} is {host}, which other machines can reach, and without TLS anyone there could read and change "
        "the data: listen on 127.0.0.1, encrypt it with Config(tls=...), or set "
        "Config(insecure=True) if the network itself is trusted"
    )


# Refusing a new cluster

_BOOTSTRAP_WAIT_S = 5.0
"""Twice the time for which a new node listens for an existing cluster, before it bootstraps one."""


async def wait_for_bootstrap_refusal(driver: DriverHandle) -> None:
    """Raise `FatalError` if this single node is about to bootstrap a cluster for which its build is unfit (rule E31).

    Return once it has applied an entry of an existing cluster. A node that has lost its disk may do neither (rule M5),
    so the wait is limited.
    """
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_BOOTSTRAP_WAIT_S):
            await driver.wait_applied(0)


# Log lines after the start

_has_warned_of_memory = False


def log_listening(node_id: int, cluster: str, address: str, *, insecure: bool) -> None:
    """Log where a node listens, and a warning if it does so without TLS."""
    _log_node(logging.INFO, node_id, f"node {node_id} of cluster {cluster!r} listens on {address}")
    if insecure:
        _log_node(
            logging.WARNING,
            node_id,
            f"node {node_id} listens on {address} without TLS (insecure=True): any host that reaches it can read and "
            "change the data",
        )


def log_memory_storage(node_id: int, *, is_meant: bool) -> None:
    """Log that a node's log is in memory. Only the first such line of a process is a warning, because a test has many
    such nodes. With `is_meant`, which `aioraft.testing` sets, it is never a warning.
    """
    global _has_warned_of_memory
    level = logging.INFO if is_meant or _has_warned_of_memory else logging.WARNING
    _has_warned_of_memory |= level == logging.WARNING
    _log_node(
        level,
        node_id,
        f"node {node_id} keeps its log in memory: when it stops, it loses its data, and it cannot rejoin with the same "
        "ID",
    )


def log_no_compaction(node_id: int) -> None:
    """Log that the node has no snapshots, and so never compacts its log."""
    _log_node(
        logging.INFO,
        node_id,
        f"the state machine of node {node_id} has no snapshot(), so its log is never compacted, and is replayed from "
        "the beginning at each start",
    )


async def warn_of_missing_members(
    driver: DriverHandle, node_id: int, listed: Mapping[int, str], members: Callable[[], Collection[int]]
) -> None:
    """Log a warning if `listed`, the node's `members=`, has new nodes that its cluster lacks. `members=` cannot add
    them: the cluster would stay as small as it is, while its operator counts on more replicas.
    """
    with contextlib.suppress(RaftError):  # the node has ended
        await wait_until_leader_known(driver)
        await driver.read_barrier(None)  # the log may have changes of the members that are not applied yet
        found = members()
        # A lower id than that of a member is most likely one of a removed node.
        missing = {
            member: listed[member]
            for member in sorted(listed)
            if member not in found and (len(found) == 1 or member > max(found))
        }
        if not missing:
            return
        size = "is the only member of its cluster" if len(found) == 1 else f"is in a cluster of {len(found)} members"
        steps = ", ".join(f"`aioraft add {address} --id {member}`" for member, address in missing.items())
        names = " and ".join(f"node {member}" for member in missing)
        _log_node(
            logging.WARNING,
            node_id,
            f"node {node_id} {size}, although members= also lists {names}: "
            f"members= only bootstraps a new cluster. To grow this one, start the new nodes, and run {steps}, and "
            f"`aioraft promote {' '.join(map(str, missing))}`. Delete removed nodes from members=",
        )


def _log_node(level: int, node_id: int, message: str) -> None:
    """Log a message with the node's ID as a structured field."""
    _log.log(level, "%s", message, extra={"aioraft": {"node": node_id}})


# Finding the node's id and initial members


_JOIN_TIMEOUT_S = 5.0
"""Seconds that one seed may take to answer."""
_RETRY_DELAYS_S = (0.1, 0.2, 0.5, 1.0, 2.0)
"""Seconds before the node asks all seeds again. The last value repeats."""
_WARN_EVERY = 10.0
"""Seconds between two warnings that the node has no place yet."""
_FORMED_CLUSTER_ERRORS: frozenset[Kind] = frozenset({"refused", "timed-out", "unknown", "not-leader"})
"""The kinds of `AdminError` that only a node of a formed cluster returns."""
_REFUSAL_LOG_LEVELS: dict[Kind, int] = {
    "turned-away": logging.WARNING,
    "unsupported": logging.WARNING,
    "refused": logging.INFO,
}
"""The log levels of refusals by seeds. WARNING: an operator must act, for example because the seed belongs to another
cluster. INFO: the cluster refuses the node while a member with the same name still seems to run. All other
refusals are normal while a cluster starts."""
_NAME_BYTES_MAX = 253


@dataclasses.dataclass(frozen=True)
class InitialMembership:
    """A node's ID and initial list of members, with which its driver starts."""

    id: int
    name: str
    members: dict[int, str]
    """Addresses of the members known at first, this node included."""
    identity: int
    """A random number that identifies the node's data directory."""
    is_new: bool
    """Whether the data directory does not record this id yet: it is empty, or its cluster was never formed."""
    is_final: bool
    """Whether a cluster has given the node this place. Otherwise the node is about to bootstrap a cluster as an initial
    member, and its place changes if it finds an existing one.
    """


class Seeds:
    """Asks the seeds for a node's place in the cluster."""

    def __init__(self, name: str, seeds: list[str], expect: int, advertise: str, cluster: str, config: Config) -> None:
        """The first `expect` of `seeds` are the initial members. `advertise` is this node's own address."""
        self.name = name
        self.advertise = advertise
        self.all = seeds
        """The driver asks them again to find members that have moved (rule M10)."""
        self._cluster = cluster
        self._config = config
        self._tls = config.tls
        self._split_brain_guard = SplitBrainGuard(cluster, config.tls, advertise)
        self._initial_members = dict(enumerate(seeds[:expect], start=1))
        """The addresses of the initial members, by the IDs that they get when they bootstrap the cluster."""
        self._other_seeds = [seed for seed in seeds if not is_same_address(seed, advertise)]
        self.is_seed = len(self._other_seeds) < len(seeds)
        self.known_version = 1
        """The highest state machine version that this build supports. A cluster at a higher one rejects the node."""
        self._members: list[str] = []
        """Addresses of members, which are asked too: the cluster may have lost all its seeds."""
        self._cluster_exists = False
        """Whether some seed belongs to a formed cluster, which has not given this node a place yet."""
        self._last_errors: dict[Target, str] = {}
        self._logged: set[tuple[Target, str]] = set()

    async def find(self, data_dir: str | None, *, rejoins: bool = False) -> InitialMembership:
        """Return this node's place: from its data directory, from a cluster, or as an initial member.

        With `rejoins`, the data of a node that the cluster has removed is moved away first, so that it joins as a
        new member.
        """
        if rejoins and data_dir is not None:
            await self._archive_if_removed(data_dir)
        stored = None if data_dir is None else await self._recorded_place(data_dir)
        if stored is not None and stored.is_final:
            return stored
        # A node whose cluster was never formed has not voted, so its id may change. The directory keeps its `identity`,
        # because a cluster may have recorded that number when the node asked to join.
        identity = runtime.random.getrandbits(128) if stored is None else stored.identity
        place = await self._ask_all(identity)
        if place is None and not self._cluster_exists:
            place = self._initial_member_place(identity)
        if place is None:
            place = await self._join(identity)
        is_recorded = stored is not None and stored.id == place.id
        return dataclasses.replace(place, is_new=not is_recorded)

    async def wait_for_leader_or_new_place(
        self, driver: DriverHandle, place: InitialMembership
    ) -> InitialMembership | None:
        """Wait until `driver`, which was started with `place`, knows a leader, and return None. If an existing cluster
        first gives the node another id, return that place instead.
        """
        if place.is_final:
            await wait_until_leader_known(driver)
            return None
        leader_wait = start_task(wait_until_leader_known(driver))
        joining = start_task(self._join(place.identity, is_listening=True))
        try:
            await asyncio.wait([leader_wait, joining], return_when=asyncio.FIRST_COMPLETED)
            if not leader_wait.done() and (new_place := await joining).id != place.id:
                return new_place
            # The cluster gave the same id, so this node is a member, and will soon receive messages of the leader.
            await leader_wait
            return None
        finally:
            await _cancel_and_wait([leader_wait, joining])

    def also_ask(self, members: Iterable[str | None]) -> None:
        """Add members' addresses to those that are asked for a place, because the cluster may have lost all
        its seeds.
        """
        for address in filter(None, members):
            with contextlib.suppress(ConfigError):  # it is from the network
                if not is_same_address(address, self.advertise) and address not in self._members:
                    self._members.append(address)

    def initial_members_to_remind(self, status: Status) -> list[str] | None:
        """Return the addresses at which the initial members could bootstrap a second cluster (rule M5).

        They need each other for that, so there are none while one is connected. Return None if this node is one of
        them.
        """
        initial_members = list(self._initial_members.values())
        if not initial_members or self._initial_member_id() is not None:
            return None
        if any(peer.connected and peer.address in initial_members for peer in status.peers):
            return []
        return initial_members

    async def _archive_if_removed(self, data_dir: str) -> None:
        """Move the node's data away if a seed confirms that the cluster has removed this member.

        This must happen before the log is replayed: afterwards, the state machine could not begin again.
        """
        # Files that were archived earlier show that this node has had a cluster, so it must never bootstrap one.
        self._cluster_exists |= await runtime.to_thread(finish_archiving, data_dir)
        found = await runtime.to_thread(recorded, data_dir)
        # A directory that is empty, belongs to another cluster, or has never formed one has no member to remove.
        if found is None or found["cluster"] != self._cluster or not found["founders"]:
            return
        # The identity of an initial member keeps another cluster with the same name from answering.
        initial_member = int(found["founders"][0]["identity"], 16)
        seeds = [self._client(seed) for seed in await self._targets()]
        if any(await asyncio.gather(*(is_retired(seed, self.name, found["id"], initial_member) for seed in seeds))):
            await self.give_up_place(data_dir)

    async def give_up_place(self, data_dir: str | None) -> None:
        """Move a removed node's data away, so that `find` asks for a new place, and never bootstraps a cluster."""
        self._cluster_exists = True
        if data_dir is not None and (found := await runtime.to_thread(recorded, data_dir)) is not None:
            await runtime.to_thread(archive_files, data_dir, f"forgotten-{found['id']}-{found['identity'][:8]}")

    async def _targets(self) -> list[Target]:
        """Return the nodes to ask for a place: those behind the other seeds, and the known members."""
        resolved = await asyncio.gather(*map(self._targets_of, self._other_seeds))
        return list(dict.fromkeys(itertools.chain(*resolved, map(Target, self._members))))

    async def _targets_of(self, seed: str) -> list[Target]:
        """Return each node but this one for a seed whose DNS name stands for several; otherwise only the seed itself.

        The name of an initial member always stands for one node.
        """
        endpoints = [] if seed in self._initial_members.values() else await _endpoints_of(seed)
        if len(endpoints) < 2:
            return [Target(seed)]
        return [Target(seed, endpoint) for endpoint in endpoints if not is_same_address(endpoint, self.advertise)]

    def _client(self, target: Target) -> AdminClient:
        return AdminClient(target.address, cluster=self._cluster, tls=self._tls, endpoint=target.endpoint)

    def _initial_member_place(self, identity: int) -> InitialMembership | None:
        """Return this node's place as an initial member of a new cluster; None if it is not an initial member."""
        if (node_id := self._initial_member_id()) is None:
            return None
        if len(self._initial_members) == 1 and not self._config.join_only:
            _log.info("%s", f"{self.name!r} will form cluster {self._cluster!r} alone: bootstrap_expect = 1")
        return InitialMembership(node_id, self.name, dict(self._initial_members), identity, is_new=True, is_final=False)

    def _initial_member_id(self) -> int | None:
        """Return the ID that this node has as an initial member, which is its position in the seeds; None if it is not
        one.
        """
        return next(
            (node_id for node_id, address in self._initial_members.items() if is_same_address(address, self.advertise)),
            None,
        )

    async def _admit_lone_directory(self, data_dir: str) -> None:
        """Wait until a directory that holds a single-node cluster may serve and grow. Raises `ConfigError` if it must
        not.

        Several seeds may have such a directory, from earlier runs without seeds. Each waits until the initial members
        before it have turned out to be empty, so only the first one serves, even in a network partition (rule M6).
        """
        own = self._initial_member_id() or 0
        if self._initial_members and not own:
            raise lone_directory_error(data_dir, "it is not among the seeds that bootstrap the cluster")
        before = [
            address
            for node_id, address in self._initial_members.items()
            if node_id < own or (node_id > own and self._config.join_only)
        ]
        await self._split_brain_guard.admit_lone_directory(data_dir, self._targets, before)

    async def _recorded_place(self, data_dir: str) -> InitialMembership | None:
        """Return the place that `data_dir` records; None if it has no record.

        Raises `ConfigError` if it belongs to a cluster with another name. For a single-node cluster, this first waits
        for `_admit_lone_directory`.
        """
        found = await runtime.to_thread(recorded, data_dir)
        if found is None:
            return None
        if found["cluster"] != self._cluster:
            raise ConfigError(
                f"data_dir = {safe_repr(data_dir)}: it belongs to cluster {found['cluster']!r}, not to "
                f"{self._cluster!r}: check cluster= and data_dir="
            )
        # This node has bootstrapped its cluster alone, and has never met another node.
        if len(found["founders"]) == 1 and not found["peers"]:
            await self._admit_lone_directory(data_dir)
        node_id = found["id"]
        # The addresses only serve to start the driver: the log has the real membership.
        members = (
            self._initial_members
            if node_id in self._initial_members
            else self._members_with_self(node_id, self._initial_members)
        )
        # Until its cluster's bootstrap has begun, the node may still get another ID from an existing cluster.
        is_final = found["stage"] != "unformed"
        return InitialMembership(
            node_id, self.name, dict(members), int(found["identity"], 16), is_new=False, is_final=is_final
        )

    async def _join(self, identity: int, *, is_listening: bool = False) -> InitialMembership:
        """Ask the seeds repeatedly, until a cluster gives a place to the data directory with this `identity`.

        `is_listening` says that this node's driver already runs. A member that has announced its cluster to the driver
        is then asked too.
        """
        delays = itertools.chain(_RETRY_DELAYS_S, itertools.repeat(_RETRY_DELAYS_S[-1]))
        clock = asyncio.get_running_loop().time
        warn_at = clock() + _WARN_EVERY
        while (place := await self._ask_all(identity)) is None:
            if clock() >= warn_at:
                warn_at = clock() + _WARN_EVERY
                answers = (
                    "; ".join(self._last_errors.values())
                    or "there is no other node to contact: the seeds list only this node"
                )
                if (cause := await self._why_no_bootstrap()) is not None:
                    answers = f"{cause}. The seeds have answered: {answers}"
                _log.warning(
                    "%s", f"{self.name!r} has not joined cluster {self._cluster!r} yet, still retrying: {answers}"
                )
            await asyncio.sleep(next(delays))
            if is_listening:
                self.also_ask([await self._split_brain_guard.member_that_reached(self.advertise)])
        return place

    async def _why_no_bootstrap(self) -> str | None:
        """Explain why this node does not bootstrap the cluster, if no seed has one, and it may be meant to."""
        if self._cluster_exists or self._config.join_only or self._initial_member_id() is not None:
            return None
        initial_members = list(self._initial_members.values())
        if not initial_members:
            return "no cluster has answered, and a node with a single seed and no bootstrap_expect never bootstraps one"
        own_endpoints, *of_seeds = await asyncio.gather(*map(_endpoints_of, [self.advertise, *initial_members]))
        for seed, endpoints in zip(initial_members, of_seeds, strict=True):
            if not set(endpoints).isdisjoint(own_endpoints):
                return (
                    f"it advertises {self.advertise}, and the seed {seed} leads there too, but a node bootstraps a "
                    f"cluster only if it advertises exactly one of its first seeds: set advertise to {seed}"
                )
        return (
            f"only nodes that advertise {' or '.join(initial_members)} bootstrap a cluster, and this one advertises "
            f"{self.advertise}: start those initial members, and check that each advertises exactly its seed"
        )

    async def _ask_all(self, identity: int) -> InitialMembership | None:
        """Ask all seeds concurrently for a place for the directory with this `identity`. Return the first one given, or
        None.
        """
        requests = [self._ask_nodes_of(seed, identity) for seed in self._other_seeds]
        requests += [self._ask(Target(member), identity) for member in self._members if member not in self._other_seeds]
        return await _first_place(requests)

    async def _ask_nodes_of(self, seed: str, identity: int) -> InitialMembership | None:
        """Ask all nodes that a seed's name stands for. A slow lookup of that name does not delay the other seeds."""
        return await _first_place([self._ask(target, identity) for target in await self._targets_of(seed)])

    async def _ask(self, seed: Target, identity: int) -> InitialMembership | None:
        """Ask one seed to add this node to its cluster. Return the node's place, or None if the seed refuses or is
        down.

        Raises `FatalError` if the cluster needs a newer state machine version than this build supports.
        """
        client = self._client(seed)
        try:
            node_id, members = await client.join(
                self.name, identity, self.advertise, {}, _JOIN_TIMEOUT_S, self.known_version
            )
        except AdminError as error:
            if error.kind == "older-build":
                raise FatalError(f"{self.name!r} cannot join its cluster, because {error}", False) from error
            self._record_refusal(seed, error)
            return None
        finally:
            client.give_up()  # the answer is not needed any more
        return InitialMembership(
            node_id, self.name, self._members_with_self(node_id, members), identity, is_new=True, is_final=True
        )

    def _members_with_self(self, node_id: int, members: dict[int, str]) -> dict[int, str]:
        """Return the addresses by ID with which the driver starts: `members`, and this node under `node_id`."""
        # Omit a previous member whose address is now this node's own: it must not be dialled.
        others = {other: address for other, address in members.items() if not is_same_address(address, self.advertise)}
        return {**others, node_id: self.advertise}

    def _record_refusal(self, seed: Target, error: AdminError) -> None:
        """Learn from a seed's error whether a cluster exists and where its leader is. Log each kind of error once per
        seed.
        """
        self._cluster_exists |= error.kind in _FORMED_CLUSTER_ERRORS
        self.also_ask([error.leader_address])
        self._last_errors[seed] = str(error)
        if (refusal := (seed, error.kind)) not in self._logged:
            self._logged.add(refusal)
            level = _REFUSAL_LOG_LEVELS.get(error.kind, logging.DEBUG)
            _log.log(level, "%s", f"{self.name!r} could not join cluster {self._cluster!r} through {seed}: {error}")


async def _endpoints_of(address: str) -> list[str]:
    """Return the IP addresses of "host:port", with that port; none if the lookup fails."""
    try:
        return endpoints_in(await runtime.resolve(*parse_address("an address", address)))
    except (OSError, UnicodeError):  # a request to that address reports it
        return []


async def _first_place(requests: Iterable[Coroutine[Any, Any, InitialMembership | None]]) -> InitialMembership | None:
    """Run the requests concurrently. Return the first place that one of them gets, or None."""
    tasks = [start_task(request) for request in requests]
    try:
        for answer in asyncio.as_completed(tasks):
            if (place := await answer) is not None:
                return place
    finally:
        await _cancel_and_wait(tasks)
    return None


async def _cancel_and_wait(tasks: Sequence[asyncio.Task[Any]]) -> None:
    """Cancel the tasks and wait until they have ended, discarding their errors."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


def bootstrap_expect_or_default(seeds: object, given: int | None) -> int | None:
    """Return `bootstrap_expect` with its default: 3, or None with a single seed, through which the node only joins."""
    return 3 if given is None and len(_as_list(seeds)) != 1 else given


def is_initial_member(name: str, seeds: Sequence[str], expect: int | None, advertise: str | None) -> bool:
    """Whether a node is one of the seeds that form the cluster. The arguments must have passed `check_seeds`."""
    if expect is None:
        return False
    own_address = _own_address(name, seeds, advertise)
    return any(is_same_address(own_address, initial_member) for initial_member in seeds[:expect])


def check_seeds(
    name: object, seeds: object, expect: object, *, advertise: str | None, listen: object, cluster: str, config: Config
) -> Seeds:
    """Check the arguments of a node that gets its ID from seeds, and return its `Seeds`. Raises `ConfigError`.

    `expect` is `bootstrap_expect`. It may be None with a single seed: the node then only joins.
    """
    missing = [
        what for what, given in (("name", name), ("seeds", seeds), ("bootstrap_expect", expect)) if given is None
    ]
    only_joins = missing == ["bootstrap_expect"] and len(_as_list(seeds)) == 1
    if missing and not only_joins:
        raise ConfigError(
            f"{missing[0]}= is missing: a node without id= and members= needs name=, seeds= and bootstrap_expect="
        )
    if not is_short_text(name, _NAME_BYTES_MAX):
        raise ConfigError(
            f"name = {safe_repr(name)}: it must be 1 to {_NAME_BYTES_MAX} bytes of text in UTF-8, unique to the node"
        )
    listed = _as_list(seeds)
    if not listed:
        raise ConfigError(
            f"seeds = {safe_repr(seeds)}: it must list the addresses of some nodes, such as "
            '["app-0.app:7400", "app-1.app:7400", "app-2.app:7400"], the same on every node'
        )
    for position, seed in enumerate(listed):
        check_reachable(f"seeds[{position}]", seed)
        if any(is_same_address(seed, other) for other in listed[:position]):
            raise ConfigError(
                f"seeds[{position}] = {safe_repr(seed)} is listed twice: each node needs a unique address"
            )
    if only_joins:
        return Seeds(name, listed, 0, advertise or _address_of_this_host(listed[0], listen), cluster, config)
    if not is_whole(expect, 1, len(listed)):
        raise ConfigError(
            f"bootstrap_expect = {safe_repr(expect)}: it must be the number of seeds that bootstrap the cluster, from "
            f"1 to {len(listed)}, the same on every node; 3 is usual"
        )
    return Seeds(name, listed, expect, _own_address(name, listed, advertise), cluster, config)


def _as_list(seeds: object) -> list[str]:
    """Return the argument `seeds` as a list; an empty one if it is a string or no sequence, which `check_seeds`
    rejects.
    """
    return [] if isinstance(seeds, str) or not isinstance(seeds, Sequence) else list(cast("Sequence[str]", seeds))


def _own_address(name: str, seeds: Sequence[str], advertise: str | None) -> str:
    """Return this node's address: `advertise`, or else the seed whose host name or first label is `name`."""
    if advertise is not None:
        return advertise
    for seed in seeds:
        host, _ = parse_address("a seed", seed)
        if name in (host, host.split(".")[0]):
            return seed
    raise ConfigError(
        f"advertise= is missing, and none of the seeds is {name!r}: give the address at which others reach this node"
    )


def _address_of_this_host(seed: str, listen: object) -> str:
    """Return the address to advertise for a node that only joins. Raises `ConfigError` if none can be inferred.

    It is `listen` if that names a reachable host. Otherwise it is this machine's IPv4 address, or else its IPv6
    address, with the port of `listen` or of `seed`.
    """
    listen_host, port = parse_address("listen", listen if isinstance(listen, str) else seed, least_port=0)
    with contextlib.suppress(ConfigError):
        check_reachable("listen", listen)
        return str(listen)
    if port and not isinstance(listen, socket.socket):
        # A node that listens on 0.0.0.0 cannot be reached over IPv6.
        for family in (socket.AF_INET,) if listen_host == "0.0.0.0" else (socket.AF_INET, socket.AF_INET6):  # noqa: S104
            if (address := _own_endpoint(family, port)) is not None:
                return address
    raise ConfigError("advertise= is missing: give the address at which others reach this node")


def _own_endpoint(family: socket.AddressFamily, port: int) -> str | None:
    """Return an address of this machine's host name that other machines can use; None if it has none in `family`."""
    with contextlib.suppress(OSError, UnicodeError):
        for found in socket.getaddrinfo(socket.gethostname(), port, family, socket.SOCK_STREAM):
            ip = ipaddress.ip_address(found[4][0])
            # A link-local IPv6 address needs the name of an interface, which differs between machines.
            if not ip.is_loopback and not (ip.version == 6 and ip.is_link_local):
                return endpoints_in([found])[0]
    return None


def is_same_address(one: str, other: str) -> bool:
    """Return whether two "host:port" addresses differ at most in spelling. Names are not resolved."""
    return _canonical(one) == _canonical(other)


def _canonical(address: str) -> tuple[str, int]:
    """Return the normalized host and the port of an address, for comparison."""
    host, port = parse_address("an address", address)
    return canonical_host(host), port
