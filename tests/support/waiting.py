"""Polling, for conditions of a running node that have no notification."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from tests.support.processes import DEADLINE_S


async def until(condition: Callable[[], bool], what: str) -> None:
    """Poll until `condition` holds. After `DEADLINE_S`, fail with `what` in the message."""
    try:
        async with asyncio.timeout(DEADLINE_S):
            while not condition():
                await asyncio.sleep(0.01)
    except TimeoutError:
        raise AssertionError(f"not within {DEADLINE_S:g} s: {what}") from None


async def all_connected(cluster: Any) -> None:
    """Wait until all nodes are connected to each other. A leader can be elected before that."""
    await until(lambda: all(peer.connected for node in cluster.nodes for peer in node.status().peers), "all to meet")
