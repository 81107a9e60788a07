//! `ProposalOptions`: everything about a proposal except its data and its timeout.

use std::sync::Arc;

use pyo3::prelude::*;

use crate::state::locks::Holder;

/// The owner, the number and the token of a claim.
type Fence = (u64, u64, u64);

/// How `DriverHandle.propose_in_task` and `propose_many` propose a command. It is immutable, so most proposals share
/// a constant. Private.
///
/// - `kind` becomes `Entry.kind`. It is unused with a `key`, because such a command has a kind of its own.
/// - `key`: of all commands with the same key, only the first is applied, and the others fail with
///   `AppliedWithoutResultError`. `aioraft._binding._wire._keys` encodes it.
/// - `unchecked`: a client's host checks the command first, and may fail it with `DeclinedError`.
/// - `fences`: the owner, the number and the token of each of some claims, the innermost last. Unless they all hold their
///   locks at the command's entry, the call fails with `LockLostError`. Until the gate opens, only the last one counts.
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
    /// The locks under which the command must be applied.
    pub fences: Vec<Holder>,
    /// The only term in which the command may be appended.
    pub term: Option<u64>,
    /// Whether the result is encoded right after `apply`.
    pub encodes_result: bool,
}

impl ProposalOptions {
    /// The options of an ordinary command for the application's state machine.
    pub fn plain() -> &'static Self {
        static PLAIN: ProposalOptions = ProposalOptions {
            kind: 1,
            key: None,
            is_unchecked: false,
            fences: Vec::new(),
            term: None,
            encodes_result: false,
        };
        &PLAIN
    }
}

#[pymethods]
impl ProposalOptions {
    #[new]
    #[pyo3(signature = (
        *, kind: "int" = 1, key: "bytes | None" = None, unchecked: "bool" = false,
        fences: "list[tuple[int, int, int]] | None" = None, term: "int | None" = None, encode_result: "bool" = false
    ))]
    fn new(
        kind: u8,
        key: Option<&[u8]>,
        unchecked: bool,
        fences: Option<Vec<Fence>>,
        term: Option<u64>,
        encode_result: bool,
    ) -> Self {
        let fences = holders(fences.unwrap_or_default());
        Self { kind, key: key.map(Arc::from), is_unchecked: unchecked, fences, term, encodes_result: encode_result }
    }

    /// Return a copy with these `fences` and this `term`. If `fences` is empty, the copy keeps the present ones.
    #[pyo3(signature = (fences: "list[tuple[int, int, int]]", term: "int | None"))]
    fn fenced(&self, fences: Vec<Fence>, term: Option<u64>) -> Self {
        let fences = if fences.is_empty() { self.fences.clone() } else { holders(fences) };
        Self { key: self.key.clone(), fences, term, ..*self }
    }
}

fn holders(fences: Vec<Fence>) -> Vec<Holder> {
    fences.into_iter().map(|(owner, claim, token)| Holder { owner, claim, token }).collect()
}
