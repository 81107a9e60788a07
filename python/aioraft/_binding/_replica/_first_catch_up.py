"""Keeps stale reads from a replica that has never caught up with its cluster (rule C14).

A new replica is empty, and then passes through old states. The driver decides from which index it may be read, and
stores that index in the log (src/core/engine/apply/first_catch_up.rs).
"""

from __future__ import annotations

import asyncio

from ..._core import DriverHandle
from .._errors import ReadTimeoutError
from .._wire._entries import UNREACHABLE_INDEX, plain_index


async def wait_for_first_catch_up(driver: DriverHandle, name: str, seconds: float | None) -> None:
    """Wait until the replica has caught up once, in this run or an earlier one. Only the first time needs a quorum.

    Raises `ReadTimeoutError` after `seconds`, with the replica's `name`.
    """
    try:
        async with asyncio.timeout(seconds):
            if driver.readable_from is None:
                await driver.locks(0)  # any answer of the driver comes after that index
            index = driver.readable_from
            if index is None or index == UNREACHABLE_INDEX:
                await driver.read_barrier(seconds)
                return
            while plain_index(driver.applied) < index:
                await driver.wait_applied(driver.applied)
    except TimeoutError:
        raise ReadTimeoutError(
            f"{name} has not caught up with the cluster yet, so it has no state for a stale read: retry, or read from "
            "another node"
        ) from None
