"""`Queue`: each item goes to one consumer, and to another one if that consumer fails."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any, ClassVar, Final, Generic, NamedTuple, Unpack

from .._config import DEFAULT_TIMEOUT, Timeout, check_timeout
from .._core import ReadyItems
from .._errors import RaftError, ReadTimeoutError, UnreadableValueError
from .._memory import ROW_BYTES
from .._runtime import runtime
from .._runtime._pacing import Deadline
from .._wire._levels import since_level
from .._wire._outcomes import DeclinedError
from .._wire._status import NO_LEADER
from ._caller_steps import removes
from ._collection import Collection
from ._consumer import Consumer
from ._deadlines import Deadlines
from ._growth import decoded_bytes, grows, handles
from ._options import Reads, Writes, command, query
from ._replicated import Local
from ._table import Table
from ._turns import Turns
from ._value_signature import V
from ._waiting import current, wait_at

__all__ = ["Job", "Queue"]


_FREE_LEASES_MAX: Final = 10_000
"""A node at its memory limit still grants this many leases, so that consumers can empty the queue."""


_UNREADABLE_DELAY_S: Final = 5.0
"""An item that `get` cannot read is offered again after this time, perhaps to another build."""


class Job(NamedTuple, Generic[V]):
    """An item that `get` or `take` has leased to this consumer."""

    item: V
    lease: int
    """The number of the lease, which no other lease has. `done`, `renew` and `give_back` take it."""


def _has_few_leases(queue: Queue[Any], *_: float) -> bool:
    return len(queue._leases) < _FREE_LEASES_MAX


class Queue(Collection[V]):
    """A queue. Items with a higher `priority` come first, otherwise the order is that of `put`: `jobs = Queue[str]()`.

    ```python
    await jobs.put("resize 1.jpg")
    await jobs.consume(resize)  # in each worker; `get` and `done` are its single steps
    ```

    - `maxsize`: the largest number of items; 0 means no limit.
    - `attempts`: an item is set aside (see `failed`) after this many leases ended without `done`; 0 means no limit.
    """

    _value_tables: ClassVar[tuple[str, ...]] = ("_items", "_failed")

    _items: Table[int, tuple[int, V]]
    """The priority and the item itself, by the item's number: the index of its `put`. Leased items are included."""
    _leases: Table[int, int]
    """The number of the leased item, by the number of the lease."""
    _ends: Table[int, float]
    """When each lease ends, by its number; and when each delayed item becomes available, by the number of the item."""
    _delayed: Table[int, None]
    """Numbers of the items whose delay has not ended."""
    _returns: Table[int, int]
    """How many attempts at an item have failed, if any have."""
    _failed: Table[int, tuple[int, V]]
    """Items set aside after too many attempts."""
    _maxsize: int
    _attempts_max: int
    _is_counting: bool = False
    """Whether attempts are counted. Older builds do not count them, and all replicas must agree. So counting begins
    with the first `take` of version 2, which is proposed only once every voter knows that version."""
    _last_number: int = 0
    """The highest number of an item that is not the index of its entry: a transaction can put several items. From then
    on, a delayed item has its negated number in `_ends`, because a lease may have the same number."""
    _ready: Local[ReadyItems]
    """The items that can be taken."""
    _restored_ready: Local[ReadyItems | None] = None
    """Those of a snapshot, from `_prepare_load` until `load`."""
    _deadlines: Local[Deadlines[int]]
    _consumers: Local[Turns]
    _producers: Local[Turns]

    def __init__(self, *, maxsize: int = 0, attempts: int = 0) -> None:
        self._maxsize, self._attempts_max = maxsize, attempts
        self._ready = ReadyItems()
        self._deadlines = Deadlines(self, self._ends)
        self._consumers, self._producers = Turns(self, self._count_ready), Turns(self, self._count_room)

    @command(version=2)
    @grows(4)
    def put(self, item: V, priority: int = 0, delay: float = 0.0, **_: Unpack[Writes]) -> None:
        """Add an item, available after `delay` seconds. If the queue is full, this raises `ApplyError`,
        caused by an OverflowError.
        """
        if 0 < self._maxsize <= len(self._items):
            self._producers.note_missed()
            raise OverflowError(f"the queue is full, with {len(self._items)} items: see wait_for_room")
        self._producers.note_used()
        number = self._new_number()
        if delay:
            self._delay(number, delay)
        self._items[number] = (priority, item)
        if not delay:
            self._offer(number, priority)

    @put.before(1)
    @grows(2)
    def _put_1(self, item: V, priority: int = 0) -> None:
        number = self._new_number()
        self._items[number] = (priority, item)
        self._offer(number, priority)

    @command
    @since_level(3)
    @grows(5)
    def _put_exported(
        self, item: V, priority: int = 0, delay: float = 0.0, attempts: int = 0, failed: bool = False
    ) -> None:
        """Add an item that has had `attempts` already, or was set aside: for `aioraft import`."""
        number = self._new_number()
        if failed:
            self._failed[number] = (priority, item)
            return
        if delay:
            self._delay(number, delay)
        self._items[number] = (priority, item)
        if attempts:
            self._returns[number] = attempts
        if not delay:
            self._offer(number, priority)

    async def wait_for_room(self, *, timeout: float | None = None) -> None:
        """Wait until the queue is not full. If another producer was quicker, `put` still fails.

        One producer is woken for each free place, and another if that one puts nothing for half a second.

        `timeout`: seconds; None waits for ever. Raises `ReadTimeoutError`.
        """
        await self._until("_has_room", timeout, "the queue was full")

    async def get(self, *, lease: float = 30.0, timeout: float | None = None) -> Job[V]:
        """Wait for an item, and lease it for `lease` seconds. If the call is cancelled, it takes no item.

        `timeout`: how many seconds to wait for an item; None waits for ever. Raises `ReadTimeoutError`. After an
        `UnreadableValueError` the item comes back in five seconds, and has used no attempt.
        """
        return (await self._get(lease, check_timeout(timeout), DEFAULT_TIMEOUT))[0]

    async def consume(
        self,
        handler: Callable[[V], Awaitable[object]],
        *,
        concurrency: int = 1,
        lease: float = 30.0,
        retry_after: float = 1.0,
        time_limit: float | None = None,
    ) -> None:
        """Call `handler(item)` for each item, `concurrency` at a time, until cancelled or the node or client closes.

        The item is done when the handler returns. If the handler raises, the exception is logged, and the item comes
        back after `retry_after` seconds, doubled with each attempt up to ten minutes. Outages only delay the loop.

        The lease is renewed while the handler runs: another consumer gets the item `lease` seconds after this process
        has died or lost contact. So an item can be handled twice. A handler whose lease is about to end is cancelled.

        `time_limit`: seconds after which a call of the handler is cancelled, and has failed.

        At the end, running handlers have half of `Config.close_timeout` to finish. Then they are cancelled, and their
        items given back. Raises `ConfigError`, `FatalError`, and `NodeClosedError` if the node is not running at first.
        """
        await Consumer(self, handler, concurrency, lease, retry_after, time_limit).run()

    async def _get(self, lease: float, seconds: float | None, take_timeout: Timeout) -> tuple[Job[V], float]:
        """Also return when the job was asked for, by `steady`. Its lease has not begun before."""
        deadline = Deadline(seconds)
        while True:
            await self._until("_has_ready", deadline.seconds(), "there was no item")
            asked_at, taking = runtime.steady(), asyncio.ensure_future(self._take(lease, take_timeout))
            try:
                job = await asyncio.shield(taking)
            except asyncio.CancelledError:
                self._return_later(taking)
                raise
            if job is not None:
                return job, asked_at

    @command(version=2)
    @grows(3, unless=_has_few_leases)
    def take(self, lease: float = 30.0, **_: Unpack[Writes]) -> Job[V] | None:
        """Lease the next item for `lease` seconds; return None if there is none."""
        if not self._is_counting:
            self._is_counting = True
        return self._take_next(self.entry.index, lease)

    @take.before(1)
    @grows(3, unless=_has_few_leases)
    def _take_1(self, lease: float = 30.0) -> Job[V] | None:
        return self._take_next(self.entry.index, lease)

    @command
    @since_level(5)
    @grows(3, unless=_has_few_leases)
    def _take_as(self, number: int, lease: float = 30.0) -> Job[V] | None:
        """As `take`, for a transaction, which chooses the number of the lease."""
        if number in self._ends:
            raise ValueError("the number that was drawn for the lease is in use: repeat the transaction")
        self._is_counting = True
        return self._take_next(number, lease)

    def _take_next(self, index: int, lease: float) -> Job[V] | None:
        if not self._ready:
            self._consumers.note_missed()
            return None
        self._deadlines.set(index, lease)
        number = self._ready.pop()
        self._consumers.note_used()
        self._leases[index] = number
        return Job(self._items[number][1], index)

    @command
    def renew(self, lease: int, seconds: float = 30.0, **_: Unpack[Writes]) -> bool:
        """Let the lease end `seconds` from now; return whether it was still valid."""
        if lease not in self._leases:
            return False
        self._deadlines.set(lease, seconds)
        return True

    @command
    def done(self, lease: int, **_: Unpack[Writes]) -> bool:
        """Remove the item; return whether the lease was still valid. If it was not, another consumer may have the
        item.
        """
        if lease not in self._leases:
            return False
        self._deadlines.drop(lease)
        self._remove(self._leases.pop(lease))
        return True

    @command(version=2)
    def give_back(self, lease: int, delay: float = 0.0, *, counts: bool = True, **_: Unpack[Writes]) -> bool:
        """Put the item back at its former position in the queue, available after `delay` seconds; return whether the
        lease was still valid.

        It counts as an attempt unless `counts` is False.
        """
        if lease not in self._leases:
            return False
        self._came_back(self._leases[lease], delay, counts=counts)
        del self._leases[lease]
        self._deadlines.drop(lease)
        return True

    @give_back.before(1)
    def _give_back_1(self, lease: int) -> bool:
        if lease not in self._leases:
            return False
        self._deadlines.drop(lease)
        self._offer(self._leases.pop(lease))
        return True

    @command
    @handles(lambda self: len(self._failed) * ROW_BYTES)
    def retry_failed(self, **_: Unpack[Writes]) -> int:
        """Put back all items that were set aside, as if they had never been tried; return how many."""
        numbers = list(self._failed)
        for number in numbers:
            self._items[number] = self._failed.pop(number)
            self._offer(number)
        return len(numbers)

    @command
    @handles(lambda self: 2 * decoded_bytes(self._failed))
    @removes("failed")
    def pop_failed(self, **_: Unpack[Writes]) -> list[V]:
        """Remove all items that were set aside, and return them."""
        items = [item for _, item in self._failed.values()]
        self._failed.clear()
        return items

    @command
    def clear(self, **_: Unpack[Writes]) -> None:
        """Remove all items, also leased ones and those that were set aside."""
        for table in (self._items, self._leases, self._ends, self._delayed, self._returns, self._failed):
            table.clear()
        self._is_counting, self._last_number = False, 0
        self._ready = ReadyItems()
        self._deadlines.restart()
        self._producers.wake()

    @command
    def set_limits(self, *, maxsize: int | None = None, attempts: int | None = None, **_: Unpack[Writes]) -> None:
        """Change `maxsize` or `attempts`. The arguments of `Queue` set only their initial values."""
        if maxsize is not None:
            self._maxsize = maxsize
            self._producers.wake()
        if attempts is not None:
            self._attempts_max = attempts

    @query
    def failed(self, **_: Unpack[Reads]) -> list[V]:
        """Return the items that were set aside after too many attempts."""
        return [item for _, item in self._failed.values()]

    @query
    def attempts(self, lease: int, **_: Unpack[Reads]) -> int:
        """Return which attempt at its item this lease is, beginning with 1; 0 if the lease is over."""
        return self._returns.get(self._leases[lease], 0) + 1 if lease in self._leases else 0

    @query
    def size(self, **_: Unpack[Reads]) -> int:
        """Return how many items there are, including leased and delayed ones."""
        return len(self._items)

    @query
    def _has_ready(self) -> bool:
        return bool(self._ready)

    @query
    def _has_room(self) -> bool:
        return not 0 < self._maxsize <= len(self._items)

    def _count_ready(self) -> int:
        return len(self._ready)

    def _count_room(self) -> float:
        return self._maxsize - len(self._items) if self._maxsize > 0 else math.inf

    def _turns_for(self, condition: str) -> Turns:
        return self._consumers if condition == "_has_ready" else self._producers

    async def _wait_for_turn(self, condition: str, seconds: float | None) -> bool:
        query = self._schema().queries[condition]
        if (wait := self._home.remote_wait(self)) is None:
            if seconds != 0 or not query.function(self):
                await self._turns_for(condition).wait(seconds)
            return True
        arguments = query.encode((), {})
        while True:
            try:
                return bool(await wait.ask("turn", seconds, condition, arguments))
            except DeclinedError:
                if (await wait.poll(condition, arguments))[1]:
                    return True

    async def _until(self, condition: str, seconds: float | None, otherwise: str) -> None:
        """Wait until the query `condition` returns true, and it is this caller's turn."""
        route, limit = current(self)._home.route, asyncio.timeout(seconds)
        if seconds == 0 and route is not None and route.is_remote:  # ask once: no node answers before such a deadline
            if not await getattr(self, condition)():
                raise ReadTimeoutError(otherwise)
            return
        try:
            async with limit:
                await wait_at(self, lambda queue: queue._wait_for_turn(condition, seconds))
        except TimeoutError as error:
            if not limit.expired():
                raise
            log = self._home.open_log
            lacks_leader = log is not None and log.core().leadership[2] is None
            hint = f", as far as is known here: {NO_LEADER}" if lacks_leader else ""
            raise ReadTimeoutError(f"{otherwise} for {seconds:.3g} s{hint}") from error

    async def _take(self, lease: float, timeout: Timeout) -> Job[V] | None:
        try:
            return await self.take(lease, timeout=timeout)
        except UnreadableValueError as error:
            await self.give_back(error.key, _UNREADABLE_DELAY_S, counts=False, timeout=timeout)
            raise
        except Exception:
            current(self)._consumers.pass_on()  # the item is still there: wake another consumer for it
            raise

    def _return_later(self, taking: asyncio.Future[Job[V] | None]) -> None:
        returning = asyncio.ensure_future(self._return(taking))
        self._home.unfinished.add(returning)
        returning.add_done_callback(self._home.unfinished.discard)

    async def _return(self, taking: asyncio.Future[Job[V] | None]) -> None:
        with contextlib.suppress(RaftError, TypeError):  # if this fails, the lease ends by itself
            job = await taking
            if job is not None:
                await self.give_back(job.lease, counts=False)

    def _new_number(self) -> int:
        index = self.entry.index
        if index > self._last_number and index not in self._items and index not in self._failed:
            return index
        self._last_number = max(index, self._last_number) + 1
        return self._last_number

    def _delay(self, number: int, seconds: float) -> None:
        self._deadlines.set(-number if self._last_number else number, seconds)
        self._delayed[number] = None

    def _came_back(self, number: int, delay: float = 0.0, *, counts: bool = True) -> None:
        """Offer an item again that was not done, after `delay` seconds. After too many attempts, set it aside."""
        returns = self._returns.get(number, 0) + 1 if counts and self._is_counting else 0
        if 0 < self._attempts_max <= returns:
            self._failed[number] = self._items[number]
            self._remove(number)
            return
        if delay:
            self._delay(number, delay)
        else:
            self._offer(number)
        if returns:
            self._returns[number] = returns

    def _remove(self, number: int) -> None:
        del self._items[number]
        if number in self._returns:
            del self._returns[number]
        self._producers.wake()

    def _offer(self, number: int, priority: int | None = None) -> None:
        if priority is None:
            priority, _ = self._items[number]
        self._ready.add(number, priority)
        self._consumers.wake()

    def wake(self) -> None:
        """Take back the items whose lease has ended, and offer those whose delay has ended."""
        for key in self._deadlines.due():
            if key in self._leases:
                self._came_back(self._leases.pop(key))
            else:
                del self._delayed[abs(key)]
                self._offer(abs(key))

    def _prepare_load(self, tables: Mapping[str, Table[Any, Any]], *, has_new_types: bool) -> Iterator[None]:
        ready, items = ReadyItems(), tables["_items"]
        for number, (priority, _) in items._under(""):
            if number not in tables["_delayed"]:
                ready.add(number, priority)
            yield
        for number in tables["_leases"].values():
            if number in items:  # a migration may have dropped it
                ready.discard(number, items[number][0])
            yield
        self._restored_ready = ready

    def load(self, saved: None) -> None:
        if self._restored_ready is not None:
            self._ready, self._restored_ready = self._restored_ready, None
        self._deadlines.restart()
        self._consumers.wake()
        self._producers.wake()
