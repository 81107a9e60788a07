"""Clients that use groups while their node is still starting."""

import asyncio
import socket
import time

import pytest

import aioraft
from aioraft.testing import TEST_CONFIG
from tests.support.machines import Adder
from tests.support.rooms import Room


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_client_opens_a_group_while_the_loop_of_a_starting_node_is_busy(tmp_path):
    listener = socket.create_server(("127.0.0.1", 0))
    address = f"127.0.0.1:{listener.getsockname()[1]}"

    async def open_lobby():
        async with aioraft.connect(address) as client:
            return (await client.groups("rooms", Room).open("lobby")).name

    node = aioraft.Node(
        id=1, members={1: address}, listen=listener, data_dir=tmp_path, state_machine=Adder(), config=TEST_CONFIG
    )
    node.groups("rooms", Room)
    opening = asyncio.create_task(asyncio.to_thread(asyncio.run, open_lobby()))
    starting = asyncio.create_task(node.start())
    try:
        while not starting.done():
            time.sleep(0.15)
            await asyncio.sleep(0)
        await starting
        assert await opening == "lobby"
    finally:
        await node.aclose()
