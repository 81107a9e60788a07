//! What the driver uses of a Python `Replica`, besides the methods of its state machine.

use pyo3::prelude::*;

use crate::bridge::key_outcomes::recorder::OutcomeRecorder;

/// `DriverHooks` of `aioraft._binding._replica._driver_hooks`, which documents the fields.
///
/// The default has no hook. It is for a state machine without a replica: that of a client, or of `raft_simulation`.
#[derive(Default)]
pub struct DriverHooks {
    pub(super) replica: Option<Py<PyAny>>,
    pub(super) apply_step: Option<Py<PyAny>>,
    pub(super) direct_apply: Option<Py<PyAny>>,
    pub(super) upgrades: Option<Py<PyAny>>,
    pub(super) has_schedule: bool,
    pub(super) replay: Option<Py<PyAny>>,
    pub(super) checks_results: bool,
    pub(super) failures: Option<Py<PyAny>>,
    pub(super) comparison: Option<Py<PyAny>>,
    pub(super) row_checks: Option<Py<PyAny>>,
    pub(super) is_fault: Option<Py<PyAny>>,
    pub(super) recorder: Option<Py<OutcomeRecorder>>,
    pub(super) on_exception: Option<Py<PyAny>>,
    pub(super) on_client_error: Option<Py<PyAny>>,
    pub(super) on_snapshot_pause: Option<Py<PyAny>>,
    pub(super) on_end: Option<Py<PyAny>>,
}

// By hand, because the derived code uses `pyo3::intern`, which can hang a forked child.
impl<'a, 'py> FromPyObject<'a, 'py> for DriverHooks {
    type Error = PyErr;

    /// Fails if a field is missing.
    fn extract(hooks: Borrowed<'a, 'py, PyAny>) -> PyResult<Self> {
        let hook = |name| PyResult::Ok(Some(hooks.getattr(name)?).filter(|hook| !hook.is_none()).map(Bound::unbind));
        Ok(Self {
            replica: hook("replica")?,
            apply_step: hook("apply_step")?,
            direct_apply: hook("direct_apply")?,
            upgrades: hook("upgrades")?,
            has_schedule: hooks.getattr("has_schedule")?.extract()?,
            replay: hook("replay")?,
            checks_results: hooks.getattr("checks_results")?.extract()?,
            failures: hook("failures")?,
            comparison: hook("comparison")?,
            row_checks: hook("row_checks")?,
            is_fault: hook("is_fault")?,
            recorder: hooks.getattr("recorder")?.extract()?,
            on_exception: hook("on_exception")?,
            on_client_error: hook("on_client_error")?,
            on_snapshot_pause: hook("on_snapshot_pause")?,
            on_end: hook("on_end")?,
        })
    }
}
