//! The Python exception for each failure of a call.
//!
//! The second argument of many exceptions here says whether the call is committed: `false` if it certainly is not, and
//! `None` if that is unknown. A *fence* lets a command take effect only while a certain grant holds its lock.

#![allow(missing_docs)] // import_exception! takes no docs: see python/aioraft/_binding/_errors.py

use aioraft_core::compat::phrases::RefusalCause;
use pyo3::import_exception;
use pyo3::prelude::*;

use crate::app_channel::{Exclusion, Failure, Fatal};
use crate::interrupts;

macro_rules! import_exceptions {
    ($($module:expr => $name:ident,)*) => {
        $(import_exception!($module, $name);)*

        /// Look up all exceptions that the extension module raises. Private.
        ///
        /// PyO3 would look each one up when it is first raised, and a fork by another thread at that moment would
        /// leave the child unable to raise it.
        #[pyfunction]
        pub fn import_errors(py: Python<'_>) {
            $(py.get_type::<$name>();)*
        }
    };
}

import_exceptions! {
    aioraft._binding._wire._moved => CopyMovedError,
    aioraft._binding._wire._outcomes => DeclinedError,
    aioraft._binding._errors => RaftError,
    aioraft._binding._errors => BuildRefusal,
    aioraft._binding._errors => OutdatedBuild,
    aioraft._binding._errors => FailedAfterCommit,
    aioraft._binding._errors => ConfigError,
    aioraft._binding._errors => FatalError,
    aioraft._binding._errors => NodeClosedError,
    aioraft._binding._errors => NotCommittedError,
    aioraft._binding._errors => ProposalTimeoutError,
    aioraft._binding._errors => ProposalTooLargeError,
    aioraft._binding._errors => OutcomeUnknownError,
    aioraft._binding._errors => AppliedWithoutResultError,
    aioraft._binding._errors => ApplyError,
    aioraft._binding._errors => UnreadableResultError,
    aioraft._binding._errors => ReadTimeoutError,
    aioraft._binding._errors => SnapshotError,
    aioraft._binding._errors => SnapshotTimeoutError,
    aioraft._binding._errors => TransferError,
    aioraft._binding._errors => TransferTimeoutError,
    aioraft._binding._errors => MembershipError,
    aioraft._binding._errors => MembershipTimeoutError,
    aioraft._binding._errors => RemovedError,
    aioraft._binding._errors => SupersededError,
    aioraft._binding._errors => LockLostError,
    aioraft._binding._errors => Compacted,
    aioraft._binding._errors => ReentrantCallError,
    aioraft._binding._errors => WrongLoopError,
    aioraft._binding._wire._admin => AdminError,
}

/// The exception of a proposal that ended with `failure`.
pub fn of_proposal(failure: Failure) -> PyErr {
    match failure {
        Failure::TimedOutUnsent { reason } => ProposalTimeoutError::new_err(format!(
            "the deadline passed before the proposal left this node ({reason}): it is not committed, propose it again"
        )),
        Failure::TimedOut | Failure::ChangeTimedOut { .. } => OutcomeUnknownError::new_err(
            "the deadline passed while the proposal was in flight: it may be applied, now or later, or never; a retry \
             is safe only if both attempts have the same idempotency `key` (for a command of an object: \
             `aioraft.using(object, key=...)`)",
        ),
        Failure::Unknown { reason } => OutcomeUnknownError::new_err(format!(
            "the proposal may be applied, now or later, or never: {reason}; a retry is safe only if both attempts \
             have the same idempotency `key` (for a command of an object: `aioraft.using(object, key=...)`)"
        )),
        Failure::Refused { reason } if RefusalCause::parse(&reason) == RefusalCause::FenceEnded => {
            LockLostError::new_err((reason, false))
        }
        Failure::Refused { reason } => NotCommittedError::new_err(reason),
        // A client's host has not admitted the command, or its release is too old for the call. It has no effect.
        Failure::Declined => DeclinedError::new_err("the node has declined the call"),
        Failure::TooLong { reason } => ProposalTooLargeError::new_err(reason),
        Failure::AppliedWithoutResult { index } => AppliedWithoutResultError::new_err((
            format!(
                "the proposal was applied once, at or before index {index}, and its result is unavailable: a \
                 snapshot contained it, or an earlier call had its key; read the state instead of proposing it again"
            ),
            index,
        )),
        Failure::ClosedUnsent => closed_error(Some(false)),
        Failure::Closed => closed_error(None),
        Failure::Snapshot { reason } => SnapshotError::new_err(reason),
        Failure::Transfer { reason } => TransferError::new_err(reason),
    }
}

