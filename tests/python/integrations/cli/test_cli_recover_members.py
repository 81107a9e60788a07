"""`aioraft recover` asks the recorded members first, and refuses while its cluster is running."""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import http.server
import pathlib
import shutil
import socket
import threading
import time
from collections.abc import AsyncIterator, Iterator

import pytest

import aioraft
from aioraft import _cli, _core
from aioraft._cli._command import ExitStatus as Status
from aioraft._cli._disk import _recover, _running_members
from tests.support.certificates import Authority
from tests.support.machines import Adder
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.tls_nodes import config
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.asyncio]


class Site:
    """Three members with fixed addresses, whose node 3 is to be recovered."""

    def __init__(self, folder: pathlib.Path, members: dict[int, str], capsys: pytest.CaptureFixture[str]) -> None:
        self.folder = folder
        self.members = members
        self.tls: aioraft.TLS | None = None
        self._capsys = capsys

    def node(self, number: int, members: dict[int, str] | None = None, cluster: str = "default") -> aioraft.Node[int]:
        return aioraft.Node(
            id=number,
            members=members or self.members,
            data_dir=self.folder / str(number),
            state_machine=Adder(),
            cluster=cluster,
            config=config(self.tls),
        )

    async def run_and_stop(self) -> None:
        async with self.node(1) as first, self.node(2), self.node(3) as third:
            await first.propose(b"1", timeout=DEADLINE_S)
            await third.read_barrier(timeout=DEADLINE_S)
            await until(lambda: all(peer.connected for peer in third.status().peers), "node 3 to connect")

    def listen(self, number: int) -> socket.socket:
        host, _, port = self.members[number].rpartition(":")
        return socket.create_server((host, int(port)))

    async def recover(self, *options: str, data_dir: str = "3", status: Status = Status.OK) -> str:
        """Run the command, and return its standard error. Unless it succeeds, nothing may have changed."""
        path = str(self.folder / data_dir)
        self._capsys.readouterr()
        ended = await asyncio.to_thread(_cli.main, ["recover", path, *options])
        errors = self._capsys.readouterr().err
        assert ended == status, errors
        voters = _core.inspect(path)["membership"]["committed"]["voters"]
        assert voters == ([3] if status == Status.OK else [1, 2, 3])
        return errors


@pytest.fixture
def site(tmp_path: pathlib.Path, capsys: pytest.CaptureFixture[str]) -> Iterator[Site]:
    with reserved_addresses(3) as members:
        yield Site(tmp_path, dict(members), capsys)


def tls_options(tls: aioraft.TLS) -> list[str]:
    return [f"--tls-cert={tls.cert}", f"--tls-key={tls.key}", f"--tls-ca={tls.ca}"]


async def test_a_running_majority_is_not_stopped_even_with_the_override(site: Site) -> None:
    await site.run_and_stop()
    async with site.node(1) as first, site.node(2):
        assert await first.propose(b"1", timeout=DEADLINE_S) == 2
        said = await site.recover("--yes", "--assume-stopped", "--force", status=Status.REFUSED)
        assert f"node 1 at {site.members[1]}" in said
        assert f"node 2 at {site.members[2]}" in said


async def test_another_survivor_blocks_until_it_is_stopped(site: Site) -> None:
    await site.run_and_stop()
    async with site.node(2):
        assert "still running" in await site.recover("--yes", status=Status.REFUSED)
    await site.recover("--yes")


async def test_a_second_survivor_is_not_recovered_beside_the_first(site: Site) -> None:
    await site.run_and_stop()
    await site.recover("--yes")
    async with site.node(3):
        assert "node 3 at" in await site.recover("--yes", data_dir="2", status=Status.REFUSED)


async def test_a_learner_blocks_a_second_recovery_until_it_is_stopped(site: Site) -> None:
    await site.run_and_stop()
    await site.recover("--yes")
    members = {3: site.members[3], 70: site.members[1]}
    async with site.node(70, members) as learner:
        async with site.node(3, members) as recovered:
            await recovered.add_learner(70, members[70], timeout=DEADLINE_S)
            await learner.read_barrier(timeout=DEADLINE_S)
        assert await asyncio.to_thread(_cli.main, ["recover", str(site.folder / "3"), "--yes"]) == Status.REFUSED
    await site.recover("--yes")


