"""Polling, for conditions of a running node that have no notification."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from processes import DEADLINE_S


async def until(condition: Callable[[], bool], what: str) -> None:
    """Poll until `condition` holds. After `DEADLINE_S`, fail with `what` in the message."""
    try:
        async with asyncio.timeout(DEADLINE_S):
            while not condition():
                await asyncio.sleep(0.01)
    except TimeoutError:
        raise AssertionError(f"not within {DEADLINE_S:g} s: {what}") from None
