//! Simulated faults, for tests of clusters whose nodes run in one process.
//!
//! All nodes of such a cluster share one [`InjectedFaults`]. Each node applies the faults to what it receives
//! ([`FaultFilter`]). So a partition behaves like a network that drops packets: connections stay open, and no node gets
//! an error. The sender applies a partition too ([`InjectedFaults::loses_at_sender`]).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::engine::NodeId;
use crate::messages::NetworkEvent;
use crate::node::Packet;

/// The direction from one node to another.
type Direction = (NodeId, NodeId);

/// The present faults. The nodes of a cluster share them with the test.
#[derive(Clone, Default)]
pub struct InjectedFaults(Arc<Mutex<FaultTable>>);

#[derive(Default)]
struct FaultTable {
    cut: BTreeSet<Direction>,
    lossy: BTreeMap<Direction, f64>,
    slow: BTreeMap<Direction, Duration>,
    /// For each node, how many calls of [`InjectedFaults::hang`] keep its application from running.
    hung: BTreeMap<NodeId, usize>,
    crashing: BTreeSet<NodeId>,
    random: fastrand::Rng,
}

/// What happens to a message that has arrived.
enum Delivery {
    Delivered,
    Delayed(Duration),
    Lost,
}

impl InjectedFaults {
    /// Creates a table without faults. `seed` determines which messages a lossy direction loses.
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(FaultTable { random: fastrand::Rng::with_seed(seed), ..FaultTable::default() })))
    }

    /// Drops everything from `from` to `to`, or stops doing so.
    pub fn cut(&self, from: NodeId, to: NodeId, is_partitioned: bool) {
        let mut table = self.0.lock();
        if is_partitioned {
            table.cut.insert((from, to));
        } else {
            table.cut.remove(&(from, to));
        }
    }

    /// Delays everything from `from` to `to` by this time. The order is kept.
    pub fn delay(&self, from: NodeId, to: NodeId, by: Duration) {
        self.0.lock().slow.insert((from, to), by);
    }

    /// Drops this share of the messages from `from` to `to`, between 0 and 1.
    pub fn drop(&self, from: NodeId, to: NodeId, share: f64) {
        self.0.lock().lossy.insert((from, to), share);
    }

    /// Ends all faults between nodes.
    pub fn heal(&self) {
        let mut table = self.0.lock();
        table.cut.clear();
        table.lossy.clear();
        table.slow.clear();
    }

    /// If `hangs`, keeps the application of this node from receiving anything. Otherwise revokes one such call. The
    /// application continues once all calls are revoked.
    pub fn hang(&self, node: NodeId, hangs: bool) {
        let mut table = self.0.lock();
        let times = table.hung.entry(node).or_default();
        *times = if hangs { *times + 1 } else { times.saturating_sub(1) };
    }

    /// Whether the application of this node hangs.
    pub fn is_hung(&self, node: NodeId) -> bool {
        self.0.lock().hung.get(&node).is_some_and(|times| *times > 0)
    }

    /// Ends `node` as if its process were killed. It sends nothing more, and writes nothing after the write in
    /// progress.
    pub fn crash(&self, node: NodeId) {
        self.0.lock().crashing.insert(node);
    }

    /// Whether this node must crash now. This clears the request, so only the node itself calls it.
    pub fn take_crash_request(&self, node: NodeId) -> bool {
        self.0.lock().crashing.remove(&node)
    }

    /// Whether `packet` must not be sent, because its direction is partitioned. A receiver whose thread is slow could
    /// otherwise read it after the partition has healed. The reports that [`FaultFilter`] only delays are sent all the
    /// same.
    pub(super) fn loses_at_sender(&self, direction: Direction, packet: &Packet) -> bool {
        !matches!(packet, Packet::Bootstrap(_) | Packet::Groups(_)) && self.is_partitioned(direction)
    }

    fn is_partitioned(&self, direction: Direction) -> bool {
        self.0.lock().cut.contains(&direction)
    }

    fn decide_delivery(&self, direction: Direction) -> Delivery {
        let mut table = self.0.lock();
        if table.cut.contains(&direction) {
            return Delivery::Lost;
        }
        if let Some(share) = table.lossy.get(&direction).copied()
            && table.random.f64() < share
        {
            return Delivery::Lost;
        }
        table.slow.get(&direction).map_or(Delivery::Delivered, |by| Delivery::Delayed(*by))
    }
}

/// Applies the faults to the events that one node receives, and keeps the delayed events until they are due.
pub struct FaultFilter {
    faults: InjectedFaults,
    me: NodeId,
    /// For each peer, the delayed events in order, with the time at which each is due.
    delayed: BTreeMap<NodeId, VecDeque<(Instant, NetworkEvent)>>,
}

