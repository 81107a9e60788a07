"""`watch_query` and `wait_until`: follow the result of any query, on nodes and clients alike.

They are functions, not methods, so that they take no name from the classes of applications.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable
from typing import Any, ParamSpec, TypeVar, overload

from ..._binding._config import Duration, check_timeout
from ..._binding._errors import NodeClosedError, ReadTimeoutError, safe_repr
from ..._binding._log._route import Route
from ..._binding._runtime._deadline import Deadline
from ..._binding._runtime._failure_backoff import with_failure_backoff
from ..._binding._runtime._transaction_context import independent_calls
from ..._binding._wire._outcomes import digest_of
from .._classes._commands import Query, QueryCall
from .._classes._replicated import Replicated
from ._waiting import Limit, check_wait, wait_at

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")


def watch_query(query: QueryCall[P, R], /, *args: P.args, **kwargs: P.kwargs) -> AsyncIterator[R]:
    """Iterate over the results of a query with these arguments: first the current result, then each change.

    ```python
    async for seats in watch_query(hall.free_seats, row=7):
        await websocket.send_json(seats)
    ```

    The node runs the query as with `stale=True`, and again after commands on its object. A reader always gets the
    newest result, and may miss intermediate results. The iteration propagates the query's exceptions, and ends when the
    node or client is closed. A wait may be cancelled. Raises TypeError for arguments that the query does not take.
    """
    return _QueryWatch[R](query, args, kwargs, b"")


@overload
async def wait_until(query: QueryCall[P, R | None], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
@overload
async def wait_until(query: QueryCall[..., R | None], /, *args: Any, timeout: Duration | None, **kwargs: Any) -> R: ...
@overload
async def wait_until(query: QueryCall[..., R | None], /, *args: Any, stale: bool, **kwargs: Any) -> R: ...
async def wait_until(query: Any, /, *args: Any, timeout: Any = None, stale: Any = False, **kwargs: Any) -> Any:
    """Wait until a query with these arguments returns a true value, such as a non-empty list, and return it.

    ```python
    messages = await wait_until(room.after, last_number, timeout=20)
    ```

    The wait starts from the current state: the result reflects every write that was acknowledged before the call. That
    needs a quorum. With `stale=True` or `timeout=0`, it starts from one replica's state instead, which may lag. The
    query then runs as for `watch_query`, so a value that is true only briefly may be missed.

    `timeout`: seconds; None waits indefinitely. Raises `ReadTimeoutError`, `NodeClosedError`, and any exception from
    the query. May be cancelled.
    """
    timeout = check_timeout(timeout)
    is_local = stale or timeout == 0
    watch = _QueryWatch[Any](query, args, kwargs, None, None if is_local else Deadline(timeout))
    if not stale:
        check_wait(split_query(query, Replicated)[0], "wait_until")
    # No node answers a client within a timeout of 0.
    if timeout == 0 and (result := await query(*args, stale=True, **kwargs)):
        return result
    async with Limit(timeout):
        with independent_calls():  # a stale wait may run in a transaction
            while not (result := await watch.read()):  # a node cannot always determine whether a value is true
                pass
        return result
    if not is_local and watch.current_route is None:
        raise ReadTimeoutError(
            f"{query.__qualname__} could not read the current state within {timeout:.3g} s: check that the cluster has "
            "a quorum, or pass stale=True"
        )
    raise ReadTimeoutError(f"{query.__qualname__} returned no true value for {timeout:.3g} s")


def split_query(query: object, kind: type[T]) -> tuple[T, str]:
    """Return the object of a bound query, which must be a `kind`, and the query's name."""
    target, declared = getattr(query, "__self__", None), getattr(query, "made_by", None)
    if not isinstance(target, kind) or not isinstance(declared, Query):
        raise TypeError(
            f"{safe_repr(query)} is not a query of an object: pass the method itself, then its arguments, as in "
            "wait_until(room.after, 5). Only aioraft.sync objects can be passed to the aioraft.sync functions"
        )
    return target, declared.name


class _QueryWatch(AsyncIterator[R]):
    """Iterates over the results of a query. It is a class, because a cancelled wait would end a generator."""

    def __init__(
        self,
        query: object,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        seen: bytes | None,
        barrier_deadline: Deadline | None = None,
    ) -> None:
        """`seen` identifies the last result that the reader has: see `WatchedObjectQueries.next`. With
        `barrier_deadline`, the first read on each route follows a read barrier.
        """
        self._owner, self._query = split_query(query, Replicated)
        self._signature = self._owner._schema().queries[self._query]
        self._arguments = self._signature.encode(args, kwargs)
        self._seen = seen
        self._barrier_deadline = barrier_deadline
        self.current_route: Route | None = None
        """The route that has passed the read barrier."""

    async def __anext__(self) -> R:
        check_wait(self._owner, "watch_query")
        try:
            return await self.read()
        except NodeClosedError:
            if self._owner._home._aioraft_open_log is None:
                raise
            raise StopAsyncIteration from None

    @with_failure_backoff
    async def read(self) -> R:
        data = await wait_at(self._owner, self._read_from)
        self._seen = digest_of(data)  # first, so that the iteration can go on after a value that cannot be read
        result: R = self._signature.read_answer(data)
        return result

    def _read_from(self, owner: Replicated) -> Awaitable[bytes]:
        home = owner._home
        if home._aioraft_open_log is None or home._backend is None:
            raise home._aioraft_refusal(self._signature.what)
        backend = home._backend
        if self._barrier_deadline is not None and backend.route is not self.current_route:
            return self._read_after_barrier(owner, backend.route, self._barrier_deadline)
        return backend.next_result(owner, self._query, self._arguments, self._seen)

    async def _read_after_barrier(self, owner: Replicated, route: Route, deadline: Deadline) -> bytes:
        # The deadline frees the barrier in the driver, which a cancellation would not.
        await route.started_driver().read_barrier(deadline.seconds())
        self.current_route = route
        return await self._read_from(owner)
