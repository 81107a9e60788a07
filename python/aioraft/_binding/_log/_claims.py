"""Who holds which lock. `Claims` tracks the locks that this node holds or waits for, and how long it may rely on them.
`LockHolder` is a row of the cluster's table of locks.

The table of locks is replicated state. A *claim* in it is a lock that a node holds or waits for. The leader stamps each
`acquire` and `renew` with the time. These timestamps in the log are *replicated time*: all replicas see the same ones.
A claim expires when its time to live (`ttl`) has passed since the last such command of its node. It can end earlier if
the node's process has exited (rule L3 in docs/contributing/invariants.md).

The node does not know the leader's timestamp. It measures on its own clock, from *before* it sent the last applied
command. The *lease* is the `ttl` minus two margins: one for clock drift, and one in which the cancelled *body* (the
code inside the lock's `async with`) can end. So, while its event loop runs, the node treats a lock as lost before
another node can get it (rule L1). The margins and the numbers of claims come from `src/core/caller`.

If a virtual machine is suspended or moved, its clock may stop, too. The lease then seems to last, although the claim
has expired. The table shows that once the node has caught up with the log. So the node also watches the table for each
lock that it still holds after a renewal.

A process may hold tens of thousands of locks. So `Claims` iterates over all of them only if each one is affected,
and spreads that work over iterations of the event loop (`JobQueue`).
"""

from __future__ import annotations

import asyncio
import bisect
import contextlib
import contextvars
import dataclasses
import functools
import logging
import math
import weakref
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from typing import Final, TypeAlias, TypeGuard

from ..._core import (
    ClaimNumbers,
    DriverHandle,
    lease_check_interval,
    lease_initial_margin,
    lease_length,
    lease_renewal_due,
)
from ..._core import Claims as Table
from .._config import as_seconds, is_whole
from .._errors import (
    AppliedWithoutResultError,
    ConfigError,
    FatalError,
    LockLostError,
    LockTimeoutError,
    NodeClosedError,
    NotCommittedError,
    OutcomeUnknownError,
    RaftError,
    safe_repr,
)
from .._pickled_fields import restore_fields
from .._runtime import runtime
from .._runtime._cancel_scope import CancelScope
from .._runtime._coalesced_timeouts import Timeouts
from .._runtime._time_sliced_jobs import JobQueue
from .._wire._metrics import LockMetrics
from .._wire._moved import CopyMovedError
from .._wire._status import NO_LEADER
from ._lock_bodies import LockBodies
from ._lock_holder_waits import HolderWaits

_log = logging.getLogger("aioraft.locks")

# The expected delay of this event loop (`_delay_s`) decays by this factor at each check: to half in ten seconds.
_DELAY_DECAY: Final = 0.983
# A claim that needs a renewal waits for the pending renewal if that is at most this old, and otherwise sends a new one.
# An older renewal may have been lost with its connection.
_RENEWAL_SHARE_WINDOW_S: Final = 0.01

# How many holders of a lock an error names, and how long it may take to ask for them.
_HOLDERS_SHOWN_MAX: Final = 3
_HOLDERS_TIMEOUT_S: Final = 0.25


LISTED_MAX: Final = 16 << 10
"""A node lists no more holders at once."""

CLAIM_ENDED: Final = (LockLostError, CopyMovedError)
"""A call for a claim raises one of these if a new claim may succeed."""

Tokens: TypeAlias = tuple[int, ...]


class Lease:
    """The lease of all claims with the same time to live. They expire together, and are renewed together."""

    def __init__(self, leases: Leases, ttl: float) -> None:
        """`ttl` is in seconds."""
        self._leases = leases
        self.ttl = ttl
        self.length_s = lease_length(ttl)
        self.claims: dict[int, Claim] = {}
        """The claims in the cluster's table, by their numbers."""
        self.is_expired = False
        """Whether the lease has expired. It is not renewed then: claims that are still in the cluster's table move to a
        new lease."""

    def seconds_left(self) -> float:
        """Return how long the lease still lasts. May be called from any thread."""
        return 0.0 if self.is_expired else self._leases.renewed_at + self.length_s - runtime.steady()


