//! Lets the processes of a Python asyncio application form a Raft cluster themselves.
//!
//! Comments name rules, such as P1: docs/internals.md lists them.
//!
//! | module | what it is |
//! |---|---|
//! | [`engine`] | one Raft group: raft-rs, and what raft-rs leaves to its caller. It does no I/O itself |
//! | [`storage`] | the log and the snapshot files, on disk or in memory |
//! | [`transport`] | wire format, TCP and TLS |
//! | [`node`] | one node: its engine, and all other decisions, such as who may connect. It does no I/O either |
//! | [`driver`] | runs a node on real clocks, sockets and disks: a tokio thread, and the thread that writes the log |
//! | `sim` | runs the same nodes in a simulation (feature `sim`), which must find the bugs in `mutants` |
//! | [`port`] | a *port* is the set of queues between the application and the driver's thread |
//! | [`client`] | the driver of a client, which is a process without a replica |
//! | [`clock`] | reads boottime and the wall clock for the engine. Code that only times its own waits uses `Instant` |
//! | [`ids`] | ids that all of these share |
//! | `inherited`, `holders` | closes a node's files in forked children; finds the processes using a TCP port or file |
//! | [`measures`] | counters, histograms, and the list of all limits |
//! | [`bridge`] | the Python classes |
//! | [`raw`] | raft-rs for Python |
//! | [`python`] | code that `bridge` and `raw` share |
//! | [`extension`] | the Python module with the classes of `bridge` and `raw` |
//! | `test_log` | collects log events for tests |

#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
compile_error!("aioraft runs only on Linux and macOS: it needs a clock that advances during sleep and is not slewed");

pub mod engine;
pub mod ids;
pub mod storage;

pub(crate) mod holders;
pub(crate) mod mutants;

#[cfg(feature = "driver")]
pub mod client;
#[cfg(feature = "driver")]
pub mod clock;
#[cfg(feature = "driver")]
pub mod driver;
#[cfg(feature = "driver")]
pub mod inherited;
#[cfg(feature = "driver")]
pub mod measures;
#[cfg(feature = "driver")]
pub mod node;
#[cfg(feature = "driver")]
pub mod port;
#[cfg(feature = "driver")]
pub mod transport;

#[cfg(feature = "sim")]
pub mod sim;
#[cfg(all(test, feature = "driver"))]
mod test_log;

#[cfg(feature = "python")]
pub mod bridge;
/// The parts of `bridge` that do not use Python: their tests run without it.
#[cfg(all(test, feature = "driver", not(feature = "python")))]
pub mod bridge {
    pub mod cursor_waiters;
    pub mod descriptor;
    pub mod leadership;
    pub mod outbox;
    pub mod slab;
}
#[cfg(feature = "python")]
pub mod extension;
#[cfg(feature = "python")]
pub mod python;
#[cfg(feature = "python")]
pub mod raw;
