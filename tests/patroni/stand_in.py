"""What Patroni, its features and its tests import of its former Raft library; `sitecustomize` has them find it here."""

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
"""Names of the former library: the tests that use them are left out."""
RaftError = StoreError
main = patroni_raft_controller


class KVStoreTTL:
    """As much of Patroni's class of that name as its tests use: a copy of the keys that can also be read when the nodes
    have no majority.
    """

    def __init__(self, on_ready: Callable[[], object], *_: object, **section: Any) -> None:
        """Be a client of the nodes that the section names."""
        self._on_ready = on_ready
        self._copy: dict[str, Key] = {}
        self._store = Raft({"name": "tests", "scope": "tests", "patronictl": True, **section}, None)
        psutil.Popen.suspend, psutil.Popen.resume = to_all("suspend"), to_all("resume")  # in the features' own process

    @classmethod
    def of(cls, store: Raft) -> KVStoreTTL:
        """Return what such a store is made on."""
        made = cls.__new__(cls)
        made._store = store
        made._wait()
        return made

    def startAutoTick(self) -> None:  # noqa: N802
        self._wait()
        threading.Thread(target=self._follow, daemon=True).start()
        self._on_ready()

    def _wait(self) -> None:
        """Wait for an answer of the nodes, as the former library did when it was made."""
        while True:
            with contextlib.suppress(StoreError):
                self._store._call(self._store._keys.get, "")
                return

    def _follow(self) -> None:
        while True:
            try:
                for update in self._store._keys.watch():
                    update.into(self._copy)
                return  # destroyed
            except aioraft.RaftError:
                time.sleep(1)

    def set(self, path: str, value: str) -> bool:
        return self._store._write(path, value) > 0

    def get(self, path: str) -> dict[str, str] | None:
        key = self._copy.get(path)
        return None if key is None else {"value": key.value}

    def destroy(self) -> None:
        self._store.close()


def to_all(signal: str) -> Callable[[psutil.Popen], None]:
    """Return what signals a process and its children: Patroni's features stop its store, whose node is such a child."""

    def send(process: psutil.Popen) -> None:
        for one in (psutil.Process(process.pid), *process.children(recursive=True)):
            getattr(one, signal)()

    return send


Raft._sync_obj = property(KVStoreTTL.of)