/// The exception of a proposal whose timeout is already over.
pub fn no_time_to_propose() -> PyErr {
    ProposalTimeoutError::new_err(
        "timeout = 0: no time was left for the proposal, so it was not sent and is not committed; raise the timeout",
    )
}

/// Whether aioraft itself has raised `error`, because this build does not fit the stored data. That is no defect of the
/// application's code. Its text has the cause and the remedy, so it needs neither a frame nor a traceback.
pub fn refuses_build(py: Python<'_>, error: &PyErr) -> bool {
    error.is_instance_of::<BuildRefusal>(py)
}

/// The exception of a read whose timeout is already over.
pub fn no_time_to_read() -> PyErr {
    ReadTimeoutError::new_err("timeout = 0: no time was left to ask a majority; use a timeout above 0")
}

/// The exception of a read that ended with `failure`. A read proposes nothing.
pub fn of_read(failure: Failure) -> PyErr {
    match failure {
        Failure::TimedOutUnsent { reason } => ReadTimeoutError::new_err(format!(
            "the deadline of the read passed ({reason}): read again once that is fixed"
        )),
        Failure::TimedOut | Failure::ChangeTimedOut { .. } => ReadTimeoutError::new_err(
            "the deadline of the read passed before the state machine on this node had applied the committed entries: \
             read again",
        ),
        Failure::Refused { reason } | Failure::Unknown { reason } => RaftError::new_err(reason),
        Failure::Declined => DeclinedError::new_err("the node has declined the call"),
        Failure::TooLong { reason } => ProposalTooLargeError::new_err(reason),
        Failure::AppliedWithoutResult { index } => {
            RaftError::new_err(format!("a snapshot at index {index} replaced the state during the read: read again"))
        }
        Failure::ClosedUnsent | Failure::Closed => {
            NodeClosedError::new_err(("the node was closed before this call finished", Some(false)))
        }
        Failure::Snapshot { reason } => SnapshotError::new_err(reason),
        Failure::Transfer { reason } => TransferError::new_err(reason),
    }
}

/// The exception of a leadership transfer that ended with `failure`.
pub fn of_transfer(failure: Failure) -> PyErr {
    match failure {
        Failure::TimedOutUnsent { reason } => TransferTimeoutError::new_err(format!(
            "the deadline passed before another node became leader ({reason}): check the leader, and allow more time"
        )),
        other => of_read(other),
    }
}

/// The exception of a leadership transfer whose timeout is already over.
pub fn no_time_to_transfer() -> PyErr {
    TransferTimeoutError::new_err("timeout = 0: no time was left to transfer leadership; use a timeout above 0")
}

/// What to do about a membership change whose outcome is unknown.
const REQUEST_AGAIN: &str = "request the same change again (the cluster makes it only once)";