class Leases:
    """The leases of one node, one for each time to live. So a renewal costs the same for any number of claims."""

    def __init__(self) -> None:
        self.renewed_at = 0.0
        """When the newest applied command was sent. That command has renewed all claims of this node."""
        self._running: dict[float, Lease] = {}
        self._ttls: list[float] = []  # the keys of `_running`, ascending

    def of(self, ttl: float) -> Lease:
        """Return the running lease of this `ttl`, or a new one."""
        lease = self._running.get(ttl)
        if lease is None:
            lease = self._running[ttl] = Lease(self, ttl)
            bisect.insort(self._ttls, ttl)
        return lease

    def leave(self, lease: Lease, claim: Claim) -> None:
        """Remove a claim from its lease, and forget that lease if it has no other claims."""
        lease.claims.pop(claim.number, None)
        if not lease.claims and self._running.get(lease.ttl) is lease:
            del self._running[lease.ttl], self._ttls[bisect.bisect_left(self._ttls, lease.ttl)]

    @property
    def shortest_ttl(self) -> float | None:
        """The shortest time to live of any running lease, which decides how often they are renewed."""
        return self._ttls[0] if self._ttls else None

    def pop_expired(self) -> list[Lease]:
        """Remove and return the leases that have run out. All share one renewal, so the shortest expire first."""
        expired: list[Lease] = []
        while self._ttls and self._running[self._ttls[0]].seconds_left() <= 0:
            expired.append(self._running.pop(self._ttls.pop(0)))
            expired[-1].is_expired = True
        return expired

    def extend(self, sent_at: float) -> list[Lease]:
        """Extend the leases, because a command that was sent at `sent_at` has renewed every claim in the cluster's
        table.

        Leases that had expired before are returned, and not extended: their claims may have left the table.
        """
        expired = self.pop_expired()
        self.renewed_at = max(self.renewed_at, sent_at)
        return expired


class Claim:
    """A node's request for a lock. It waits in line until it gets a fencing token, and then holds the lock."""

    def __init__(self, claims: Claims, what: str, number: int, ttl: float, note: str) -> None:
        """`what` names the lock in messages, and `note` its holder; `ttl` is in seconds."""
        self.claims = claims
        """The `Claims` of the replica or session that made this claim."""
        self.log = claims.log
        self.what = what
        self.note = note
        self.number = number
        self.ttl = ttl
        self.requested_at = 0.0
        self.lease: Lease | None = None  # None until the claim is known to be in the cluster's table
        self.token = 0  # 0 while it waits
        self.acquired_at = 0.0
        self.body: CancelScope | None = None
        """The body under the lock, if it is an `async with`."""
        self.on_lost: Callable[[], None] | None = None
        """Called by the event loop when the lock is lost. Set it before the first await after `Claims.acquire`."""
        self.on_diverted: Callable[[], None] | None = None
        """Called when the replica that has this held claim begins to move away. It waits for the release."""
        self.is_active = True  # False once this node has released the claim, or stopped waiting for it
        self.releasing: asyncio.Future[None] | None = None
        """The future of the `release` command, once that was sent."""
        self.is_idle = False
        """Whether no body runs under this claim, as between the ticks of a timer. A loss of the claim is then neither
        logged nor counted in the metrics."""
        self.cause = ""
        """Text for the end of an error message, if a blocked event loop has caused the loss; otherwise empty."""
        self.is_wanted_back = False
        """Whether the thread that works under this claim should return, where a task would be cancelled."""
        self.has_asked_to_end = False
        """Whether that thread has learned of it. Its work then does not count as finished."""
        self.is_marked_lost = False
        """Whether the event loop has noticed the loss. Unlike `is_lost`, this does not read a clock."""
        self._is_only_closing = False
        self._watching: asyncio.Future[None] | None = None

    @property
    def is_lost(self) -> bool:
        """Whether the claim was lost before its release. May be read from any thread, and is correct even while the
        event loop is blocked.
        """
        # In this order, because the loop's thread sets `is_marked_lost` before it clears `is_active`.
        return (self.is_active and self.token != 0 and self.seconds_left() <= 0) or self.is_marked_lost

    def has_lapsed(self) -> bool:
        """Return whether another process may hold the lock by now. May be called from any thread.

        Unlike `is_lost`, this stays false while a closing node waits for the body, which may still save its work.
        """
        return (self.is_active and self.seconds_left() <= 0) or (self.is_marked_lost and not self._is_only_closing)

    def asks_to_end(self) -> bool:
        """Return `Grant.lost`: whether the work should stop. Records that the work has seen a request to stop.

        A claim that is only wanted back is still valid for `holding=`.
        """
        self.has_asked_to_end = self.is_wanted_back
        return self.has_asked_to_end or self.is_lost

    def seconds_left(self) -> float:
        """Return how long the claim's lease still lasts; 0 without a lease. May be called from any thread."""
        return 0.0 if (lease := self.lease) is None else lease.seconds_left()

    def mark_lost(self) -> None:
        """Mark the claim as lost, and call `on_lost`. Does nothing if it is already lost or released."""
        if self.is_active and not self.is_marked_lost:
            self._count_lost()
            if self.on_lost is not None:
                self.on_lost()

    def mark_closing(self) -> None:
        """Stop the body as after a loss, because the node closes. The lock stays held until it is released."""
        self._is_only_closing = not self.is_lost
        self.mark_lost()

    def _count_lost(self) -> None:
        """Set `is_lost` and `cause`, and report the loss to the log and the metrics unless the claim is idle."""
        self.is_marked_lost = True
        self.cause = self.claims.describe_stall(self.ttl)
        if not self.is_idle:
            self.claims.count_lost(self.what, self.cause)

    def give_up(self) -> None:
        """Release the claim, and mark it as lost without counting the loss."""
        self.is_marked_lost = True
        self.claims.drop(self)

    def watch(self) -> None:
        """Watch the claim in the cluster's table until it is released. May be called again."""
        if self._watching is None and self.is_active:
            with contextlib.suppress(RaftError):  # the node has ended, which `Claims` handles
                self._watching = self.claims.table.wait_lost(self.number)
                self._watching.add_done_callback(self._on_watch_done)

    def _on_watch_done(self, watching: asyncio.Future[None]) -> None:
        """Mark the claim as lost if `wait_lost` has failed, which it does when the claim leaves the table."""
        if not _is_applied(watching):
            self.mark_lost()

    async def release(self) -> None:
        """Release the claim, and wait until this node has applied the release, but no longer than the lease lasts.

        Cancelling stops the waiting, not the release.
        """
        seconds_left = self.seconds_left()
        releasing = self.claims.drop(self)
        if releasing is not None and seconds_left > 0 and not self.is_marked_lost:
            self.claims.timeouts.start(seconds_left, self._stop_waiting)
            try:
                await releasing
            except (TimeoutError, RaftError):
                pass
            finally:
                self.claims.timeouts.cancel(self._stop_waiting)

    def _stop_waiting(self) -> None:
        """End the wait of `release`, because the lease is over: the claim expires even without that command."""
        if self.releasing is not None and not self.releasing.done():
            self.releasing.set_exception(TimeoutError())

    def mark_released(self) -> None:
        """Mark the claim as released: later losses do not count."""
        if self.is_lost and not self.is_marked_lost:  # it was lost while the event loop was blocked
            self._count_lost()
        self.is_active = False
        self.on_lost = None  # a cycle with its holder would be left to the garbage collector
        if self._watching is not None:
            self._watching.cancel()


