"""Presence: the list of the processes that are alive under a name.

Each process holds a *claim* (a leased entry in the cluster's lock table) on a lock with unlimited permits. The claim's
`note`, a text that operators see, carries the process's value as JSON.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import json
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from types import TracebackType
from typing import Any, Final

from .._config import Duration, check_timeout
from .._errors import ConfigError, FatalError, NodeClosedError, ProposalError, ReentrantCallError, describe_type
from .._log._claims import Claim, LockHolder, check_name, check_ttl, default_note
from .._log._log import Log
from .._runtime._failure_backoff import iterator_with_failure_backoff, methods_with_failure_backoff
from .._runtime._tasks import start_task

_log = logging.getLogger("aioraft.locks")

_KIND: Final = "presence"
_NO_LIMIT: Final = 2**32 - 1
_VALUE_BYTES_MAX: Final = 700
_RETRY_S: Final = 0.5


@dataclasses.dataclass(frozen=True, slots=True)
class Present:
    """A process that is present, as far as this node knows."""

    id: int
    """The ID of the node, or of the client (`Client.id`)."""
    token: int
    """Identifies this presence. It is higher for later presences, including when a process returns after a lost
    lease."""
    value: Any
    """The value that the process registered, after a JSON round trip."""


def note_of(value: object) -> str:
    """Return the lock note that carries `value` as JSON, followed by this machine and process. Raises `ConfigError`."""
    try:
        text = json.dumps(value, ensure_ascii=False, allow_nan=False)
        size_bytes = len(text.encode())
    except (TypeError, ValueError, RecursionError) as error:
        raise ConfigError(f"value = {describe_type(value)}: it must be JSON-serializable ({error})") from None
    if size_bytes > _VALUE_BYTES_MAX:
        raise ConfigError(
            f"the value takes {size_bytes} bytes as JSON, and the limit is {_VALUE_BYTES_MAX}: keep the rest in a Dict"
        )
    return f"{text} on {default_note()}"


def value_of(holder: LockHolder) -> Any:
    """Return the value that `note_of` has put in a holder's note.

    None if the note is lost, as in a snapshot of the first release.
    """
    with contextlib.suppress(ValueError):
        return json.JSONDecoder().raw_decode(holder.note)[0]


async def announce(
    log: Log, kind: str, name: str, note: str, ttl: float, timeout: float | None = None
) -> tuple[Claim, asyncio.Event]:
    """Make this process present under "KIND:NAME". Return the claim, and an event that is set when it must be replaced.

    That is when its lease is lost, or when the group replica through which it was made is moving to another node.
    """
    claim = await log.claim(f"the {kind} {name!r}", f"{kind}:{name}", _NO_LIMIT, ttl, timeout, note)
    is_over = asyncio.Event()
    # No work runs under a presence, so its loss is not logged or counted as a lost lock.
    claim.is_idle = True
    claim.on_lost = is_over.set
    claim.on_diverted = is_over.set
    if claim.claims.is_diverted:
        is_over.set()
    return claim, is_over


@methods_with_failure_backoff
class Attendance:
    """Keeps this process present during an `async with`. Returned by `Node.present`."""

    def __init__(
        self, log: Callable[[], Log], name: str, value: object, *, ttl: Duration, timeout: Duration | None
    ) -> None:
        """`log` returns the running log of the node, client or group. See `Node.present` for the other arguments."""
        self._get_log = log
        self._name = check_name(name)
        self._note = note_of(value)
        self._ttl = check_ttl(ttl)
        self._timeout = check_timeout(timeout)
        self._is_entered = False

    def __repr__(self) -> str:
        return f"<aioraft.Attendance {self._name!r}>"

    async def __aenter__(self) -> None:
        """Wait until this process is present; see `Node.present`."""
        if self._is_entered:
            raise ReentrantCallError(f"the presence {self._name!r} is already entered: call present() again")
        self._is_entered = True
        try:
            self._restoring = start_task(self._restore_when_lost(await self._announce(self._timeout)))
        except BaseException:
            self._is_entered = False
            raise

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """End the presence, and stop restoring it."""
        self._is_entered = False
        self._restoring.cancel()
        await self._claim.release()

    async def _announce(self, timeout: float | None) -> asyncio.Event:
        """Make a new claim for this presence, and return the event that is set when it must be replaced."""
        self._log = self._get_log()
        self._claim, is_over = await announce(self._log, _KIND, self._name, self._note, self._ttl, timeout)
        return is_over

    async def _restore_when_lost(self, is_over: asyncio.Event) -> None:
        """Restore the presence each time its claim is lost or must move, until this is cancelled or the node ends."""
        while await is_over.wait():
            previous = self._claim
            try:
                if previous.is_lost:
                    previous.claims.drop(previous)
                is_over = await self._log.wait(lambda: self._announce(None))
                _log.info("this process is present as %r again%s", self._name, previous.cause)
            except ProposalError as error:
                _log.warning("this process is not present as %r, and will retry: %s", self._name, error)
                await asyncio.sleep(_RETRY_S)
            except (NodeClosedError, FatalError):
                return
            finally:
                previous.claims.drop(previous)  # when a replica moves, the process stays present throughout


@methods_with_failure_backoff
class Presence:
    """The processes that are present under a name. Returned by `Node.presence`."""

    def __init__(
        self, log: Callable[[], Log], holders: Callable[[str], Awaitable[list[LockHolder]]], name: str
    ) -> None:
        """`holders` performs a linearizable read of the processes present under a name."""
        self._get_log = log
        self._holders = holders
        self._name = check_name(name)

    def __repr__(self) -> str:
        return f"<aioraft.Presence {self._name!r}>"

    async def all(self) -> list[Present]:
        """Return the present processes, oldest presence first, including every presence that began before this call.

        Raises `ReadTimeoutError` after `Config.read_timeout`.
        """
        return _present(await self._holders(f"{_KIND}:{self._name}"))

    @iterator_with_failure_backoff
    def watch(self) -> PresenceChanges:
        """Iterate over the list of present processes: first this node's current view, then the list after each change.

        Raises `NodeClosedError` or `FatalError` immediately if the node is not running.
        """
        return PresenceChanges(self._get_log(), f"{_KIND}:{self._name}")


@methods_with_failure_backoff
class PresenceChanges(AsyncIterator[list[Present]]):
    """The iterator of `Presence.watch`. A slow consumer receives only the latest list. It ends when the node closes."""

    def __init__(self, log: Log, name: str) -> None:
        """`name` is the full name in the lock table, with the prefix "presence:"."""
        self._log = log
        self._name = name
        self._seen: tuple[int, ...] | None = None
        """The tokens at the last change, by which the log detects the next one."""
        self._last: list[LockHolder] | None = None

    def __aiter__(self) -> PresenceChanges:
        return self

    async def __anext__(self) -> list[Present]:
        """Wait until the list differs from the last one. If this is cancelled, the next call returns the change."""
        try:
            while True:
                self._seen, holders = await self._log.list_after_change(self._name, self._seen)
                last = self._last
                self._last = holders
                if last is None or [holder.token for holder in last] != [holder.token for holder in holders]:
                    return _present(holders)
        except NodeClosedError:
            raise StopAsyncIteration from None


def _present(holders: list[LockHolder]) -> list[Present]:
    """Convert the holders of a presence lock into the public `Present` records."""
    return [Present(holder.holder, holder.token, value_of(holder)) for holder in holders]
