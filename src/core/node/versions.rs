//! Which versions of the state machine the members know (rules E18, E20).
//!
//! A node states the version of its own state machine in the handshake. It learns those of its kinds of groups only
//! while it runs, so they are in its report about groups. Both statements end with the connection.

use std::collections::BTreeMap;

use super::{Node, Routes};
use crate::engine::group_table::Group;
use crate::engine::versions::{self, Build, Version};
use crate::engine::{GroupId, NodeId, FIRST_GROUP};

impl Node {
    /// The newest version that the build of `member`, which may be this node, knows for the state machine of `group`.
    /// `None` if it is not connected: it may return with any build.
    pub(super) fn known_version(&self, member: NodeId, group: GroupId, routes: &dyn Routes) -> Option<Version> {
        if member != self.id && !routes.is_connected(member) {
            return None;
        }
        if group == FIRST_GROUP {
            return Some(self.members.borrow().stated_version(member));
        }
        let of_kind = |row: &Group| Some(self.builds(member)?.get(&row.kind)?.version);
        Some(self.replica.engine.groups().get(group).and_then(of_kind).unwrap_or(versions::FIRST))
    }

    /// What a connected member, or this node, has stated in its report.
    pub(super) fn builds(&self, member: NodeId) -> Option<&BTreeMap<String, Build>> {
        self.groups.survey.builds((member != self.id).then_some(member))
    }

    /// Lets the gate refuse builds that are older than the cluster's version, and the engine found the log.
    pub(super) fn share_versions(&mut self) {
        let (mut members, engine) = (self.members.borrow_mut(), &mut self.replica.engine);
        members.version_in_effect = engine.versions().newest();
        // This node may have gone back to an older build since the cluster was formed.
        engine.set_founding_version(members.record.founding_version.min(members.known_version));
    }
}
