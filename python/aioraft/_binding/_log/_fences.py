"""`Holding`: the lock or the term under which a call must take effect.

The command of such a call carries a *fence*. Every replica checks a lock's fence at the command's entry (rule L5). A
term is checked by its leader alone, which appends the entry only in that term (rule L9).
"""

from __future__ import annotations

import dataclasses
from typing import NamedTuple, Protocol, cast

from ..._core import DriverHandle
from .._background._handler_loops import Loops
from .._errors import ConfigError, LockLostError, Outcome, describe_type
from ._claims import Claim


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

    @property
    def is_lost(self) -> bool:
        """Whether this node knows that it no longer leads in this term."""
        if self.driver.stopped is not None:
            return True
        # The last field is the term in which this node leads, or None if it does not.
        *_, leading_term = self.driver.leadership
        return leading_term != self.number

    def asks_to_end(self) -> bool:
        """Return `Term.ended`: whether the work should stop. Records that the work has seen a request to stop."""
        self.has_asked_to_end = self.is_wanted_back
        return self.has_asked_to_end or self.is_lost

    def explains(self, error: BaseException) -> bool:
        """Whether `error` only says that fenced calls were refused, now that this term has ended."""
        if isinstance(error, BaseExceptionGroup):
            return all(map(self.explains, cast("BaseExceptionGroup[BaseException]", error).exceptions))
        return isinstance(error, LockLostError) and error.outcome is Outcome.NOT_COMMITTED and self.is_lost


class Holding(Protocol):
    """A value for `holding=`: the `Grant` of a lock, a semaphore or an election, a `Tick`, or a `Term`."""

    @property
    def _claim(self) -> Claim | TermClaim: ...


def is_term(holding: Holding) -> bool:
    """Whether `holding` is a term of this node's leadership, and not a lock."""
    return isinstance(getattr(holding, "_claim", None), TermClaim)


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
    if claim.claims.log != log:
        raise ConfigError(
            f"holding: {claim.what} belongs to another group, node or client, and cannot fence this call: take the "
            "lock where the call is made, as in `group.lock(...)`"
        )
    if claim.is_lost or not claim.is_active:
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


def fence_of(holding: Holding, log: LogId, driver: DriverHandle) -> tuple[tuple[int, int, int] | None, int | None]:
    """Return the `fence` and the `term` of the `ProposalOptions` for a command that `driver` sends. One is None."""
    claim = claim_of(holding, log)
    if isinstance(claim, TermClaim):
        return None, claim.number
    # While a replica of a group arrives or leaves, locks stay with the replica or session that acquired them.
    owner = claim.claims.driver
    owner_id = 0 if owner is driver else owner.status()["id"]  # 0 stands for the sender
    return (owner_id, claim.number, claim.token), None
