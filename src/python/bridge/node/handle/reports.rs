//! The application's health, as Python reports it to the driver.

use pyo3::prelude::*;

use super::DriverHandle;
use crate::app_channel::Request;
use crate::bridge::convert::dicts;

#[pymethods]
impl DriverHandle {
    /// Report in this node's status how the state of the node `peer` differs from its own. None: it does not differ.
    #[pyo3(signature = (peer: "int", difference: "str | None"))]
    fn set_difference(&self, py: Python<'_>, peer: u64, difference: Option<String>) -> PyResult<()> {
        self.check_loop(py)?;
        if let Some(app_channel) = self.app_channel.get() {
            app_channel.inbox.request(Request::ReportDifference { peer, difference });
        }
        Ok(())
    }

    /// Report that this replica differs from the voters in `majority`, which agree; or with an empty list that it does
    /// not. Backups then avoid it. If that `is_proven`, it does not lead. With `quarantine`, it serves no clients, and its
    /// commands wait.
    #[pyo3(signature = (majority: "list[int]", is_proven: "bool", quarantine: "str | None"))]
    fn set_divergence(
        &self,
        py: Python<'_>,
        majority: Vec<u64>,
        is_proven: bool,
        quarantine: Option<String>,
    ) -> PyResult<()> {
        self.check_loop(py)?;
        if let Some(app_channel) = self.app_channel.get() {
            app_channel.inbox.request(Request::ReportDivergence { majority, is_proven, quarantine });
        }
        Ok(())
    }

    /// Report in `aioraft status` where this node stands while replicas differ. `summary` ends `Status.difference`.
    #[pyo3(signature = (standing: "str | None", summary: "str | None"))]
    fn set_standing(&self, py: Python<'_>, standing: Option<String>, summary: Option<String>) -> PyResult<()> {
        self.check_loop(py)?;
        if let Some(app_channel) = self.app_channel.get() {
            app_channel.inbox.request(Request::ReportStanding { standing, summary });
        }
        Ok(())
    }

    /// Report in `aioraft status` how many logs of this node wait for `aioraft switch`.
    ///
    /// Such a log keeps its ready-made objects in an older storage format, until an operator converts them with that
    /// command.
    #[pyo3(signature = (logs: "int"))]
    fn set_unswitched(&self, py: Python<'_>, logs: u64) -> PyResult<()> {
        self.check_loop(py)?;
        if let Some(app_channel) = self.app_channel.get() {
            app_channel.inbox.request(Request::ReportUnswitched { logs });
        }
        Ok(())
    }

    /// Report that this node's application has passed all checks of its start. Only then do the members count the node.
    fn set_accepted(&self, py: Python<'_>) -> PyResult<()> {
        self.check_loop(py)?;
        if let Some(app_channel) = self.app_channel.get() {
            app_channel.inbox.request(Request::ReportAccepted);
        }
        Ok(())
    }

    /// Report that the state machine has received a command or a state, so that no command for it waits any more.
    fn set_machine_used(&self, py: Python<'_>) -> PyResult<()> {
        self.check_loop(py)?;
        if let Some(app_channel) = self.app_channel.get() {
            app_channel.inbox.request(Request::ReportMachineUsed);
        }
        Ok(())
    }

    /// Report that the cluster has no state machine, and has rejected the commands for one up to this index.
    #[pyo3(signature = (index: "int"))]
    fn set_rejected_through(&self, py: Python<'_>, index: u64) -> PyResult<()> {
        self.check_loop(py)?;
        if let Some(app_channel) = self.app_channel.get() {
            app_channel.inbox.request(Request::ReportRejected { index });
        }
        Ok(())
    }

    /// Report whether this node's build is refused in any group. While it is, the members do not count the node.
    #[pyo3(signature = (is_refused: "bool"))]
    fn set_refused(&self, py: Python<'_>, is_refused: bool) -> PyResult<()> {
        self.check_loop(py)?;
        if let Some(app_channel) = self.app_channel.get() {
            app_channel.inbox.request(Request::ReportRefusal { is_refused });
        }
        Ok(())
    }

    /// Report how many jobs have failed: in the logs that all nodes have, and in the other groups that this node leads.
    #[pyo3(signature = (in_common_logs: "int", in_led_groups: "int"))]
    fn set_failed_jobs(&self, in_common_logs: u64, in_led_groups: u64) -> PyResult<()> {
        self.check_process()?;
        if let Some(app_channel) = self.app_channel.get() {
            app_channel.inbox.request(Request::ReportFailedJobs { in_common_logs, in_led_groups });
        }
        Ok(())
    }

    /// Report this node's memory, an `aioraft.MemoryStatus`, in its status and to its peers. `trouble` becomes
    /// `Status.memory_trouble`.
    #[pyo3(signature = (memory, trouble: "str | None"))]
    fn set_memory(&self, memory: &Bound<'_, PyAny>, trouble: Option<String>) -> PyResult<()> {
        self.check_process()?;
        if let Some(app_channel) = self.app_channel.get() {
            app_channel.inbox.request(Request::ReportMemory { memory: Box::new(dicts::read_memory(memory)?), trouble });
        }
        Ok(())
    }

    /// Report this node's state machines, an `aioraft.MachineStatus`, in its status.
    fn set_machine_status(&self, machine: &Bound<'_, PyAny>) -> PyResult<()> {
        self.check_process()?;
        if let Some(app_channel) = self.app_channel.get() {
            app_channel
                .inbox
                .request(Request::ReportStateMachine(Box::new(dicts::read_state_machine_report(machine)?)));
        }
        Ok(())
    }
}
