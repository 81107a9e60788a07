"""The ways in which a program calls its own state machine."""

import contextlib

import pytest

import aioraft
from aioraft.objects import Counter, Objects
from aioraft.testing import Cluster

WAYS = [
    "node",
    "client",
    "group",
    "remote group",
    "beside objects",
    pytest.param("from_env", marks=pytest.mark.real_time),
]


@contextlib.asynccontextmanager
async def two_callers(way, kind, folder):
    """Yield two callers of one state machine of the class `kind`. The second one is of this `way`."""
    if way == "from_env":
        async with aioraft.Node.from_env(state_machine=kind, data_dir=folder) as worker:
            yield worker, worker
        return
    make = (lambda: Objects({"hits": Counter()}, kind())) if way == "beside objects" else kind
    async with Cluster(2, make) as cluster, cluster.connect() as client:
        if "group" not in way:
            yield cluster.nodes[0], client if way == "client" else cluster.nodes[1]
            return
        kinds = [node.groups("shops", kind) for node in cluster.nodes]
        yield await kinds[0].open("a"), await (kinds[1] if way == "group" else client.groups("shops", kind)).open("a")
