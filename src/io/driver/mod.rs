//! Runs a node on real clocks, sockets and disks, unlike the simulator. It has a tokio thread that passes events to the
//! node and carries out its outputs, and a thread that writes the log.
//!
//! | file | what it is |
//! |---|---|
//! | [`faults`] | simulated faults, for tests |
//! | [`options`] | the options of a node |
//! | [`thread`] | starts the thread of a node or client |
//! | [`start`] | opens the data directory, and listens |
//! | `node` | the driver's loop: each round handles one batch |
//! | [`client`] | the same for a client, which is a process without a replica |
//! | [`persister`] | the persist thread, which writes the log |
//! | [`captures`] | the threads that write snapshots |
//! | `work_mark` | whether the process of an earlier run still works under locks |
//! | [`second_cluster_mark`] | keeps a node that has stopped as a second cluster from starting again |
//! | [`inspect`] | reports what a data directory contains, without a node |
//! | [`state_machine_traces`] | finds what a state machine has left in a data directory |
//! | [`recover`] | continues a cluster that has lost its majority for good, from one data directory |
//! | [`replay`] | stores an operator's order for the next replay in a data directory |
//! | [`restore`] | starts a new cluster with the state in a backup |
//! | [`point_in_time`] | writes a point-in-time backup, from an earlier backup and a node's log |

pub mod captures;
pub mod client;
pub mod faults;
pub mod inspect;
mod node;
pub mod options;
pub mod persister;
pub mod point_in_time;
pub mod recover;
pub mod replay;
pub mod restore;
pub mod second_cluster_mark;
pub mod start;
pub mod state_machine_traces;
#[cfg(test)]
mod tests;
pub mod thread;
pub(crate) mod work_mark;

/// Decodes a `NodeRecord`, in which a node stores its identity, for fuzzing.
#[cfg(fuzzing)]
pub fn read_node_record(bytes: &[u8]) {
    let _ = crate::node::identity::node_record::NodeRecord::for_this_start(
        Some(bytes),
        1,
        "cluster",
        &crate::node::identity::node_record::StartNonces { identity: 0, nonce: 0, seed: 0 },
        0,
    );
}

pub use options::{Listen, NodeOptions};

use self::thread::{SpawnError, SpawnOptions, Spawned};
use crate::app_channel::{Status, Wake};
use crate::system::clock;

/// Starts a node on its own thread. The node reports to the application whether it has started, with
/// [`Listening`](crate::app_channel::Completion::Listening) or [`Stopped`](crate::app_channel::Completion::Stopped).
///
/// # Errors
/// The operating system cannot create the thread.
pub fn spawn(options: NodeOptions, application: Box<dyn Wake>) -> Result<Spawned, SpawnError> {
    let start = SpawnOptions {
        what: "node",
        name: format!("aioraft-{}", options.id),
        dispatch: options.dispatch.clone(),
        applied: options.durable_applied.map_or(0, |(index, _)| index),
        status: Status { id: options.id, role: "forming", ..Default::default() },
        application,
    };
    thread::spawn(start, |app_channel, wake| node::run(options, app_channel, wake))
}
