"""`Log`: the one way from a call to a core."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeVar

from ..._core import DriverHandle
from .._config import DEFAULT_TIMEOUT, Timeout, check_timeout
from .._errors import (
    AppliedWithoutResultError,
    ApplyError,
    OutcomeUnknownError,
    ReadTimeoutError,
    UnknownFieldError,
    UnreadableValueError,
)
from .._runtime._deadline import Deadline
from .._runtime._failure_backoff import back_off_after_failures
from .._state_machine import check_version
from .._wire._entries import APPLICATION, OBJECT, Data, digest_in
from .._wire._moved import CopyMovedError
from .._wire._outcomes import DeclinedError, Encoded
from ._backend import Backend
from ._backpressure import propose_slices
from ._claims import JOINING, LISTED_MAX, Claim, Claims, LockHolder, Tokens, holder_from_driver
from ._fences import Holding, fence_of, is_term
from ._route import Plain, Route
from ._slow_path import SlowPath
from ._subscription_start import STARTING, HeldWrites, Start

T = TypeVar("T")

_NO_FENCE: Final = 0, 0, 0
"""For an entry that needs a fence, from a caller without a lock. It always holds, and needs the same level as any
other (rule R1)."""


class Log:
    """A replicated log, as this process uses it. It outlives its routes.

    | methods | if the node's copy moves | if the node joins anew |
    |---|---|---|
    | `propose`, `send` | repeated if nothing was sent | raise |
    | `read`, `claim` | repeated | raise |
    | `wait` | repeated | repeated |

    A repeat gets what is left of its call's timeout.
    """

    def __init__(self, route: Route) -> None:
        self.id = route.log_id
        self.config = route.config
        self.route = route
        """Takes commands and claims, unless it `is_diverted`. Each ends on the route on which it has begun."""
        self.nearest = route
        """This node's copy while there is one, and otherwise `route`."""
        self.can_move = False
        self.is_diverted = False
        """Whether `route` is a copy that is moving away. The next command opens a session: sessions for all groups
        would wake thousands of them at once (rule G3)."""
        self.starts: dict[str | None, Start] = {}
        """The newest one that is being read: under None for `commits`, otherwise by `Backend.subjects_of`."""
        self.held_writes = HeldWrites()
        self.object_log: Any = None
        """What the back ends of all its routes share. The binding never reads it."""

    @functools.cached_property
    def attachments(self) -> dict[object, Any]:
        """State that other packages keep for one start of a node or client, such as the progress of SQL migrations."""
        return {}

    # The route

    def replace(self, route: Route) -> None:
        """Continue through another core."""
        self.route = self.nearest = route

    def current(self) -> Route:
        """Return the route for a new command."""
        return self.route

    def driver(self) -> DriverHandle:
        """Return the nearest core, which may have ended."""
        self._follow_move()
        return self.nearest.started_driver()

    def running_driver(self) -> DriverHandle:
        self._follow_move()
        return self.nearest.running_driver()

    def _follow_move(self) -> None:
        """See `MovingLog`."""

    def _go_on_after(self, moved: CopyMovedError) -> None:
        if not self.can_move:
            raise moved
        self._follow_move()

    async def wait_for_replica(self) -> None:
        """Wait until `driver` is one that can lead, if this process may get one."""

    # Proposing

    def propose(
        self, data: Data, timeout: Timeout, key: str | None, holding: Holding | None, wants_copy: bool = False
    ) -> Awaitable[Any]:
        """Send a command to the application's state machine. Await the result at once. See `Plain.wants_copy`."""
        driver = self.route.driver
        if key is None and holding is None and not (driver is None or self.can_move or STARTING):
            # No other step of `send` applies, and its coroutine would cost a tenth of such a proposal.
            seconds = self.config.propose_timeout if timeout is DEFAULT_TIMEOUT else check_timeout(timeout)
            if (sent := driver.propose_unless_full(data, seconds, wants_copy)) is not None:
                return sent
        return self.send(Plain(data, key, wants_copy), timeout, holding)

    async def send(self, request: Any, timeout: Timeout, holding: Holding | None = None) -> Any:
        """Encode a request, propose it, and return its result. If it must wait for anything first, it takes a `SlowPath`.

        A request that is not `Plain` is one of the route's back end, which encodes it and decodes its result.
        """
        seconds = began = detour = None
        try:
            seconds = self.config.propose_timeout if timeout is DEFAULT_TIMEOUT else check_timeout(timeout)
            if holding is not None and is_term(holding):
                route = self.nearest  # a copy can still lead while it moves away, and other calls go to a session
            else:
                route = self.current() if self.is_diverted else self.route
            driver, budget = route.driver or route.started_driver(), route.budget
            began = None if route.clock is None else route.clock()
            outgoing: Any  # an `Outgoing`, or None
            if type(request) is Plain:
                backend, kind, outgoing, wants_copy = None, APPLICATION, request.prepare(), request.wants_copy
            else:
                backend, kind, wants_copy = route.backend or route.required_backend(), OBJECT, False
                outgoing = backend.prepare(request)
            left_s, key = seconds, None
            while True:  # again only if the host declines the request
                if (
                    outgoing is None
                    or outgoing[2] is None  # its memory is not reserved
                    or driver.full
                    or (STARTING and self.held_writes.must_wait(self, request))
                ):
                    detour = detour or SlowPath(self, route, request, Deadline(seconds, began))
                    outgoing, left_s, key = await detour.wait(outgoing), detour.deadline.seconds(), detour.key
                data, version, size_bytes, is_unchecked, needs_fence = outgoing
                fence, term = (None, None) if holding is None else fence_of(holding, self.id, driver)
                if fence is None and needs_fence:
                    fence = _NO_FENCE
                if budget is not None:
                    budget.taken_bytes += size_bytes
                try:
                    result = await driver.propose_in_task(
                        data, left_s, kind, key, is_unchecked, fence, term, wants_copy
                    )
                    break
                except AppliedWithoutResultError as error:
                    if key is None or detour is None:
                        raise
                    return await self._end_repeat(route, key, error, detour.deadline)
                except DeclinedError:
                    detour = detour or SlowPath(self, route, request, Deadline(seconds, began))
                    detour.declined, outgoing = bytes(data), None
                except ApplyError as error:
                    self._explain(error, backend, version)
                    raise
                except (OutcomeUnknownError, asyncio.CancelledError):  # it may still be applied
                    if budget is not None and backend is not None:
                        budget.promise([bytes(data)], [size_bytes])
                    raise
                finally:
                    if budget is not None:
                        budget.ended_bytes += size_bytes
            if backend is not None and route.is_remote:
                return backend.decode(request, version, result)
            return result.value if type(result) is Encoded else result
        except Exception as error:
            if not (self.can_move and isinstance(error, CopyMovedError)):
                await (
                    back_off_after_failures()
                )  # inlined, because `@with_failure_backoff` would add a coroutine to each call
                raise
            error.raise_if_sent()
        self._follow_move()
        return await self.send(request, Deadline(seconds, began).seconds(), holding)

    async def _end_repeat(self, route: Route, key: bytes, error: AppliedWithoutResultError, deadline: Deadline) -> Any:
        """End a call whose key was used as the first call has ended, if the node has kept that. Else raise `error`."""
        first = await route.first_call(digest_in(key), error.index, deadline)
        if first is None:
            raise error
        if first.outcome is None:
            error.accepted = first.is_accepted
            verdict = "accepted" if first.is_accepted else "refused"
            error.add_note(f"apply has {verdict} the first command with this key, at index {first.entry_index}")
            raise error
        try:
            return first.end_again(first.outcome)
        except ApplyError as refusal:
            self._explain(refusal, None, None)
            raise

    def _explain(self, error: ApplyError, backend: Backend | None, version: Any) -> None:
        """Give the error of a command its declared cause and its group. Raise a cause that has changed nothing."""
        if isinstance(error.__cause__, UnknownFieldError | UnreadableValueError):
            raise error.__cause__ from None
        if backend is not None:
            error.__cause__ = backend.cause_of(error, version)
        error._group = self.id.group

    async def propose_many(
        self, items: list[Data], seconds: float | None, holding: Holding | None, wants_copy: bool
    ) -> list[Any]:
        """Return a result or an exception for each item. If this raises, nothing was proposed."""
        if STARTING and items and self.held_writes.must_wait(self, first := Plain(items[0], None)):
            items = [*map(bytes, items)]
            seconds = await self.held_writes.wait(self, first, Deadline(seconds))
        results = await self.read(lambda left: self._propose_slices(items, left, holding, wants_copy), seconds)
        return (
            [it.for_caller() if isinstance(it, CopyMovedError) else it for it in results] if self.can_move else results
        )

    def _propose_slices(
        self, items: list[Data], seconds: float | None, holding: Holding | None, wants_copy: bool
    ) -> Awaitable[list[Any]]:
        route = self.nearest if holding is not None and is_term(holding) else self.current()  # as in `send`
        driver = route.started_driver()

        def send(part: list[Data], left_s: float | None) -> asyncio.Future[list[Any]]:
            fence, term = (None, None) if holding is None else fence_of(holding, self.id, driver)
            return driver.propose_many(part, left_s, APPLICATION, fence, term, wants_copy)

        return propose_slices(driver, send, items, seconds, self.config.max_entry_bytes)

    def propose_from_thread(
        self, data: Data, run: Callable[[float | None, Callable[[Any], bool] | None], T], clock: Callable[[], float]
    ) -> T:
        """Propose without a task. `run(seconds, begin)` blocks, and proposes on the event loop unless `begin` has."""
        driver, seconds, began = self.route.driver, self.config.propose_timeout, clock()
        if driver is None or self.is_diverted or STARTING:
            return run(seconds, None)
        try:
            return run(seconds, functools.partial(driver.propose_for_thread, data=data, timeout=seconds))
        except CopyMovedError as error:
            error.raise_if_sent()
        return run(None if seconds is None else max(0.0, seconds - (clock() - began)), None)

    # Reading

    async def read(self, action: Callable[[float | None], Awaitable[T]], timeout: Timeout) -> T:
        """Return the result of an action that may be repeated. It gets the seconds that are left."""
        try:
            seconds = self.config.read_timeout if timeout is DEFAULT_TIMEOUT else check_timeout(timeout)
            began = clock() if self.can_move and (clock := self.route.clock) is not None else None
            left = seconds
            while True:
                try:
                    return await action(left)
                except CopyMovedError as moved:
                    self._go_on_after(moved)
                    left = Deadline(seconds, began).seconds()
        except Exception:
            await back_off_after_failures()
            raise

    def on_route(self, action: Callable[[Route], Awaitable[T]]) -> Awaitable[T]:
        """As `read`, for a step of a call that has a `Deadline`."""
        return action(self.route)

    def barrier(self, seconds: float | None) -> Awaitable[int]:
        """Await the result at once."""
        return self.nearest.started_driver().read_barrier_in_task(seconds)

    async def wait(self, action: Callable[[], Awaitable[T]]) -> T:
        """Return the result of an action that waits for news. It begins again on each new route."""
        while True:
            try:
                return await self.id.home.rejoining.outlast(action)
            except CopyMovedError as moved:
                self._go_on_after(moved)

    async def wait_for_version(self, needs: int, seconds: float | None) -> float | None:
        """Wait until this version of the state machine is in effect, and return the seconds that are left.

        Raises `ReadTimeoutError` and `UpgradeError`.
        """
        if self.route.version_gate.has_reached(check_version("needs", needs)):
            return seconds
        deadline = Deadline(seconds)
        await self.on_route(lambda route: route.version_gate.wait(needs, deadline))
        return deadline.seconds()

    # Locks

    def claims(self) -> Claims:
        """Return those to which a new claim belongs."""
        return self.current().claims()

    def claim(
        self, what: str, name: str, permits: int, ttl: float, timeout: float | None, note: str = ""
    ) -> Awaitable[Claim]:
        """See `Claims.acquire`."""
        return self.claims().acquire(what, name, permits, ttl, timeout, note, self.claims)

    async def holders(self, name: str | None, limit: int) -> list[LockHolder]:
        seconds = self.config.read_timeout
        try:
            async with asyncio.timeout(seconds):
                held = await self.read(lambda _: self.running_driver().locks(limit, name), None)
                return [it for it in map(holder_from_driver, held) if it.kind != JOINING]
        except TimeoutError as error:
            raise ReadTimeoutError(
                f"no node responded to the request for the list of locks within {seconds} s"
            ) from error

    async def wait_holders(self, name: str, seen: Tokens | None) -> list[tuple[int, int]]:
        """Wait until the holders' tokens differ from `seen`, and return the holders of `name` with their tokens.

        With None, the call does not wait.
        """
        return await self.wait(lambda: self.claims().wait_holders(name, seen))

    async def list_after_change(self, name: str, seen: Tokens | None) -> tuple[Tokens, list[LockHolder]]:
        """As `wait_holders`. Return the tokens for the next call, and the holders in full."""
        holders = await self.wait_holders(name, seen)
        listed = [*map(holder_from_driver, await self.wait(lambda: self.claims().driver.locks(LISTED_MAX, name)))]
        # The list may have a newer holder. With the earlier tokens, its end would not count as a change.
        return (*(it.token for it in listed), *(token for _, token in holders[LISTED_MAX:])), listed
