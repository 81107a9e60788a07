//! The extension module `aioraft._core`: the classes of [`bridge`](crate::bridge), and [`raw`](crate::raw) as a
//! submodule.

/// The extension module behind the `aioraft` package. Private: use `aioraft` instead.
#[pyo3::pymodule(gil_used = false)]
pub mod _core {
    use pyo3::prelude::*;

    #[pymodule_export]
    use crate::bridge::admin::backups::{BackupReader, check_backup, cluster_of_backup, open_backup, restore};
    #[pymodule_export]
    use crate::bridge::admin::client::AdminClient;
    #[pymodule_export]
    use crate::bridge::admin::inspect::{inspect, machine_traces, recorded};
    #[pymodule_export]
    use crate::bridge::admin::recover::recover;
    #[pymodule_export]
    use crate::bridge::asyncio::call_queue::CallQueue;
    #[pymodule_export]
    use crate::bridge::calls::proposal_options::ProposalOptions;
    #[pymodule_export]
    use crate::bridge::calls::routes_and_leases::{
        ClaimNumbers, GroupRoutes, lease_check_interval, lease_initial_margin, lease_length, lease_renewal_due,
        plan_shards,
    };
    #[pymodule_export]
    use crate::bridge::convert::errors::import_errors;
    #[pymodule_export]
    use crate::bridge::convert::listen_at::listeners;
    #[pymodule_export]
    use crate::bridge::convert::long_answer::LongAnswer;
    #[pymodule_export]
    use crate::bridge::convert::settings::check_tls;
    #[pymodule_export]
    use crate::bridge::key_outcomes::data_digest::DataDigest;
    #[pymodule_export]
    use crate::bridge::key_outcomes::recorder::OutcomeRecorder;
    #[pymodule_export]
    use crate::bridge::key_outcomes::request_digest::hash_request;
    #[pymodule_export]
    use crate::bridge::node::claims::Claims;
    #[pymodule_export]
    use crate::bridge::node::groups::Groups;
    #[pymodule_export]
    use crate::bridge::node::handle::DriverHandle;
    #[pymodule_export]
    use crate::bridge::process::kernel_file::read_kernel_file;
    #[pymodule_export]
    use crate::bridge::process::owner::{inherited_files, leak, notice_fork};
    #[pymodule_export]
    use crate::bridge::process::sigterm::{defer_sigterm, end_by_sigterm, is_sigterm_deferred};
    #[pymodule_export]
    use crate::bridge::state_machine::backup_tail::TailEntries;
    #[pymodule_export]
    use crate::bridge::state_machine::batch_progress::TrackedEntries;
    #[pymodule_export]
    use crate::bridge::state_machine::entry::Entry;
    #[pymodule_export]
    use crate::bridge::state_machine::outcome_records::record_outcomes;
    #[pymodule_export]
    use crate::bridge::state_machine::query_caller::QueryCaller;
    #[pymodule_export]
    use crate::bridge::state_machine::replay_check::order_replay;
    #[pymodule_export]
    use crate::bridge::state_machine::result_copy::{copy_result, copy_result_in_batch};
    #[pymodule_export]
    use crate::bridge::state_machine::snapshot_reader::Chunks;
    #[pymodule_export]
    use crate::bridge::state_machine::snapshot_writer::Capture;
    #[pymodule_export]
    use crate::bridge::state_machine::sqlite_callback::RecordingCallback;
    #[pymodule_export]
    use crate::bridge::tables::decoded_size::{weigh_json, weigh_msgpack};
    #[pymodule_export]
    use crate::bridge::tables::rows::{ReadyItems, RowParts, Rows, drop_from_subjects};
    #[pymodule_export]
    use crate::bridge::test_doubles::network_faults::Faults;
    #[pymodule_export]
    use crate::bridge::test_doubles::simulated_cluster::World;
    #[pymodule_export]
    use crate::bridge::test_doubles::simulated_hosts::Machines;
    #[pymodule_export]
    use crate::raw::_raw;

    #[pymodule_init]
    fn init(py: Python<'_>) -> PyResult<()> {
        crate::bridge::process::owner::claim_interpreter(py)?;
        // `from aioraft._core._raw import ...` needs an entry in `sys.modules`, because an extension module has no
        // folder to search.
        let raw = py.import("aioraft._core")?.getattr("_raw")?;
        raw.setattr("__name__", "aioraft._core._raw")?;
        py.import("sys")?.getattr("modules")?.set_item("aioraft._core._raw", raw)?;
        crate::exit::register(py)?;
        crate::bridge::process::owner::watch_forks(py)
    }
}
