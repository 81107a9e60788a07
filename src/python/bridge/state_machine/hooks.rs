//! What the driver uses of a Python `Replica`, besides the methods of its state machine.

use pyo3::prelude::*;

/// `DriverHooks` of `aioraft._binding._replica._driver_hooks`, which documents the fields. A missing one is an error.
///
/// The default has no hook. It is for a state machine without a replica: that of a client, or of `raft_simulation`.
#[derive(Default, FromPyObject)]
pub struct DriverHooks {
    pub(super) replica: Option<Py<PyAny>>,
    pub(super) apply_step: Option<Py<PyAny>>,
    pub(super) direct_apply: Option<Py<PyAny>>,
    pub(super) upgrades: Option<Py<PyAny>>,
    pub(super) has_schedule: bool,
    pub(super) replay: Option<Py<PyAny>>,
    pub(super) failures: Option<Py<PyAny>>,
    pub(super) row_checks: Option<Py<PyAny>>,
    pub(super) result_copies: Option<Py<PyAny>>,
    pub(super) is_fault: Option<Py<PyAny>>,
    pub(super) keep_outcome: Option<Py<PyAny>>,
    pub(super) on_exception: Option<Py<PyAny>>,
    pub(super) on_client_error: Option<Py<PyAny>>,
    pub(super) on_end: Option<Py<PyAny>>,
}
