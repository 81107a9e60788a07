//! Detects members that are connected, but do not work.
//!
//! Two watchdogs observe the application. After three seconds without its heartbeat it is *hung*, and gets no new work.
//! After a longer time without any progress it is *stalled*, and loses the leadership.
//!
//! | module | what it is |
//! |---|---|
//! | `app_heartbeat_watchdog` | detects a hung application |
//! | `app_progress_watchdog`, `stall_advice` | detects a stalled application; what an operator should do about it |
//! | `disk_watchdog` | detects a disk that hangs |
//! | `partial_partitions` | detects voters that run, but cannot reach each other |
//! | `impairments` | combines these into which members can keep the cluster available |
//! | `divergence` | keeps calls, leadership and backups away from a replica that has diverged |
//! | `log_retention` | how far back the members' logs reach |
//! | `diagnostics` | texts for errors and logs: who leads, and why there is no connection, leader or cluster yet |

pub(super) mod app_heartbeat_watchdog;
pub mod app_progress_watchdog;
mod diagnostics;
pub(super) mod disk_watchdog;
mod divergence;
pub mod impairments;
pub(super) mod log_retention;
mod partial_partitions;
mod stall_advice;
