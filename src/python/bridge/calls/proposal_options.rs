//! `ProposalOptions`: everything about a proposal except its data and its timeout.

use std::sync::Arc;

use pyo3::prelude::*;

use crate::bridge::convert::payload::Fence;

/// How `DriverHandle.propose_in_task` and `propose_many` propose a command. It is immutable, so most proposals share
/// a constant. Private.
///
/// - `kind` becomes `Entry.kind`. It is unused with a `key`, because such a command has a kind of its own.
/// - `key`: of all commands with the same key, only the first is applied, and the others fail with
///   `AppliedWithoutResultError`. `aioraft._binding._wire._keys` encodes it.
/// - `unchecked`: a client's host checks the command first, and may fail it with `DeclinedError`.
/// - `fence`: the owner, the number and the token of a claim. Unless that claim holds its lock at the command's entry,
///   the call fails with `LockLostError`.
/// - `term`: a node appends the command only while it leads in this term, and otherwise the call fails with
///   `LockLostError`.
/// - `encode_result`: a node passes the result through `aioraft._binding._wire._outcomes.copy_result` before it applies
///   another entry.
#[pyclass(frozen, module = "aioraft._core")]
#[derive(Clone)]
pub struct ProposalOptions {
    /// The number of the command's kind, which is checked when the command is built.
    pub kind: u8,
    /// The encoded idempotency key.
    pub key: Option<Arc<[u8]>>,
    /// Whether a client's host has yet to check the command.
    pub is_unchecked: bool,
    /// The lock under which the command must be applied.
    pub fence: Option<Fence>,
    /// The only term in which the command may be appended.
    pub term: Option<u64>,
    /// Whether the result is encoded right after `apply`.
    pub encodes_result: bool,
}

impl ProposalOptions {
    /// The options of an ordinary command for the application's state machine.
    pub fn plain() -> &'static Self {
        static PLAIN: ProposalOptions =
            ProposalOptions { kind: 1, key: None, is_unchecked: false, fence: None, term: None, encodes_result: false };
        &PLAIN
    }
}

#[pymethods]
impl ProposalOptions {
    #[new]
    #[pyo3(signature = (
        *, kind: "int" = 1, key: "bytes | None" = None, unchecked: "bool" = false,
        fence: "tuple[int, int, int] | None" = None, term: "int | None" = None, encode_result: "bool" = false
    ))]
    fn new(
        kind: u8,
        key: Option<&[u8]>,
        unchecked: bool,
        fence: Option<Fence>,
        term: Option<u64>,
        encode_result: bool,
    ) -> Self {
        Self { kind, key: key.map(Arc::from), is_unchecked: unchecked, fence, term, encodes_result: encode_result }
    }

    /// Return a copy with this `fence` and `term`. Where one is None, the copy keeps the present value.
    #[pyo3(signature = (fence: "tuple[int, int, int] | None", term: "int | None"))]
    fn fenced(&self, fence: Option<Fence>, term: Option<u64>) -> Self {
        Self { fence: fence.or(self.fence), term: term.or(self.term), ..self.clone() }
    }
}
