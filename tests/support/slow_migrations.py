"""Migrations of a `Database` that take virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from aioraft._binding._replica._writer_thread import WriterThread

FIRST = {"table": "CREATE TABLE t (x UNIQUE)"}
SECOND = FIRST | {"fill": "INSERT INTO t VALUES ('secret')"}


def delay_writes(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    """Delay each write that needs a thread. A migration without a schema change counts as running meanwhile."""
    start = WriterThread.start

    def start_now(thread: WriterThread, name: str, work: Callable[[], None]) -> None:
        thread._on_tick()  # interrupts the write if its node has ended meanwhile
        start(thread, name, work)

    def start_later(thread: WriterThread, name: str, work: Callable[[], None]) -> None:
        asyncio.get_running_loop().call_later(seconds if name == "aioraft-write" else 0, start_now, thread, name, work)

    monkeypatch.setattr(WriterThread, "start", start_later)
    # A simulated interruption could otherwise move the migration to its thread before it has begun.
    monkeypatch.setattr("aioraft.sqlite._slow_write_offload._SIMULATED_OPCODES_MAX", 10**9)
