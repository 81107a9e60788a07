"""Node.groups: peers refuse a node whose data directory is an old copy that lacks a group's entries."""

from __future__ import annotations

import pathlib
import shutil

import pytest

import aioraft
from aioraft.testing.plugin import RaftCluster
from tests.support.leaders import STEADY
from tests.support.machines import Kept
from tests.support.rooms import groups_of, open_on_all
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


def with_data_dir(node: aioraft.Node[int], data_dir: pathlib.Path, members: dict[int, str]) -> aioraft.Node[int]:
    """Return a new node that has the id and cluster of `node`, and uses `data_dir`."""
    return aioraft.Node(
        id=node.id,
        members=members,
        data_dir=data_dir,
        state_machine=Kept(),
        cluster=node.cluster,
        config=STEADY,
    )


async def wait_for_refusal(node: aioraft.Node[int], by: int) -> None:
    """Wait until node `by` refuses `node`, because the log of `node` is too short."""
    reason = "restarted without data that it had already made durable (it had written batch "
    await until(lambda: reason in (node.members()[by].trouble or ""), "the refusal")


@pytest.mark.real_time
async def test_an_older_directory_that_lacks_entries_of_a_group_is_refused(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    async with raft_cluster(3, Kept, config=STEADY, data_dir=tmp_path) as cluster:
        first, _, last = cluster.nodes
        members = {node.id: node.address for node in cluster.nodes}
        opened = await open_on_all(groups_of(cluster.nodes, "sums", Kept), "one")
        await opened[2].propose(b"1")
        await cluster.wait_agreement()
        index = first.status().commit
        data_dir, older = tmp_path / f"node-{last.id}", tmp_path / "older"
        shutil.copytree(data_dir, older)
        (older / "LOCATION").unlink()  # so it does not find the original, and meets the peers
        await opened[2].propose(b"1")
        await last.aclose()  # by now the other nodes know how much this node has written
        assert first.status().commit == index  # only the group's log has grown since the copy, not the cluster's

        for _ in range(3):  # each start adds to the old copy's log, but it must still be refused
            async with with_data_dir(last, older, members) as copy:
                await wait_for_refusal(copy, first.id)
        async with with_data_dir(last, data_dir, members) as last:
            [group] = await open_on_all(groups_of([last], "sums", Kept), "one")
            assert await group.propose(b"1") == 3
