//! `Faults`: network faults between the nodes of a test.

use pyo3::prelude::*;

use crate::bridge::convert::errors::ConfigError;
use crate::bridge::convert::settings::duration;
use crate::driver::faults;

/// Network faults between nodes of one process, for tests. Private: use `aioraft.testing.Cluster`.
///
/// All nodes of a cluster share one object. May be called from any thread.
#[pyclass(frozen, module = "aioraft._core")]
pub struct Faults(pub(crate) faults::InjectedFaults);

#[pymethods]
impl Faults {
    #[new]
    #[pyo3(signature = (seed: "int"))]
    fn new(seed: u64) -> Self {
        Self(faults::InjectedFaults::new(seed))
    }

    /// Drop everything that node `source` sends to node `target`, or stop doing so. Connections stay open.
    #[pyo3(signature = (source: "int", target: "int", is_cut: "bool" = true))]
    fn cut(&self, source: u64, target: u64, is_cut: bool) {
        self.0.cut(source, target, is_cut);
    }

    /// Delay what node `source` sends to node `target` by `seconds`, and keep its order.
    #[pyo3(signature = (source: "int", target: "int", seconds: "float"))]
    fn delay(&self, source: u64, target: u64, seconds: f64) -> PyResult<()> {
        let by = duration(seconds)
            .ok_or_else(|| ConfigError::new_err(format!("a delay of {seconds}: it must be a number of seconds")))?;
        self.0.delay(source, target, by);
        Ok(())
    }

    /// Drop this share, between 0 and 1, of the messages from node `source` to node `target`.
    #[pyo3(signature = (source: "int", target: "int", share: "float"))]
    fn drop(&self, source: u64, target: u64, share: f64) {
        self.0.drop(source, target, share);
    }

    /// End all network faults.
    fn heal(&self) {
        self.0.heal();
    }

    /// End `node` promptly, as if its process were killed. Its calls fail with `FatalError`.
    #[pyo3(signature = (node: "int"))]
    fn crash(&self, node: u64) {
        self.0.crash(node);
    }

    /// Stop the application of `node` from applying entries and answering calls, or let it continue.
    #[pyo3(signature = (node: "int", hangs: "bool"))]
    fn hang(&self, node: u64, hangs: bool) {
        self.0.hang(node, hangs);
    }
}
