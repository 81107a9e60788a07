//! While no message is lost, a leader sends no entry more than twice to a follower (rule P7). So a catch-up takes at most
//! twice the missing bytes. Entries are counted one by one, because a total would hide a catch-up in a long term.

use std::collections::BTreeMap;

use crate::checkers::event::MachineEvent;
use crate::checkers::{Checker, EventContext, Verdict};
use crate::engine::{GroupId, NodeId};

/// An entry may be in one probe that the follower rejects, or whose response is late.
const SENDS_MAX: u32 = 2;

/// What a leader has sent to one follower in one term, since the last loss.
#[derive(Default)]
struct Sent {
    /// How often each index was sent.
    counts: BTreeMap<u64, u32>,
    bytes: usize,
    distinct_bytes: usize,
}

#[derive(Default)]
pub struct CatchUp {
    /// By leader and follower, and then by group and term.
    links: BTreeMap<(NodeId, NodeId), BTreeMap<(GroupId, u64), Sent>>,
}

impl Checker for CatchUp {
    fn on_event(&mut self, _: &EventContext, event: &MachineEvent) -> Verdict {
        match *event {
            MachineEvent::LinkDisturbed { one, other } => {
                self.links.remove(&(one, other));
                self.links.remove(&(other, one));
            }
            MachineEvent::SentAppend { group, append } => {
                let link = self.links.entry((append.from, append.to)).or_default();
                let sent = link.entry((group, append.term)).or_default();
                for entry in &append.entries {
                    let count = sent.counts.entry(entry.index).or_default();
                    *count += 1;
                    sent.bytes += entry.data.len();
                    if *count == 1 {
                        sent.distinct_bytes += entry.data.len();
                    }
                    if *count > SENDS_MAX {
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
