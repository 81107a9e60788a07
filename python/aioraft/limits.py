"""Storage backends for the limits library, Flask-Limiter and slowapi. Requires `pip install 'aioraft[limits]'`.

```python
node = aioraft.sync.Node.from_env(objects={"limits": Dict[int]()})
limiter = Limiter(get_remote_address, storage_uri="aioraft://limits", storage_options={"node": node})
```

Importing this module registers the schemes. The rest of the URI names the `Dict`. A window of a minute or more ends
at its `reset_time`, even if the cluster is down meanwhile. A shorter one does not depend on the workers' clocks.

The option `timeout` bounds each call, in seconds. In an outage, calls fail immediately (`Calls.check_leader`), so that
the limiter's own fallback can take over.
"""

# The library documents the methods.
# ruff: noqa: D102

from __future__ import annotations

import contextlib
import datetime
import functools
import math
import time
from collections.abc import Awaitable, Callable, Generator
from typing import Any, Final, TypeAlias, TypeVar, cast

from limits import storage as blocking
from limits.aio import storage as awaited

from . import sync
from ._binding._cluster._calls import Calls
from ._binding._cluster._workers._node_supervisor import may_run_node_here
from ._binding._config import DEFAULT_TIMEOUT, Timeout, check_timeout
from ._binding._errors import ConfigError, RaftError, ReentrantCallError
from ._binding._runtime._accept_sync_nodes import on_loop_of, unwrapped
from ._binding._runtime._transaction_context import independent_calls
from ._expiry_dates import ExpiryDates
from .objects import Dict
from .objects._transactions._transaction import Transaction

__all__ = ["AsyncStorage", "Storage"]

T = TypeVar("T")

_Steps: TypeAlias = Generator[Any, Any, T]
"""The body of a transaction for both storages. It yields each call of the `Dict`, and gets its result."""

_DATED_WINDOW_MIN_S: Final = 60
"""A shorter window expires after seconds, not at a date: a worker whose clock is slightly behind would end it at once,
and so lift the limit."""


def _ttl(dates: ExpiryDates, window_s: int, seconds: float) -> datetime.datetime | float:
    """Return the `ttl` for a key that expires in `seconds`, and belongs to a window of `window_s`."""
    return seconds if window_s < _DATED_WINDOW_MIN_S else dates.ttl(seconds)


def _number_of(key: str) -> int:
    return int(key[-16:], 16)


def _hits(counts: Any, prefix: str) -> _Steps[tuple[str | None, int, int]]:
    """Return the oldest key of a moving window, the cost of its hits, and the running total.

    Each hit is a key with its cost, numbered by the total before it. So the first and the last one give the sum.
    """
    for oldest in (yield counts.keys(prefix, limit=1)):
        [(newest, cost)] = (yield counts.items(prefix, limit=1, reverse=True)).items()
        total = _number_of(newest) + cost
        return oldest, total - _number_of(oldest), total
    return None, 0, 0


def _moving_window(counts: Any, key: str, expiry: int) -> _Steps[tuple[float, int]]:
    oldest, used, _ = yield from _hits(counts, key + "\0m")
    age_s = 0.0 if oldest is None else expiry - (yield counts.ttl(oldest))
    return time.time() - age_s, used


def _acquire_moving(counts: Any, key: str, dates: ExpiryDates, limit: int, expiry: int, amount: int) -> _Steps[bool]:
    _, used, total = yield from _hits(counts, key + "\0m")
    if (fits := used + amount <= limit) and amount > 0:
        yield counts.put(f"{key}\0m{total:016x}", amount, _ttl(dates, expiry, expiry))
    return fits


def _sliding_window(counts: Any, key: str, expiry: int) -> _Steps[tuple[tuple[int, float, int, float], int]]:
    """Return the count and ttl of the previous and of the current window, and the number of the latter.

    Each window is a numbered key, which expires at the end of the next one.
    """
    if not (windows := (yield counts.items(key + "\0s", limit=2, reverse=True))):
        return (0, 0.0, 0, 0.0), 0
    newest, (count, *before) = max(windows), windows.values()
    if (ttl := (yield counts.ttl(newest))) < expiry:
        return (count, ttl, 0, ttl + expiry), _number_of(newest) + 1
    return (sum(before), ttl - expiry if before else 0.0, count, ttl), _number_of(newest)


