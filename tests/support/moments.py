"""What the tests of earlier moments share."""

import asyncio
import dataclasses
import datetime
import json

import aioraft
from aioraft import _cli
from aioraft.testing import TEST_CONFIG

RETAINING = dataclasses.replace(TEST_CONFIG, log_retention=3600, snapshot_trail=0)
"""Each snapshot compacts the whole log, so whatever is read before it was retained."""

SMALL_LOG = dataclasses.replace(RETAINING, log_bytes=4 << 20, log_retention_bytes=128 << 20)
BEYOND_SMALL_LOG = [b"0".ljust(900_000)] * 5
"""A member that has missed these commands gets a snapshot, although they are retained."""


def now():
    return datetime.datetime.now(datetime.UTC).isoformat()


def restored_node(data_dir, **arguments):
    """Return the node for a directory that `Typed` has restored."""
    members = {1: "127.0.0.1:0"}
    return aioraft.Node(
        id=1, members=members, data_dir=data_dir, cluster="aioraft.testing", config=RETAINING, **arguments
    )


async def compact_all(cluster):
    await cluster.wait_agreement()
    for node in cluster.nodes:
        await node.snapshot()


async def with_notices(capsys, *arguments):
    """Run a command that may succeed and still write to standard error. Return its status and both outputs."""
    capsys.readouterr()
    status = await asyncio.to_thread(_cli.main, [*map(str, arguments), "--cluster", "aioraft.testing"])
    return status, *capsys.readouterr()


def lines_of(text):
    return [json.loads(line) for line in text.splitlines()]


def items_of(text):
    return {line["key"]: line["value"] for line in lines_of(text)}