class Leftovers:
    """The claims that a node could not release, because its replica of their group had moved away.

    They would expire. But if a replica comes back, its renewals keep all claims of the node alive. So it releases them.
    """

    def __init__(self, numbers_for_replica: Callable[[], ClaimNumbers]) -> None:
        self._numbers_for_replica = numbers_for_replica
        self._newest: tuple[ClaimNumbers, Table] | None = None
        """The claim numbers and the lock table of this node's latest replica of the group."""

    def use(self, table: Table) -> ClaimNumbers:
        """Release the claims through a new replica, and return the numbers for its own claims."""
        numbers = self._numbers_for_replica()
        self._newest = numbers, table
        self._release(numbers, table)
        return numbers

    def add(self, number: int, ended: ClaimNumbers) -> None:
        """Add a claim that may still be in the cluster's table, and that an ended replica can no longer release.

        `ended` has the claim numbers of that replica. If a newer replica is running, it releases the claim at once.
        """
        ended.leave_over(number)
        if self._newest is not None and self._newest[0] is not ended:
            self._release(*self._newest)

    def _release(self, numbers: ClaimNumbers, table: Table) -> None:
        """Send a release for each leftover claim through the replica that has `table` and `numbers`."""
        for number in numbers.take_left_over():
            try:
                table.release(number).add_done_callback(functools.partial(self._on_release_done, number, numbers))
            except RaftError:
                numbers.leave_over(number)

    def _on_release_done(self, number: int, numbers: ClaimNumbers, releasing: asyncio.Future[None]) -> None:
        """Keep a claim for the next replica if its release was not applied."""
        if not _is_applied(releasing):
            self.add(number, numbers)


@dataclasses.dataclass(slots=True)
class LockCounts:
    """Counts the claims of a node or client in all its groups."""

    claims: int = 0
    held: int = 0
    lost: int = 0

    def metrics(self) -> LockMetrics:
        """Return the counts as public metrics. May be called from any thread."""
        held = self.held
        return LockMetrics(held=held, waiting=max(0, self.claims - held), lost=self.lost)


