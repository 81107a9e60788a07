"""Nodes that start from a restored backup."""

from __future__ import annotations

import pathlib
from typing import Any

import aioraft
from aioraft.testing import TEST_CONFIG
from tests.support.command_line import CLUSTER


def node_of(number: int, members: dict[int, str], data: pathlib.Path, machine: aioraft.StateMachine[int]) -> Any:
    return aioraft.Node(
        id=number, members=members, data_dir=data, state_machine=machine, cluster=CLUSTER[1], config=TEST_CONFIG
    )


async def token_of(calls: aioraft.Calls[Any]) -> int:
    async with calls.lock("import") as grant:
        return grant.token