async def test_a_member_that_starts_during_the_prompt_is_noticed(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    await site.run_and_stop()
    loop = asyncio.get_running_loop()
    async with contextlib.aclosing(site.node(1)) as restarted:

        def confirm(_prompt: str) -> str:
            asyncio.run_coroutine_threadsafe(restarted.start(), loop).result(DEADLINE_S)
            return "default"

        monkeypatch.setattr(builtins, "input", confirm)
        assert "still running" in await site.recover(status=Status.REFUSED)


async def test_a_replaced_member_with_an_empty_disk_blocks_nothing(site: Site) -> None:
    await site.run_and_stop()
    shutil.rmtree(site.folder / "1")
    async with site.node(1):
        await site.recover("--yes")


@pytest.mark.parametrize("name", ["default", "other"])
async def test_a_node_of_another_cluster_blocks_nothing(site: Site, name: str) -> None:
    await site.run_and_stop()
    shutil.rmtree(site.folder / "1")
    async with site.node(1, {1: site.members[1]}, name) as other:
        await other.propose(b"1", timeout=DEADLINE_S)
        await site.recover("--yes")


@contextlib.asynccontextmanager
async def answering(listener: socket.socket, answer: bytes) -> AsyncIterator[None]:
    def reply(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(answer)
        writer.close()

    async with await asyncio.start_server(reply, sock=listener):
        yield


@pytest.mark.parametrize("answer", [b"SSH-2.0-OpenSSH_9.6\r\n", b""], ids=["another protocol", "a proxy to nothing"])
async def test_another_program_blocks_nothing(site: Site, answer: bytes) -> None:
    await site.run_and_stop()
    async with answering(site.listen(1), answer):
        await site.recover("--yes")


async def test_a_web_server_blocks_nothing(site: Site) -> None:
    await site.run_and_stop()
    host, _, port = site.members[1].rpartition(":")
    with http.server.HTTPServer((host, int(port)), http.server.BaseHTTPRequestHandler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            await site.recover("--yes")
        finally:
            server.shutdown()


async def test_frozen_members_are_asked_together_and_need_the_override(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    await site.run_and_stop()
    monkeypatch.setattr(_running_members, "_TIMEOUT_S", 1.0)
    with site.listen(1), site.listen(2):  # the kernel accepts connections, and nothing answers
        began = time.monotonic()
        said = await site.recover("--yes", status=Status.REFUSED)
        assert time.monotonic() - began < 2.0
        assert all(part in said for part in (site.members[1], site.members[2], "--assume-stopped"))
        monkeypatch.setattr(_running_members, "_TIMEOUT_S", 0.05)
        await site.recover("--yes", "--assume-stopped")


async def test_a_member_without_a_recorded_address_needs_the_override(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    await site.run_and_stop()
    recover = _core.recover
    monkeypatch.setattr(_recover._core, "recover", lambda *given, **named: recover(*given, **named) | {"addresses": {}})
    assert "no address of node 1" in await site.recover("--yes", status=Status.REFUSED)
    await site.recover("--yes", "--assume-stopped")


async def test_with_tls_only_a_trusted_certificate_verifies_an_answer(site: Site) -> None:
    authority = Authority(site.folder)
    site.tls = authority.tls("node")
    operator = tls_options(authority.tls("operator", host=None, role="admin"))
    client = tls_options(authority.tls("client", host=None, role="client"))
    stranger = tls_options(Authority(site.folder, "other-ca").tls("stranger", host=None, role="admin"))
    await site.run_and_stop()
    async with site.node(1):
        for options in ([], stranger):
            assert "--assume-stopped" in await site.recover("--yes", *options, status=Status.REFUSED)
        for options in (operator, client, tls_options(site.tls)):
            assert "still running (node 1" in await site.recover("--yes", *options, status=Status.REFUSED)
    shutil.rmtree(site.folder / "1")
    async with site.node(1):
        await site.recover("--yes", *operator)


async def test_dead_members_with_tls_need_no_certificate(site: Site) -> None:
    site.tls = Authority(site.folder).tls("node")
    await site.run_and_stop()
    await site.recover("--yes")


async def test_members_are_asked_even_if_the_node_crashed_right_after_it_met_them(raft_cluster, tmp_path, capsys):
    async with raft_cluster(3, Adder, data_dir=tmp_path) as cluster:
        await cluster.crash(1)
        arguments = ["recover", str(tmp_path / "node-1"), "--yes"]
        assert await asyncio.to_thread(_cli.main, [*arguments, "--assume-stopped"]) == Status.REFUSED
        assert "still running" in capsys.readouterr().err
    assert await asyncio.to_thread(_cli.main, arguments) == Status.OK


async def test_a_dead_member_that_the_node_could_never_dial_blocks_nothing(site: Site) -> None:
    members = {number: site.members[number] for number in (1, 3)}
    # Node 1 listens at another address than it advertises, as behind a firewall, so only it opens connections.
    hidden = aioraft.Node(
        id=1, members=members, listen=site.members[2], data_dir=None, state_machine=Adder(), config=config(None)
    )
    async with hidden, site.node(3, members) as third:
        await third.propose(b"1", timeout=DEADLINE_S)
    assert await asyncio.to_thread(_cli.main, ["recover", str(site.folder / "3"), "--yes"]) == Status.OK
