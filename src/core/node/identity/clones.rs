//! Detects that two members have admitted different *clones*: runs of one member from two copies of its data directory
//! (rule M9).
//!
//! Each node decides by itself which starts of a peer it admits (`peer_admission`). So a member that was off while a
//! directory was copied may admit the copy, and the others the original. That member then has two votes, and the logs
//! may diverge. To prevent that, a restart would need all members. So the members only compare which starts they have
//! admitted, and report an error.
//!
//! A *start* is one run of a node. It has a boot number, which grows by one each time, and a random nonce. Two starts
//! of one directory with the same boot number and different nonces are clones.

use super::peer_record::PeerRecord;
use crate::engine::NodeId;
use crate::messages::AdmittedStart;
use crate::mutants::{self, Mutant};
use crate::node::Node;

/// Whether the run that a peer has admitted is known not to be `ours`, nor one before it. `earlier_nonces` are those
/// before ours, latest first. A later run is judged by the peer, which knows the runs before that one.
fn is_clone(theirs: &AdmittedStart, ours: &PeerRecord, earlier_nonces: &[u64]) -> bool {
    let mut nonces = std::iter::once(&ours.nonce).chain(earlier_nonces);
    let starts_since = ours.boot.checked_sub(theirs.boot).and_then(|count| usize::try_from(count).ok());
    let our_nonce = starts_since.and_then(|count| nonces.nth(count));
    theirs.identity == ours.identity as u64 && our_nonce.is_some_and(|nonce| *nonce != theirs.nonce)
}

impl Node {
    /// The latest start of each member that this node has admitted, for its report to the peers. The report has only
    /// the low half of each directory's identity.
    pub(in crate::node) fn admitted_starts(&self) -> Vec<AdmittedStart> {
        let members = self.members.borrow();
        let membership = self.replica.engine.membership();
        let of_members = members.record.peers.iter().filter(|(id, _)| membership.members.contains_key(id));
        let start = |(node, peer): (&NodeId, &PeerRecord)| AdmittedStart {
            node: *node,
            identity: peer.identity as u64,
            boot: peer.boot,
            nonce: peer.nonce,
        };
        of_members.map(start).collect()
    }

    /// Compares the starts that this node has admitted with those in its peers' reports, and adopts the peers'
    /// findings. So a finding outlasts restarts, until its member is removed.
    pub(in crate::node) fn detect_clones(&mut self) {
        let members = self.members.borrow();
        let membership = &self.replica.engine.membership().members;
        let differs = |theirs: &&AdmittedStart| {
            let earlier_nonces = members.earlier_nonces.get(&theirs.node).map_or(&[][..], Vec::as_slice);
            members.record.peers.get(&theirs.node).is_some_and(|ours| is_clone(theirs, ours, earlier_nonces))
        };
        self.clones.retain(|member| membership.contains_key(member));
        if mutants::on(Mutant::OverlookClones) {
            return;
        }
        for &peer in membership.keys() {
            let Some(report) = self.groups.status_reports.report_of(peer) else { continue };
            let found = report.admitted.iter().filter(differs).map(|theirs| &theirs.node).chain(&report.clones);
            for &member in found.filter(|member| membership.contains_key(member)) {
                if !self.clones.contains(&member) {
                    tracing::error!(node = self.id, peer, "{}", describe(member));
                    self.clones.push(member);
                    self.reporting.is_status_changed = true;
                }
            }
        }
    }

    /// A sentence for each member that has clones, with the fix.
    pub fn describe_clones(&self) -> impl Iterator<Item = String> + '_ {
        self.clones.iter().copied().map(describe)
    }
}

fn describe(member: NodeId) -> String {
    format!(
        "possible split brain: the members have admitted two different copies of the data directory of node {member}, \
         which may have voted twice, so each side may have writes that the other lacks. Stop all nodes, keep their \
         directories, run `aioraft recover` on the one whose writes you need, and replace the others. If you are sure \
         that one copy was never part of a majority, `aioraft remove {member}` is enough"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn m9_only_a_start_that_is_known_to_differ_is_a_clone() {
        let ours = PeerRecord { identity: 7, boot: 5, nonce: 50, ..PeerRecord::default() };
        let judge = |identity, boot, nonce| is_clone(&AdmittedStart { node: 3, identity, boot, nonce }, &ours, &[40]);
        assert_eq!([judge(7, 5, 51), judge(7, 4, 41)], [true; 2]);
        assert_eq!([judge(7, 5, 50), judge(7, 4, 40), judge(7, 6, 1), judge(7, 3, 1), judge(8, 5, 51)], [false; 5]);
    }
}
