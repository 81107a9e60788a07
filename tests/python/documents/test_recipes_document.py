"""The singleton job recipes work even if their node is killed, and the calls in the migration tables exist."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import pathlib
import re
from typing import Any
from unittest.mock import create_autospec

import pytest

import aioraft
from aioraft.coordination import Grant
from aioraft.objects import Dict, List, Queue, Set, Topic
from aioraft.testing.plugin import RaftCluster
from tests import ROOT
from tests.support import PROGRAMS
from tests.support.beside import beside
from tests.support.documents import blocks, text_of
from tests.support.machines import Adder
from tests.support.processes import Processes, three_of_kind

# recipes_node.py runs it.
(_,) = blocks("docs/reference/coordination.md#singleton-jobs", "python")
SCHEDULER = (ROOT / "examples/scheduler.py").read_text(encoding="utf-8")


class Writing(Processes):
    """Replicas that write reports."""

    program = PROGRAMS / "recipes_node.py"


@pytest.mark.slow
@pytest.mark.asyncio
async def test_what_becomes_of_a_report_when_the_node_that_writes_it_is_killed(tmp_path: pathlib.Path) -> None:
    ways = ("timer", "timer, missed=run", "election", "claim", "lock")
    async with three_of_kind(Writing, tmp_path, 1) as processes:
        first, second, third = processes.all
        begun = {way: await first.ask("write", way=way, stays=True) for way in ways}
        assert None not in begun.values()
        await first.kill()
        asked = {way: second.asking("write", way=way, stays=False) for way in ways}
        await processes.start()
        await first.ask("lock")
        after = {way: await answer for way, answer in asked.items()}
        assert after.pop("timer") not in (None, begun.pop("timer"))  # it writes the report of a later tick
        assert after == begun | {"claim": None}
        assert await third.ask("write", way="lock", stays=False) is None  # the report is already written


@pytest.mark.asyncio
async def test_apscheduler_runs_on_one_node_and_fails_over_to_another(raft_cluster: RaftCluster) -> None:
    cleaned: asyncio.Queue[int] = asyncio.Queue()

    async def schedule(node: aioraft.Node[int]) -> None:
        async def clean_up() -> None:
            cleaned.put_nowait(node.id)

        shown: dict[str, Any] = {"__name__": __name__}
        exec(compile(SCHEDULER, "examples/scheduler.py", "exec", dont_inherit=True), shown)
        shown["clean_up"] = clean_up
        with contextlib.suppress(aioraft.NodeClosedError):
            await shown["schedule"](node)

    async with raft_cluster(3, Adder) as cluster, beside(*map(schedule, cluster.nodes)):
        first = await cleaned.get()
        await cluster.nodes[first - 1].aclose()
        while not cleaned.empty():
            cleaned.get_nowait()
        assert await cleaned.get() != first


@pytest.mark.slow
def test_the_calls_in_the_tables_are_valid() -> None:
    """The calls in the tables' aioraft column are valid as written."""
    text = text_of("docs/reference/comparison.md") + text_of("docs/guide/redis.md")
    cells = re.findall(r"^\| .+? \| (.*?) ?\| .*\|$", text[text.index("## Migrating from ") :], re.MULTILINE)
    expressions = [expression for cell in cells for expression in re.findall(r"`([^`]+)`", cell)]
    assert len(expressions) > 30
    names = {**vars(aioraft), **vars(aioraft.objects), "aioraft": aioraft}
    names |= {"function": print, "members": {1: "127.0.0.1:7401"}, "objects": {"prices": Dict[float]()}}
    objects = {"prices": Dict, "hits": Dict, "recent": List, "banned": Set, "jobs": Queue, "news": Topic}
    for name, kind in {"node": aioraft.Node, "grant": Grant, **objects}.items():
        names[name] = create_autospec(kind, instance=True)
    for expression in expressions:
        result = eval(expression, names)
        if inspect.iscoroutine(result):
            result.close()
