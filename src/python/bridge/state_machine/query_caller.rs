//! `QueryCaller`: tells a running query whether its client still waits for it (rule H6).

use std::sync::Weak;

use pyo3::prelude::*;

use crate::app_channel::Token;
use crate::bridge::process::clock::now_ns;

/// The client of a query or a wait. Any thread may use this, even while the event loop is blocked. Private.
#[pyclass(frozen, module = "aioraft._core")]
pub struct QueryCaller {
    /// The pending call, for `DriverHandle.answer_wait`.
    #[pyo3(get)]
    pub token: Token,
    /// The driver drops its end when the client cancels the call or disconnects.
    pub call: Weak<()>,
    /// In nanoseconds of boottime. It matters if the client's cancellation cannot arrive.
    pub deadline_ns: u64,
}

#[pymethods]
impl QueryCaller {
    /// Whether the deadline has passed, or the client has cancelled the call or disconnected.
    fn has_given_up(&self) -> bool {
        self.call.strong_count() == 0 || now_ns() >= self.deadline_ns
    }
}
