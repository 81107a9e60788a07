"""docs/reference/workers.md#clients: its program does what it says."""

from __future__ import annotations

import contextlib
from typing import Any

import pytest

import aioraft
from aioraft.objects import Dict
from aioraft.testing import TEST_CONFIG
from tests.support.documents import blocks
from tests.support.processes import reserved_addresses

(PROGRAM,) = blocks("docs/reference/workers.md#clients", "python")


@pytest.mark.asyncio
async def test_a_client_of_the_shop(capsys: pytest.CaptureFixture[str]) -> None:
    shown: dict[str, Any] = {"__name__": __name__}
    exec(compile(PROGRAM, "docs/reference/workers.md#clients", "exec", dont_inherit=True), shown)
    async with contextlib.AsyncExitStack() as nodes:
        members = nodes.enter_context(reserved_addresses(3))
        for number in members:
            objects = {"prices": Dict[float]()}
            node = aioraft.Node(id=number, members=members, data_dir=None, objects=objects, config=TEST_CONFIG)
            await nodes.enter_async_context(node)
        await objects["prices"].put("bolt", 0.25)
        shown["nodes"] = list(members.values())
        await shown["main"]()
    assert capsys.readouterr().out == "{'bolt': 0.125}\n"
