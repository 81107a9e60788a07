"""`Raft`: Patroni's configuration store, implemented with aioraft.

Two primaries are prevented as follows, as long as Patroni can demote PostgreSQL in time. Patroni lets PostgreSQL accept
writes only while the key `leader` contains the member's name, and:

1. Only `Keys.take` and `Keys.renew` give the key to a member. Each reads and writes it in one command, so it contains
   one name at a time.
2. The key expires `ttl` seconds after the last renewal was applied. The time comes from the timestamps in the Raft log,
   and stops while there is no majority. So the key may expire later than its holder expects, never sooner.
3. So the holder has the key for `ttl` seconds from when it *sent* the last successful renewal, however late the answer
   came. `_DEMOTION_S` before this time is over, Patroni's loop stops waiting in this module: each call (`_call`) times
   out, and the sleep between cycles (`watch`) ends.
4. From then on reads and renewals raise `StoreError`, for which Patroni demotes PostgreSQL: see
   `_clear_deadline_on_demotion`.

With any store, a Patroni process that is suspended until the key has expired, or waits for something else, cannot
demote its PostgreSQL. Patroni's remedies are its watchdog, which resets the machine, and `synchronous_mode`: the old
primary can acknowledge nothing any more, since its standby follows the new one.
"""

from __future__ import annotations

import contextlib
import functools
import json
import logging
import math
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, TypeVar

from patroni.daemon import AbstractPatroniDaemon
from patroni.dcs import (
    AbstractDCS,
    Cluster,
    ClusterConfig,
    Failover,
    Leader,
    Member,
    Status,
    SyncState,
    TimelineHistory,
)
from patroni.exceptions import DCSError, PatroniFatalException

from .. import sync
from .._binding._config import Config
from .._binding._errors import ConfigError, RaftError
from .._binding._runtime import runtime
from ..objects import Update
from ._node import CLUSTER, OBJECT, Key, Keys, NodeSupervisor, Settings

__all__ = ["Controller", "Raft", "StoreError"]

T = TypeVar("T")

_SHORT_TIMEOUT_S: Final = 2.0
"""The timeout of writes that Patroni repeats in its next cycle. They must not delay the renewal of the leader's key."""
_DEMOTION_S: Final = 2.0
"""How long Patroni may take to make PostgreSQL refuse writes after a failed read or renewal. Patroni enforces
`loop_wait + 2 * retry_timeout <= ttl` and `retry_timeout >= 3`, so after each sleep some seconds are left for the read
and the renewal."""

_MEMBERS_PREFIX: Final = "members/"

_log = logging.getLogger(__name__)


class _BlockingKeys(sync.Blocking, Keys):
    def watch(  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]
        self, prefix: str = "", *, after: int | None = None
    ) -> sync.Steps[Update[Key]]:
        """See `aioraft.objects.Dict.watch`."""
        raise NotImplementedError


class StoreError(DCSError):  # type: ignore[misc]  # Patroni has no types
    """The Raft cluster did not answer in time or has no majority, or the leader's key was not renewed in time."""


