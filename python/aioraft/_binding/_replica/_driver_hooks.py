"""`DriverHooks`: what the driver uses of a replica, besides the methods of its state machine."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence

from ..._core import Entry, OutcomeRecorder
from .._wire._outcomes import ServingReplica
from ._checks._apply_failures import ApplyFailures
from ._checks._restart_replay_check import ReplayCheck
from ._checks._row_checks import RowChecks
from ._checks._state_comparison import StateComparison
from ._upgrades import Upgrades


@dataclasses.dataclass(frozen=True, kw_only=True)
class DriverHooks:
    """The driver reads every field when it is created, and fails if one is missing (`state_machine/hooks.rs`).

    It makes all calls on the event loop. None turns a hook off.
    """

    replica: ServingReplica
    """Answers the queries and long polls of clients."""
    apply_step: Callable[[Sequence[Entry]], Sequence[object]] | None
    """Takes the place of `apply_batch`, and may return the results of only the first entries. With no result it has
    paused within an entry, and must get the same ones again (rule C8)."""
    direct_apply: Callable[[Entry], object] | None
    """Takes the place of `apply` for the entries of `Node.propose`, while no comparison of the state is due."""
    upgrades: Upgrades
    has_schedule: bool
    """Whether the state machine has `scheduled_command`, which needs the cluster time of the last entry."""
    replay: ReplayCheck | None
    checks_results: bool
    """Whether `replay` needs a digest of each result."""
    comparison: StateComparison
    failures: ApplyFailures | None
    row_checks: RowChecks | None
    is_fault: Callable[[BaseException], bool] | None
    """Gets each exception of `apply`, and returns whether that is a fault of this host, which stops the replica."""
    recorder: OutcomeRecorder
    """Gets the outcome of each command with an idempotency key."""
    on_exception: Callable[[BaseException, int, int], bool] | None
    """Gets each exception that is a command's result, with its index and wall time. Returns whether it is declared."""
    on_client_error: Callable[[BaseException, int], bytes]
    """Gets each undeclared exception for a client, with its entry's index. Returns the frames to send along."""
    on_snapshot_pause: Callable[[bool], None]
    """Gets True when entries begin to wait for a snapshot that reads the live state, and False when they resume."""
    on_end: Callable[[], None] | None
    """Called once the driver has ended, and before the calls that wait for that end."""
