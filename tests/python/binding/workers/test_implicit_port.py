"""The port that `Node.from_env` opens without settings admits only the node's user and root."""

import asyncio
import contextlib
import os
import socket
import sys

import pytest

import aioraft
from aioraft._cli import main
from aioraft._cli._command import ExitStatus
from aioraft.objects import Dict

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="only root can act as another user"),
]
NOBODY = 65534


@contextlib.asynccontextmanager
async def as_user(user, address):
    """Yield an address that leads to `address`, through sockets that belong to `user`."""
    host, _, port = address.rpartition(":")

    async def copy(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            while part := await reader.read(1 << 16):
                writer.write(part)

    async def forward(reader, writer):
        onward = socket.socket()
        os.fchown(onward.fileno(), user, -1)
        onward.connect((host, int(port)))
        from_node, to_node = await asyncio.open_connection(sock=onward)
        await asyncio.gather(copy(reader, to_node), copy(from_node, writer))

    async with asyncio.TaskGroup() as forwarding:
        server = await asyncio.start_server(lambda *ends: forwarding.create_task(forward(*ends)), "127.0.0.1", 0)
        with contextlib.closing(server):
            yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"


def address_of(worker):
    return worker.members()[worker.member_id].address


async def command(*arguments):
    return await asyncio.to_thread(main, list(arguments))


async def test_another_user_cannot_read_or_back_up_the_data(tmp_path, capsys):
    keys = Dict[str]()
    async with aioraft.Node.from_env(objects={"keys": keys}, data_dir=tmp_path / "data") as worker:
        await keys.put("password", "correct horse")
        async with as_user(NOBODY, address_of(worker)) as address:
            with pytest.raises(aioraft.ConfigError, match="own user"):
                await aioraft.connect(address).start()
            assert await command("backup", str(tmp_path / "all.backup"), "--node", address) != ExitStatus.OK
            assert "own user" in capsys.readouterr().err
        assert await command("get", "password", "--node", address_of(worker)) == ExitStatus.OK
        assert "correct horse" in capsys.readouterr().out


async def test_an_explicit_address_admits_every_user(tmp_path):
    async with (
        aioraft.Node.from_env(data_dir=tmp_path, listen="127.0.0.1:0") as worker,
        as_user(NOBODY, address_of(worker)) as address,
        aioraft.connect(address) as client,
    ):
        assert await client.read_barrier() > 0
