"""This machine's node of the Raft cluster for Patroni: its replicated `Keys`, its `Settings`, and `NodeSupervisor`,
which runs the node in a child process.

The child process runs this module as a program. A node whose disk was full, or failed, can continue only in a new
process, and Patroni must not restart for that, since it would stop PostgreSQL. `NodeSupervisor` is in Patroni's
process, and restarts the node's process when it ends. The node's process reads its settings from standard input, and
ends when that pipe is closed.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import json
import logging
import os
import signal
import subprocess
import sys
import threading
import typing
from collections.abc import Mapping
from typing import IO, Any, Final, NamedTuple, Never, Self

import aioraft

from .._binding._config import TLS, is_loopback, parse_address
from .._binding._errors import ConfigError, safe_repr
from ..objects import Dict, Table, command

_log = logging.getLogger("aioraft.patroni")


CLUSTER: Final = "patroni"
"""The name of the Raft cluster, which may serve several clusters of PostgreSQL."""
OBJECT: Final = "keys"


class Key(NamedTuple):
    """The content of a key."""

    value: str
    version: int
    """The index of the log entry that wrote it. No two writes have the same version."""


class Keys(Dict[Key]):
    """A dictionary with conditional writes, and with locks. A lock is a key whose value is the name of its holder."""

    _last: Table[str, str]
    """The last holder of each lock, also while it is free."""

    @command
    def write(
        self, key: str, value: str, ttl: float | None = None, *, exists: bool | None = None, version: int | None = None
    ) -> int:
        """Store a value and return its version, or 0 if the key does not match `exists` or `version`."""
        found = self._items.get(key)
        if exists not in (None, found is not None) or version not in (None, found and found.version):
            return 0
        self._put(key, Key(value, self.entry.index), ttl)
        return self.entry.index

    @command
    def remove(self, key: str, *, value: str | None = None, version: int | None = None) -> bool:
        """Remove a key. Return False if it does not match `value` or `version`."""
        found = self._items.get(key)
        if value not in (None, found and found.value) or version not in (None, found and found.version):
            return False
        if found is not None:
            self._deadlines.drop(key)
            self._remove(key)
        return True

    @command
    def remove_under(self, prefix: str) -> bool:
        """Remove all keys with this prefix, and forget the last holders of locks there; return True."""
        for key in self._items._sorted_keys(prefix):
            self._deadlines.drop(key)
            self._remove(key)
        for key in self._last._sorted_keys(prefix):
            del self._last[key]
        return True

    @command
    def take(self, key: str, name: str, ttl: float, *, by_force: bool = False) -> bool:
        """Give a lock to `name` for `ttl` seconds, if it is free or `by_force`; return whether it was given."""
        if key in self._items and not by_force:
            return False
        self._put(key, Key(name, self.entry.index), ttl)
        self._last[key] = name
        return True

    @command
    def renew(self, key: str, name: str, ttl: float) -> bool:
        """Let `name` keep a lock for `ttl` seconds from now; return whether it still has it.

        If the lock has expired, `name` gets it again, unless another holder has had it since: that holder may have
        changed what the lock protects.
        """
        found = self._items.get(key)
        if found is None:
            if self._last.get(key) != name:
                return False
            self._put(key, Key(name, self.entry.index), ttl)
        elif found.value == name:
            self._deadlines.set(key, ttl)
        return found is None or found.value == name


@dataclasses.dataclass(frozen=True, kw_only=True)
class Settings:
    """The addresses of the Raft cluster, and which of its nodes is on this machine."""

    nodes: list[str]
    """The addresses of all nodes, in the same order on all machines."""
    own: str | None
    """The address of this machine's node, if it has one."""
    listen: str | None
    data_dir: str
    password: str | None
    ca: str | None
    cert: str | None
    key: str | None
    insecure: bool
    """Whether the operator allows a new cluster that `is_exposed`."""

    @classmethod
    def read(cls, section: Mapping[str, Any]) -> Self:
        """Read the section `raft:` of Patroni's configuration. Raises `ConfigError`."""
        own = section.get("self_addr") or None
        partners: str | list[str] = section.get("partner_addrs") or []
        named = {*([partners] if isinstance(partners, str) else partners), *([own] if own else [])}
        nodes = sorted(str(address) for address in named)
        if not nodes:
            raise ConfigError("raft: it needs self_addr, partner_addrs, or both")
        for node in nodes:
            parse_address("an address in raft", node)
        insecure = section.get("insecure", False)
        if not isinstance(insecure, bool):
            raise ConfigError(f"raft.insecure = {safe_repr(insecure)}: it must be true or false, without quotes")
        return cls(
            nodes=nodes,
            own=own,
            listen=section.get("bind_addr") or None,
            data_dir=os.path.join(section.get("data_dir") or "", f"{own}.aioraft"),
            password=None if section.get("password") in (None, "") else str(section["password"]),
            ca=section.get("cacert"),
            cert=section.get("cert"),
            key=section.get("key"),
            insecure=insecure,
        )

    @property
    def contacts(self) -> list[str]:
        """The addresses of the nodes, in the order in which a client on this machine tries them."""
        return sorted(self.nodes, key=lambda node: node != self.own)

    def tls(self, *, is_node: bool) -> TLS | None:
        """Return the TLS settings: with the given certificates, or with ones derived from the password. None without
        either.

        Raises `ConfigError`, for example if cryptography is not installed.
        """
        if self.ca is not None:
            return TLS(ca=self.ca, cert=self.cert, key=self.key)
        if self.password is None:
            return None
        try:
            from ._password import certificates
        except ImportError as error:
            raise ConfigError("raft.password needs the package cryptography: pip install 'aioraft[patroni]'") from error
        host, _ = parse_address("raft.self_addr", self.own) if is_node else (None, None)
        return TLS(**certificates(self.password, host))  # type: ignore[arg-type]

    @property
    def is_exposed(self) -> bool:
        """Whether other machines can reach the node without encryption."""
        host, _ = parse_address("raft.bind_addr", self.listen or self.own)
        return self.ca is None and self.password is None and host != "localhost" and not is_loopback(host)


