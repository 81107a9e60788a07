//! The simulator. It runs a whole cluster of real nodes ([`crate::node`]) in one thread, with simulated disks, network,
//! clocks, applications and clients. A seed decides everything that happens.
//!
//! | file | content |
//! |---|---|
//! | `plan` | what a seed stands for: the cluster, its limits, and the schedule of its faults |
//! | `world`, `event_queue` | virtual time, and what happens in it |
//! | `machine` | a machine, the process on it, and the application in that process |
//! | `round` | one round of a process: its node handles events, and the simulator carries out the outputs |
//! | `lifecycle` | how processes start, crash, stop and close |
//! | `wiring`, `network` | dialling, the handshake, and connections that keep their order until they break |
//! | `disk` | disks that keep what was synced |
//! | `costs` | the bandwidth of disks and links, runs under load, and idle runs |
//! | `health` | machines that half work, and an operator who trusts the status |
//! | `clock` | clocks that drift and jump |
//! | `application`, `state`, `objects`, `workload` | the application, its state machine, the clients and their calls |
//! | `lockers` | applications that use locks |
//! | `remotes` | the calls of processes without a replica |
//! | `remote_round`, `remote_wiring` | the real client in such a process, and its connections to nodes |
//! | `groups`, `group_remotes`, `node_sessions` | groups besides the first one, with their applications and clients |
//! | `snapshots` | how snapshots get from one machine to another |
//! | `replays` | checks of replays, checkpoints, and repairs |
//! | `twins` | two copies of one node that different peers admit |
//! | `transfers` | calls for leadership transfers |
//! | `members` | the members as the simulator knows them, and the faults that come with membership changes |
//! | `operator` | calls for membership changes, and machines that join |
//! | `autoscaler` | clusters that choose their voters, and machines that end for good |
//! | `slow_moves` | groups that are slow to move while those machines end |
//! | `tools` | requests of operators' tools, such as backups and releases of locks by force |
//! | `moments` | logs that retain compacted entries, and backups of earlier moments |
//! | `recover` | a quorum that is lost for good, and `aioraft recover` |
//! | `guest` | a user's state machine in the simulator: `aioraft.testing.Simulation` |
//! | `hosted` | real applications behind ports, in place of the simulated ones: `aioraft.testing.World` |
//! | `inject` | how faults begin and end |
//! | `event`, `checkers` | the events that the checkers see, and the checkers: one file each |
//! | `trace` | the hash and the transcript of a run |
//! | `shrink` | the search for a shorter schedule of faults that still fails |
//! | `history` | histories that real clients have recorded, for the linearizability check |
//! | `cli` | `make sim`, `make sim-mutants`, and the check of histories for `make chaos` |
//!
//! The code under test is that of real processes: all decisions of a node, the batching of writes, and the effect of a
//! write on the log. The simulator carries out the outputs of a node in order, and may end the process between any two
//! of them.

// The simulator is a test: if it is wrong itself, it may panic.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod checkers;
#[cfg(feature = "mutants")]
pub mod cli;
mod faults;
pub mod hosted;
mod operators;
mod plan;
mod remote_clients;
#[cfg(all(test, feature = "mutants"))]
mod seed_tests;
pub mod workloads;
mod world;

use std::panic::{catch_unwind, AssertUnwindSafe};

use aioraft_core::{app_channel, caller, client, engine, ids, messages, mutants, node};
use aioraft_io::{driver, storage, transport};

use self::checkers::Violation;
use self::plan::Plan;
use self::workloads::guest::Guest;
use self::world::{RunFigures, World};

/// The result of a run.
#[derive(Debug)]
pub struct Run {
    /// The violation that a checker found.
    pub violation: Option<Violation>,
    /// A hash of everything that happened. Two runs of one plan have the same hash.
    pub trace: u64,
    /// What happened, if `record` was set.
    pub transcript: Vec<String>,
    /// Figures about the run.
    pub figures: RunFigures,
}

/// Runs a plan from beginning to end.
#[cfg(feature = "mutants")]
pub fn run(plan: &Plan, record: bool) -> Run {
    run_with(plan, record, None)
}

/// Runs a plan, with a user's state machine (a guest) if there is one.
fn run_with(plan: &Plan, record: bool, guest: Option<Box<dyn Guest>>) -> Run {
    let mut world = World::new(plan, record);
    world.guest = guest;
    let outcome = catch_unwind(AssertUnwindSafe(|| world.run()));
    let violation = match outcome {
        Ok(outcome) => outcome.err(),
        Err(panic) => {
            let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
            let text = text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
            Some(Violation { checker: "no panic", at: world.now, reason: text })
        }
    };
    Run { violation, trace: world.trace.hash(), figures: world.figures, transcript: world.trace.into_lines() }
}