class Claims:
    """All claims of one node: acquires them, renews them together, and detects lost ones."""

    def __init__(
        self,
        driver: DriverHandle,
        table: Table,
        answer_timeout: float | None,
        session_ttl: float = math.inf,
        leftovers: Leftovers | None = None,
        totals: LockCounts | None = None,
        log: object = None,
    ) -> None:
        """`answer_timeout`, in seconds, limits how long `acquire` with `timeout=0` waits for the cluster's answer.

        The claims of a client end with its session, which expires after `session_ttl` without contact to the cluster.
        All replicas of a group that this node has in turn share their `leftovers`.
        """
        self.table = table
        self.log = log
        """The `LogId` of the log that has these claims."""
        self.on_claim: Callable[[Claims], None] = lambda _: None
        """Called when the cluster has accepted a claim, before any work under it."""
        self.describe_node_failure: Callable[[], str] = lambda: ""
        """See `Loops.describe_node_failure`."""
        self.bodies = LockBodies()
        self._leftovers = leftovers
        self._totals = totals or LockCounts()
        self.driver = driver
        self._answer_timeout = answer_timeout
        self._session_ttl = session_ttl
        self.loop = asyncio.get_running_loop()
        self.timeouts = Timeouts(self.loop)
        self._slices = JobQueue(self.loop)
        self._losses = JobQueue(self.loop)  # separate, so that losses never wait for other work (rule L1)
        self._numbers = ClaimNumbers() if leftovers is None else leftovers.use(table)
        self._claims: dict[int, Claim] = {}
        self._held = 0  # how many of `_claims` have their lock
        self._lost = 0  # how many locks were lost since the start
        self._empty = asyncio.Event()  # set when `_claims` becomes empty
        self._is_closing = False
        self._has_node_ended = False
        self.is_diverted = False
        """Whether the replica is moving away. It leaves when its last claim has ended (rule G8)."""
        self._leases = Leases()
        self._unrenewed: OrderedDict[int, Claim] = OrderedDict()  # held, and not watched yet; oldest first
        self._renewing: asyncio.Future[None] | None = None
        self._renewal_sent_at = 0.0
        self._awaiting_renewal: list[asyncio.Future[None]] = []
        self._holder_waits = HolderWaits(driver, table)
        self._next_check: asyncio.TimerHandle | None = None
        self._checked_ttl = 0.0  # the shortest `ttl` at the last check
        self._check_at = math.inf  # when the next check is due
        self._delay_s = 0.0
        """The expected delay of this event loop's timers. On a busy machine it can be several seconds."""
        self._lateness_s = 0.0  # by how much the last check was late
        self._watch_node()

    @property
    def has_claims(self) -> bool:
        """Whether this node holds or waits for any lock."""
        return bool(self._claims)

    async def acquire(
        self,
        what: str,
        name: str,
        permits: int,
        ttl: float,
        timeout: float | None,
        note: str = "",
        current: Callable[[], Claims] | None = None,
    ) -> Claim:
        """Wait in line for `name` until this claim is one of at most `permits` holders.

        If the call fails or is cancelled, no claim is left. `what` names the lock in messages, `note` its holder.
        `current` returns the `Claims` at which to wait again. Raises `LockTimeoutError`.
        """
        limit = None if timeout is None else asyncio.timeout(self._answer_timeout if timeout == 0 else timeout)
        claim = self._new_claim(what, ttl, note)
        try:
            async with limit or contextlib.nullcontext():
                while not claim.claims._is_closing:
                    # The claim may expire while it waits, if this loop is blocked, and its replica may move away. Then
                    # wait again, at the end of the line.
                    try:
                        return await claim.claims._acquire(claim, name, permits, may_wait=timeout != 0)
                    except CLAIM_ENDED:
                        claim = (self if current is None else current())._new_claim(what, ttl, note)
        except TimeoutError as error:
            if timeout == 0 and limit and limit.expired():
                raise LockTimeoutError(
                    f"{what} was not acquired: the cluster did not respond within {self._answer_timeout:g} s"
                    f"{self.describe_node_failure()}"
                ) from error
            if claim.releasing is not None:  # until its release, this claim could be named as the holder
                await asyncio.wait([claim.releasing], timeout=_HOLDERS_TIMEOUT_S)
            reason = await claim.claims._timeout_reason(name)
            raise LockTimeoutError(f"{what} was not acquired in {timeout:g} s{reason}") from error
        raise NodeClosedError(f"{what} was not acquired: this node is closed", False)

    def set_diverted(self, is_diverted: bool) -> None:
        """Set whether the replica is moving away. Its waiting claims then wait elsewhere, and its held locks stay."""
        self.is_diverted = is_diverted
        if is_diverted:
            self._slices.add([functools.partial(self._drop_if_waiting, claim) for claim in self._claims.values()])

    def _drop_if_waiting(self, claim: Claim) -> None:
        """As the replica moves away: drop a waiting claim, so that it waits elsewhere, or notify a lock's holder."""
        if not claim.token:
            self.drop(claim)
        elif claim.on_diverted is not None:
            claim.on_diverted()

    async def _timeout_reason(self, name: str) -> str:
        """Return why a lock was not acquired, as part of an error message: its holders, if they are known in time."""
        _, _, leader, _ = self.driver.leadership
        if leader is None:
            return f": {NO_LEADER}{self.describe_node_failure()}"
        try:
            async with asyncio.timeout(_HOLDERS_TIMEOUT_S):
                held = [str(holder_from_driver(row)) for row in await self.driver.locks(_HOLDERS_SHOWN_MAX, name)]
        except (TimeoutError, RaftError):
            return f", and no node has reported its holder{self.describe_node_failure()}"
        return f": held by {' and '.join(held)}" if held else ""

    def _new_claim(self, what: str, ttl: float, note: str) -> Claim:
        """Return an unsent claim with a new number. A client's claim cannot outlast its session."""
        return Claim(self, what, self._numbers.next_claim(), min(ttl, self._session_ttl), note)

    async def _acquire(self, claim: Claim, name: str, permits: int, *, may_wait: bool) -> Claim:
        """Make one attempt: send the claim, and wait until it holds the lock with enough of its lease left.

        Raises TimeoutError if the lock is taken and `may_wait` is false. After any error, the claim is dropped.
        """
        outcome: asyncio.Future[int] = self.loop.create_future()
        self._send_acquire(claim, name, permits, outcome)
        try:
            token = await outcome
            if not token and not may_wait:
                raise TimeoutError
            if not token and self.is_diverted:
                self.drop(claim)
            delay_s = self._delay_s
            renewals = 0
            # Work may begin only with a margin of the lease left, which depends on how late this loop runs.
            while not token or claim.seconds_left() <= lease_initial_margin(claim.ttl, delay_s, renewals):
                if token:
                    # Too little of the lease is left, so renew it. The claim may have expired before the renewal: then
                    # `wait_granted` raises `LockLostError`.
                    await self._next_renewal()
                    self._add_to_lease(claim)
                    renewals += 1
                token = await self.table.wait_granted(claim.number)
            if self._is_closing or not claim.is_active:  # its release may have crossed the grant
                raise LockLostError("the claim was given up")
        except BaseException:
            self.drop(claim)
            raise
        claim.token = token
        claim.acquired_at = runtime.steady()
        self._held += 1
        self._totals.held += 1
        self._unrenewed[claim.number] = claim
        return claim

    async def wait_holders(self, name: str, seen: Tokens | None) -> list[tuple[int, int]]:
        """Wait until the fencing tokens of the holders of `name` differ from `seen`; return their IDs and tokens."""
        return await self._holder_waits.wait(name, seen)

    def drop(self, claim: Claim) -> asyncio.Future[None] | None:
        """Release a claim without waiting for the result. May be called again."""
        claim.mark_released()
        if self._claims.pop(claim.number, None) is None:
            return None  # its `acquire` is in flight, or it was dropped before
        self._unrenewed.pop(claim.number, None)
        self._held -= claim.token != 0
        self._totals.held -= claim.token != 0
        self._totals.claims -= 1
        self._finish_if_idle()
        if claim.lease is not None:
            self._leases.leave(claim.lease, claim)
        if not self._claims:
            self._empty.set()
        return self._release(claim)

    def release_own(self) -> list[str]:
        """Release the locks of the current task, which is about to close the node, and return their names.

        The task is not cancelled, since that would interrupt the closing.
        """
        if self.driver.stopped is not None:  # raises if called from the wrong thread, before anything changes
            return []
        own = [claim for claim in self._claims.values() if claim.body is not None and claim.body.is_current_task]
        for claim in own:
            claim.give_up()
        return [claim.what for claim in own]

    async def close(self, seconds: float) -> None:
        """Mark all locks as lost, and wait until their bodies have ended, for `seconds` at most."""
        if self.driver.stopped is not None:  # raises if called from the wrong thread, before anything changes
            return
        self._is_closing = True
        # `is_work_past_its_lease` looks there for bodies that continue after the close.
        _closed[self] = None
        claims = list(self._claims.values())
        self._slices.add(claim.mark_closing if claim.token else functools.partial(self.drop, claim) for claim in claims)
        if self._claims:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self._empty.wait()

    def keep_until_expiry(self) -> None:
        """Keep a closing client's locks until they expire, if their bodies still run. Closing would free them."""
        if self._claims and self.driver.stopped is None:
            self.table.keep_session()

    def metrics(self) -> LockMetrics:
        """Return the counts of locks. May be called from any thread."""
        return LockCounts(len(self._claims), self._held, self._lost).metrics()

    def clock_ahead_ns(self) -> int:
        """Return how far this machine's wall clock is ahead of the cluster's: see `Status.clock_ahead_ns`."""
        ahead_ns: int = self.driver.status()["clock_ahead_ns"]
        return ahead_ns

    def describe_stall(self, ttl: float) -> str:
        """If a blocked event loop explains the loss of a lock with this `ttl`, return a text that says so, else "".

        The text is appended to the error and to the log line.
        """
        stalled_s = max(self._lateness_s, runtime.steady() - self._check_at)
        if stalled_s < ttl / 2:
            return ""
        return f": the event loop did not run for {stalled_s:.3g} s; run blocking code in a thread (asyncio.to_thread)"

    def count_lost(self, what: str, cause: str) -> None:
        """Count and log a lock that was lost while its body ran. Locks of a closing node do not count."""
        if not self._is_closing:
            self._lost += 1
            self._totals.lost += 1
            fields = {"node": self.driver.status()["id"], "lock": what}
            _log.warning(
                "%s is lost, and the code that it protects is cancelled%s", what, cause, extra={"aioraft": fields}
            )

    # Commands for the cluster's table

    def _send_acquire(self, claim: Claim, name: str, permits: int, outcome: asyncio.Future[int]) -> None:
        """Send `acquire`; `outcome` receives the token, or 0 while the claim waits. May be repeated with the same
        number.
        """
        claim.requested_at = runtime.steady()
        answer = self.table.acquire(name, claim.number, permits, claim.ttl, claim.note)
        answer.add_done_callback(functools.partial(self._on_acquire_done, claim, name, permits, outcome))

    def _on_acquire_done(
        self, claim: Claim, name: str, permits: int, outcome: asyncio.Future[int], answer: asyncio.Future[int]
    ) -> None:
        """Handle the `answer` to `acquire`: register the claim, or retry or release it, and resolve `outcome`."""
        if answer.cancelled():  # because the event loop has ended
            return
        error = answer.exception()
        if error is None or isinstance(error, AppliedWithoutResultError):
            self._extend(claim.requested_at)
        if isinstance(error, OutcomeUnknownError):  # the release makes sure that no claim is left
            error = NotCommittedError(f"{claim.what} was not acquired: {error}")
            self._release(claim)
        elif isinstance(error, (FatalError, NodeClosedError)):
            self._leave_over(claim)
        if not claim.is_active:
            self._release(claim)  # only now: a release sent earlier could be applied before the `acquire`
            return
        if isinstance(error, AppliedWithoutResultError):
            # The result was lost, for example because the node to which a client was connected has failed. Retrying
            # the command for the same claim returns the current state of the lock.
            try:
                return self._send_acquire(claim, name, permits, outcome)
            except RaftError as send_error:
                error = send_error
        if error is None:
            self._claims[claim.number] = claim
            self._totals.claims += 1
            self._empty.clear()
            self.on_claim(self)
            self._add_to_lease(claim)
            if claim.lease is not None and runtime.steady() > claim.requested_at + claim.lease.length_s:
                # This answer took longer than a lease. The lease may count from a later renewal, whose answer came
                # first, but the claim may have expired before that renewal. So the claim gets no lease yet.
                self._leases.leave(claim.lease, claim)
                claim.lease = None
        if not outcome.done():
            if error is None:
                outcome.set_result(answer.result())
            else:
                outcome.set_exception(error)

    def _release(self, claim: Claim) -> asyncio.Future[None] | None:
        """Send the command `release`, and return its future; None if the node has ended."""
        try:
            claim.releasing = self.table.release(claim.number)
        except RaftError:
            self._leave_over(claim)
            return None
        claim.releasing.add_done_callback(functools.partial(self._on_release_done, claim))
        return claim.releasing

    def _on_release_done(self, claim: Claim, releasing: asyncio.Future[None]) -> None:
        """Keep a claim for the node's next replica if its release was not applied."""
        if not _is_applied(releasing):
            self._leave_over(claim)

    def _leave_over(self, claim: Claim) -> None:
        """Record a claim that cannot be released, because the node or its replica has ended.

        The claim expires, unless the node's exit, its next run or its next replica of the group ends it earlier.
        """
        if self._leftovers is not None:
            self._leftovers.add(claim.number, self._numbers)

    def _finish_if_idle(self) -> None:
        """Let the node's next run free these locks, once the node and all work under them have ended (rule L4)."""
        if self._has_node_ended and not self._held:
            self.table.finish()

    # Leases

    def _add_to_lease(self, claim: Claim) -> None:
        """Add the claim to the lease of its `ttl`, which counts from the newest command known to be applied."""
        if not claim.is_active:
            return  # the node closes
        if claim.lease is not None:
            self._leases.leave(claim.lease, claim)
        claim.lease = self._leases.of(claim.ttl)
        claim.lease.claims[claim.number] = claim
        if self._next_check is None or claim.ttl < self._checked_ttl:
            self._checked_ttl = claim.ttl
            self._check()

    def _check(self) -> None:
        """Mark expired leases as lost, and renew the others. Repeated while there are claims."""
        if self._next_check is not None:
            self._next_check.cancel()
            self._next_check = None
        now = runtime.steady()
        self._lateness_s = now - self._check_at
        self._delay_s = max(self._delay_s * _DELAY_DECAY, self._lateness_s)
        self._mark_claims_lost(self._leases.pop_expired())
        shortest_ttl = self._leases.shortest_ttl
        if len(self._claims) > self._held:
            # Renewals keep waiting claims in line, even after their lease has expired on this node.
            shortest_ttl = min(shortest_ttl or math.inf, self._checked_ttl)
        if shortest_ttl is None:
            self._check_at = math.inf
            return
        if self._unrenewed:
            self._slices.add(self._watch_jobs())
        # The due time follows from the last applied and the last sent renewal, and allows for this loop's delay.
        if now >= lease_renewal_due(shortest_ttl, self._delay_s, self._leases.renewed_at, self._renewal_sent_at):
            with contextlib.suppress(RaftError):  # the node has ended, which `_watch_node` handles
                self._renew()
        self._checked_ttl = shortest_ttl
        pause_s = lease_check_interval(shortest_ttl)
        self._check_at = now + pause_s
        # `_check` logs the losses of all locks, so it must not inherit the context variables of one lock's task.
        self._next_check = self.loop.call_later(pause_s, self._check, context=contextvars.Context())

    def _watch_jobs(self) -> Iterator[Callable[[], None]]:
        """Yield a job that starts `Claim.watch` for each claim that was renewed since it got its lock.

        A lock that is released before its first renewal is never watched.
        """
        while self._unrenewed:
            claim = next(iter(self._unrenewed.values()))
            if claim.acquired_at >= self._leases.renewed_at:
                return
            del self._unrenewed[claim.number]
            yield claim.watch

    def _renew(self) -> None:
        """Send one command that renews all claims of this node."""
        self._renewal_sent_at = sent_at = runtime.steady()
        self._renewing = self.table.renew()
        self._renewing.add_done_callback(functools.partial(self._on_renewal_done, sent_at))

    def _on_renewal_done(self, sent_at: float, renewing: asyncio.Future[None]) -> None:
        """Extend the leases if the renewal was applied, and in any case wake the claims that wait for one."""
        if self._renewing is renewing:
            self._renewing = None
        if _is_applied(renewing):
            self._extend(sent_at)
        waiting = self._awaiting_renewal
        self._awaiting_renewal = []
        self._slices.add(functools.partial(_wake, waiter) for waiter in waiting)

    async def _next_renewal(self) -> None:
        """Wait for the next renewal. All claims that need one at this time share it."""
        if self._renewing is None or runtime.steady() > self._renewal_sent_at + _RENEWAL_SHARE_WINDOW_S:
            self._renew()
        waiter: asyncio.Future[None] = self.loop.create_future()
        self._awaiting_renewal.append(waiter)
        await waiter

    def _extend(self, sent_at: float) -> None:
        """Extend the leases: a command sent at `sent_at` is applied, and has renewed every claim in the table."""
        self._mark_claims_lost(self._leases.extend(sent_at))

    def _mark_claims_lost(self, expired: Iterable[Lease]) -> None:
        """Mark the held claims of these leases as lost. Waiting claims last as long as the cluster's table has them."""
        for lease in expired:
            self._losses.add(_loss_jobs(lease))

    def _watch_node(self, change: asyncio.Future[None] | None = None) -> None:
        """Mark all locks as lost when the node ends, because nothing renews them any more.

        This waits for one change of the leadership after another, only because that wait fails when the node ends.
        """
        if change is None or _is_applied(change):
            with contextlib.suppress(RaftError):
                next_leadership_change(self.driver).add_done_callback(self._watch_node)
                return
        self._has_node_ended = True
        self._finish_if_idle()
        self._slices.add([claim.mark_lost for claim in self._claims.values() if claim.token])


