"""`Node(metadata=)`: the metadata that a node publishes about itself."""

from __future__ import annotations

import contextlib
import socket

import pytest

import aioraft
from aioraft.testing import TEST_CONFIG
from tests.support.machines import Adder
from tests.support.single_nodes import node
from tests.support.waiting import until


@pytest.mark.parametrize(
    ("metadata", "says"),
    [
        ({"zone": 1}, "it must map str to str"),
        ("zone", "it must map str to str"),
        ({"zone": "\udc80"}, "it must map str to str in UTF-8"),
        ({"zone": "é" * 2047}, "metadata has 4098 bytes"),
    ],
)
def test_invalid_metadata_is_refused_at_once(metadata: object, says: str) -> None:
    with pytest.raises(aioraft.ConfigError, match=says):
        node(metadata=metadata)


def test_the_name_is_a_reserved_key_and_counts_towards_the_size_limit() -> None:
    by_name = {"id": None, "members": None, "name": "a", "seeds": ["a:1"], "bootstrap_expect": 1}
    with pytest.raises(aioraft.ConfigError, match="the value of name=: leave it out"):
        node(**by_name, metadata={"name": "b"})
    node(**by_name, metadata={"zone": "z" * 4087})
    with pytest.raises(aioraft.ConfigError, match="metadata has 4097 bytes"):
        node(**by_name, metadata={"zone": "z" * 4088})


@pytest.mark.asyncio
async def test_a_node_publishes_its_metadata_and_restores_it_after_a_change() -> None:
    ports = [socket.create_server(("127.0.0.1", 0)) for _ in range(3)]
    members = {number: f"127.0.0.1:{port.getsockname()[1]}" for number, port in enumerate(ports, start=1)}
    own = {number: {"http": f"http://10.0.0.{number}"} for number in members}
    async with contextlib.AsyncExitStack() as stack:
        nodes = [
            await stack.enter_async_context(
                aioraft.Node(
                    id=number,
                    members=members,
                    data_dir=None,
                    state_machine=Adder(),
                    listen=port,
                    metadata=own[number] if number < 3 else None,
                    config=TEST_CONFIG,
                )
            )
            for number, port in zip(members, ports, strict=True)
        ]

        def known(expected: dict[int, dict[str, str]]) -> bool:
            return all({number: info.metadata for number, info in one.members().items()} == expected for one in nodes)

        said = {1: own[1], 2: own[2], 3: {}}
        await until(lambda: known(said), "all nodes to have the metadata of nodes 1 and 2")
        await nodes[2].update_member(3, metadata={"rack": "7"})
        await until(lambda: known(said | {3: {"rack": "7"}}), "node 3, which sets no metadata, to keep the update")
        change = await nodes[2].update_member(1, metadata={"rack": "8"})
        await until(lambda: known(said | {3: {"rack": "7"}}), "node 1 to restore its own metadata")
        await until(lambda: nodes[0].status().applied > change.index, "the change, and what follows it, to be applied")
