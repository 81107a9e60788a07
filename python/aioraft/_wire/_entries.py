"""Proposes entries, and splits long lists of them into slices; `Commits` iterates over applied entries.

There is *room* for a proposal while the node is below `Config.max_pending_proposals` and `max_pending_bytes`.
"""

from __future__ import annotations

import asyncio
import hashlib
import math
from collections.abc import AsyncIterator, Iterable
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from .._errors import (
    ConfigError,
    FatalError,
    NodeClosedError,
    ProposalTimeoutError,
    ProposalTooLargeError,
    RaftError,
    ReentrantCallError,
    describe_type,
    safe_repr,
)
from .._runtime._pacing import paced_call

if TYPE_CHECKING:
    from .._core import Core, Entry

__all__ = [
    "APPLICATION",
    "NOTE",
    "OBJECT",
    "TIME",
    "Commits",
    "Data",
    "as_items",
    "check_key",
    "encode_key",
    "epoch_of",
    "propose_slices",
    "wait_for_room",
]

Data: TypeAlias = bytes | bytearray | memoryview
"""What can be proposed. The call copies it."""

APPLICATION: Final = 1
"""The kind of an entry that `Node.propose` has written."""
OBJECT: Final = 4
"""The kind of an entry that holds a command of a replicated object."""
TIME: Final = 5
"""The kind of an entry that advances replicated time, the clock that the leader's timestamps in the log define."""
NOTE: Final = TIME
"""The kind of a *note*: a `TIME` entry with data, in which a node sends all others its state digests, or the commands
that its replicated objects have."""

# A long list is proposed in slices, so that the limits on pending proposals also hold within one call.
_SLICE_ITEMS = 1024
_SLICE_BYTES = 1024 * 1024


def epoch_of(index: int) -> int:
    """Return the upper bits of an index, which grow with each `aioraft recover` and `aioraft restore`."""
    return index >> 48


def check_key(key: str) -> str:
    """Return an idempotency key. An empty one, as from a missing header, would make all requests repeats of one."""
    if not isinstance(key, str):
        raise TypeError(f"key = {safe_repr(key)}: it must be a string, such as a request's id; nothing was proposed")
    if not key:
        raise ConfigError("key = '': give each request a key of its own, or None; nothing was proposed")
    return key


def encode_key(key: str, lifetime: float) -> bytes:
    """Encode an idempotency key: a digest of `key`, and how long the cluster remembers it.

    These bytes precede the command in its entry. If two keys had the same digest, the second command
    would be dropped as a duplicate. With 128 bits, that is practically impossible.
    """
    digest = hashlib.blake2b(key.encode("utf-8", "surrogatepass"), digest_size=16).digest()
    return digest + round(lifetime * 1e9).to_bytes(8, "little")


def as_items(items: Iterable[Data]) -> list[Data]:
    """Return `items` as a list; raises TypeError, naming the item, if one of them is not bytes."""
    if isinstance(items, (str, bytes, bytearray, memoryview)) or not isinstance(items, Iterable):
        raise TypeError(
            f"propose_many(items = {describe_type(items)}): it takes several commands, such as [b'one', b'two']; "
            "propose() takes a single one"
        )
    listed = list(items)
    for position, item in enumerate(listed):
        if not isinstance(item, (bytes, bytearray, memoryview)):
            raise TypeError(
                f"propose_many: items[{position}] is {describe_type(item)}, not bytes, a bytearray or a memoryview: "
                "encode it first, such as with str.encode or json.dumps(...).encode(); nothing was proposed"
            )
    return listed


async def wait_for_room(core: Core, timeout: float | None) -> float | None:
    """Wait until there is room for a proposal; return what is left of `timeout`."""
    loop = asyncio.get_running_loop()
    start = loop.time()
    try:
        async with asyncio.timeout(timeout):
            while core.full:
                await core.wait_room()
    except TimeoutError as error:
        raise ProposalTimeoutError(
            f"the proposal waited {timeout} s for room and was not sent: more is proposed than the cluster commits; "
            "propose less at once, or raise Config.max_pending_proposals or max_pending_bytes"
        ) from error
    return None if timeout is None else max(0.0, timeout - (loop.time() - start))