def _acquire_sliding(counts: Any, key: str, dates: ExpiryDates, limit: int, expiry: int, amount: int) -> _Steps[bool]:
    (previous, previous_ttl, current, ttl), number = yield from _sliding_window(counts, key, expiry)
    if fits := math.floor(previous * previous_ttl / expiry) + current + amount <= limit:
        yield counts.increment(f"{key}\0s{number:016x}", amount, _ttl(dates, expiry, ttl or 2 * expiry))
    return fits


def _clear(counts: Any, key: str) -> _Steps[None]:
    yield counts.delete(key)
    yield counts.delete_prefix(key + "\0")


class _Keys:
    _prefix: str

    @property
    def base_exceptions(self) -> type[Exception]:
        return RaftError

    def _key(self, key: str) -> str:
        """Return the key in the `Dict`.

        A client may choose a part of `key`. Escaped, it has no NUL, and so is no part of another key's window.
        """
        return self._prefix + key.encode("unicode_escape").decode()


def _checked(timeout: Timeout) -> Timeout:
    return timeout if timeout is DEFAULT_TIMEOUT else check_timeout(timeout)


def _name_in(uri: str) -> str:
    return uri.partition("://")[2] or "limits"


class Storage(_Keys, blocking.Storage, blocking.MovingWindowSupport, blocking.SlidingWindowCounterSupport):
    """`aioraft://NAME`, for a `node` from `aioraft.sync`, which may also be a client or a group.

    Its methods raise aioraft errors. With `wrap_exceptions`, they are wrapped in a `limits.errors.StorageError`.
    """

    STORAGE_SCHEME = ["aioraft"]  # noqa: RUF012

    def __init__(
        self,
        uri: str,
        node: sync.Calls[Any] | None = None,
        key_prefix: str = "LIMITS",
        wrap_exceptions: bool = False,
        timeout: Timeout = DEFAULT_TIMEOUT,
    ) -> None:
        if not isinstance(node, sync.Calls):
            raise ConfigError('aioraft:// blocks, and needs storage_options={"node": aioraft.sync.Node.from_env(...)}')
        super().__init__(uri, wrap_exceptions)
        self._node, self._dict, self._prefix = node, node.object(Dict[int], _name_in(uri)), f"{key_prefix}:"
        self._timeout = _checked(timeout)
        self._dates = ExpiryDates()

    @property
    def _counts(self) -> sync.Dict[int]:
        if may_run_node_here():
            raise ReentrantCallError(
                "aioraft:// would block the event loop that must serve it: put slowapi's decorator on a plain `def`, "
                "which may be a dependency of the route (docs/guide/fastapi.md), or use async+aioraft://"
            )
        self._node.check_leader()
        return self._dict

    @independent_calls()
    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        increment = functools.partial(self._counts.increment, self._key(key), amount, timeout=self._timeout)
        with self._dates.suppress_refusal():
            return increment(_ttl(self._dates, expiry, expiry))
        return increment(expiry)

    @independent_calls()
    def get(self, key: str) -> int:
        return self._counts.get(self._key(key), timeout=self._timeout) or 0

    @independent_calls()
    def get_expiry(self, key: str) -> float:
        return (self._counts.ttl(self._key(key), timeout=self._timeout) or 0) + time.time()

    def acquire_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        return self._transact(_acquire_moving, key, self._dates, limit, expiry, amount)

    def get_moving_window(self, key: str, limit: int, expiry: int) -> tuple[float, int]:
        return self._transact(_moving_window, key, expiry)

    def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        return self._transact(_acquire_sliding, key, self._dates, limit, expiry, amount)

    def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        return self._transact(_sliding_window, key, expiry)[0]

    def clear_sliding_window(self, key: str, expiry: int) -> None:
        self.clear(key)

    def clear(self, key: str) -> None:
        self._transact(_clear, key)

    @independent_calls()
    def reset(self) -> int:
        return self._counts.delete_prefix(self._prefix, timeout=self._timeout)

    @independent_calls()
    def check(self) -> bool:
        with contextlib.suppress(RaftError):
            self._counts.size(timeout=self._timeout)
            return True
        return False

    @independent_calls()
    def _transact(self, body: Callable[..., _Steps[T]], key: str, *args: object) -> T:
        def rate_limit(t: sync.Transaction, counts: sync.Dict[int]) -> T:
            steps, result = body(t.on(counts), self._key(key), *args), None
            try:
                while True:
                    result = steps.send(result)
            except StopIteration as end:
                return cast("T", end.value)

        with self._dates.suppress_refusal():
            return self._node.transact(rate_limit, self._counts, timeout=self._timeout)
        return self._node.transact(rate_limit, self._counts, timeout=self._timeout)