impl FaultFilter {
    /// Creates the filter of the node `me`, without delayed events.
    pub fn new(faults: InjectedFaults, me: NodeId) -> Self {
        Self { faults, me, delayed: BTreeMap::new() }
    }

    /// Removes the lost and the delayed events from `events`, and adds the delayed events that are now due.
    pub fn apply(&mut self, events: &mut Vec<NetworkEvent>, now: Instant) {
        let mut delivered = Vec::with_capacity(events.len());
        for event in events.drain(..) {
            let Some(peer) = sender(&event) else {
                if let NetworkEvent::Down { peer, .. } = &event {
                    self.delayed.remove(peer);
                }
                delivered.push(event);
                continue;
            };
            let delivery = self.faults.decide_delivery((peer, self.me));
            let delayed = self.delayed.entry(peer).or_default();
            let last_due = delayed.back().map_or(now, |(due, _)| *due);
            match (delivery, &event) {
                // The first members of a new cluster exchange `Bootstrap` messages to form it. They rely on TCP to
                // deliver these, and do not always send them again. So such a message is delayed instead of dropped.
                // The same holds for reports about groups.
                (Delivery::Lost, NetworkEvent::Bootstrap { .. } | NetworkEvent::Groups { .. }) => {
                    delayed.push_back((last_due.max(now + RESEND_DELAY), event))
                }
                (Delivery::Lost, _) => {}
                (Delivery::Delayed(by), _) => delayed.push_back((last_due.max(now + by), event)),
                (Delivery::Delivered, _) if delayed.is_empty() => delivered.push(event),
                (Delivery::Delivered, _) => delayed.push_back((last_due, event)),
            }
        }
        self.release(now, &mut delivered);
        *events = delivered;
    }

    /// When the next delayed message is due.
    pub fn next_due(&self) -> Option<Instant> {
        self.delayed.values().filter_map(|delayed| delayed.front()).map(|(due, _)| *due).min()
    }

    fn release(&mut self, now: Instant, delivered: &mut Vec<NetworkEvent>) {
        for (peer, delayed) in &mut self.delayed {
            while let Some((due, event)) = delayed.pop_front() {
                if due > now {
                    delayed.push_front((due, event));
                    break;
                }
                // Random loss was decided on arrival. Only a partition is checked again here.
                let is_partitioned = self.faults.is_partitioned((*peer, self.me));
                match event {
                    NetworkEvent::Bootstrap { .. } | NetworkEvent::Groups { .. } if is_partitioned => {
                        delayed.push_front((now + RESEND_DELAY, event));
                        break;
                    }
                    event if !is_partitioned => delivered.push(event),
                    _ => {}
                }
            }
        }
    }
}

/// How long a [`NetworkEvent::Bootstrap`] is delayed each time that it would be lost.
const RESEND_DELAY: Duration = Duration::from_millis(50);

