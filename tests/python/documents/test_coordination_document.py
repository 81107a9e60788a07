"""docs/guide/locks.md: its program does what it says."""

from __future__ import annotations

import sqlite3
from typing import Any

import pytest

from aioraft.testing.plugin import RaftCluster
from tests.support.beside import beside
from tests.support.documents import blocks
from tests.support.machines import Adder
from tests.support.waiting import until

DOCUMENT = "docs/guide/locks.md"
(PROGRAM,) = blocks("docs/guide/locks.md", "python")


@pytest.mark.asyncio
async def test_the_program_runs(raft_cluster: RaftCluster, capsys: pytest.CaptureFixture[str]) -> None:
    def has_said(*texts: str) -> bool:
        said.append(capsys.readouterr().out)
        return all(text in "".join(said) for text in texts)

    shown: dict[str, Any] = {}
    said: list[str] = []
    exec(compile(PROGRAM, DOCUMENT, "exec"), shown)
    async with raft_cluster(3, Adder) as cluster:
        one, other, _ = cluster.nodes
        with sqlite3.connect(":memory:") as database:
            database.execute("CREATE TABLE invoices (paid, fence)")
            database.execute("INSERT INTO invoices VALUES (0, 0), (0, 1 << 62)")
            await shown["pay"](one, database)
            assert database.execute("SELECT paid FROM invoices").fetchall() == [(1,), (0,)]
        database.close()
        async with beside(shown["watch"](other)):
            await until(lambda: has_said("no leader"), "the observer")
            async with one.election("scheduler"):
                await until(lambda: has_said("node 1 leads"), "an election")
