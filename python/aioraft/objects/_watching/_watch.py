"""`Watch`: iterates over the content of a `Dict`, and then over each change.

Watchers of one prefix that have had the same update want the same next one. So they share its read: one wait at the
node, however many they are. They also share values that cannot be changed, and each decodes the others for itself. A
watcher that falls behind reads by itself until it has caught up.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import weakref
from collections import deque
from collections.abc import AsyncIterator, Callable, Hashable
from typing import Any, Final, Generic, NamedTuple, TypeAlias

from ..._binding._errors import NodeClosedError, UnreadableValueError
from ..._binding._log._cluster_tracker import ClusterTracker
from ..._binding._wire._outcomes import DeclinedError
from .._classes._replicated import Replicated
from .._codec._immutable import are_immutable
from .._log._remote_wait import RemoteWait
from ._shared_read import SharedRead
from ._waiting import Changes, Cursor, Update, V, check_wait, current, wait_at

_STEP: Final = "_watch_step"
"""The query of `Dict` that a watcher's read stands for."""

_SCALE_MAX: Final = 1 << 20

_Found: TypeAlias = tuple[list[Update[V]], str | None]
"""The result of `Changes.step`."""


class _Step(NamedTuple, Generic[V]):
    """What one read has brought."""

    updates: list[Update[V]]
    last_key: str | None
    """The next `Cursor.last_key`."""
    is_behind: bool
    decode_again: Callable[[], _Found[V]]
    """Returns new objects for `updates` and `last_key`, whatever has been done to these."""


class _SharedStep(Generic[V]):
    """A step of several watchers. What one of them does to its updates does not reach the others."""

    def __init__(self, step: _Step[V]) -> None:
        self._step = step
        self._has_immutable_values = all(are_immutable(update.items.values()) for update in step.updates)
        self._is_taken = False

    def take(self) -> _Step[V]:
        """Return the step for one more watcher."""
        step = self._step
        if self._has_immutable_values:
            updates = [
                Update(update.index, dict(update.items), update.gone, update.is_whole) for update in step.updates
            ]
        elif self._is_taken:
            updates, _ = step.decode_again()
        else:  # a lone watcher needs no second decoding
            updates, self._is_taken = step.updates, True
        return _Step(updates, step.last_key, step.is_behind, step.decode_again)


class _Source(Generic[V]):
    """Reads the updates after a cursor: from this node's replica, or at a host. It follows a replica that moves."""

    def __init__(self, owner: Replicated, cursor: Cursor) -> None:
        self._cursor = cursor
        self._cluster = ClusterTracker()
        self._follow(current(owner))

    def _follow(self, owner: Any) -> None:
        self.owner = owner
        self._home: object = owner._home
        self._changes: Changes[V] | RemoteWait = owner._home._aioraft_remote_wait(owner) or owner._changes
        if isinstance(self._changes, Changes):  # a client's node begins to record at the first read
            self._changes.watch()

    @property
    def is_node_unstarted(self) -> bool:
        return isinstance(self._changes, Changes) and self.owner._home._aioraft_open_log is None

    async def read(self) -> _Step[V]:
        """Wait for the next updates. If that is cancelled, the next call resumes where it has stopped."""
        return await wait_at(self.owner, self._read_at)

    async def read_to_share(self) -> _SharedStep[V]:
        return _SharedStep(await self.read())

    async def _read_at(self, owner: Replicated) -> _Step[V]:
        if owner is not self.owner or owner._home is not self._home:
            self._follow(owner)
        if isinstance(self._changes, RemoteWait):
            return await self._ask(self._changes)
        backend = owner._home._backend
        if backend is not None and not backend.route.is_serving:
            await backend.route.wait_until_serving(None)
        stored = await self._changes.read(self._cursor)
        query = owner._schema().queries[_STEP] if backend is None else backend.signature_for_replica(owner, _STEP)
        decode = functools.partial(query.read_answer, query.write(stored))
        updates, last_key = decode()
        return _Step(updates, last_key, self._cursor.is_behind, decode)

    async def _ask(self, wait: RemoteWait) -> _Step[V]:
        """Wait at the host for the next updates. The host runs `Changes.read`."""
        cursor = self._cursor
        query = self.owner._schema().queries[_STEP]
        while True:
            if self._cluster.follow(wait.find_driver()):
                cursor.position = None
                cursor.last_key = None
            arguments = query.encode((cursor.prefix, cursor.position, cursor.last_key, cursor.page_scale), {})
            with contextlib.suppress(DeclinedError):  # the client has moved to its cluster's successor
                # Only the node's cursor advances past other keys. So the wait goes on there if this call is cancelled.
                updates, last_key = await wait.ask("changes", None, _STEP, arguments, resumes=True)
                if not self._cluster.has_changed(wait.find_driver()):
                    return _Step(updates, last_key, cursor.is_behind, functools.partial(query.read_answer, wait.answer))