_closed = weakref.WeakKeyDictionary[Claims, None]()
"""The claims of the nodes and clients of this process that have begun to close."""


def next_leadership_change(driver: DriverHandle) -> asyncio.Future[None]:
    """Return a future that resolves at the next change of the leader or the term, and fails when the driver ends."""
    version, _, _, _ = driver.leadership
    return driver.wait_leadership(version)


def is_work_past_its_lease() -> bool:
    """Whether a body still runs after the lease that its closing node or client has left it. Safe on any thread."""
    for reference in _closed.keyrefs():
        if (claims := reference()) is not None:
            for claim in list(claims._claims.values()):
                if claim.token and not claim.is_idle and claim.seconds_left() <= 0:
                    return True
    return False


def _loss_jobs(lease: Lease) -> Iterator[Callable[[], None]]:
    """Empty `lease`, and yield a job for each of its held claims that marks the claim as lost."""
    while lease.claims:
        _, claim = lease.claims.popitem()
        if claim.token and claim.lease is lease:
            yield claim.mark_lost


def _wake(waiter: asyncio.Future[None]) -> None:
    """Resume the task that awaits `waiter`, unless it was cancelled."""
    if not waiter.done():
        waiter.set_result(None)


def _is_applied(future: asyncio.Future[None]) -> bool:
    """Whether a command was applied. This retrieves its exception, so that asyncio does not report it."""
    return not future.cancelled() and (
        future.exception() is None or isinstance(future.exception(), AppliedWithoutResultError)
    )


