"""The fences of a write: the locks and the term under which it must take effect.

They come from its `holding=`, and from the bodies in which it is made (rule L10). Every replica checks a lock's fence
at the command's entry (rule L5). A term is checked by its leader alone, which appends the entry only in that term
(rule L9).
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from typing import Any, Final, NamedTuple, Protocol, TypeAlias, cast

from ..._core import DriverHandle, ProposalOptions
from .._background._handler_loops import Loops
from .._errors import AppliedWithoutResultError, ConfigError, LockLostError, ProposalError, describe_type
from .._runtime import runtime
from .._runtime._fenced_bodies import FENCED_BODIES, FencingClaim
from .._wire._entries import Data
from ._claims import Claim

Fences: TypeAlias = tuple[list[tuple[int, int, int]], int | None]
"""The arguments of `ProposalOptions.fenced`: the locks, in which the owner 0 stands for the sender, and the term."""

_NEVER_HELD: Final = (0, 0, 1)
"""A fence that no claim has, because their numbers begin at 1."""


class LogId(NamedTuple):
    """Names a log within this process. It stays the same when a group's replica arrives or leaves."""

    home: Loops
    """Stands for the node or client, whose background loops it has."""
    group: int


@dataclasses.dataclass
class TermClaim:
    """This node's leadership of a log in one term. It is to a `Term` what a `Claim` is to the grant of a lock."""

    log: LogId | None
    driver: DriverHandle
    number: int
    is_wanted_back: bool = False
    """Set if the work in this term is to end although the node still leads, and runs on a thread."""
    has_asked_to_end: bool = False
    """Whether that work has seen `is_wanted_back`."""

    cause = ""
    is_marked_lost = False  # its own node refuses a write at once if the term has ended

    @property
    def what(self) -> str:
        """Its name in messages."""
        return f"the leadership in term {self.number}"

    @property
    def is_lost(self) -> bool:
        """Whether this node knows that it no longer leads in this term. May be read from any thread."""
        return self.has_lapsed()

    def has_lapsed(self) -> bool:
        """Like `Claim.has_lapsed`."""
        return self.driver.leading_term != self.number

    def asks_to_end(self) -> bool:
        """Return `Term.ended`: whether the work should stop. Records that the work has seen a request to stop."""
        self.has_asked_to_end = self.is_wanted_back
        return self.has_asked_to_end or self.is_lost


class Holding(Protocol):
    """A value for `holding=`: the `Grant` of a lock, a semaphore or an election, a `Tick`, or a `Term`."""

    @property
    def _claim(self) -> Claim | TermClaim: ...


def claim_of(holding: Holding, log: LogId) -> Claim | TermClaim:
    """Return the claim, which must be in `log`. Raises `LockLostError` if this process knows that it has ended."""
    claim: Claim | TermClaim | None = getattr(holding, "_claim", None)
    if claim is None:
        raise ConfigError(
            f"holding = {describe_type(holding)}: it must be a tick, a term, or the grant of "
            "`async with node.lock(...)`"
        )
    if isinstance(claim, TermClaim):
        _check_term(claim, log)
    else:
        _check_lock(claim, log)
    return claim


def _check_lock(claim: Claim, log: LogId) -> None:
    """Raise unless the lock was acquired through `log`, and is still held as far as this process knows."""
    if claim.log != log:
        raise ConfigError(
            f"holding: {claim.what} belongs to another group, node or client, and cannot fence this call: take the "
            "lock where the call is made, as in `group.lock(...)`"
        )
    if claim.has_lapsed() or not claim.is_active:
        raise LockLostError(f"the call was not applied: {claim.what} had ended before it{claim.cause}", False)


def _check_term(claim: TermClaim, log: LogId) -> None:
    """Raise unless the term is one of `log`, and this node still leads in it as far as it knows."""
    if claim.log != log:
        raise ConfigError(
            f"holding: term {claim.number} belongs to another group or node, or to an earlier run of this node, and "
            "cannot fence this call: make the call on the node or group that the term came from"
        )
    if claim.is_lost:
        raise LockLostError(f"the call was not applied: this node no longer leads in term {claim.number}", False)