async def propose_slices(core: Core, items: list[Data], timeout: float | None, max_entry_bytes: int) -> list[Any]:
    """Propose `items`, and wait for room where necessary; return a result or exception for each."""
    slices = _split_into_slices(items, max_entry_bytes)
    loop = asyncio.get_running_loop()
    deadline = math.inf if timeout is None else loop.time() + timeout
    sent: list[asyncio.Future[list[Any]]] = []
    unsent: list[RaftError] = []
    try:
        for part in slices:
            if unsent:
                unsent += unsent[:1] * len(part)
                continue
            remaining_s = None if timeout is None else max(0.0, deadline - loop.time())
            try:
                if core.full:
                    remaining_s = await wait_for_room(core, remaining_s)
                sent.append(core.propose_many(part, remaining_s))
            except (ProposalTimeoutError, NodeClosedError, FatalError) as error:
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
    if len(items) <= _SLICE_ITEMS and sum(map(len, items)) <= _SLICE_BYTES:
        return [items] if items else []
    # The core would refuse only the slice with an item that is too large, after earlier slices were proposed. So all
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


_READ_BYTES = 256 * 1024


class Commits(AsyncIterator["Entry"]):
    """Iterates over the entries that this node has applied, in the order of the log. Made by `Node.commits`.

    It is a cursor into the log, not a queue. So a reader that pauses costs nothing, and after a cancelled wait (also by
    `asyncio.timeout`) the iteration can continue without a gap.

    The iteration ends when the node is closed. It raises `FatalError` if the node stops by itself, and `Compacted` if
    the log no longer has the next entries, or if the position is from entries that a recovery has lost, or from a
    removed group. Only one task may iterate at a time.
    """

    def __init__(self, core: Core, after: int) -> None:
        self._core = core
        self._fetched_index = after  # every entry up to this index was returned, or is in `_buffer`
        self._position = after
        self._buffer: list[Entry] = []  # reversed: the next one is at the end
        self._is_reading = False

    @property
    def position(self) -> int:
        """The index up to which all entries were returned: `commits(after=position)` continues from there.

        It can be higher than the index of the last entry returned, because the log also has entries without a command.
        """
        return self._position

    def __aiter__(self) -> Commits:
        """Return self: a second loop continues where the first one ended."""
        return self

    async def __anext__(self) -> Entry:
        """Return the next entry, waiting until it is applied."""
        while not self._buffer:
            self._buffer = await self._fetch()
            self._buffer.reverse()
        entry = self._buffer.pop()
        self._position = entry.index if self._buffer else self._fetched_index
        return entry

    def batches(self) -> AsyncIterator[list[Entry]]:
        """Iterate over the same entries in lists, which are never empty, with the same cursor."""
        return _Batches(self)

    async def _next_batch(self) -> list[Entry]:
        batch = self._buffer[::-1]
        self._buffer = []
        while not batch:
            batch = await self._fetch()
        self._position = self._fetched_index
        return batch

    @paced_call
    async def _fetch(self) -> list[Entry]:
        """Wait until entries after `_fetched_index` are applied, and read some: [] if none has a command."""
        if self._is_reading:
            raise ReentrantCallError("two tasks read from the same commits() at once: make one for each task")
        self._is_reading = True
        try:
            applied = self._core.applied
            if applied <= self._fetched_index and epoch_of(applied) == epoch_of(self._fetched_index):
                await self._core.wait_applied(self._fetched_index)
            applied = self._core.applied
            entries, through = await self._core.read_applied(self._fetched_index, _READ_BYTES)
            if epoch_of(self._core.applied) != epoch_of(applied):
                return []  # the read did not know of the recovery yet, so the position was not checked
            if through == self._fetched_index and epoch_of(through) != epoch_of(applied):
                await self._core.wait_applied(applied)  # this node cannot check the position until it has caught up
        except NodeClosedError:
            raise StopAsyncIteration from None
        finally:
            self._is_reading = False
        # No await from here on, so that each entry is either returned or still after the cursor.
        self._fetched_index = max(self._fetched_index, through)
        return entries


class _Batches(AsyncIterator[list["Entry"]]):
    """The iterator of `Commits.batches`; a class, because a cancelled wait would end a generator."""

    def __init__(self, commits: Commits) -> None:
        self._commits = commits

    def __aiter__(self) -> _Batches:
        return self

    async def __anext__(self) -> list[Entry]:
        return await self._commits._next_batch()