_RESTART_DELAY_S: Final = 1.0
"""The backoff before the node's process is started again."""
_CLOSE_TIMEOUT_S: Final = 10.0
"""How long a node may take to close. If it leads, it first transfers leadership."""


class NodeSupervisor:
    """Runs the node's process for as long as this process lives. The node's process ends when the pipe between the
    two is closed, which also happens if this process is killed.
    """

    def __init__(self, settings: Settings) -> None:
        self._settings = json.dumps(dataclasses.asdict(settings)).encode() + b"\n"
        self._closing = threading.Event()
        self._process: subprocess.Popen[bytes] | None = None
        self._supervisor = threading.Thread(target=self._supervise, name="aioraft-node", daemon=True)
        self._supervisor.start()

    def close(self) -> None:
        self._closing.set()
        self._close_pipe()
        self._supervisor.join(_CLOSE_TIMEOUT_S)

    def _supervise(self) -> None:
        while not self._closing.is_set():
            # The node runs in a separate session, so that Ctrl-C in a terminal reaches only Patroni. Patroni still
            # needs the node while it shuts down.
            try:
                self._process = subprocess.Popen(  # noqa: S603
                    [sys.executable, "-m", f"{__package__}._node"],
                    bufsize=0,
                    stdin=subprocess.PIPE,
                    start_new_session=True,
                )
            except OSError as error:  # for example a lack of memory, which may be temporary
                _log.warning("the Raft node's process failed to start; retrying: %s", error)
                self._closing.wait(_RESTART_DELAY_S)
                continue
            with contextlib.suppress(OSError, ValueError):  # the process has ended already, or `close` was faster
                typing.cast(IO[bytes], self._process.stdin).write(self._settings)
            if self._closing.is_set():  # `close` may have closed only the previous process's pipe
                self._close_pipe()
            status = self._process.wait()
            self._close_pipe()
            if not self._closing.is_set():
                _log.warning("the Raft node's process exited with status %d; restarting it", status)
                self._closing.wait(_RESTART_DELAY_S)

    def _close_pipe(self) -> None:
        if self._process is not None and self._process.stdin is not None:
            self._process.stdin.close()


# The program

_MIB = 1024 * 1024


def _make_node(settings: Settings) -> aioraft.Node[Never]:
    """Return this machine's node. Only the operator's explicit choice lets it bootstrap an unprotected cluster.

    It still starts in an existing one, also on an empty disk: otherwise an upgrade would stop PostgreSQL.
    """
    join_only = settings.is_exposed and not settings.insecure
    if join_only:
        _log.warning(
            "the section raft: has neither a password nor certificates, so any program that reaches %s can read and "
            "change the store. This node joins an existing cluster, but does not bootstrap a new one: for that, set "
            "raft.password on all machines, or raft.insecure: true if the network is trusted",
            settings.listen or settings.own,
        )
    # The state takes only some KiB, so the log needs less than the default of 256 MiB.
    config = aioraft.Config(
        log_bytes=16 * _MIB, tls=settings.tls(is_node=True), insecure=settings.is_exposed, join_only=join_only
    )
    return aioraft.Node[Never](
        name=str(settings.own),
        advertise=settings.own,
        listen=settings.listen,
        seeds=settings.nodes,
        bootstrap_expect=len(settings.nodes),
        data_dir=settings.data_dir,
        cluster=CLUSTER,
        objects={OBJECT: Keys()},
        config=config,
    )


async def _run_until_stdin_closes(settings: Settings) -> None:
    """Run until standard input ends. Raises `RaftError` if the node cannot start, or stops by itself."""
    node = _make_node(settings)
    loop = asyncio.get_running_loop()
    stdin_closed = asyncio.Event()
    # Standard input is readable again only when it is closed: nothing follows the settings.
    loop.add_reader(sys.stdin.fileno(), stdin_closed.set)
    stdin_task = asyncio.create_task(stdin_closed.wait())
    node_task = asyncio.create_task(_run_node(node))
    async with contextlib.aclosing(node):
        await asyncio.wait([stdin_task, node_task], return_when=asyncio.FIRST_COMPLETED)
        loop.remove_reader(sys.stdin.fileno())
        stdin_task.cancel()
    with contextlib.suppress(aioraft.NodeClosedError):  # the node was closed before its start was complete
        await node_task


async def _run_node(node: aioraft.Node[Never]) -> None:
    await node.start()
    await node.wait_stopped()


def main() -> None:
    # A service manager such as systemd signals all processes of a service at once. Ignore the signal: Patroni cannot
    # release its leader lock without the node.
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s: %(message)s")
    try:
        asyncio.run(_run_until_stdin_closes(Settings(**json.loads(sys.stdin.buffer.readline()))))
    except aioraft.RaftError as error:
        _log.error("the Raft node has stopped: %s", error)
        sys.exit(1)


if __name__ == "__main__":
    main()