_CLIENT_ID_MIN: Final = 1 << 63
"""The lowest id of a client."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class LockHolder:
    """The holder of a lock, a semaphore, an election or a timer, as far as this node knows."""

    kind: str
    """What is held: "lock", "semaphore", "election", "every", "cron", "presence", "shard", or "share" for a process
    that takes shards."""
    name: str
    """The name of the lock, election or timer."""
    holder: int
    """The ID of the node or client (`Client.id`). IDs of clients are 2**63 or more."""
    token: int
    """The fencing token."""
    held_s: float | None
    """How long it has been held, in seconds of cluster time; None if an older version acquired it."""
    waiting: int
    """The number of calls waiting for it."""
    note: str = ""
    """Who holds it, and why: the `note` given to `Node.lock`. Empty if an older version acquired the lock."""

    @property
    def is_client(self) -> bool:
        """Whether the holder is a client, not a node."""
        return self.holder >= _CLIENT_ID_MIN

    @property
    def who(self) -> str:
        """The holder as a string: "node 3", or "a client"."""
        return "a client" if self.is_client else f"node {self.holder}"

    def __str__(self) -> str:
        """Describe who holds it, why, and for how long: "node 3 ('import of 2026-12-20') for 12 s"."""
        why = f" ({safe_repr(self.note)})" if self.note else ""
        return f"{self.who}{why}" + ("" if self.held_s is None else f" for {self.held_s:.3g} s")

    def __setstate__(self, state: list[object]) -> None:
        restore_fields(self, state)


def holder_from_driver(held: tuple[str, int, int, int | None, int, str]) -> LockHolder:
    """Convert a row of `DriverHandle.locks`. Its key is the kind of the lock and its name, joined by a colon."""
    key, holder, token, held_ns, waiting, note = held
    kind, _, name = key.partition(":")
    held_s = None if held_ns is None else held_ns / 1e9
    return LockHolder(kind=kind, name=name, holder=holder, token=token, held_s=held_s, waiting=waiting, note=note)


def default_note() -> str:
    """Return the machine's host name and the id of this process."""
    return f"{runtime.host()}, process {runtime.pid()}"


