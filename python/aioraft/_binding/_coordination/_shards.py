"""Work that the live processes share. Each is present under "share:NAME", and a shard is the lock
"shard:NAME#NUMBER/COUNT". `src/core/caller/shards.rs` plans which ones a process takes (rule L6).
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import hashlib
import logging
import math
from collections.abc import Awaitable, Callable
from typing import Any, Final, cast

from ..._core import plan_shards
from .._background._loops import LoopTask, retry_delay_s
from .._background._supervisor import Handler
from .._config import Duration
from .._errors import ConfigError, LockLostError, LockTimeoutError, RaftError, safe_repr
from .._log._claims import Claim, LockHolder, Tokens, check_name, check_ttl, holder_from_driver
from .._log._log import Log
from .._runtime import runtime
from .._runtime._futures import failure_of
from .._runtime._tasks import start_task
from ._lock import Grant, Lock
from ._presence import announce, note_of, value_of
from ._share_joining import joining

_log = logging.getLogger("aioraft.locks")

_SHARDS_MAX: Final = 4096
_NAME_CHARS_MAX: Final = 100

_GATHER_S: Final = 0.25
"""While no shard has a holder, a process waits this long for others that start with it."""

_COLLISION_PAUSE_S: Final = 0.05
_STEADY_S: Final = 5.0
"""The pause after a handler that has run this long is the shortest again."""

_FAILURES_MIN: Final = 3
_ABSENCE_MAX_S: Final = 60.0
"""A process on which every shard has failed so often in a row leaves them to the others, for a time that grows."""


def _shard_of(key: str, count: int) -> int:
    """Applications may store data by these numbers, so this function must never change."""
    if not isinstance(key, str):
        raise TypeError(f"key = {safe_repr(key)}: it must be a string")
    return int.from_bytes(hashlib.sha256(key.encode("utf-8", "surrogatepass")).digest()[:8]) % count


def names_of(name: str) -> tuple[str, str]:
    """Return the names under which the members of a share, and its shards, are listed. Raises `ConfigError`."""
    if len(check_name(name)) > _NAME_CHARS_MAX or "#" in name:
        raise ConfigError(f"name = {safe_repr(name)}: it may have at most {_NAME_CHARS_MAX} characters, and no #")
    return f"share:{name}", f"shard:{name}#"


def parse_shard(name: str) -> tuple[int, int]:
    """Return the number of a shard, and the count, from the name of its lock."""
    number, _, count = name.rpartition("#")[2].partition("/")
    return int(number), int(count)


class Shard(Grant):
    """A unit of work owned by this process alone: see `Node.share`. It is a lock `Grant`, usable with `holding=`."""

    @property
    def number(self) -> int:
        """The zero-based shard number."""
        return parse_shard(self.name)[0]

    @property
    def lost(self) -> bool:
        """Like `Grant.lost`, but also true once the shard is released, so that a thread left by `run` can exit."""
        return super().lost or self._body.has_ended

    def __contains__(self, key: str) -> bool:
        """Whether a key belongs to this shard: the first eight bytes of its SHA-256, big-endian, modulo `shards`."""
        number, count = parse_shard(self.name)
        return _shard_of(key, count) == number


class _ShardLock(Lock):
    _grant = Shard


@dataclasses.dataclass(frozen=True, slots=True)
class Owner:
    """The process that owns the shard of a key. It may lose it at any time."""

    id: int
    """The ID of the node, or of the client (`Client.id`)."""
    value: Any
    """The `value` that it passed to `share`, such as its URL."""
    shard: int
    """`Shard.number`."""
    token: int
    """`Shard.token`."""


async def find_owner(holders: Callable[[str, int], Awaitable[list[LockHolder]]], name: str, key: str) -> Owner | None:
    """`holders` returns at most so many holders of a name."""
    members, shards = names_of(name)
    _shard_of(key, 1)
    for some in await holders(shards, 1):
        _, count = parse_shard(some.name)
        number = _shard_of(key, count)
        for held in await holders(f"{shards}{number}/{count}", 1):
            for member in await holders(members, _SHARDS_MAX):  # later ones get no shard
                if member.holder == held.holder:
                    return Owner(held.holder, _terms(member).get("value"), number, held.token)
    return None


def _terms(member: LockHolder) -> dict[str, Any]:
    return cast("dict[str, Any]", value_of(member) or {})


class Share:
    """This process's part in a share."""

    def __init__(
        self,
        log: Callable[[], Log],
        name: str,
        count: int,
        handler: Handler,
        value: object,
        ttl: Duration,
    ) -> None:
        """Raises `ConfigError`."""
        if type(count) is not int or not 1 <= count <= _SHARDS_MAX:
            raise ConfigError(f"shards = {safe_repr(count)}: it must be a whole number from 1 to {_SHARDS_MAX}")
        self._get_log = log
        self._members, self._shards = names_of(name)
        self._name, self._count, self._handler = name, count, handler
        self._note = note_of({"shards": count} if value is None else {"shards": count, "value": value})
        self._ttl = check_ttl(ttl)
        self._tasks: dict[int, asyncio.Task[None]] = {}
        """The tasks that take, run or release a shard, the oldest first."""
        self._running: dict[int, Shard] = {}
        self._given_up: set[int] = set()
        self._must_plan = asyncio.Event()
        self._other_count: int | None = None
        self._failing: dict[int, float] = {}
        """The shards that keep failing, and when each counts as recovered unless it fails again."""
        self._is_broken = False
        self._absences = 0

    async def take_part(self, worker: LoopTask) -> None:
        """Join, and run shards until the presence is lost, or its copy of a group moves."""
        try:
            if self._is_broken:
                await self._stay_away()
            async with joining(self._get_log(), self._name, self._ttl):
                await self._stay(worker)
        finally:
            # Otherwise the next step joins at once: a handler that is slow to end holds up only its own shard.
            if worker.is_stopping and self._tasks:
                await asyncio.wait(self._tasks.values())

    async def _stay_away(self) -> None:
        """Pause, unless no other process is left."""
        self._is_broken, self._absences = False, self._absences + 1
        seconds, seen = retry_delay_s(self._absences, _STEADY_S, _ABSENCE_MAX_S), None
        _log.warning(
            "all shards of %r keep failing in this process: they are left to others for %g s", self._name, seconds
        )
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while members := await self._get_log().wait_holders(self._members, seen):
                    seen = tuple(token for _, token in members)

    async def _stay(self, worker: LoopTask) -> None:
        claim, is_over = await announce(self._get_log(), "share", self._name, self._note, self._ttl)
        following = start_task(self._follow(worker, claim))
        following.add_done_callback(lambda _: is_over.set())
        try:
            await is_over.wait()
        finally:
            # The presence ends first, so that the others take each shard as soon as its work has ended.
            claim.claims.drop(claim)
            following.cancel()
            self._give_up(list(self._tasks))
            await asyncio.wait([following])
            error = failure_of(following)
        if error is not None:
            raise error

    async def _follow(self, worker: LoopTask, presence: Claim) -> None:
        claims = presence.claims
        if not await self._get_log().wait_holders(self._shards, None):
            await asyncio.sleep(_GATHER_S)
        while self._get_log().claims() is claims:  # otherwise new shards would have another owner than the presence
            self._must_plan.clear()
            seen_members, members = await self._get_log().list_after_change(self._members, None)
            seen_shards, held = await self._get_log().list_after_change(self._shards, None)
            if (plan := self._plan(presence, members, held)) is None:
                return
            give_up, take, wants_more = plan
            self._give_up(give_up)
            for number in take:
                if number not in self._tasks:  # the work under a lost shard may not have ended yet
                    self._begin(worker, number)
            await self._wait_for_change(seen_members, seen_shards if wants_more else None)

    def _plan(
        self, presence: Claim, members: list[LockHolder], held: list[LockHolder]
    ) -> tuple[list[int], list[int], bool] | None:
        me = next((member.holder for member in members if member.token == presence.token), 0)
        counts = [_terms(member).get("shards", self._count) for member in members]
        shards = {parse_shard(it.name): it.holder for it in held}
        own = [number for number in self._tasks if not self._is_ending(number)]
        # With another count a key has another shard. The eldest member's count is used, once no other is in use.
        other = next((it for it in (*counts[:1], *(count for _, count in shards)) if it != self._count), None)
        if me and other is not None:
            if other != self._other_count:
                _log.warning("%r has %d shards in other processes: this one waits until they stop", self._name, other)
            self._other_count = other
            return own if counts[0] != self._count else [], [], True
        alike = [member.holder for member, count in zip(members, counts, strict=True) if count == self._count]
        self._is_broken = self._are_all_failing() and any(it != me for it in alike)
        if self._is_broken:
            return None
        return plan_shards(me, alike, [shards.get((number, self._count)) for number in range(self._count)], own)

    async def _wait_for_change(self, members: Tokens, shards: Tokens | None) -> None:
        waits: list[Awaitable[object]] = [
            self._must_plan.wait(),
            self._get_log().wait_holders(self._members, members),
        ]
        waits += [] if shards is None else [self._get_log().wait_holders(self._shards, shards)]
        tasks = [asyncio.ensure_future(wait) for wait in waits]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            errors = [task.exception() for task in tasks if not task.cancel() and not task.cancelled()]
        for error in filter(None, errors):
            raise error

    def _begin(self, worker: LoopTask, number: int) -> None:
        def end(_: object) -> None:
            del self._tasks[number]
            self._given_up.discard(number)
            self._must_plan.set()

        self._tasks[number] = start_task(self._hold(worker, number), name=f"{worker.what}, shard {number}")
        self._tasks[number].add_done_callback(end)

    def _give_up(self, numbers: list[int]) -> None:
        for number in numbers:
            if not self._is_ending(number):
                self._given_up.add(number)
                self._tasks[number].cancel("the shard is moving to another process")

    def _is_ending(self, number: int) -> bool:
        return number in self._given_up or (number in self._running and self._running[number]._claim.is_lost)

    def _note_failures(self, number: int, failures: int, round_s: float) -> None:
        self._failing[number] = runtime.monotonic() + 2 * round_s if failures >= _FAILURES_MIN else -math.inf
        if self._are_all_failing():
            self._must_plan.set()

    def _are_all_failing(self) -> bool:
        now = runtime.monotonic()
        return bool(self._running) and all(self._failing.get(number, now) > now for number in self._running)

    async def _is_count_in_use(self) -> bool:
        """If this is true after a grant, a process with another count will find that shard held, and wait for it."""
        eldest = map(holder_from_driver, await self._get_log().claims().driver.locks(1, self._members))
        return any(_terms(member).get("shards", self._count) == self._count for member in eldest)

    async def _hold(self, worker: LoopTask, number: int) -> None:
        name = f"{self._name}#{number}/{self._count}"
        try:
            with contextlib.suppress(LockLostError):
                async with _ShardLock(self._get_log, "shard", name, permits=1, ttl=self._ttl, timeout=0) as shard:
                    if await self._is_count_in_use():
                        await self._run(worker, cast(Shard, shard))
        except LockTimeoutError:  # another process has planned from an older table
            await asyncio.sleep(_COLLISION_PAUSE_S)
        except RaftError as error:
            _log.warning("the shard %r was not acquired: %s", name, error)
            await asyncio.sleep(_STEADY_S)

    async def _run(self, worker: LoopTask, shard: Shard) -> None:
        number, endings, failures = shard.number, 0, 0
        self._running[number] = shard
        try:
            while not self._is_ending(number):
                began = runtime.monotonic()
                has_returned = await worker.call(self._handler, shard, lambda: shard._claim.is_lost)
                if not self._is_ending(number):  # the handler may have caught its cancellation
                    endings = 1 if runtime.monotonic() > began + _STEADY_S else endings + 1
                    failures = (
                        0 if has_returned else 1 if runtime.monotonic() > began + _ABSENCE_MAX_S else failures + 1
                    )
                    self._note_failures(number, failures, runtime.monotonic() - began + retry_delay_s(endings))
                    await asyncio.sleep(retry_delay_s(endings))
        finally:
            self._failing.pop(number, None)
            del self._running[number]
