//! A *round* is one iteration of a node's loop. This file fixes the order in which the node gets events, decides, and
//! has its outputs carried out.

use std::ops::ControlFlow;

use crate::app_channel::Exclusion;
use crate::engine::{Fault, GroupId};
use crate::node::{ClockReading, Node, Routes};

/// The environment that runs a node: the driver, or the simulator. Only [`round`] decides the order of these steps.
pub trait Environment {
    /// Why the node cannot continue.
    type Stop: From<Fault> + From<Exclusion>;

    /// The node.
    fn node(&mut self) -> &mut Node;

    /// Calls `f` with the node and its connections.
    fn with_routes<T>(&mut self, f: impl FnOnce(&mut Node, &dyn Routes) -> T) -> T;

    /// Reads the clocks.
    fn now(&self) -> ClockReading;

    /// Called between two steps. The simulator may end the process here.
    fn between_steps(&mut self) -> Result<(), Self::Stop> {
        Ok(())
    }

    /// Passes to the node which writes and snapshots have become durable.
    fn pass_disk_results(&mut self) -> Result<(), Self::Stop>;

    /// Passes to the node the calls and the applied index of each application.
    fn pass_calls(&mut self) -> Result<(), Self::Stop>;

    /// Passes to the node what has arrived from the network.
    fn pass_network_events(&mut self);

    /// The node's clock has ticked.
    fn on_tick(&mut self);

    /// Carries out the node's outputs in order. Writes, packets and completions (messages to an application) are
    /// only collected: later steps pass them on.
    fn run_outputs(&mut self) -> Result<(), Self::Stop>;

    /// Begins to write what was collected for the disk, as one batch.
    fn write_batch(&mut self);

    /// Sends what was collected for each connection.
    fn send_packets(&mut self);

    /// The bytes of entries that wait for the application of a group; `None` if no entries can be delivered to it.
    fn unapplied_bytes(&self, group: GroupId) -> Option<usize>;

    /// The sum of these bytes over all groups, without the main log.
    fn unapplied_bytes_of_groups(&self) -> usize;

    /// Entries were delivered to the application of a group. If `has_withheld`, its queue is full and more may be
    /// waiting, so the application must wake the node when it has applied the delivered ones.
    fn on_entries_delivered(&mut self, group: GroupId, has_withheld: bool);

    /// Sends the applications what was collected for them.
    fn send_completions(&mut self, has_ticked: bool);
}

/// Runs one round, which writes once to the disk and to each peer. Returns `Break` if a closing node can end now.
///
/// # Errors
/// The node must stop.
pub fn round<E: Environment>(environment: &mut E) -> Result<ControlFlow<()>, E::Stop> {
    // 1. Take in what has happened since the last round.
    let now = environment.now();
    environment.node().begin_round(now);
    environment.pass_disk_results()?;
    environment.between_steps()?;
    // Calls come first, because a message may depend on one: an application declares a kind of groups, and then lets a
    // client open a group. No message arrives during a round, so every call that preceded one is handled before it.
    environment.pass_calls()?;
    environment.between_steps()?;
    environment.pass_network_events();
    environment.between_steps()?;

    // 2. Tick, and let each engine handle its Readies.
    let now = environment.now();
    let has_ticked = environment.with_routes(|node, routes| node.poll(now, routes))?;
    if has_ticked {
        environment.on_tick();
    }
    environment.run_outputs()?;
    environment.between_steps()?;

    // 3. Begin the write, and send the messages.
    environment.write_batch();
    environment.between_steps()?;
    environment.send_packets();
    environment.between_steps()?;

    // 4. Deliver committed entries. This is last, because they may have to be read from the log: the disk and the peers
    // work meanwhile.
    deliver_entries(environment)?;
    environment.run_outputs()?;
    environment.send_completions(has_ticked);

    let node = environment.node();
    // A node that is no longer a member stops only here, after this round's answers and messages have gone out.
    if let Some(exclusion) = node.exclusion() {
        return Err(exclusion.into());
    }
    if node.is_drained() {
        return Ok(ControlFlow::Break(()));
    }
    Ok(ControlFlow::Continue(()))
}

/// Delivers to each application the entries that its engine has applied, as far as its queue has capacity (rule C1).
fn deliver_entries(environment: &mut impl Environment) -> Result<(), Fault> {
    let mut queued_total = environment.unapplied_bytes_of_groups();
    for group in environment.node().take_polled_groups() {
        let Some(queued) = environment.unapplied_bytes(group) else { continue };
        let had_capacity = environment.node().deliver_entries(group, queued, &mut queued_total)?;
        environment.on_entries_delivered(group, !had_capacity);
    }
    Ok(())
}
