//! The last known leadership, as the application sees it.

use crate::app_channel::Leadership;
use crate::engine::NodeId;

/// (version, term, leader, leading term). The version counts the changes of the other three. The leading term is the
/// term if this node counts as leading, and `None` otherwise.
pub type LeadershipView = (u64, u64, Option<NodeId>, Option<u64>);

/// The last known leadership. A new leader counts as leading only after its application has applied everything that was
/// committed before its term, and so reads current state.
#[derive(Debug, Default)]
pub struct ObservedLeadership {
    newest: Leadership,
    /// The term, the leader and the leading term, as [`Self::view`] returns them.
    visible: (u64, Option<NodeId>, Option<u64>),
    version: u64,
    has_resigned: bool,
    /// The last known leader. It stays set while there is no leader, so that a re-election counts as no change.
    last_leader: Option<NodeId>,
    leader_changes: u64,
}

impl ObservedLeadership {
    /// Stores the leadership that the driver reports. Returns whether [`Self::view`] has changed.
    pub fn set(&mut self, newest: Leadership, applied: u64) -> bool {
        if newest.leader.is_some() && newest.leader != self.last_leader {
            self.last_leader = newest.leader;
            self.leader_changes += 1;
        }
        self.newest = newest;
        self.refresh(applied)
    }

    /// Sets the application's applied index. Returns whether [`Self::view`] has changed.
    pub fn refresh(&mut self, applied: u64) -> bool {
        let caught_up = self.newest.leading_from.is_some_and(|from| from <= applied);
        let leading = (caught_up && !self.has_resigned).then_some(self.newest.term);
        let visible = (self.newest.term, self.newest.leader, leading);
        let changed = visible != self.visible;
        if changed {
            self.visible = visible;
            self.version += 1;
        }
        changed
    }

    /// The node is closing: from now on the application does not act as the leader. Returns whether [`Self::view`] has
    /// changed.
    pub fn resign(&mut self, applied: u64) -> bool {
        self.has_resigned = true;
        self.refresh(applied)
    }

    /// The node has stopped: it does not lead, and knows no leader.
    pub fn clear(&mut self) {
        self.set(Leadership { term: self.newest.term, leader: None, leading_from: None }, 0);
    }

    /// What `DriverHandle.leadership` returns.
    pub fn view(&self) -> LeadershipView {
        (self.version, self.visible.0, self.visible.1, self.visible.2)
    }

    /// How often the leader has changed. The first leader counts as a change.
    pub fn leader_changes(&self) -> u64 {
        self.leader_changes
    }

    /// The number of changes of [`Self::view`].
    pub fn version(&self) -> u64 {
        self.version
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_leads_only_once_the_application_has_caught_up() {
        let mut leadership = ObservedLeadership::default();
        assert!(leadership.set(Leadership { term: 3, leader: Some(1), leading_from: Some(10) }, 9));
        assert_eq!(leadership.view(), (1, 3, Some(1), None));
        assert!(!leadership.refresh(9));
        assert!(leadership.refresh(10));
        assert_eq!(leadership.view(), (2, 3, Some(1), Some(3)));
        assert!(!leadership.refresh(11));
        assert!(leadership.resign(11));
        assert_eq!(leadership.view(), (3, 3, Some(1), None));
        assert!(leadership.set(Leadership { term: 4, leader: Some(1), leading_from: Some(11) }, 12));
        assert_eq!(leadership.view(), (4, 4, Some(1), None), "a node that has resigned never leads again");
        leadership.clear();
        assert_eq!(leadership.view(), (5, 4, None, None));
    }

    #[test]
    fn a_reelection_is_not_a_change_of_the_leader() {
        let mut leadership = ObservedLeadership::default();
        let changes = [Some(1), None, Some(1), Some(2), Some(2), None, Some(1)].map(|leader| {
            leadership.set(Leadership { term: 1, leader, leading_from: None }, 0);
            leadership.leader_changes()
        });
        assert_eq!(changes, [1, 1, 1, 2, 2, 2, 3]);
    }
}