def fences_of(log: LogId, driver: DriverHandle, holding: Holding | None) -> Fences:
    """Return the fences of a write that the current code makes to `log`, through `driver`.

    Raises `LockLostError` if this process knows that one of its locks is lost. That is the only check of a lock in
    another log, and of one whose body has ended.
    """
    explicit = None if holding is None else claim_of(holding, log)
    claims: list[FencingClaim] = []
    for body in FENCED_BODIES.get():
        claim = body.claim
        if body.has_ended:
            if body.was_lost:
                raise _lost_error([claim])
        elif claim.has_lapsed():
            raise _lost_error([claim])
        elif claim is not explicit and claim.log == log:
            claims.append(claim)
    if explicit is not None:
        claims.append(explicit)  # last, because only that fence counts until the release's gate opens
    locks: list[tuple[int, int, int]] = []
    term = None
    for claim in claims:
        if isinstance(claim, TermClaim):
            term = claim.number
            continue
        # While a replica of a group arrives or leaves, locks stay with the replica or session that acquired them.
        lock = cast("Claim", claim)
        owner = lock.claims.driver
        locks.append((0 if owner is driver else owner.status()["id"], lock.number, lock.token))
    return locks, term


def is_under_term(holding: Holding | None, log: LogId) -> bool:
    """Whether a term of this node's leadership fences a write that the current code makes to `log`."""
    return any(isinstance(claim, TermClaim) for claim in (*_running_claims(log), getattr(holding, "_claim", None)))


def is_automatic(holding: Holding, log: LogId) -> bool:
    """Whether `holding` fences the writes of the current code to `log` even if they do not name it."""
    return any(claim is getattr(holding, "_claim", None) for claim in _running_claims(log))


def _running_claims(log: LogId) -> list[FencingClaim]:
    return [body.claim for body in FENCED_BODIES.get() if not body.has_ended and body.claim.log == log]


async def propose_fenced(
    driver: DriverHandle,
    data: Data,
    seconds: float | None,
    options: ProposalOptions,
    log: LogId,
    holding: Holding | None,
) -> Any:
    """Do what `driver.propose_in_task` does, with the fences of the current code. `data` must not change meanwhile."""
    began = runtime.monotonic()
    left_s = seconds
    # The cluster fully checks the fence of a single body, so its further writes need not read the lease's clock. That
    # and building the options again would double the cost of a proposal.
    bodies = FENCED_BODIES.get()
    body = bodies[0] if holding is None and len(bodies) == 1 else None
    last = None if body is None or body.has_ended or body.claim.is_marked_lost else body.last_write
    if last is not None and last[0] is driver and last[1] is options:
        _, _, fences, fenced = last
    else:
        fences = fences_of(log, driver, holding)
        fenced = options.fenced(*fences)
        if body is not None and body.claim.log == log:
            body.last_write = driver, options, fences, fenced
    while True:
        try:
            return await driver.propose_in_task(data, left_s, fenced)
        except LockLostError as error:
            refusal = error
        fences = fences_for_resend(refusal, fences, log, driver, holding)
        fenced = options.fenced(*fences)
        if seconds is not None:
            left_s = max(0.0, seconds - (runtime.monotonic() - began))


def fences_for_resend(
    refusal: LockLostError, sent: Fences, log: LogId, driver: DriverHandle, holding: Holding | None
) -> Fences:
    """Return the fences with which a refused write is sent again, or raise `LockLostError` if it is not.

    It is sent again if a body has ended normally since. The write then comes from a task that the body has started, and
    the release of the lock has overtaken it.
    """
    if (fences := fences_of(log, driver, holding)) != sent:
        return fences
    raise refusal if holding is not None else _lost_error(_running_claims(log))


async def find_duplicate(driver: DriverHandle, seconds: float | None, options: ProposalOptions) -> int:
    """Return the index of a duplicate if the idempotency key in `options` is known to be used, and otherwise 0.

    Replicas look the key up before they check the fence. So this proposes an empty command that is never applied.
    """
    try:
        await driver.propose_in_task(b"", seconds, options.fenced([_NEVER_HELD], None))
    except AppliedWithoutResultError as error:
        return error.index
    except (LockLostError, ProposalError):
        pass
    return 0


def _lost_error(claims: Sequence[FencingClaim]) -> LockLostError:
    """Return the error for a write in the bodies of these claims, one of which is lost."""
    what = " or ".join(claim.what for claim in claims)
    cause = next((claim.cause for claim in claims if claim.cause), "")
    return LockLostError(
        f"the call was not applied, because it was made under {what}, which is lost{cause}. To write all the same, as "
        "in a `finally` that records the failure, use `with aioraft.unfenced():`",
        False,
    )
