"""Relative paths keep their meaning when the process changes its working directory."""

from __future__ import annotations

import dataclasses
import pathlib
import pickle
import sys
import tempfile

import pytest

import aioraft
from aioraft.testing import Cluster
from tests.support.certificates import Authority
from tests.support.machines import Adder
from tests.support.processes import DEADLINE_S

pytestmark = pytest.mark.asyncio

FILES = {"ca": "ca.pem", "cert": "node.pem", "key": "node.key"}


@pytest.fixture
def elsewhere(tmp_path, monkeypatch):
    """An empty directory. The test begins in its parent, which has the certificates."""
    Authority(tmp_path).tls("node")
    monkeypatch.chdir(tmp_path)
    (tmp_path / "elsewhere").mkdir()
    return tmp_path / "elsewhere"


def single_node(**options):
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, state_machine=Adder(), **options)


async def test_tls_files(elsewhere, monkeypatch):
    tls = aioraft.TLS(**FILES)
    monkeypatch.chdir(elsewhere)
    assert tls == aioraft.TLS(**FILES)
    assert dataclasses.asdict(tls) == FILES | {"anonymous": None}
    config = aioraft.Config(tls=pickle.loads(pickle.dumps(tls)))
    async with single_node(config=config) as node:
        monkeypatch.setenv("AIORAFT_CONNECT", node.address)
        async with aioraft.Node.from_env(config=config) as worker:
            assert await worker.propose(b"1") == 1


async def test_tls_files_that_are_first_found_at_the_start(elsewhere, monkeypatch):
    monkeypatch.chdir(elsewhere)
    config = aioraft.Config(tls=aioraft.TLS(**FILES))
    monkeypatch.chdir(elsewhere.parent)
    async with single_node(config=config) as node:
        monkeypatch.chdir(elsewhere)
        async with aioraft.connect(node.address, config=config) as client:
            assert await client.propose(b"1") == 1


@pytest.mark.skipif(sys.platform == "win32", reason="it needs Unix sockets")
async def test_a_client_socket(elsewhere, monkeypatch):
    with tempfile.TemporaryDirectory(dir="/tmp") as short:
        monkeypatch.chdir(short)
        monkeypatch.setenv("AIORAFT_CONNECT", "unix:app.sock")
        node = single_node(client_socket="app.sock")
        client = aioraft.connect("unix:app.sock", timeout=DEADLINE_S)
        worker = aioraft.Node.from_env()
        monkeypatch.chdir(elsewhere)
        async with node, client, worker:
            assert pathlib.Path(short, "app.sock").is_socket()
            assert await worker.propose(b"1") == 1


@pytest.mark.skipif(sys.platform == "win32", reason="it needs Unix sockets")
async def test_a_client_socket_stays_relative_if_its_absolute_path_is_too_long(elsewhere):
    path = "s" * 100
    async with single_node(client_socket=path), aioraft.connect(f"unix:{path}", timeout=DEADLINE_S) as client:
        assert await client.propose(b"1") == 1


async def test_the_directory_of_a_test_cluster(elsewhere, monkeypatch):
    cluster = Cluster(1, Adder, data_dir="data")
    monkeypatch.chdir(elsewhere)
    async with cluster:
        assert (elsewhere.parent / "data").exists()


async def test_settings_that_the_previous_release_pickled_still_load():
    pickled = b"\x80\x04\x8c\x0faioraft._config\x8c\x03TLS\x93)\x81](\x8c\x01a\x8c\x01b\x8c\x01cNeb."
    assert pickle.loads(pickled) == aioraft.TLS(ca="a", cert="b", key="c")
