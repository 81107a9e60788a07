//! Plain values of the other crates, which know nothing of Python, as dicts.

use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::driver::inspect::{EntryCounts, LogReport};
use crate::engine::replay::Stop;
use crate::engine::SessionStatus;
use crate::messages::admin::groups::{GroupCounts, GroupHealth, Revival};
use crate::messages::admin::{Drain, ListedPeer, Member, Status};
use crate::messages::MemoryReport;

/// A value that becomes a dict, with the names of its fields as keys.
pub struct AsDict<T>(pub T);

/// Implements the conversion of a struct. A field that is not listed is an error of the compiler. `field => value`
/// replaces a field's value, and `field as key` its key.
macro_rules! as_dict {
    ($type:ident { $($field:ident $(as $key:ident)? $(=> $value:expr)?),* $(,)? }) => {
        impl<'py> IntoPyObject<'py> for AsDict<$type> {
            type Target = PyDict;
            type Output = Bound<'py, PyDict>;
            type Error = PyErr;

            fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
                let $type { $($field),* } = self.0;
                $($(let $field = $value;)?)*
                let dict = PyDict::new(py);
                $(dict.set_item([$(stringify!($key),)? stringify!($field)][0], $field)?;)*
                Ok(dict)
            }
        }
    };
}

as_dict!(Stop { index, is_check, reason });
as_dict!(SessionStatus { origin, boot, floor, applied_ahead });
as_dict!(EntryCounts { application, no_op, membership, coordination, unknown });
as_dict!(LogReport { first_index, last_index, truncated_term, last_term, files, bytes, entries => AsDict(entries) });
as_dict!(GroupCounts { known, copies, led, leaderless, failed });
as_dict!(GroupHealth { leaderless, failed, failures_tolerated, commits_per_s, trouble });
as_dict!(Drain { node, is_finished as finished, has_failed as failed, detail });
as_dict!(Revival { node, lost, commit, last_index });
as_dict!(Member { id, address, votes, connected, identity, metadata });
as_dict!(ListedPeer { id, address, connected, trouble, matched, state, impairment, known_version });
as_dict!(MemoryReport {
    limit_bytes,
    used_bytes,
    spare_bytes,
    state_bytes,
    common_bytes,
    capacity_bytes,
    max_state_bytes
});

macro_rules! status_as_dict {
    ({ $($fields:tt)* } $($source:ident { $($(#[$meta:meta])* $counter:ident = $tag:tt,)* })*) => {
        as_dict!(Status { $($fields)* $($($counter,)*)* });
    };
}

aioraft_core::counter_table!(status_as_dict {
    cluster, id, address, version, role, term, leader, trouble, impairment, voters_trouble, difference,
    failed_jobs, unswitched_logs,
    machine_version => machine_version.max(1),
    known_version => known_version.max(1),
    retention_ns => (retention_ns > 0).then_some(retention_ns),
    memory => memory.map(AsDict),
    memory_trouble, commit, applied, application_applied as python_applied, first_index, last_index, snapshot_index,
    snapshot_bytes, retained_since_ns, history_since_ns, sole_history_until_ns, timestamp_ns, boot,
    pending_proposals,
    groups => groups.map(AsDict),
    group_health => group_health.map(AsDict),
    peers => peers.into_iter().map(AsDict).collect::<Vec<_>>(),
    lists_locks,
});

/// Reads an `aioraft.MemoryStatus`.
pub fn read_memory(memory: &Bound<'_, PyAny>) -> PyResult<MemoryReport> {
    let bytes = |field| memory.getattr(field)?.extract::<u64>();
    Ok(MemoryReport {
        limit_bytes: bytes("limit_bytes")?,
        used_bytes: bytes("used_bytes")?,
        spare_bytes: bytes("spare_bytes")?,
        state_bytes: bytes("state_bytes")?,
        common_bytes: bytes("common_bytes")?,
        capacity_bytes: bytes("capacity_bytes")?,
        max_state_bytes: memory.getattr("max_state_bytes")?.extract()?,
    })
}