/// The exception of a membership change that ended with `failure`.
pub fn of_change(failure: Failure) -> PyErr {
    match failure {
        Failure::TimedOutUnsent { reason } => MembershipTimeoutError::new_err((
            format!("the deadline passed, and nothing has changed ({reason}): try again once that is fixed"),
            false,
        )),
        Failure::TimedOut => MembershipTimeoutError::new_err((
            format!(
                "the deadline passed while the change was in progress, so it may take effect, now or later: \
                 {REQUEST_AGAIN}"
            ),
            None::<bool>,
        )),
        Failure::ChangeTimedOut { reason } => MembershipTimeoutError::new_err((
            format!(
                "the deadline passed ({reason}), and the change may still take effect, now or later: {REQUEST_AGAIN}"
            ),
            None::<bool>,
        )),
        Failure::Refused { reason } => MembershipError::new_err((reason, false)),
        Failure::AppliedWithoutResult { index } => MembershipError::new_err((
            format!(
                "the change was decided at or before index {index}, but this node learned of it from a snapshot: \
                 {REQUEST_AGAIN}"
            ),
            None::<bool>,
        )),
        other => of_proposal(other),
    }
}

/// The exception of a membership change whose timeout is already over.
pub fn no_time_to_change() -> PyErr {
    MembershipTimeoutError::new_err(("timeout = 0: no time was left for the change; use a timeout above 0", false))
}

/// The exception of a snapshot that ended with `failure`.
pub fn of_snapshot(failure: Failure) -> PyErr {
    match failure {
        Failure::TimedOutUnsent { .. } | Failure::TimedOut => SnapshotTimeoutError::new_err(
            "the deadline passed while the snapshot was being taken, which continues: wait for it with another \
             `snapshot()` and a longer timeout",
        ),
        other => of_read(other),
    }
}

/// The exception of a snapshot whose timeout is already over.
pub fn no_time_for_snapshot() -> PyErr {
    SnapshotTimeoutError::new_err("timeout = 0: no time was left to take a snapshot; use a timeout above 0")
}

/// The known outcome of a proposal that is still pending when the node ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PendingOutcome {
    /// It is unknown whether the proposal is or will be applied.
    Unknown,
    /// The call was still waiting in `DriverHandle.wait_capacity`, so nothing is committed.
    NotCommitted,
    /// Any other call, such as a read.
    NoProposal,
}

/// The exception of `start` for a node that could not start.
pub fn of_start(py: Python<'_>, fatal: &Fatal) -> PyErr {
    if fatal.is_misconfigured {
        return ConfigError::new_err(fatal.message.clone());
    }
    stopped_error(py, fatal, PendingOutcome::NoProposal)
}

/// The exception of a node that has stopped by itself. `committed` is `Some(false)` if the call was certainly not
/// committed.
pub fn fatal_error(reason: &Fatal, committed: Option<bool>) -> PyErr {
    let arguments = (reason.message.clone(), committed);
    match reason.exclusion {
        // Only this node's replica of a group has ended, because it has moved to another member.
        None if reason.has_replica_moved => CopyMovedError::new_err(arguments),
        None => FatalError::new_err((arguments.0, arguments.1, reason.is_disk_failure)),
        Some(Exclusion::Removed) => RemovedError::new_err(arguments),
        Some(Exclusion::Superseded) => SupersededError::new_err(arguments),
    }
}

/// The exception of a call that was pending when the node stopped by itself. For a call that proposes nothing, its
/// `outcome` is None.
pub fn stopped_error(py: Python<'_>, reason: &Fatal, commitment: PendingOutcome) -> PyErr {
    let committed = (commitment == PendingOutcome::NotCommitted).then_some(false);
    let error = interrupts::build_error(py, || fatal_error(reason, committed));
    if commitment == PendingOutcome::NoProposal
        && let Err(failed) = error.value(py).setattr("outcome", py.None())
    {
        return failed;
    }
    error
}

/// The exception of a call that was pending when the node was closed. `committed` is `Some(false)` if the call never
/// left the node, and `None` if its outcome is unknown.
pub fn closed_error(committed: Option<bool>) -> PyErr {
    let message = match committed {
        Some(_) => "the node was closed before it sent the call: nothing is committed",
        None => "the node was closed while the call was in flight: a proposal may or may not be applied",
    };
    NodeClosedError::new_err((message, committed))
}