/// Returns the node that sent this event; `None` for events that this node has detected itself.
fn sender(event: &NetworkEvent) -> Option<NodeId> {
    match event {
        NetworkEvent::Raft { from, .. }
        | NetworkEvent::Propose { from, .. }
        | NetworkEvent::Rejected { from, .. }
        | NetworkEvent::Dropped { from, .. }
        | NetworkEvent::Durable { from, .. }
        | NetworkEvent::Groups { from, .. }
        | NetworkEvent::Bootstrap { from, .. }
        | NetworkEvent::SnapshotReceived { from, .. } => Some(*from),
        NetworkEvent::Up { .. }
        | NetworkEvent::Rerouted { .. }
        | NetworkEvent::Down { .. }
        | NetworkEvent::ProcessEnded { .. }
        | NetworkEvent::ProcessExited { .. }
        | NetworkEvent::SnapshotSent { .. }
        | NetworkEvent::ToolRequest { .. }
        | NetworkEvent::ToolDisconnected { .. }
        | NetworkEvent::ClientRequests { .. }
        | NetworkEvent::ClientDisconnected { .. }
        | NetworkEvent::ClientExited { .. }
        | NetworkEvent::SeedAnswered { .. }
        | NetworkEvent::Refused { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::snapshot::{Head, SnapshotForm};

    const NOTHING: [NodeId; 0] = [];

    fn message(from: NodeId) -> NetworkEvent {
        NetworkEvent::Propose { from, group: 1, commands: Vec::new() }
    }

    fn report(from: NodeId) -> NetworkEvent {
        NetworkEvent::Bootstrap { from, body: Vec::new() }
    }

    /// Returns a snapshot of one chunk.
    fn snapshot(from: NodeId) -> NetworkEvent {
        let head = Head { group: 1, index: 70, term: 3, form: SnapshotForm::Bytes, meta: Vec::new() };
        let mut writer = crate::storage::OpenLog::in_memory().snapshots.create(&head).unwrap();
        writer.write_chunk(b"state").unwrap();
        NetworkEvent::SnapshotReceived { from, group: 1, message: Box::default(), file: writer.finish().unwrap() }
    }

    fn senders(events: &[NetworkEvent]) -> Vec<NodeId> {
        events.iter().filter_map(sender).collect()
    }

    fn delivered_from(arrivals: &mut FaultFilter, events: Vec<NetworkEvent>, now: Instant) -> Vec<NodeId> {
        let mut events = events;
        arrivals.apply(&mut events, now);
        senders(&events)
    }

    #[test]
    fn a_partition_drops_messages_in_one_direction_only() {
        let (faults, now) = (InjectedFaults::default(), Instant::now());
        let (mut one, mut two) = (FaultFilter::new(faults.clone(), 1), FaultFilter::new(faults.clone(), 2));
        faults.cut(2, 1, true);
        assert_eq!(delivered_from(&mut one, vec![message(2), message(3)], now), [3]);
        assert_eq!(delivered_from(&mut two, vec![message(1)], now), [1]);
        faults.heal();
        assert_eq!(delivered_from(&mut one, vec![message(2)], now), [2]);
    }

    #[test]
    fn a_partition_drops_snapshots() {
        let (faults, now) = (InjectedFaults::default(), Instant::now());
        let mut arrivals = FaultFilter::new(faults.clone(), 1);
        faults.cut(2, 1, true);
        assert_eq!(delivered_from(&mut arrivals, vec![snapshot(2), snapshot(3)], now), [3]);
        faults.heal();
        assert_eq!(delivered_from(&mut arrivals, vec![snapshot(2)], now), [2]);
        // Events that this node has detected itself are not affected.
        faults.cut(2, 1, true);
        let mut events = vec![NetworkEvent::SnapshotSent { to: 2, group: 1, index: 70, outcome: Ok(()) }];
        arrivals.apply(&mut events, now);
        assert_eq!(events.len(), 1);
    }

    #[test]
    fn delayed_messages_keep_their_order_and_are_lost_with_their_connection() {
        let (faults, now, by) = (InjectedFaults::default(), Instant::now(), Duration::from_millis(100));
        let mut arrivals = FaultFilter::new(faults.clone(), 1);
        faults.delay(2, 1, by);
        assert_eq!(delivered_from(&mut arrivals, vec![message(2)], now), NOTHING);
        // Without the delay, later messages must still not overtake earlier ones.
        faults.heal();
        assert_eq!(delivered_from(&mut arrivals, vec![message(2), message(3)], now), [3]);
        assert_eq!(arrivals.next_due(), Some(now + by));
        assert_eq!(delivered_from(&mut arrivals, vec![], now + by), [2, 2]);
        faults.delay(2, 1, by);
        let down = NetworkEvent::Down { peer: 2, reason: String::new(), clean: false };
        assert_eq!(delivered_from(&mut arrivals, vec![message(2), down], now), NOTHING);
        assert_eq!(arrivals.next_due(), None);
    }

    #[test]
    fn a_bootstrap_report_arrives_once_the_partition_is_healed() {
        let (faults, now) = (InjectedFaults::default(), Instant::now());
        let mut arrivals = FaultFilter::new(faults.clone(), 1);
        faults.cut(2, 1, true);
        assert_eq!(delivered_from(&mut arrivals, vec![report(2)], now), NOTHING);
        assert_eq!(delivered_from(&mut arrivals, vec![], now + RESEND_DELAY), NOTHING);
        faults.heal();
        assert_eq!(delivered_from(&mut arrivals, vec![], now + RESEND_DELAY), NOTHING);
        assert_eq!(delivered_from(&mut arrivals, vec![], now + 2 * RESEND_DELAY), [2]);
    }

    #[test]
    fn the_seed_determines_which_messages_are_lost() {
        let arrived = |seed| {
            let faults = InjectedFaults::new(seed);
            faults.drop(2, 1, 0.5);
            let mut arrivals = FaultFilter::new(faults, 1);
            (0..100).map(|_| delivered_from(&mut arrivals, vec![message(2)], Instant::now()).len()).collect::<Vec<_>>()
        };
        assert_eq!(arrived(7), arrived(7));
        assert_ne!(arrived(7), arrived(8));
        let count = arrived(7).iter().sum::<usize>();
        assert!((30..70).contains(&count), "{count} of 100");
    }

    #[test]
    fn a_delay_does_not_increase_the_loss_rate() {
        let (faults, now, by) = (InjectedFaults::new(7), Instant::now(), Duration::from_millis(100));
        faults.drop(2, 1, 0.5);
        faults.delay(2, 1, by);
        let mut arrivals = FaultFilter::new(faults, 1);
        delivered_from(&mut arrivals, (0..1000).map(|_| message(2)).collect(), now);
        let count = delivered_from(&mut arrivals, vec![], now + by).len();
        assert!((400..600).contains(&count), "{count} of 1000");
    }
}
