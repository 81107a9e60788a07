//! Reads `aioraft.Config`.

use std::path::PathBuf;
use std::time::Duration;

use pyo3::prelude::*;

use super::errors::ConfigError;
use crate::node::{AdminFrom, Tuning};
use crate::storage::Retention;
use crate::transport::tls::certificate::Rights;
use crate::transport::tls::{Tls, TlsFiles};

/// The fields of `Config` that Rust code needs.
pub struct Settings {
    /// The settings for the driver, the thread that runs the node.
    pub tuning: Tuning,
    /// The certificate files; without them, connections are not encrypted.
    pub tls: Option<TlsFiles>,
    /// The limit on pending proposals. Once it is reached, `DriverHandle.full` is true.
    pub max_pending_proposals: usize,
    /// The same limit for the bytes of pending proposals.
    pub max_pending_bytes: usize,
}

impl Settings {
    /// Reads the attributes of `config`, whose constructor has checked their values.
    pub fn read(config: &Bound<'_, PyAny>) -> PyResult<Self> {
        Ok(Self {
            tuning: Tuning {
                election_timeout: seconds(config, "election_timeout")?,
                heartbeat_interval: seconds(config, "heartbeat_interval")?,
                max_entry_bytes: config.getattr("max_entry_bytes")?.extract()?,
                max_message_bytes: config.getattr("max_message_bytes")?.extract()?,
                max_inflight_messages: config.getattr("max_inflight_messages")?.extract()?,
                max_uncommitted_bytes: config.getattr("max_uncommitted_bytes")?.extract()?,
                max_unapplied_bytes: config.getattr("max_unapplied_bytes")?.extract()?,
                entry_cache_bytes: config.getattr("entry_cache_bytes")?.extract()?,
                snapshot_entries: count_or_max(config, "snapshot_entries")?,
                snapshot_bytes: count_or_max(config, "snapshot_bytes")?,
                snapshot_trail: config.getattr("snapshot_trail")?.extract()?,
                catch_up_entries: 0, // it depends on the memory, which only a node knows
                log_bytes: config.getattr("log_bytes")?.extract()?,
                retention: retention(config)?,
                // Without `log_retention`, a retention that the data directory remembers stays in force.
                remembered_retention_memory_bytes: config.getattr("log_retention")?.is_none().then_some(u64::MAX),
                snapshot_rate: config.getattr("snapshot_rate")?.extract()?,
                handshake_timeout: seconds(config, "handshake_timeout")?,
                max_clients: config.getattr("max_clients")?.extract()?,
                max_clients_per_address: config.getattr("max_clients_per_address")?.extract()?,
                insecure: config.getattr("insecure")?.extract()?,
                admin_from: admin_from(config)?,
                absence_timeout: seconds(config, "absence_timeout")?,
                release_locks_on_exit: config.getattr("release_locks_on_exit")?.extract()?,
                join_only: config.getattr("join_only")?.extract()?,
            },
            tls: Some(config.getattr("tls")?).filter(|tls| !tls.is_none()).as_ref().map(tls_files).transpose()?,
            max_pending_proposals: config.getattr("max_pending_proposals")?.extract()?,
            max_pending_bytes: config.getattr("max_pending_bytes")?.extract()?,
        })
    }
}

/// A count, or u64::MAX for None.
fn count_or_max(config: &Bound<'_, PyAny>, field: &str) -> PyResult<u64> {
    let value: Option<u64> = config.getattr(field)?.extract()?;
    Ok(value.unwrap_or(u64::MAX))
}

/// How long the log retains compacted entries; `None` if `log_retention` is None or 0. `Config` does not know the limit
/// on their memory, so `DriverHandle`'s constructor sets `memory_bytes` later.
fn retention(config: &Bound<'_, PyAny>) -> PyResult<Option<Retention>> {
    if !config.getattr("log_retention")?.is_truthy()? {
        return Ok(None);
    }
    let bytes = config.getattr("log_retention_bytes")?.extract()?;
    Ok(Some(Retention { duration: seconds(config, "log_retention")?, bytes, memory_bytes: u64::MAX }))
}

/// Reads an `aioraft.TLS`. `anonymous` gives the rights of a caller without a certificate.
pub fn tls_files(tls: &Bound<'_, PyAny>) -> PyResult<TlsFiles> {
    let path = |field| tls.getattr(field)?.extract::<Option<PathBuf>>();
    let anonymous = match tls.getattr("anonymous")?.extract::<Option<String>>()?.as_deref() {
        Some("client") => Rights::CLIENT,
        Some("read-only") => Rights::READ_ONLY,
        _ => Rights::NONE,
    };
    let directory = tls.call_method0("_base_directory")?.extract()?;
    Ok(TlsFiles { cert: path("cert")?, key: path("key")?, ca: tls.getattr("ca")?.extract()?, directory, anonymous })
}

/// Read the files of an `aioraft.TLS` as a node does. Raise `ConfigError` if it could not use them.
#[pyfunction]
pub fn check_tls(tls: &Bound<'_, PyAny>) -> PyResult<()> {
    let files = tls_files(tls)?;
    tls.py().detach(|| Tls::new(files).map(drop)).map_err(|error| ConfigError::new_err(error.to_string()))
}

fn admin_from(config: &Bound<'_, PyAny>) -> PyResult<AdminFrom> {
    match config.getattr("admin_from")?.extract::<String>()?.as_str() {
        "localhost" => Ok(AdminFrom::Localhost),
        "anywhere" => Ok(AdminFrom::Anywhere),
        other => Err(ConfigError::new_err(format!(
            "Config.admin_from = {other:?}: it must be \"localhost\" or \"anywhere\""
        ))),
    }
}

fn seconds(config: &Bound<'_, PyAny>, field: &str) -> PyResult<Duration> {
    let value: f64 = config.getattr(field)?.extract()?;
    duration(value)
        .ok_or_else(|| ConfigError::new_err(format!("Config.{field} = {value}: it must be a number of seconds")))
}

/// `seconds` as a duration; `None` if it is negative, not a number or too large.
pub fn duration(seconds: f64) -> Option<Duration> {
    Duration::try_from_secs_f64(seconds).ok()
}
