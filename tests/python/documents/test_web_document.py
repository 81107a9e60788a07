"""docs/reference/web.md#the-admin-application: its commands work, and the event fields and error statuses are the real ones."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
from typing import Any

import pytest

import aioraft
from aioraft._web._error_responses import STATUSES
from aioraft._web._status_history import Recorder
from aioraft.testing import TEST_CONFIG
from tests import ROOT
from tests.support.documents import blocks, commands
from tests.support.machines import Kept
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.single_nodes import alone
from tests.support.web_servers import served_by_aiohttp

TOKEN = "a token of the test"


@pytest.mark.slow
@pytest.mark.asyncio
async def test_the_commands() -> None:
    said = []
    async with contextlib.AsyncExitStack() as stack:
        addresses = stack.enter_context(reserved_addresses(4))
        *members, (_, fourth) = addresses.items()
        nodes = [
            aioraft.Node(id=number, members=dict(members), data_dir=None, state_machine=Kept(), config=TEST_CONFIG)
            for number, _ in members
        ]
        url, *_ = [
            await stack.enter_async_context(served_by_aiohttp(node, token=TOKEN, open_to="loopback")) for node in nodes
        ]
        await nodes[0].ready()
        for command in commands("docs/reference/web.md#the-admin-application"):
            here = command.replace("http://127.0.0.1:9400/", url).replace("127.0.0.1:7404", fourth)
            process = await asyncio.create_subprocess_shell(
                here.replace("curl", "curl --silent --show-error --fail-with-body", 1),
                env=os.environ | {"TOKEN": TOKEN},
                stdout=asyncio.subprocess.PIPE,
            )
            output, _ = await asyncio.wait_for(process.communicate(), DEADLINE_S)
            assert process.returncode == 0, (command, output)
            said.append(output.decode())
    assert said[0] == '{"leader": 2}\n'
    assert '"members": [1, 2, 3, 4]' in said[1]
    assert re.fullmatch(r'\{"index": \d+\}\n', said[2])


def test_the_statuses_of_errors() -> None:
    text = (ROOT / "docs/reference/errors.md").read_text(encoding="utf-8")
    named = re.findall(r"^\| `(\w+)` \| (\d+) \|", text, re.MULTILINE)
    assert len(named) > len(STATUSES)
    for name, status in named:
        kind = getattr(aioraft, name)
        assert int(status) == next((status for parent, status, _ in STATUSES if issubclass(kind, parent)), 500), name


def fields(example: Any) -> Any:
    """Return the field names of a JSON object and of its nested objects."""
    if isinstance(example, list):
        return fields(example[0]) if example else None
    return {name: fields(value) for name, value in example.items()} if isinstance(example, dict) else None


@pytest.mark.asyncio
async def test_the_schema_of_the_events() -> None:
    (event,) = (
        block for block in blocks("docs/reference/web.md#the-admin-application", "text") if '"samples"' in block
    )
    shown = json.loads(re.sub(r"//.*", "", event))
    async with alone() as node, node.lock("backup"):
        events = Recorder.of(node).events()
        real: dict[str, Any] = {}
        while not (real and real["locks"] and real["samples"]):
            real = json.loads((await anext(events)).partition(b"data: ")[2])
    assert fields(real | {"node": {}}) == fields(shown)