class Raft(AbstractDCS):  # type: ignore[misc]  # Patroni has no types
    """Patroni's store: a client of the Raft cluster. It also runs this machine's node, if the settings name one."""

    def __init__(self, config: dict[str, Any], mpp: Any) -> None:
        """`config` is the section `raft:`, with some general settings."""
        super().__init__(config, mpp)
        self._ttl = int(config.get("ttl") or 30)
        self._timeout_s = float(config.get("retry_timeout") or 10)
        self._held_until = math.inf
        """The `steady` time at which PostgreSQL is demoted unless the leader's key is renewed; infinite while this
        member does not hold the key."""
        try:
            self.settings = Settings.read(config)
            self._client = sync.connect(
                self.settings.contacts,
                cluster=CLUSTER,
                config=Config(tls=self.settings.tls(is_node=False)),
                timeout=self._timeout_s,
            )
        except ConfigError as error:
            raise PatroniFatalException(str(error)) from error
        self._keys = self._client.object(_BlockingKeys, OBJECT)
        self._node_supervisor = None if self._ctl or self.settings.own is None else NodeSupervisor(self.settings)
        if not self._ctl:
            threading.Thread(target=self._watch_keys, name="aioraft-watch", daemon=True).start()

    def close(self) -> None:
        self._client.close()
        if self._node_supervisor is not None:
            self._node_supervisor.close()

    # Settings

    @property
    def ttl(self) -> int:
        """Seconds for which a key of this member lasts."""
        return self._ttl

    def set_ttl(self, ttl: int) -> None:
        self._ttl = ttl

    def set_retry_timeout(self, retry_timeout: int) -> None:
        self._timeout_s = float(retry_timeout)

    # The leader's key

    def attempt_to_acquire_leader(self) -> bool:
        """Take the key if it is free. Raises `StoreError`."""
        return self._hold_leader_key(self._keys.take)

    def _update_leader(self, leader: Leader) -> bool:
        return self._hold_leader_key(self._keys.renew)

    def take_leader(self) -> bool:
        """Take the key, even from its holder. Patroni calls this when it has created a new cluster."""
        try:
            return self._hold_leader_key(functools.partial(self._keys.take, by_force=True))
        except StoreError as error:
            _log.warning("%s", error)
            return False

    def _delete_leader(self, leader: Leader) -> bool:
        self._held_until = math.inf  # PostgreSQL accepts no writes any more
        return self._call_or_default(
            self._keys.remove, self.leader_path, value=self._name, timeout=_SHORT_TIMEOUT_S, default=False
        )

    def _hold_leader_key(self, method: Callable[..., bool]) -> bool:
        """Take or renew the leader's key with `method`, and update `_held_until`. Return whether this member has it."""
        with self._clear_deadline_on_demotion():
            sent_at = runtime.steady()
            is_held = self._call(method, self.leader_path, self._name, self._ttl)
            self._held_until = sent_at + self._ttl - _DEMOTION_S if is_held else math.inf
            self._check_time_left_s()  # raises if the answer came too late
        return is_held

    def _check_time_left_s(self) -> float:
        """Return for how long Patroni can still wait for the store. Raises `StoreError` if no time is left."""
        left_s = self._held_until - runtime.steady()
        if left_s <= 0:
            raise StoreError("the leader's key was not renewed in time")
        return left_s

    @contextlib.contextmanager
    def _clear_deadline_on_demotion(self) -> Iterator[None]:
        """Clear an expired `_held_until` if the body raises `StoreError`, for which Patroni demotes PostgreSQL.

        Otherwise all later calls would fail, too. Only errors in the main thread count, because only Patroni's main
        loop demotes PostgreSQL. Its REST API reads in other threads, and demotes nothing.
        """
        try:
            yield
        except StoreError:
            if runtime.steady() >= self._held_until and threading.current_thread() is threading.main_thread():
                self._held_until = math.inf
            raise

    # Everything else that is written

    def touch_member(self, data: dict[str, Any]) -> bool:
        """Publish the state of this member."""
        return self._write(self.member_path, json.dumps(data), ttl=self._ttl, timeout=_SHORT_TIMEOUT_S) > 0

    def initialize(self, create_new: bool = True, sysid: str = "") -> bool:
        """Claim the right to create the PostgreSQL cluster. With `create_new=False`, store the id of the cluster that
        was created.
        """
        return self._write(self.initialize_path, sysid, exists=not create_new) > 0

    def cancel_initialization(self) -> bool:
        """Give up the claim that `initialize` has made."""
        return self._call_or_default(self._keys.remove, self.initialize_path, default=False)

    def delete_cluster(self) -> bool:
        return self._call_or_default(self._keys.remove_under, self.client_path(""), default=False)

    def set_config_value(self, value: str, version: int | None = None) -> bool:
        return self._write(self.config_path, value, version=version) > 0

    def set_failover_value(self, value: str, version: int | None = None) -> bool:
        return self._write(self.failover_path, value, version=version) > 0

    def set_history_value(self, value: str) -> bool:
        return self._write(self.history_path, value) > 0

    def set_sync_state_value(self, value: str, version: int | None = None) -> int | bool:
        """Store which members replicate synchronously; return the key's new version, or False."""
        return self._write(self.sync_path, value, version=version) or False

    def delete_sync_state(self, version: int | None = None) -> bool:
        return self._call_or_default(self._keys.remove, self.sync_path, version=version, default=False)

    def _write_leader_optime(self, last_lsn: str) -> bool:
        return self._write(self.leader_optime_path, last_lsn, timeout=_SHORT_TIMEOUT_S) > 0

    def _write_status(self, value: str) -> bool:
        return self._write(self.status_path, value, timeout=_SHORT_TIMEOUT_S) > 0

    def _write_failsafe(self, value: str) -> bool:
        return self._write(self.failsafe_path, value, timeout=_SHORT_TIMEOUT_S) > 0

    def _write(self, path: str, value: str, **conditions: Any) -> int:
        """Return the new version of a key; 0 if a condition does not hold, or there was no answer."""
        return self._call_or_default(self._keys.write, path, value, default=0, **conditions)

    def _call_or_default(self, method: Callable[..., T], *args: Any, default: T, **options: Any) -> T:
        """Make a call that must not raise: log its error, and return `default`. Patroni tries again in its next
        cycle.
        """
        try:
            return self._call(method, *args, **options)
        except StoreError as error:
            _log.warning("%s", error)
            return default

    def _call(self, method: Callable[..., T], *args: Any, timeout: float | None = None, **options: Any) -> T:
        timeout = min(timeout or self._timeout_s, self._check_time_left_s())
        try:
            return method(*args, timeout=timeout, **options)
        except RaftError as error:
            raise StoreError(f"the Raft cluster: {error}") from error

    # Reading

    def get_cluster(self) -> Cluster:
        """Read the state with which each cycle of Patroni begins. Raises `StoreError`."""
        with self._clear_deadline_on_demotion():
            return super().get_cluster()

    def _load_cluster(self, path: str, loader: Callable[[str], T]) -> T:
        return loader(path)

    def _postgresql_cluster_loader(self, path: str) -> Cluster:
        return _cluster_of(self._read_keys_under(path))

    def _mpp_cluster_loader(self, path: str) -> dict[int, Cluster]:
        groups: dict[int, dict[str, Key]] = defaultdict(dict)
        for name, key in self._read_keys_under(path).items():
            group, slash, rest = name.partition("/")
            if slash and self._mpp.group_re.match(group):
                groups[int(group)][rest] = key
        return {group: _cluster_of(keys) for group, keys in groups.items()}

    def _read_keys_under(self, path: str) -> dict[str, Key]:
        """Return the keys below a path, named relative to it. The read is linearizable."""
        return {name.removeprefix(path): key for name, key in self._call(self._keys.items, path).items()}

    # Waking up

    def watch(self, leader_version: int | None, timeout: float) -> bool:
        """Sleep until something happens to which Patroni must react, for `timeout` seconds at most.

        Return True if the sleep has ended early. Otherwise Patroni counts its next sleep from the end of `timeout`.
        """
        # Wake up no later than `_held_until`. That time can be near, because a cycle in which PostgreSQL does not
        # answer does not renew the key.
        left_s = max(0.0, self._held_until - runtime.steady())
        try:
            return bool(super().watch(leader_version, min(timeout, left_s))) or left_s < timeout
        finally:
            self.event.clear()

    def _watch_keys(self) -> None:
        known: dict[str, Key] = {}
        while True:
            try:
                for update in self._keys.watch(self.client_path("")):
                    before = self._wakeup_values(known)
                    update.into(known)
                    if self._wakeup_values(known) != before:
                        self.event.set()
                return  # the client was closed
            except RaftError as error:
                _log.info("cannot currently watch the Raft cluster for changes: %s", error)
                time.sleep(1)

    def _wakeup_values(self, known: Mapping[str, Key]) -> dict[str, str]:
        """Return the values whose change starts Patroni's next cycle early."""
        paths = [self.leader_path, self.config_path]
        leader = known.get(self.leader_path)
        # The primary writes these keys in its cycle, so a standby runs its own cycle right after that.
        if leader is not None and leader.value != self._name:
            paths += [self.status_path, self.leader_optime_path]
        return {path: known[path].value for path in paths if path in known}