class AsyncStorage(_Keys, awaited.Storage, awaited.MovingWindowSupport, awaited.SlidingWindowCounterSupport):
    """`async+aioraft://NAME`: like `Storage`, for `limits.aio`. Its `node` may be asynchronous or blocking."""

    STORAGE_SCHEME = ["async+aioraft"]  # noqa: RUF012

    def __init__(
        self,
        uri: str,
        node: Calls[Any] | sync.Calls[Any] | None = None,
        key_prefix: str = "LIMITS",
        wrap_exceptions: bool = False,
        timeout: Timeout = DEFAULT_TIMEOUT,
    ) -> None:
        if not isinstance(node, Calls | sync.Calls):
            raise ConfigError("async+aioraft:// needs the option node=, with a node, client or group")
        super().__init__(uri, wrap_exceptions)
        self._node: Calls[Any] | sync.Calls[Any] = node
        self._name, self._prefix, self._timeout = _name_in(uri), f"{key_prefix}:", _checked(timeout)
        self._dates = ExpiryDates()
        _ = self._counts  # checks the name

    @property
    def _counts(self) -> Dict[int]:
        node: Calls[Any] = unwrapped(self._node)
        return Dict[int].on(node, self._name)

    async def _call(self, action: Callable[[Dict[int]], Awaitable[T]]) -> T:
        return await self._on_node(lambda _: action(self._counts))

    async def _on_node(self, action: Callable[[Calls[Any]], Awaitable[T]]) -> T:
        self._node.check_leader()
        with independent_calls():
            with self._dates.suppress_refusal():
                return await on_loop_of(self._node, action)
            return await on_loop_of(self._node, action)

    async def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        return await self._call(
            lambda counts: counts.increment(
                self._key(key), amount, _ttl(self._dates, expiry, expiry), timeout=self._timeout
            )
        )

    async def get(self, key: str) -> int:
        return await self._call(lambda counts: counts.get(self._key(key), timeout=self._timeout)) or 0

    async def get_expiry(self, key: str) -> float:
        return (await self._call(lambda counts: counts.ttl(self._key(key), timeout=self._timeout)) or 0) + time.time()

    async def acquire_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        return await self._transact(_acquire_moving, key, self._dates, limit, expiry, amount)

    async def get_moving_window(self, key: str, limit: int, expiry: int) -> tuple[float, int]:
        return await self._transact(_moving_window, key, expiry)

    async def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        return await self._transact(_acquire_sliding, key, self._dates, limit, expiry, amount)

    async def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        return (await self._transact(_sliding_window, key, expiry))[0]

    async def clear_sliding_window(self, key: str, expiry: int) -> None:
        await self.clear(key)

    async def clear(self, key: str) -> None:
        await self._transact(_clear, key)

    async def reset(self) -> int:
        return await self._call(lambda counts: counts.delete_prefix(self._prefix, timeout=self._timeout))

    async def check(self) -> bool:
        with contextlib.suppress(RaftError):
            await self._call(lambda counts: counts.size(timeout=self._timeout))
            return True
        return False

    async def _transact(self, body: Callable[..., _Steps[T]], key: str, *args: object) -> T:
        async def rate_limit(t: Transaction) -> T:
            steps, result = body(t.on(self._counts), self._key(key), *args), None
            try:
                while True:
                    result = await steps.send(result)
            except StopIteration as end:
                return cast("T", end.value)

        return await self._on_node(lambda node: node.transact(rate_limit, timeout=self._timeout))
