"""A node whose data directory is deleted or replaced while it runs.

Tests rule D4 of docs/contributing/invariants.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import pathlib
import shutil

import pytest

import aioraft
from aioraft.testing.plugin import RaftCluster
from tests.support.driver_help import DEADLINE
from tests.support.machines import Adder

pytestmark = pytest.mark.asyncio


async def test_an_idle_node_stops_when_its_directory_is_deleted(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    async with raft_cluster(3, Adder, data_dir=tmp_path) as cluster, asyncio.timeout(DEADLINE):
        await cluster.nodes[0].propose(b"1")
        await cluster.wait_agreement()
        shutil.rmtree(tmp_path / "node-1")
        with pytest.raises(aioraft.FatalError, match=r"node-1\S* was deleted"):
            await cluster.nodes[0].wait_stopped()
        assert not (tmp_path / "node-1").exists()
        assert await cluster.nodes[1].propose(b"1") == 2


@pytest.mark.slow
async def test_a_busy_node_stops_when_its_directory_is_replaced_by_a_copy(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    async with raft_cluster(1, Adder, data_dir=tmp_path) as cluster, asyncio.timeout(DEADLINE):
        [node] = cluster.nodes
        await node.propose(b"1")
        shutil.copytree(tmp_path / "node-1", tmp_path / "copy")
        (tmp_path / "node-1").rename(tmp_path / "moved")
        (tmp_path / "copy").rename(tmp_path / "node-1")
        with contextlib.suppress(aioraft.RaftError):
            while True:
                await node.propose(b"1")
        with pytest.raises(aioraft.FatalError, match="while the node ran"):
            await node.wait_stopped()
