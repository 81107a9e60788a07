//! Passes the outcomes of a state machine's commands to its `OutcomeRecorder` (rule S6).
//!
//! A failure here has no caller, and only makes an outcome unknown. So it is reported, and the node continues.

use pyo3::exceptions::PyBaseException;
use pyo3::prelude::*;

use super::entry::Entry;
use super::{ApplyOutcome, PyStateMachine};
use crate::app_channel::AppliedCommand;
use crate::bridge::key_outcomes::recorder::{KeyedCall, OutcomeRecorder};
use crate::interrupts;

/// Record the results or exceptions of the first `entries` of a batch, and write them to the journal. A state machine
/// that calls this before it commits them loses no outcome if its process is killed. Any thread may call it. Private.
#[pyfunction]
#[pyo3(signature = (recorder: "OutcomeRecorder", entries: "object", outcomes: "object", /))]
pub fn record_outcomes(
    recorder: &OutcomeRecorder,
    entries: &Bound<'_, PyAny>,
    outcomes: &Bound<'_, PyAny>,
) -> PyResult<()> {
    for (entry, outcome) in entries.try_iter()?.zip(outcomes.try_iter()?) {
        if let Some(call) = &entry?.cast::<Entry>()?.get().keyed {
            let outcome = outcome?;
            recorder.record(call, &outcome, !outcome.is_instance_of::<PyBaseException>())?;
        }
    }
    recorder.flush(entries.py(), 0)
}

impl PyStateMachine {
    /// `None` without a replica, as on a client.
    #[inline]
    pub fn recorder(&self) -> Option<&OutcomeRecorder> {
        self.recorder.as_ref().map(Py::get)
    }

    /// Records the outcome of a command, if that has an idempotency key.
    #[inline]
    pub fn record_for_retries(&self, py: Python<'_>, applied: &AppliedCommand, outcome: &ApplyOutcome<'_>) {
        if let Some(call) = KeyedCall::of(applied) {
            self.record_keyed(py, &call, outcome);
        }
    }

    #[inline(never)]
    fn record_keyed(&self, py: Python<'_>, call: &KeyedCall, outcome: &ApplyOutcome<'_>) {
        self.with_recorder(py, |recorder| match outcome {
            _ if recorder.has_recorded(call) => Ok(()),
            Ok(result) => recorder.record(call, result, true),
            Err(error) => recorder.record(call, error.value(py), false),
        });
    }

    /// Drops the records that have expired at this cluster time, and writes the others to the journal, if there is one.
    #[inline]
    pub fn flush_records(&self, py: Python<'_>, now_ns: u64) {
        self.with_recorder(py, |recorder| recorder.flush(py, now_ns));
    }

    /// Replaces the records by those of the snapshot with this encoded state.
    pub(super) fn restore_records(&self, py: Python<'_>, meta: &[u8]) {
        self.with_recorder(py, |recorder| recorder.restore(py, meta));
    }

    #[inline]
    fn with_recorder(&self, py: Python<'_>, action: impl FnOnce(&OutcomeRecorder) -> PyResult<()>) {
        if let Some(Err(error)) = self.recorder().map(action) {
            interrupts::report(py, error, None);
        }
    }
}
