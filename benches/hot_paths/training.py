"""The load from which profile-guided optimisation learns: the measured calls, on nodes, in groups and from a client.

All nodes are in this process, because only a process that ends by itself writes its profile.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import tempfile
import time

import aioraft
from aioraft.objects import Objects
from aioraft.testing import Cluster
from benches.harness.load import Call
from benches.programs.bench_calls import make_calls, new_objects
from benches.programs.bench_node import SnapshottingTermMachine

KEYS = 10_000
SECONDS = 0.3


def make_state() -> Objects:
    return Objects(new_objects(), SnapshottingTermMachine())


async def repeat(call: Call, until: float) -> None:
    while time.monotonic() < until:
        with contextlib.suppress(TimeoutError, aioraft.AppliedWithoutResultError):  # an instrumented build is slow
            await call(os.urandom(64))


async def main(folder: str) -> None:
    async with (
        Cluster(3, make_state, config=aioraft.Config(), data_dir=folder, check_replicas=False) as cluster,
        cluster.connect() as client,
    ):
        groups, *_ = [node.groups("training", make_state) for node in cluster.nodes]
        callers = [*cluster.nodes, client, *[await groups.open(name) for name in "ab"]]
        for caller, in_flight in itertools.product(callers, (1, 64)):
            calls = await make_calls(caller, KEYS)
            del calls["add_keys"]  # it would add millions
            del calls["queue"], calls["submit"]  # the consumer of one caller would take the items of the next
            for [call] in calls.values():
                await asyncio.gather(*(repeat(call, time.monotonic() + SECONDS) for _ in range(in_flight)))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(main(directory))
