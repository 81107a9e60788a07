"""What the snapshots of a growing state write."""

from __future__ import annotations

import os
import pathlib

import pytest

import aioraft
from aioraft.testing import Cluster

STEP = 4 << 20


class Growing(aioraft.StateMachine[None]):
    def __init__(self) -> None:
        self.values: list[bytes] = []
        self.written = 0

    def apply(self, entry: aioraft.Entry) -> None:
        self.values.append(entry.data)

    def snapshot(self) -> list[bytes]:
        self.written += sum(map(len, self.values))
        return self.values.copy()

    def restore(self, data: list[bytes]) -> None:
        self.values = list(data)


@pytest.mark.slow
@pytest.mark.parametrize("is_group", [False, True])
@pytest.mark.asyncio
async def test_snapshots_write_a_growing_state_at_most_twice(tmp_path: pathlib.Path, is_group: bool) -> None:
    state, config = Growing(), aioraft.Config(snapshot_bytes=STEP, log_bytes=STEP)
    async with Cluster(1, Growing if is_group else lambda: state, config=config, data_dir=tmp_path) as cluster:
        node = await cluster.leader()
        propose = (await node.groups("kind", lambda: state).open("name")).propose if is_group else node.propose
        for _ in range(20 * 8):
            await propose(os.urandom(STEP // 8))
        assert STEP < state.written <= 2 * 20 * STEP
