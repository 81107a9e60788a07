"""docs/reference/objects.md and docs/guide/replicated.md: the functions that they show do what they say."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from aioraft.objects import Objects, Queue
from aioraft.testing.plugin import RaftCluster
from tests.support.beside import beside
from tests.support.documents import blocks, files

MODELS, WAITING = blocks("docs/reference/objects.md", "python")
(EXCEPTIONS,) = blocks("docs/guide/replicated.md", "python")
ACCOUNTS = files("docs/guide/replicated.md")["accounts.py"]


def run(program: str) -> dict[str, Any]:
    shown: dict[str, Any] = {"__name__": __name__}
    exec(compile(program, "docs/reference/objects.md", "exec", dont_inherit=True), shown)
    return shown


@pytest.mark.asyncio
async def test_waiting(raft_cluster: RaftCluster) -> None:
    shown = run(ACCOUNTS + WAITING)
    async with raft_cluster(3, lambda: Objects({"accounts": shown["Accounts"]()})) as cluster:
        accounts = shown["Accounts"].on(cluster.nodes[0], "accounts")
        sent = asyncio.Queue[int]()
        async with beside(shown["show_balance"](accounts.balance, "eve", sent.put)):
            for cents in (5, 10):
                await accounts.deposit("eve", 5)
                assert await sent.get() == cents


@pytest.mark.slow
@pytest.mark.asyncio
async def test_models_and_exceptions(raft_cluster: RaftCluster, capsys: pytest.CaptureFixture[str]) -> None:
    shown = run(MODELS) | run(EXCEPTIONS)
    job: Any = shown["Mail"] | shown["Report"]
    async with (
        raft_cluster(1, lambda: Objects({"jobs": Queue[job](), "tickets": shown["Tickets"]()})) as cluster,
        cluster.connect() as client,
    ):
        await shown["work"](Queue[job].on(client, "jobs"))
        await shown["buy"](shown["Tickets"].on(client, "tickets"))
    assert capsys.readouterr().out == "Report(month=3)\nonly 2\n"