JOINING: Final = "joining"
"""The kind of the presence that the newest process of a share has for a while. `Node.locks` leaves it out."""

DEFAULT_TTL: Final = 10.0
"""Default `ttl` of a lock, in seconds. Several times `Config.election_timeout`, so that locks survive a change of
leader."""

_NAME_BYTES_MAX = 1000


def _is_short_text(value: object) -> TypeGuard[str]:
    """Whether `value` is a string that is valid and short enough in UTF-8, as the name or note of a lock must be."""
    try:
        return isinstance(value, str) and len(value.encode()) <= _NAME_BYTES_MAX
    except UnicodeEncodeError:  # half of a surrogate pair
        return False


def check_name(name: object) -> str:
    """Return the name of a lock, election or timer. Raises `ConfigError` if it is invalid."""
    if _is_short_text(name) and name:
        return name
    raise ConfigError(f"name = {safe_repr(name)}: it must be 1 to {_NAME_BYTES_MAX} bytes of text in UTF-8")


def check_note(note: object) -> str:
    """Return `note`, or the default if it is None."""
    if note is None:
        return default_note()
    if _is_short_text(note):
        return note
    raise ConfigError(f"note = {safe_repr(note)}: it must be at most {_NAME_BYTES_MAX} bytes of text in UTF-8")


def check_permits(permits: object) -> int:
    """Return how many holders a semaphore may have. Raises `ConfigError` if that is invalid."""
    if not is_whole(permits, 1, 2**32 - 1):
        raise ConfigError(f"permits = {safe_repr(permits)}: it must be a whole number, 1 or more")
    return permits


def check_ttl(ttl: object) -> float:
    """Return the time to live of a lock in seconds. Raises `ConfigError` if it is invalid."""
    return check_seconds("ttl", ttl, least=0.1, most=1e6)


def check_seconds(argument: str, value: object, *, least: float, most: float) -> float:
    """Return `value` as a float if it is within the limits."""
    value = as_seconds(value)
    if isinstance(value, bool) or not isinstance(value, (int, float)) or not least <= value <= most:
        raise ConfigError(
            f"{argument} = {safe_repr(value)}: it must be a number of seconds, from {least:g} to {most:g}"
        )
    return float(value)
