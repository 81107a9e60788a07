"""`aioraft._patroni`: the process of this machine's node, and its settings."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import pathlib
import subprocess
import sys
import threading
from typing import Any

import pytest

import aioraft
from aioraft._patroni import _node as _node
from aioraft._patroni import _password
from aioraft._patroni._node import Settings
from tests.support.processes import reserved_addresses

pytestmark = pytest.mark.unit

SECTION = {"self_addr": "127.0.0.1:2222", "password": "secret"}


def test_a_node_that_cannot_start_is_started_later(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    start, attempts, started = subprocess.Popen, [], threading.Event()

    def fail_once_then_start(_: list[str], **options: Any) -> subprocess.Popen[bytes]:
        attempts.append(options)
        if len(attempts) == 1:
            raise BlockingIOError(errno.EAGAIN, "no process left")
        process = start([sys.executable, "-c", "import sys; sys.stdin.read()"], **options)
        started.set()
        return process

    monkeypatch.setattr(subprocess, "Popen", fail_once_then_start)
    monkeypatch.setattr(_node, "_RESTART_DELAY_S", 0.0)
    supervisor = _node.NodeSupervisor(Settings.read(SECTION))
    try:
        assert started.wait(60)
    finally:
        supervisor.close()
    assert "no process left" in caplog.text


def test_a_password_without_cryptography_names_the_extra_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "aioraft._patroni._password", raising=False)
    monkeypatch.setitem(sys.modules, "cryptography", None)
    with pytest.raises(aioraft.ConfigError, match=r"pip install 'aioraft\[patroni\]'"):
        Settings.read(SECTION).tls(is_node=False)


@pytest.mark.skipif(sys.platform != "linux", reason="a password works on Linux only")
def test_a_password_needs_no_memfd_create(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)
    path = _password._write_memory_file(b"a key")
    try:
        assert (pathlib.Path(path).read_bytes(), os.stat(path).st_nlink) == (b"a key", 0)
    finally:
        os.close(int(path.rpartition("/")[2]))


def test_insecure_must_be_a_boolean() -> None:
    with pytest.raises(aioraft.ConfigError, match=r"raft\.insecure"):
        Settings.read(SECTION | {"insecure": "false"})


@pytest.mark.parametrize(
    ("section", "bootstraps"),
    [
        ({}, True),
        ({"bind_addr": "0.0.0.0:2222"}, False),
        ({"bind_addr": "0.0.0.0:2222", "password": ""}, False),
        ({"bind_addr": "0.0.0.0:2222", "insecure": True}, True),
        pytest.param({"bind_addr": "0.0.0.0:2222", "password": "secret"}, True, marks=pytest.mark.slow),
    ],
)
def test_only_an_unprotected_node_needs_the_choice(section: dict[str, Any], bootstraps: bool) -> None:
    node = _node._make_node(Settings.read({"self_addr": "127.0.0.1:2222", **section}))
    assert node.config.join_only is not bootstraps


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.virtual(always=True)
async def test_without_a_password_nodes_restart_and_join_but_do_not_bootstrap(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(_node, "is_loopback", lambda _: False)

    async def write_on_all(folders: str, **choice: bool) -> list[str]:
        """Start a node in each of the folders, add a key on each, and return the keys that the last one sees."""
        async with contextlib.AsyncExitStack() as stack, asyncio.timeout(60):
            nodes = []
            for address, folder in zip(addresses, folders, strict=True):
                section = {"self_addr": address, "partner_addrs": addresses, "data_dir": str(tmp_path / folder)}
                nodes.append(_node._make_node(Settings.read(section | choice)))
                stack.push_async_callback(nodes[-1].aclose)
            await asyncio.gather(*(node.start() for node in nodes))
            for node, folder in zip(nodes, folders, strict=True):
                await node.ready(timeout=None)
                await node.objects[_node.OBJECT].write(folder, "")
            return list(await nodes[-1].objects[_node.OBJECT].keys())

    with reserved_addresses(3) as reserved:
        addresses = sorted(reserved.values())
        with pytest.raises(TimeoutError):
            await write_on_all("abc")
        assert "raft.insecure" in caplog.text
        assert await write_on_all("abc", insecure=True) == [*"abc"]
        assert await write_on_all("dbc") == [*"abcd"]