def _cluster_of(keys: Mapping[str, Key]) -> Cluster:
    """Build Patroni's `Cluster` from the keys of one PostgreSQL cluster."""

    def parse_key(build: Callable[[int, str], T], name: str) -> T | None:
        return build(keys[name].version, keys[name].value) if name in keys else None

    members = [
        Member.from_node(key.version, name.removeprefix(_MEMBERS_PREFIX), None, key.value)
        for name, key in keys.items()
        if name.startswith(_MEMBERS_PREFIX)
    ]
    leader = keys.get("leader")
    if leader is not None:
        named = [member for member in members if member.name == leader.value]
        leader = Leader(leader.version, None, named[0] if named else Member(-1, leader.value, None, {}))
    status = keys.get("status") or keys.get("optime/leader")
    sync_state = keys.get("sync")
    return Cluster(
        keys["initialize"].value if "initialize" in keys else None,
        parse_key(ClusterConfig.from_node, "config"),
        leader,
        Status.from_node(status and status.value),
        members,
        parse_key(Failover.from_node, "failover"),
        SyncState.from_node(sync_state and sync_state.version, sync_state and sync_state.value),
        parse_key(TimelineHistory.from_node, "history"),
        _failsafe_members(keys.get("failsafe")),
    )


def _failsafe_members(key: Key | None) -> dict[str, str] | None:
    """Return the members that must agree before a primary continues without the store."""
    try:
        members = None if key is None else json.loads(key.value)
    except ValueError:  # an operator can write anything
        return None
    return members if isinstance(members, dict) else None


class Controller(AbstractPatroniDaemon):  # type: ignore[misc]  # Patroni has no types
    """A daemon that runs a node until SIGTERM. `patroni.daemon.abstract_main` creates and runs it."""

    def __init__(self, config: Any, logger: Any) -> None:
        """Start the node. Exit if its settings are wrong: `NodeSupervisor` would restart it for ever."""
        super().__init__(config, logger)
        try:
            settings = Settings.read(config.get("raft") or {})
            if settings.own is None:
                raise ConfigError(
                    "raft.self_addr is missing: set it to the address at which other machines reach this node"
                )
            settings.tls(is_node=True)
        except ConfigError as error:
            sys.exit(str(error))
        self._node_supervisor = NodeSupervisor(settings)

    def _run_cycle(self) -> None:
        time.sleep(1)  # SIGTERM interrupts this

    def _shutdown(self) -> None:
        self._node_supervisor.close()
