"""Backpressure: waits for capacity, and splits long lists of proposals into slices.

There is *capacity* for a proposal while the node is below `Config.max_pending_proposals` and `max_pending_bytes`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Any, TypeAlias

from ..._core import DriverHandle
from .._errors import (
    FatalError,
    LockLostError,
    NodeClosedError,
    ProposalTimeoutError,
    ProposalTooLargeError,
    RaftError,
    describe_type,
)
from .._input_copies import copy_data
from .._runtime._deadline import Deadline
from .._wire._entries import Data

# A long list is proposed in slices, so that the limits on pending proposals also hold within one call.
_SLICE_ITEMS = 1024
_SLICE_BYTES = 1024 * 1024

SendSlice: TypeAlias = Callable[[list[Data], float | None], asyncio.Future[list[Any]]]
"""Proposes some items with a timeout in seconds. If it raises, it has proposed none of them."""


def as_items(items: Iterable[Data]) -> list[Data]:
    """Return `items` as a list, with copies of mutable ones. Raises TypeError, naming the item, if one is not bytes."""
    if isinstance(items, (str, bytes, bytearray, memoryview)) or not isinstance(items, Iterable):
        raise TypeError(
            f"propose_many(items = {describe_type(items)}): it takes several commands, such as [b'one', b'two']; "
            "propose() takes a single one"
        )
    if isinstance(items, (list, tuple)) and set(map(type, items)) == {bytes}:
        return list(items)
    copies: list[Data] = []
    # Each item is copied before the next is taken, because a generator may refill one buffer.
    for position, item in enumerate(items):
        if not isinstance(item, (bytes, bytearray, memoryview)):
            raise TypeError(
                f"propose_many: items[{position}] is {describe_type(item)}, not bytes, a bytearray or a memoryview: "
                "encode it first, such as with str.encode or json.dumps(...).encode(); nothing was proposed"
            )
        copies.append(item if type(item) is bytes else copy_data(item))
    return copies


async def wait_for_capacity(driver: DriverHandle, deadline: Deadline) -> None:
    """Wait until there is capacity for a proposal. Raises `ProposalTimeoutError`."""
    try:
        async with asyncio.timeout(deadline.seconds()):
            while driver.full:
                await driver.wait_capacity()
    except TimeoutError as error:
        raise ProposalTimeoutError(
            f"the proposal waited {deadline.timeout} s for capacity and was not sent: proposals arrive faster than "
            "the cluster commits them; reduce concurrency, or increase Config.max_pending_proposals or "
            "max_pending_bytes"
        ) from error


async def propose_slices(
    driver: DriverHandle, send: SendSlice, items: list[Data], timeout: float | None, max_entry_bytes: int
) -> list[Any]:
    """Propose `items` in slices with `send`, waiting for capacity before each. Return a result or exception for each.

    If the first slice cannot be sent, this raises. If a later one cannot, all remaining items get its error.
    """
    slices = _split_into_slices(items, max_entry_bytes)
    deadline = Deadline(timeout)
    sent: list[asyncio.Future[list[Any]]] = []
    unsent: list[RaftError] = []
    try:
        for part in slices:
            if unsent:
                # An earlier slice could not be sent, so this one is skipped, and its items get the same error.
                unsent += unsent[:1] * len(part)
                continue
            try:
                if driver.full:
                    await wait_for_capacity(driver, deadline)
                sent.append(send(part, deadline.seconds()))
            except (ProposalTimeoutError, LockLostError, NodeClosedError, FatalError) as error:
                if not sent:
                    raise
                unsent += [error] * len(part)
        results: list[Any] = []
        for future in sent:
            results += await future
        return results + unsent
    finally:
        for future in sent:
            future.cancel()  # changes nothing unless this call was cancelled


def _split_into_slices(items: list[Data], max_entry_bytes: int) -> list[list[Data]]:
    """Split `items` into slices of bounded length and size. Raises `ProposalTooLargeError`."""
    if len(items) <= _SLICE_ITEMS and sum(map(len, items)) <= _SLICE_BYTES:
        return [items] if items else []
    # The driver would refuse only the slice with an item that is too large, after earlier slices were proposed. So all
    # items are checked first, and the whole call is refused.
    sizes = [memoryview(item).nbytes for item in items]
    if max(sizes) > max_entry_bytes:
        raise ProposalTooLargeError(
            f"an item has {max(sizes)} bytes, and Config.max_entry_bytes = {max_entry_bytes}: nothing was proposed; "
            "split it, or raise the limit on all nodes"
        )
    slices: list[list[Data]] = [[]]
    slice_bytes = 0
    for item, size in zip(items, sizes, strict=True):
        if len(slices[-1]) >= _SLICE_ITEMS or slice_bytes >= _SLICE_BYTES:
            slices.append([])
            slice_bytes = 0
        slices[-1].append(item)
        slice_bytes += size
    return slices
