//! What each release can read (rule R1). A release that adds a kind of entry has the next *level*. A node proposes an
//! entry only if all members have the level that it needs. The format of a data directory is the highest level that
//! its contents have needed.

use std::collections::BTreeMap;

use super::clients::SessionAction;
use super::command::{self, CommandKind};
use super::coordination::CoordinationAction;
use super::group_table::TableAction;
use super::NodeId;

/// The level of a release.
pub type Level = u64;

/// Commands, objects, locks, clients and keys.
pub const FIRST: Level = 1;
/// Adds groups.
pub const GROUPS: Level = 2;
/// Adds what keeps numbers and leases from outliving their meaning: sealed groups, epochs, and disowned locks.
pub const EPOCHS: Level = 3;
/// Adds groups that avoid the voters that are down, and former hosts that leave a group one by one. The table that
/// results needs only [`EPOCHS`].
pub const PLACING: Level = 4;
/// Adds commands with a fence, and transactions.
pub const FENCES: Level = 5;
/// The level of the release before this one, f1f607db. Running nodes reach back one release: a peer or a host with a
/// lower level is refused in the handshake, so no entry up to this level needs a check of the members.
pub const OLDEST_PEER: Level = 7;
/// The level of this build. The engine has no entry that needs more than [`FENCES`]; objects tell releases apart by it.
pub const OWN: Level = 7;

/// The level that a node needs to apply this encoded command. The lowest if it is not a command.
#[inline]
pub fn needed_for(command: &[u8]) -> Level {
    let payload = || command::body_of(command);
    match CommandKind::of(command) {
        Some(CommandKind::Group) => TableAction::decode(payload()).map_or(OWN, |action| action.level()),
        Some(CommandKind::Coordination) if CoordinationAction::is_disown(payload()) => EPOCHS,
        Some(CommandKind::Client) if SessionAction::is_skip(command) => FENCES,
        Some(CommandKind::Fenced | CommandKind::FencedKeyed | CommandKind::FencedObject) => FENCES,
        Some(
            CommandKind::Application
            | CommandKind::Membership
            | CommandKind::Coordination
            | CommandKind::Object
            | CommandKind::Note
            | CommandKind::Client
            | CommandKind::Keyed,
        )
        | None => FIRST,
    }
}

/// The level with which each node was last seen. Nodes store this and pass it on in their handshakes, so it is also
/// known for a member that is down.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownLevels {
    /// The boot number of the node's last known run, and the level of that run.
    nodes: BTreeMap<NodeId, (u64, Level)>,
}

impl KnownLevels {
    /// The level of a node; `None` if it is not known.
    pub fn of(&self, node: NodeId) -> Option<Level> {
        self.nodes.get(&node).map(|(_, level)| *level)
    }

    /// Records the level of a run that has just connected. Returns whether that is new.
    pub fn set(&mut self, node: NodeId, boot: u64, level: Level) -> bool {
        self.nodes.insert(node, (boot, level)) != Some((boot, level))
    }

    /// Adds what a peer knows about later runs than those known here. Returns whether anything is new.
    pub fn merge(&mut self, other: &Self) -> bool {
        let is_later = |node, boot| self.nodes.get(node).is_none_or(|(known, _)| *known < boot);
        let later = other.nodes.iter().filter(|(node, (boot, _))| is_later(node, *boot)).collect::<Vec<_>>();
        let is_new = !later.is_empty();
        self.nodes.extend(later);
        is_new
    }

    /// Forgets the nodes for which `keeps` is false.
    pub fn retain(&mut self, keeps: impl Fn(NodeId) -> bool) {
        self.nodes.retain(|node, _| keeps(*node));
    }

    /// The id, the boot number and the level of each node, for the disk and the wire.
    pub fn to_words(&self) -> Vec<u64> {
        self.nodes.iter().flat_map(|(node, (boot, level))| [*node, *boot, *level]).collect()
    }

    /// Reads [`Self::to_words`].
    pub fn from_words(words: &[u64]) -> Self {
        Self { nodes: words.chunks_exact(3).map(|words| (words[0], (words[1], words[2]))).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r1_the_latest_run_of_a_node_counts_also_if_it_went_back_to_an_older_release() {
        let mut known = KnownLevels::from_words(&[1, 5, EPOCHS, 2, 5, EPOCHS]);
        let heard = KnownLevels::from_words(&[1, 4, FIRST, 2, 6, GROUPS, 3, 1, EPOCHS]);
        assert!(known.merge(&heard) && !known.merge(&heard));
        assert_eq!([1, 2, 3, 4].map(|node| known.of(node)), [Some(EPOCHS), Some(GROUPS), Some(EPOCHS), None]);
        assert_eq!(KnownLevels::from_words(&known.to_words()), known);
    }
}
