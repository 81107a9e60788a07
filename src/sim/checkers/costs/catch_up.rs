//! While no message is lost, a leader sends no entry more than twice to a follower (rule P7). So a catch-up takes at most
//! twice the missing bytes. Entries are counted one by one, because a total would hide a catch-up in a long term.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::checkers::event::MachineEvent;
use crate::checkers::{Checker, EventContext, Verdict};
use crate::engine::{GroupId, NodeId};
use crate::plan::{Fault, Plan};
use crate::world::clock::{SECOND, Time};

/// An entry may be in one probe that the follower rejects, or whose response is late.
const SENDS_MAX: u32 = 2;

/// A snapshot has its own connection, so the answer to it can precede the rejections of earlier probes. The leader then
/// begins to send entries, and begins again. For this long after a snapshot, an entry may be sent once more.
const AFTER_SNAPSHOT: Time = 2 * SECOND;

/// Old responses make a leader send entries again. A partition may hold those back until the connection falls silent.
const AFTER_DUPLICATES: Time = 4 * SECOND;

/// A follower rejects the appends that were in flight behind a lost one, even while the leader resends on a new connection.
const AFTER_LOSS: Time = SECOND;

/// What a leader has sent to one follower in one term, since the last loss.
#[derive(Default)]
struct Sent {
    /// How often each index was sent.
    counts: BTreeMap<u64, u32>,
    bytes: usize,
    distinct_bytes: usize,
}

pub struct CatchUp {
    /// The periods in which the network drops single messages or repeats old ones, or their effects last.
    unchecked: Vec<Range<Time>>,
    /// By leader and follower, and then by group and term.
    links: BTreeMap<(NodeId, NodeId), BTreeMap<(GroupId, u64), Sent>>,
    /// When the last snapshot arrived, by leader and follower.
    snapshots: BTreeMap<(NodeId, NodeId), Time>,
}

impl CatchUp {
    pub fn new(plan: &Plan) -> Self {
        let unchecked = plan.faults.iter().filter_map(|scheduled| match scheduled.fault {
            Fault::Duplicate { lasts, .. } => Some(scheduled.at..scheduled.at + lasts + AFTER_DUPLICATES),
            Fault::Loss { lasts, .. } => Some(scheduled.at..scheduled.at + lasts + AFTER_LOSS),
            _ => None,
        });
        Self { unchecked: unchecked.collect(), links: BTreeMap::new(), snapshots: BTreeMap::new() }
    }
}

impl Checker for CatchUp {
    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        match *event {
            MachineEvent::LinkDisturbed { one, other } => {
                self.links.remove(&(one, other));
                self.links.remove(&(other, one));
            }
            MachineEvent::SnapshotArrived { from, to } => {
                self.snapshots.insert((from, to), context.now);
            }
            MachineEvent::SentAppend { .. } if self.unchecked.iter().any(|period| period.contains(&context.now)) => {}
            MachineEvent::SentAppend { group, append } => {
                let snapshot_at = self.snapshots.get(&(append.from, append.to));
                let sends_max = SENDS_MAX + u32::from(snapshot_at.is_some_and(|at| context.now < at + AFTER_SNAPSHOT));
                let link = self.links.entry((append.from, append.to)).or_default();
                let sent = link.entry((group, append.term)).or_default();
                for entry in &append.entries {
                    let count = sent.counts.entry(entry.index).or_default();
                    *count += 1;
                    sent.bytes += entry.data.len();
                    if *count == 1 {
                        sent.distinct_bytes += entry.data.len();
                    }
                    if *count > sends_max {
                        return Err(format!(
                            "it has sent entry {} of group {group} to node {} {count} times without a loss, and {} \
                             bytes in place of {}",
                            entry.index, append.to, sent.bytes, sent.distinct_bytes
                        ));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}
