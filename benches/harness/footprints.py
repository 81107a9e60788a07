"""What stored data costs one process that has a copy of it: memory, and the CPU time of a restart."""

from __future__ import annotations

import asyncio
import dataclasses
import statistics
from typing import Any

from benches.harness.child import Usage
from benches.harness.contenders import Cluster
from benches.harness.key_values import KEYS_IN_A_CALL
from benches.harness.load import Load
from benches.harness.rounds import measure

RESTARTS = 3
SETTLE_S = 0.3
"""A follower applies an entry after the caller has got its answer."""


async def memory(cluster: Cluster, load: Load) -> dict[str, Any]:
    """Return the growth of resident memory for each call. A quarter as many calls come first, to fill the buffers."""
    assert cluster.replica is not None
    usage, sizes = Usage([cluster.replica]), []
    for calls in load.calls // 4, load.calls:
        if "failed" in (found := await measure(cluster, dataclasses.replace(load, calls=calls))):
            return found
        await asyncio.sleep(SETTLE_S)
        sizes.append(usage.resident_bytes())
    return {"bytes": (sizes[1] - sizes[0]) / load.calls}


async def restart(cluster: Cluster, load: Load) -> dict[str, Any]:
    """Add keys, and take a snapshot. Return the CPU time from a start after a kill to the first answer."""
    assert cluster.restart is not None
    if load.calls and "failed" in (found := await measure(cluster, load)):
        return found
    starts = await cluster.restart(RESTARTS)
    if any(it.keys < load.calls * KEYS_IN_A_CALL for it in starts):
        return {"failed": "keys are missing after a restart"}
    return {
        "replica_ms": 1e3 * statistics.median(it.replica_cpu_s for it in starts),
        "application_ms": 1e3 * statistics.median(it.application_cpu_s for it in starts),
    }
