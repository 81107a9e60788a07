"""`Holding`: the lock under which a call must take effect. The engine checks it at the call's entry (rule L5)."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from ..._core import Core
from .._background._loops import Loops
from .._errors import ConfigError, LockLostError, describe_type
from ._claims import Claim


class LogId(NamedTuple):
    """Names a log within this process. It stays the same when a group's copy comes or goes."""

    home: Loops
    """Stands for the node or client, whose background loops it has."""
    group: int


class Holding(Protocol):
    """What `holding=` takes: the `Grant` of a lock, a semaphore or an election, or a `Tick`."""

    @property
    def _claim(self) -> Claim: ...


def claim_of(holding: Holding, log: LogId) -> Claim:
    """Return the claim, which must be in `log`. Raises `LockLostError` if this process knows that it has ended."""
    claim: Claim | None = getattr(holding, "_claim", None)
    if claim is None:
        raise ConfigError(
            f"holding = {describe_type(holding)}: it must be a tick, or the grant of `async with node.lock(...)`"
        )
    if claim.claims.log != log:
        raise ConfigError(
            f"holding: {claim.what} belongs to another group, node or client, and cannot fence this call: take the "
            "lock where the call is made, as in `group.lock(...)`"
        )
    if claim.is_lost or not claim.is_active:
        raise LockLostError(f"the call was not applied: {claim.what} had ended before it{claim.cause}", False)
    return claim


def fence_of(holding: Holding, log: LogId, core: Core) -> tuple[int, int, int]:
    """Return the fence for a command that `core` sends: see `engine/command.rs`."""
    claim = claim_of(holding, log)
    # While a copy of a group comes or goes, locks stay with the copy or session that has taken them.
    owner = claim.claims.core
    return 0 if owner is core else owner.status()["id"], claim.number, claim.token
