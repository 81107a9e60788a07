//! The extension module `aioraft._core`: the classes of [`bridge`](crate::bridge), and [`raw`](crate::raw) as a
//! submodule.

/// The extension module behind the `aioraft` package. Private: use `aioraft` instead.
#[pyo3::pymodule(gil_used = false)]
pub mod _core {
    use pyo3::prelude::*;

    #[pymodule_export]
    use crate::{
        bridge::{
            admin::AdminClient,
            batch_progress::TrackedEntries,
            call_queue::CallQueue,
            caller::{
                lease_check_interval, lease_initial_margin, lease_length, lease_renewal_due, plan_shards, ClaimNumbers,
                GroupRoutes,
            },
            capture::Capture,
            chunks::Chunks,
            claims::Claims,
            core::DriverHandle,
            entry::Entry,
            errors::import_errors,
            faults::Faults,
            groups::Groups,
            inspect::{inspect, machine_traces, recorded},
            kernel_file::read_kernel_file,
            listen_at::listeners,
            long_answer::LongAnswer,
            machines::Machines,
            owner::notice_fork,
            query_caller::QueryCaller,
            recording_callback::RecordingCallback,
            recover::recover,
            replay::order_replay,
            restore::{check_backup, cluster_of_backup, open_backup, read_backup, restore},
            rows::{drop_from_subjects, ReadyItems, RowParts, Rows},
            sigterm::{defer_sigterm, end_by_sigterm, is_sigterm_deferred},
            tail::TailEntries,
            weight::{weigh_json, weigh_msgpack},
            world::World,
        },
        raw::_raw,
    };

    #[pymodule_init]
    fn init(py: Python<'_>) -> PyResult<()> {
        crate::bridge::owner::claim_interpreter(py)?;
        // `from aioraft._core._raw import ...` needs an entry in `sys.modules`, because an extension module has no
        // folder to search.
        let raw = py.import("aioraft._core")?.getattr("_raw")?;
        raw.setattr("__name__", "aioraft._core._raw")?;
        py.import("sys")?.getattr("modules")?.set_item("aioraft._core._raw", raw)?;
        crate::exit::register(py)?;
        crate::bridge::owner::watch_forks(py)
    }
}
