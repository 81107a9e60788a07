"""docs/reference/transactions.md and its examples do what they say."""

from __future__ import annotations

import asyncio
import runpy
from typing import Any

import pytest

from aioraft.objects import Dict, List, Objects
from aioraft.testing.plugin import RaftCluster
from tests import ROOT
from tests.support.documents import blocks

DOCUMENT = "docs/reference/transactions.md"
FUNCTIONS = blocks(DOCUMENT, "python")


def run(program: str) -> dict[str, Any]:
    shown: dict[str, Any] = {"__name__": __name__}
    exec(compile(program, DOCUMENT, "exec", dont_inherit=True), shown)
    return shown


@pytest.mark.asyncio
async def test_the_functions(raft_cluster: RaftCluster) -> None:
    shown, routes = run("\n".join(FUNCTIONS)), Dict[str]()
    history = List[str]()
    async with raft_cluster(1, lambda: Objects({"routes": routes, "history": history})) as cluster:
        await shown["publish"](cluster.nodes[0], routes, history)
        assert (await routes.keys(), await history.size()) == (["eu/shop"], 1)


@pytest.mark.parametrize(
    ("name", "output"),
    [
        ("seats", "True\nFalse\n{'A1': 'sold to ada', 'A2': 'sold to ada'} tickets for ada\n"),
        ("rate_limit", "5 of 20 requests are allowed\n"),
    ],
)
def test_the_examples(name: str, output: str, capsys: pytest.CaptureFixture[str]) -> None:
    runpy.run_path(str(ROOT / f"examples/{name}.py"), run_name="__main__")
    assert capsys.readouterr().out == output


@pytest.mark.asyncio
async def test_no_seat_is_sold_if_one_hold_has_expired(raft_cluster: RaftCluster) -> None:
    shown = runpy.run_path(str(ROOT / "examples/seats.py"))
    async with raft_cluster(1, lambda: Objects({name: shown[name] for name in ("seats", "mails")})) as cluster:
        [node] = cluster.nodes
        await node.transact(shown["hold"], ["A1"], "ada", 600)
        await node.transact(shown["hold"], ["A2"], "ada", 0.05)
        await asyncio.wait_for(anext(it async for it in shown["seats"].watch("A2") if not it.items), 30)
        with pytest.raises(LookupError):
            await node.transact(shown["buy"], ["A1", "A2"], "ada")
        assert await shown["seats"].items() == {"A1": "held by ada"}
