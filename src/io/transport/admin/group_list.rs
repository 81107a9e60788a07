//! How a tool lists the groups.

use std::sync::atomic::AtomicBool;

use super::client::{CallError, ToolCall, mismatched_answer};
use crate::messages::admin::groups::{Filter, GroupList, ListGroups, ListedGroup};
use crate::messages::admin::{AdminOperation, Answer};

impl ToolCall {
    /// Requests the whole list, which may take several answers, over one connection. The call's timeout applies to each
    /// request.
    ///
    /// # Errors
    /// A request failed.
    pub fn list_groups(&self, filter: &Filter, is_cancelled: &AtomicBool) -> Result<Vec<ListedGroup>, CallError> {
        let mut connection = self.connect(is_cancelled)?;
        let mut found: Vec<ListedGroup> = Vec::new();
        loop {
            let after = found.last().map_or(0, |group| group.id);
            let Filter { kind, name } = filter.clone();
            let answer = connection.ask(AdminOperation::Groups(ListGroups { after, kind, name }), self.timeout)?;
            match answer {
                Answer::Groups(GroupList { groups, is_truncated: false }) => {
                    found.extend(groups);
                    return Ok(found);
                }
                // Each part must advance, or this loop would never end.
                Answer::Groups(GroupList { groups, .. }) if groups.last().is_some_and(|last| last.id > after) => {
                    found.extend(groups);
                }
                _ => {
                    return Err(mismatched_answer());
                }
            }
        }
    }
}
