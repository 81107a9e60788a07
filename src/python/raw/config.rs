//! Converts `aioraft.raw.Config`, a Python dataclass, to raft-rs' type.

use pyo3::conversion::FromPyObjectOwned;
use pyo3::prelude::*;

use super::enums::{Member, ReadOnlyOption};
use super::errors::{self, ConfigInvalidError};
use crate::hints::RawConfig;

/// The highest number of messages in flight to a follower. raft-rs allocates memory for all of them at once.
pub const INFLIGHT_MAX: usize = 1 << 20;

/// The highest election timeout in ticks. raft-rs doubles the timeout, and that must not overflow.
const TICKS_MAX: usize = 1 << 30;

/// Reads and checks the dataclass.
pub fn read(config: &RawConfig<'_, '_>) -> PyResult<raft::Config> {
    let config = &config.0;
    let raft_config = raft::Config {
        id: read_field(config, "id")?,
        election_tick: read_field(config, "election_tick")?,
        heartbeat_tick: read_field(config, "heartbeat_tick")?,
        applied: read_field(config, "applied")?,
        max_size_per_msg: read_field(config, "max_size_per_msg")?,
        max_inflight_msgs: read_field(config, "max_inflight_msgs")?,
        check_quorum: read_field(config, "check_quorum")?,
        pre_vote: read_field(config, "pre_vote")?,
        min_election_tick: read_field(config, "min_election_tick")?,
        max_election_tick: read_field(config, "max_election_tick")?,
        read_only_option: read_field::<Member<ReadOnlyOption>>(config, "read_only_option")?.into(),
        skip_bcast_commit: read_field(config, "skip_bcast_commit")?,
        batch_append: read_field(config, "batch_append")?,
        priority: read_field(config, "priority")?,
        max_uncommitted_size: read_field(config, "max_uncommitted_size")?,
        max_committed_size_per_ready: read_field(config, "max_committed_size_per_ready")?,
    };
    let ticks = [raft_config.election_tick, raft_config.min_election_tick, raft_config.max_election_tick];
    if ticks.into_iter().any(|ticks| ticks > TICKS_MAX) {
        return Err(ConfigInvalidError::new_err(format!("an election timeout has {TICKS_MAX} ticks at most")));
    }
    check_inflight(raft_config.max_inflight_msgs)?;
    raft_config.validate().map_err(errors::to_py)?;
    Ok(raft_config)
}

fn read_field<'py, T: FromPyObjectOwned<'py>>(config: &Bound<'py, PyAny>, name: &str) -> PyResult<T> {
    config.getattr(name)?.extract::<T>().map_err(|error| {
        let reason: PyErr = error.into();
        ConfigInvalidError::new_err(format!("Config.{name}: {}", reason.value(config.py())))
    })
}

/// Refuses a number of messages in flight for which raft-rs would allocate too much memory.
pub fn check_inflight(messages: usize) -> PyResult<()> {
    if messages > INFLIGHT_MAX {
        return Err(ConfigInvalidError::new_err(format!(
            "{messages} messages in flight: raft-rs allocates memory for all of them, so at most {INFLIGHT_MAX} are \
             allowed"
        )));
    }
    Ok(())
}

/// Raise `ConfigInvalidError` if raft-rs would refuse this `Config`.
#[pyfunction]
pub fn check_config(config: RawConfig<'_, '_>) -> PyResult<()> {
    read(&config).map(drop)
}
