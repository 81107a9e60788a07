"""`Node.share`: divides a fixed number of shards of work among the live processes.

Each participating process is a *member* of the share: it holds a presence under "share:NAME", whose note has its shard
count and value. Each shard is the lock "shard:NAME#NUMBER/COUNT". Whenever members or holders change, each process
plans from the lock table which shards to take and to give up (src/core/caller/shards.rs, rule L6).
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
from .._background._handler_loops import LoopTask, retry_delay_s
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
from ._shard_join_throttle import joining

_log = logging.getLogger("aioraft.locks")

_SHARDS_MAX: Final = 4096
_NAME_CHARS_MAX: Final = 100

_GATHER_S: Final = 0.25
"""While no shard has a holder, a process waits this long for others that start with it."""

_COLLISION_DELAY_S: Final = 0.05
"""The delay before planning again, after another process has taken a shard first."""
_STEADY_S: Final = 5.0
"""A handler call that runs this long resets the backoff. Also the delay after an error in acquiring a shard."""

_FAILURES_MIN: Final = 3
_ABSENCE_MAX_S: Final = 60.0
"""A process on which every shard has failed so often in a row leaves them to the others, for a time that grows."""


def _shard_of(key: str, count: int) -> int:
    """Return the number of the shard, out of `count`, to which a key belongs.

    Applications may store data by these numbers, so this function must never change.
    """
    if not isinstance(key, str):
        raise TypeError(f"key = {safe_repr(key)}: it must be a string")
    return int.from_bytes(hashlib.sha256(key.encode("utf-8", "surrogatepass")).digest()[:8]) % count


def names_of(name: str) -> tuple[str, str]:
    """Return the name of a share's presence, and the prefix of its shards' lock names. Raises `ConfigError`."""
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
    """The lock of one shard, whose `async with` returns a `Shard`."""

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
    """Return the process that holds the shard of `key` in the share `name`, or None. See `Node.owner`.

    `holders(name, limit)` lists holders from the lock table. The shard count is read from any held shard.
    """
    members, shards = names_of(name)
    _shard_of(key, 1)  # rejects a key that is no string, even if no shard is held
    for any_shard in await holders(shards, 1):
        _, count = parse_shard(any_shard.name)
        number = _shard_of(key, count)
        for held in await holders(f"{shards}{number}/{count}", 1):
            for member in await holders(members, _SHARDS_MAX):  # later ones get no shard
                if member.holder == held.holder:
                    return Owner(held.holder, _published_by(member).get("value"), number, held.token)
    return None


def _published_by(member: LockHolder) -> dict[str, Any]:
    """Return what a member has published in its presence: "shards", its shard count, and perhaps "value"."""
    return cast("dict[str, Any]", value_of(member) or {})


class Share:
    """This process's part in a share: it follows the plan, and runs one task for each shard that it takes."""

    def __init__(
        self,
        log: Callable[[], Log],
        name: str,
        count: int,
        handler: Handler,
        value: object,
        ttl: Duration,
    ) -> None:
        """Check the arguments of `Node.share`; `count` is its `shards`. Raises `ConfigError`."""
        if type(count) is not int or not 1 <= count <= _SHARDS_MAX:
            raise ConfigError(f"shards = {safe_repr(count)}: it must be a whole number from 1 to {_SHARDS_MAX}")
        self._get_log = log
        self._members, self._shards = names_of(name)
        self._name = name
        self._count = count
        self._handler = handler
        self._note = note_of({"shards": count} if value is None else {"shards": count, "value": value})
        self._ttl = check_ttl(ttl)
        self._tasks: dict[int, asyncio.Task[None]] = {}
        """The tasks that take, run or release a shard, the oldest first."""
        self._running: dict[int, Shard] = {}
        """The shards that this process holds, and whose handler it calls."""
        self._given_up: set[int] = set()
        """The shards whose task has been cancelled, but has not ended yet."""
        self._must_plan = asyncio.Event()
        self._other_count: int | None = None
        """The last different shard count that was logged."""
        self._failing: dict[int, float] = {}
        """The shards that keep failing, and when each counts as recovered unless it fails again."""
        self._is_broken = False
        """Whether this process leaves the share for a while, because all its shards keep failing."""
        self._absences = 0
        """How often it has done so. Each absence is longer than the one before."""

    async def take_part(self, loop_task: LoopTask) -> None:
        """Join the share, and run shards until the presence is lost or must move with a group's replica, or all shards
        keep failing.

        This is the step of the background loop `loop_task`, which calls it again after it returns.
        """
        try:
            if self._is_broken:
                await self._stay_away()
            # `joining` admits one newcomer at a time, so that a process in a crash loop cannot leave many dead members.
            async with joining(self._get_log(), self._name, self._ttl):
                await self._be_member(loop_task)
        finally:
            # Otherwise the next step joins at once: a handler that is slow to end holds up only its own shard.
            if loop_task.is_stopping and self._tasks:
                await asyncio.wait(self._tasks.values())

    async def _stay_away(self) -> None:
        """Stay out of the share for a growing backoff, so that the other processes run the shards that keep failing
        here.

        The backoff ends early if no other member is left.
        """
        self._is_broken = False
        self._absences = self._absences + 1
        seconds = retry_delay_s(self._absences, _STEADY_S, _ABSENCE_MAX_S)
        seen = None
        _log.warning(
            "all shards of %r keep failing in this process: they are left to others for %g s", self._name, seconds
        )
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while members := await self._get_log().wait_holders(self._members, seen):
                    seen = tuple(token for _, token in members)

    async def _be_member(self, loop_task: LoopTask) -> None:
        """Be a member: hold the presence and follow the plan, until either ends. Then give up all shards."""
        claim, is_over = await announce(self._get_log(), "share", self._name, self._note, self._ttl)
        following = start_task(self._follow_plan(loop_task, claim))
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

    async def _follow_plan(self, loop_task: LoopTask, presence: Claim) -> None:
        """Take and give up shards as `_plan` says, and plan again after each change, until `_plan` returns None or the
        replica moves.
        """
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
                    self._start_shard(loop_task, number)
            await self._wait_for_change(seen_members, seen_shards if wants_more else None)

    def _plan(
        self, presence: Claim, members: list[LockHolder], held: list[LockHolder]
    ) -> tuple[list[int], list[int], bool] | None:
        """Return the shards to give up, the shards to take, and whether this process still wants more.

        `members` and `held` are the holders of the share's presence and of its shards. Return None if this process must
        leave the share: its presence is not listed, or all its shards keep failing while other members could run them.
        """
        own_id = next((member.holder for member in members if member.token == presence.token), 0)
        counts = [_published_by(member).get("shards", self._count) for member in members]
        shards = {parse_shard(shard.name): shard.holder for shard in held}
        own = [number for number in self._tasks if not self._is_ending(number)]
        # With another count a key has another shard. The oldest member's count is used, once no other is in use.
        other = next((used for used in (*counts[:1], *(count for _, count in shards)) if used != self._count), None)
        if own_id and other is not None:
            if other != self._other_count:
                _log.warning("%r has %d shards in other processes: this one waits until they stop", self._name, other)
            self._other_count = other
            return own if counts[0] != self._count else [], [], True
        same_count = [member.holder for member, count in zip(members, counts, strict=True) if count == self._count]
        self._is_broken = self._are_all_failing() and any(member_id != own_id for member_id in same_count)
        if self._is_broken:
            return None
        # The Rust planner spreads the shards evenly over these members, given the current holder of each.
        return plan_shards(
            own_id, same_count, [shards.get((number, self._count)) for number in range(self._count)], own
        )

    async def _wait_for_change(self, members: Tokens, shards: Tokens | None) -> None:
        """Wait until the members or the shards' holders no longer have these tokens, or a local event requires a new
        plan.

        With None for `shards`, their holders are not watched.
        """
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

    def _start_shard(self, loop_task: LoopTask, number: int) -> None:
        """Start the task that acquires and runs a shard."""

        def end(_: object) -> None:
            """Forget the shard's finished task, and plan again."""
            del self._tasks[number]
            self._given_up.discard(number)
            self._must_plan.set()

        self._tasks[number] = start_task(self._hold(loop_task, number), name=f"{loop_task.what}, shard {number}")
        self._tasks[number].add_done_callback(end)

    def _give_up(self, numbers: list[int]) -> None:
        """Cancel the tasks of these shards. Each releases its lock once its handler has exited."""
        for number in numbers:
            if not self._is_ending(number):
                self._given_up.add(number)
                self._tasks[number].cancel("the shard is moving to another process")

    def _is_ending(self, number: int) -> bool:
        """Return whether a shard's task is about to end, because the shard was given up or its lock was lost."""
        return number in self._given_up or (number in self._running and self._running[number]._claim.is_lost)

    def _record_failures(self, number: int, failures: int, round_s: float) -> None:
        """Mark a shard as failing if its handler has failed `_FAILURES_MIN` times in a row, and otherwise as healthy.

        The mark lasts for twice `round_s`, the time of one call and its backoff. If all shards are failing, plan again,
        which makes this process leave the share.
        """
        self._failing[number] = runtime.monotonic() + 2 * round_s if failures >= _FAILURES_MIN else -math.inf
        if self._are_all_failing():
            self._must_plan.set()

    def _are_all_failing(self) -> bool:
        """Return whether this process runs at least one shard, and all of its shards keep failing."""
        now = runtime.monotonic()
        return bool(self._running) and all(self._failing.get(number, now) > now for number in self._running)

    async def _is_count_in_use(self) -> bool:
        """Return whether the share's oldest member, whose shard count applies, has the same count as this process.

        If this is true after a grant, a process with another count will find that shard held, and wait for it.
        """
        oldest = map(holder_from_driver, await self._get_log().claims().driver.locks(1, self._members))
        return any(_published_by(member).get("shards", self._count) == self._count for member in oldest)

    async def _hold(self, loop_task: LoopTask, number: int) -> None:
        """Try once to acquire a shard's lock, and run the shard while it is held. After a failure, wait before the next
        plan.
        """
        name = f"{self._name}#{number}/{self._count}"
        try:
            with contextlib.suppress(LockLostError):
                async with _ShardLock(self._get_log, "shard", name, permits=1, ttl=self._ttl, timeout=0) as shard:
                    if await self._is_count_in_use():
                        await self._run(loop_task, cast(Shard, shard))
        except LockTimeoutError:  # another process has planned from an older table
            await asyncio.sleep(_COLLISION_DELAY_S)
        except RaftError as error:
            _log.warning("the shard %r was not acquired: %s", name, error)
            await asyncio.sleep(_STEADY_S)

    async def _run(self, loop_task: LoopTask, shard: Shard) -> None:
        """Call the handler for a held shard again and again, with a backoff, until the shard is given up or lost."""
        number = shard.number
        short_calls = 0
        failures = 0
        self._running[number] = shard
        try:
            while not self._is_ending(number):
                began = runtime.monotonic()
                has_returned = await loop_task.call(self._handler, shard, lambda: shard._claim.is_lost)
                if not self._is_ending(number):  # the handler may have caught its cancellation
                    # `short_calls` sets the backoff, even after calls that return. `failures` counts only consecutive
                    # errors. A long call restarts each count.
                    short_calls = 1 if runtime.monotonic() > began + _STEADY_S else short_calls + 1
                    if has_returned:
                        failures = 0
                    elif runtime.monotonic() > began + _ABSENCE_MAX_S:
                        failures = 1
                    else:
                        failures += 1
                    self._record_failures(number, failures, runtime.monotonic() - began + retry_delay_s(short_calls))
                    await asyncio.sleep(retry_delay_s(short_calls))
        finally:
            self._failing.pop(number, None)
            del self._running[number]