class Watch(AsyncIterator[Update[V]]):
    """The iterator that `Dict.watch` returns. If a wait is cancelled, no update is lost."""

    def __init__(self, owner: Replicated, prefix: str, after: int | None) -> None:
        """Start after the entry `after`, or with the full contents if it is None. `owner` has `_changes`."""
        self._cursor = Cursor(prefix, after)
        self._source = _Source[V](owner, self._cursor)
        self._shared_read: SharedRead[_SharedStep[V]] | None = None
        """The shared read that this watch has joined.

        It stays through a cancellation, and so does its wait at the node.
        """
        self._pages: dict[str, V] = {}
        """The whole content, as far as it has arrived."""
        self._buffer: deque[Update[V]] = deque()

    def __aiter__(self) -> Watch[V]:
        return self

    async def __anext__(self) -> Update[V]:
        """Return the next update, waiting for it; the iteration ends when the node is closed.

        After an `UnreadableValueError` the iteration can continue, and the updates omit the unreadable keys.
        """
        check_wait(self._source.owner, "Dict.watch")
        try:
            while not self._buffer:
                if self._cursor.last_key is not None or self._cursor.is_behind:
                    self._cursor.is_behind = False
                    await asyncio.sleep(0)  # other tasks run between two pages
                step = await self._next_step()
                if step is not None and step.updates:
                    self._cursor.is_behind = step.is_behind
                    self._take(step.updates, step.last_key)
        except UnreadableValueError as error:
            self._take(*error.rest)
            raise
        except NodeClosedError:
            if self._source.is_node_unstarted:
                raise
            raise StopAsyncIteration from None
        return self._buffer.popleft()

    async def _next_step(self) -> _Step[V] | None:
        """Wait for the next updates. None if another task that iterates this very watch has taken them."""
        shared = self._shared_read = self._shared_read or self._join()
        if shared is None:
            return await self._source.read()
        try:
            step = await shared.result()
        except Exception:
            self._shared_read = None
            raise
        if self._shared_read is not shared:
            return None
        self._shared_read = None
        # If the read has failed in another watcher, this one finds out for itself, and so gets an error of its own.
        return await self._source.read() if step is None else step.take()

    def _join(self) -> SharedRead[_SharedStep[V]] | None:
        """Return the read of the watchers at this one's place, which it begins if it is the first."""
        cursor = self._cursor
        changes: Changes[V] = self._source.owner._changes
        if cursor.position is None or cursor.last_key is not None:
            return None  # the whole content must not be older than this watcher, as that of an earlier read would be
        if changes.shared_reads is None:
            changes.shared_reads = weakref.WeakValueDictionary[Hashable, Any]()
        place = asyncio.get_running_loop(), cursor.prefix, cursor.position
        shared: SharedRead[_SharedStep[V]] | None = changes.shared_reads.get(place)
        if shared is None:
            shared = changes.shared_reads[place] = SharedRead(self._source.read_to_share)
        return shared

    def _take(self, updates: list[Update[V]], last_key: str | None) -> None:
        """Buffer updates. Pages are put together first: the reader gets the whole content as one update."""
        cursor = self._cursor
        key_before, cursor.position, cursor.last_key = cursor.last_key, updates[-1].index, last_key
        if key_before is None and last_key is None:
            self._buffer.extend(updates)
            return
        if key_before is not None and (updates[0].is_whole or last_key == key_before):
            cursor.page_scale = min(2 * cursor.page_scale, _SCALE_MAX)
        for update in updates:
            update.into(self._pages)
        if last_key is None:
            self._buffer.append(Update(cursor.position, self._pages, frozenset(), is_whole=True))
            self._pages, cursor.page_scale = {}, 1
