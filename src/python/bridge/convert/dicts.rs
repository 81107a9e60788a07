//! Converts plain structs of the other crates, which do not depend on PyO3, to Python dicts.

use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::driver::inspect::{EntryCounts, LogReport};
use crate::engine::SessionStatus;
use crate::engine::apply::replay_record::Stop;
use crate::hints::dict;
use crate::messages::admin::groups::{GroupCounts, GroupHealth, QuorumRecovery};
use crate::messages::admin::{Drain, ListedPeer, Member, Status};
use crate::messages::{MemoryReport, MigrationReport, StateMachineReport};

/// A value that becomes a dict, with the names of its fields as keys.
pub struct AsDict<T>(pub T);

/// Implements the conversion of a struct. A field that is not listed is an error of the compiler. `field => value`
/// replaces a field's value, and `field as key` its key. `without field` leaves one out.
macro_rules! as_dict {
    ($type:ident { $($field:ident $(as $key:ident)? $(=> $value:expr)?),* $(,)? } $(without $omitted:ident)*) => {
        impl<'py> IntoPyObject<'py> for AsDict<$type> {
            type Target = PyDict;
            type Output = Bound<'py, PyDict>;
            type Error = PyErr;

            fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
                let $type { $($field,)* $($omitted: _,)* } = self.0;
                $($(let $field = $value;)?)*
                let dict = PyDict::new(py);
                $(dict.set_item([$(stringify!($key),)? stringify!($field)][0], $field)?;)*
                Ok(dict)
            }
        }
    };
}

/// A `Stop` records why and at which `index` the application has stopped, for `aioraft inspect` and `aioraft replay`.
/// `is_check` says that the replayed state has failed its check, and `is_stall` that the state machine has hung.
/// `is_exact` says that `index` is the entry at fault, and not just the first one of its batch.
impl<'py> IntoPyObject<'py> for AsDict<Stop> {
    type Target = PyDict;
    type Output = Bound<'py, PyDict>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        let stop = self.0;
        Ok(dict!(py, {
            index: stop.index,
            is_check: stop.is_check,
            is_exact: stop.is_exact(),
            is_stall: stop.is_stall(),
            reason: stop.reason,
        }))
    }
}

as_dict!(StateMachineReport {
    folder_bytes,
    undeclared_exceptions,
    last_exception,
    has_recent_exception,
    schedule_trouble,
    readiness_trouble,
    sqlite_releases,
    snapshot_trouble,
    migrations => migrations.map(AsDict)
});
as_dict!(MigrationReport { latest, running, failed, index });
as_dict!(SessionStatus { origin, boot, floor, applied_ahead });
as_dict!(EntryCounts { application, no_op, membership, coordination, unknown });
as_dict!(LogReport { first_index, last_index, truncated_term, last_term, files, bytes, entries => AsDict(entries) });
as_dict!(GroupCounts { known, copies, led, leaderless, failed });
as_dict!(GroupHealth { leaderless, failed, failures_tolerated, commits_per_s, trouble });
as_dict!(Drain { node, is_finished as finished, has_failed as failed, detail });
as_dict!(QuorumRecovery { node, lost, commit, last_index });
as_dict!(Member { id, address, votes, connected, identity, metadata });
as_dict!(ListedPeer { id, address, connected, trouble, matched, state, impairment, known_version, stall });
as_dict!(MemoryReport {
    limit_bytes,
    used_bytes,
    spare_bytes,
    state_bytes,
    common_bytes,
    capacity_bytes,
    max_state_bytes
});

// `counter_table!` calls this macro with the fields below, followed by all counters of `Status`. A `retention_ns` of
// 0 becomes None.
macro_rules! status_as_dict {
    ({ $($fields:tt)* } $($source:ident { $($(#[$meta:meta])* $counter:ident = $tag:tt,)* })*) => {
        as_dict!(Status { $($fields)* $($($counter,)*)* }
            without running_query without writes without first_command_obstacle without lowest_level);
    };
}

aioraft_core::counter_table!(status_as_dict {
    cluster, id, address, version, role, term, leader, trouble, impairment, voters_trouble, difference,
    standing, failed_jobs, unswitched_logs, stall, gate_held_by,
    machine => machine.map(AsDict),
    machine_version, known_version,
    retention_ns => (retention_ns > 0).then_some(retention_ns),
    memory => memory.map(AsDict),
    memory_trouble, commit, applied, application_applied as python_applied, first_index, last_index, snapshot_index,
    snapshot_bytes, retained_since_ns, history_since_ns, sole_history_until_ns, timestamp_ns, boot,
    pending_proposals,
    groups => groups.map(AsDict),
    group_health => group_health.map(AsDict),
    peers => peers.into_iter().map(AsDict).collect::<Vec<_>>(),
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

/// Reads an `aioraft.MachineStatus`.
pub fn read_state_machine_report(machine: &Bound<'_, PyAny>) -> PyResult<StateMachineReport> {
    Ok(StateMachineReport {
        folder_bytes: machine.getattr("folder_bytes")?.extract()?,
        undeclared_exceptions: machine.getattr("undeclared_exceptions")?.extract()?,
        last_exception: machine.getattr("last_exception")?.extract()?,
        has_recent_exception: machine.getattr("has_recent_exception")?.extract()?,
        schedule_trouble: machine.getattr("schedule_trouble")?.extract()?,
        readiness_trouble: machine.getattr("readiness_trouble")?.extract()?,
        sqlite_releases: machine.getattr("sqlite_releases")?.extract()?,
        snapshot_trouble: machine.getattr("snapshot_trouble")?.extract()?,
        migrations: read_migrations(&machine.getattr("migrations")?)?,
    })
}

/// Reads an `aioraft.MigrationStatus`, or None.
fn read_migrations(migrations: &Bound<'_, PyAny>) -> PyResult<Option<MigrationReport>> {
    if migrations.is_none() {
        return Ok(None);
    }
    Ok(Some(MigrationReport {
        latest: migrations.getattr("latest")?.extract()?,
        running: migrations.getattr("running")?.extract()?,
        failed: migrations.getattr("failed")?.extract()?,
        index: migrations.getattr("index")?.extract()?,
    }))
}
