"""Replaces the modules of Patroni that use PySyncObj, for Patroni and its own tests. `sitecustomize` installs it."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable
from typing import Any

import psutil
from patroni.dcs import Cluster

import aioraft
from aioraft._patroni import patroni_raft_controller
from aioraft._patroni._node import Key
from aioraft._patroni.raft import Raft, StoreError

__all__ = ["Cluster", "KVStoreTTL", "Raft", "RaftError", "main"]

DynMemberSyncObj = SyncObjUtility = TCPTransport = _TCPTransport = object
"""Placeholders for classes that belong to PySyncObj. The tests that use them are not run."""
RaftError = StoreError
main = patroni_raft_controller


class KVStoreTTL:
    """The part of Patroni's class of this name that its tests use: a copy of the keys that can also be read when the
    nodes have no majority.
    """

    def __init__(self, on_ready: Callable[[], object], *_: object, **section: Any) -> None:
        """Connect as a client to the nodes in `section`, the `raft:` part of Patroni's configuration."""
        self._on_ready = on_ready
        self._copy: dict[str, Key] = {}
        self._store = Raft({"name": "tests", "scope": "tests", "patronictl": True, **section}, None)
        # Only the process that runs Patroni's acceptance tests calls this constructor. So `psutil` is patched here,
        # and not at import, which would affect Patroni's own processes too.
        psutil.Popen.suspend, psutil.Popen.resume = signal_with_children("suspend"), signal_with_children("resume")

    @classmethod
    def of(cls, store: Raft) -> KVStoreTTL:
        """Return a `KVStoreTTL` for an existing store."""
        instance = cls.__new__(cls)
        instance._store = store
        instance._wait_for_nodes()
        return instance

    def startAutoTick(self) -> None:  # noqa: N802
        self._wait_for_nodes()
        threading.Thread(target=self._mirror_keys, daemon=True).start()
        self._on_ready()

    def _wait_for_nodes(self) -> None:
        """Wait until the nodes answer, as Patroni's store on PySyncObj does when it is created."""
        while True:
            with contextlib.suppress(StoreError):
                self._store._call(self._store._keys.get, "")
                return

    def _mirror_keys(self) -> None:
        while True:
            try:
                for update in self._store._keys.watch():
                    update.into(self._copy)
                return  # `destroy` was called
            except aioraft.RaftError:
                time.sleep(1)

    def set(self, path: str, value: str) -> bool:
        return self._store._write(path, value) > 0

    def get(self, path: str) -> dict[str, str] | None:
        key = self._copy.get(path)
        return None if key is None else {"value": key.value}

    def destroy(self) -> None:
        self._store.close()


def signal_with_children(signal: str) -> Callable[[psutil.Popen], None]:
    """Return a function that signals a process and its children.

    Patroni's acceptance tests suspend the store's process, and aioraft's node runs in a child of it.
    """

    def send(process: psutil.Popen) -> None:
        for one in (psutil.Process(process.pid), *process.children(recursive=True)):
            getattr(one, signal)()

    return send


Raft._sync_obj = property(KVStoreTTL.of)
