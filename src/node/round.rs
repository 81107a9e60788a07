//! One round of a node: the order in which it gets events, decides, and has its outputs carried out.

use std::ops::ControlFlow;

use super::{Moment, Node, Routes};
use crate::engine::{Fault, GroupId};
use crate::port::Ended;

/// The environment that runs a node: the driver, or the simulator. Only [`round`] decides the order of these steps.
pub trait Environment {
    /// Why the node cannot continue.
    type Stop: From<Fault> + From<Ended>;

    /// The node.
    fn node(&mut self) -> &mut Node;

    /// Calls `f` with the node and its connections.
    fn with_routes<T>(&mut self, f: impl FnOnce(&mut Node, &dyn Routes) -> T) -> T;

    /// Reads the clocks.
    fn now(&self) -> Moment;

    /// Called between two steps. The simulator may end the process here.
    fn between_steps(&mut self) -> Result<(), Self::Stop> {
        Ok(())
    }

    /// Passes to the node which writes and snapshots have become durable.
    fn pass_disk_results(&mut self) -> Result<(), Self::Stop>;

    /// Passes to the node what has arrived from the network.
    fn pass_network_events(&mut self);

    /// Passes to the node the calls and the applied index of each application.
    fn pass_calls(&mut self) -> Result<(), Self::Stop>;

    /// The node's clock has ticked.
    fn ticked(&mut self);

    /// Carries out the node's outputs in order. Writes, packets and completions are only collected.
    fn carry_out(&mut self) -> Result<(), Self::Stop>;

    /// Begins to write what was collected for the disk, as one batch.
    fn write_batch(&mut self);

    /// Sends what was collected for each connection.
    fn send_packets(&mut self);

    /// The bytes of entries that wait for the application of a group; `None` if it can be handed nothing.
    fn unapplied_bytes(&self, group: GroupId) -> Option<usize>;

    /// The sum of these bytes over all groups but the first one.
    fn unapplied_bytes_of_groups(&self) -> usize;

    /// The application of a group besides the first one was handed entries. With `has_withheld`, it must wake the node
    /// when it has applied them.
    fn handed_out(&mut self, group: GroupId, has_withheld: bool);

    /// Sends the applications what was collected for them.
    fn send_completions(&mut self, has_ticked: bool);
}

/// Runs one round, which writes once to the disk and to each peer. Returns `Break` if a closing node can end now.
///
/// # Errors
/// The node must stop.
pub fn round<E: Environment>(environment: &mut E) -> Result<ControlFlow<()>, E::Stop> {
    let now = environment.now();
    environment.node().begin_round(now);
    environment.pass_disk_results()?;
    environment.between_steps()?;
    environment.pass_network_events();
    environment.between_steps()?;
    environment.pass_calls()?;
    environment.between_steps()?;

    let now = environment.now();
    let has_ticked = environment.with_routes(|node, routes| node.poll(now, routes))?;
    if has_ticked {
        environment.ticked();
    }
    environment.carry_out()?;
    environment.between_steps()?;
    environment.write_batch();
    environment.between_steps()?;
    environment.send_packets();
    environment.between_steps()?;

    // Last, because entries may have to be read from the log. The disk and the peers work meanwhile.
    hand_out(environment)?;
    environment.carry_out()?;
    environment.send_completions(has_ticked);

    let node = environment.node();
    match node.ended() {
        Some(ended) => Err(ended.into()),
        None if node.is_drained() => Ok(ControlFlow::Break(())),
        None => Ok(ControlFlow::Continue(())),
    }
}

/// Hands each application what its engine has applied, as far as there is room (rule C1).
fn hand_out(environment: &mut impl Environment) -> Result<(), Fault> {
    let first = environment.node().replica.group;
    let Some(queued) = environment.unapplied_bytes(first) else { return Ok(()) };
    environment.node().hand_out(queued)?;
    let mut of_all = environment.unapplied_bytes_of_groups();
    for group in environment.node().polled_groups() {
        let Some(queued) = environment.unapplied_bytes(group) else { continue };
        let had_room = environment.node().hand_out_of_group(group, queued, &mut of_all)?;
        environment.handed_out(group, !had_room);
    }
    Ok(())
}
