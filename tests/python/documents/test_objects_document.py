"""docs/objects.md: its programs do what it says."""

from __future__ import annotations

import asyncio
import re
from typing import Any

import pytest

from aioraft.objects import Dict, Objects, Queue
from aioraft.testing.plugin import RaftCluster, RaftSimulation
from beside import beside
from documents import ROOT, blocks

ACCOUNTS, WAITING, MODELS, EXCEPTIONS = blocks("docs/objects.md", "python")


def run(program: str) -> dict[str, Any]:
    shown: dict[str, Any] = {"__name__": __name__}
    exec(compile(program, "docs/objects.md", "exec", dont_inherit=True), shown)
    return shown


@pytest.mark.asyncio
async def test_accounts(raft_cluster: RaftCluster, capsys: pytest.CaptureFixture[str]) -> None:
    shown = run(ACCOUNTS + WAITING)
    async with raft_cluster(3, lambda: Objects({"accounts": shown["Accounts"]()})) as cluster:
        accounts = shown["Accounts"].on(cluster.nodes[0], "accounts")
        await shown["pay"](accounts)
        assert capsys.readouterr().out == "200 of which this node knew 200\n"
        assert not await accounts.transfer("ann", "bob", 301)
        assert (await accounts.balance("ann"), await accounts.balance("bob")) == (300, 200)
        sent = asyncio.Queue[int]()
        async with beside(shown["show_balance"](accounts.balance, "eve", sent.put)):
            for cents in (5, 10):
                await accounts.deposit("eve", 5)
                assert await sent.get() == cents


@pytest.mark.asyncio
async def test_models_and_exceptions(raft_cluster: RaftCluster, capsys: pytest.CaptureFixture[str]) -> None:
    shown = run(MODELS) | run(EXCEPTIONS)
    job: Any = shown["Mail"] | shown["Report"]
    async with (
        raft_cluster(1, lambda: Objects({"jobs": Queue[job](), "tickets": shown["Tickets"]()})) as cluster,
        cluster.connect() as client,
    ):
        await shown["work"](client)
        await shown["buy"](shown["Tickets"].on(client, "tickets"))
    assert capsys.readouterr().out == "Report(month=3)\nonly 2\n"


def test_the_simulation(raft_simulation: RaftSimulation) -> None:
    """Uses the state machine and the command from the page's text."""
    text = (ROOT / "docs/objects.md").read_text(encoding="utf-8")
    machine, command = re.findall(r"`(lambda: Objects[^`]+|Dict\S+\.encode[^`]+)`", text)
    names = {"Dict": Dict, "Objects": Objects}
    raft_simulation(3, eval(machine, names), command=lambda _: eval(command, names)).run(seconds=60)
