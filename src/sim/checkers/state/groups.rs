//! Checks all groups except the main log: each is created once, its replicas agree, and a proposal is applied at most
//! once, and only in the group to which it was made. A removed group acknowledges nothing (rule G6), and its successor
//! uses none of its indexes (rule G7). Not even a recovery gives a group's id to another group (rule N1).

use std::collections::{BTreeMap, BTreeSet};

use crate::checkers::event::{CallOutcome, FinalClusterState, MachineEvent};
use crate::checkers::skips::{Reason, Skips};
use crate::checkers::{Checker, EventContext, RecoveredLog, Verdict};
use crate::engine::GroupId;
use crate::plan::FAULTS_END_AT;
use crate::world::clock::SECOND;

/// A group counts as broken if it got at least this many calls after the cluster had time to recover, and answered none
/// of them. Fewer calls prove nothing, because some have short deadlines.
const UNANSWERED_CALLS_MIN: u64 = 6;

#[derive(Default)]
pub struct GroupsChecker {
    /// All groups that have had each name.
    names: BTreeMap<String, BTreeSet<GroupId>>,
    /// The name of each group, also of those that a recovery has lost.
    ids: BTreeMap<GroupId, String>,
    /// The groups that were known before the last recovery, which may have lost them.
    maybe_lost: BTreeSet<GroupId>,
    /// How many calls have asked to remove the group of each name.
    removals: BTreeMap<String, usize>,
    /// Groups whose removal has returned, and the numbers that were proposed to them afterwards.
    sealed: BTreeSet<GroupId>,
    late_numbers: BTreeSet<u64>,
    /// Groups that a client has removed, or may have.
    removed: BTreeSet<GroupId>,
    /// For each proposed number: its group, and how its call has ended.
    calls: BTreeMap<u64, (GroupId, Option<CallOutcome>)>,
    /// The number at each index of a group.
    applied: BTreeMap<(GroupId, u64), u64>,
    /// The group and index at which each number was applied.
    positions: BTreeMap<u64, (GroupId, u64)>,
    /// A hash of each group's state after an index.
    digests: BTreeMap<(GroupId, u64), u64>,
    /// For each group: how many calls began, and how many were answered, after the cluster had time to recover.
    late_calls: BTreeMap<GroupId, (u64, u64)>,
}

impl GroupsChecker {
    /// Checks that the command `number` may be applied at this index of `group`. Each command is a unique number.
    fn check_applied(&mut self, group: GroupId, index: u64, number: u64) -> Verdict {
        if self.late_numbers.contains(&number) {
            return Err(format!("group {group} applied command {number}, which was proposed after its removal"));
        }
        let same_name = self.names.values().find(|groups| groups.contains(&group)).into_iter().flatten();
        for earlier in same_name.filter(|earlier| **earlier < group && self.sealed.contains(earlier)) {
            if self.applied.range((*earlier, index)..=(*earlier, u64::MAX)).next().is_some() {
                return Err(format!("group {group} has entry {index}, which its predecessor {earlier} had reached"));
            }
        }
        let first = *self.applied.entry((group, index)).or_insert(number);
        if first != number {
            return Err(format!("entry {index} of group {group} is {number} here, and {first} elsewhere"));
        }
        let position = *self.positions.entry(number).or_insert((group, index));
        if position != (group, index) {
            return Err(format!("command {number} was applied at entry {index} of group {group}, and at {position:?}"));
        }
        match self.calls.get(&number) {
            Some((called, Some(CallOutcome::NotCommitted))) if *called == group => {
                Err(format!("command {number} was applied to group {group}, but its call ended as not committed"))
            }
            Some((called, _)) if *called == group => Ok(()),
            called => Err(format!("command {number} was applied to group {group}, but proposed to {called:?}")),
        }
    }
}

impl Checker for GroupsChecker {
    fn on_event(&mut self, context: &EventContext, event: &MachineEvent) -> Verdict {
        let is_late = context.now > FAULTS_END_AT + 5 * SECOND;
        match event {
            MachineEvent::GroupRemoval { group } => {
                self.removed.insert(*group);
            }
            MachineEvent::GroupRemovalByName { name } => *self.removals.entry((*name).to_owned()).or_default() += 1,
            MachineEvent::GroupRemovalAnswered { group } => {
                self.sealed.insert(*group);
            }
            MachineEvent::GroupGone { group } => {
                let name = self.names.iter().find(|(_, groups)| groups.contains(group)).map(|(name, _)| name);
                self.removed.extend(name.is_some_and(|name| self.removals.contains_key(name)).then_some(*group));
            }
            MachineEvent::GroupClientStopped { group } => {
                let Some(name) = self.ids.get(group) else { return Ok(()) };
                let may_be_gone = self.removed.contains(group) || self.removals.contains_key(name);
                if !may_be_gone && !self.maybe_lost.contains(group) {
                    return Err(format!("it has stopped a client of group {group}, which was never removed"));
                }
            }
            MachineEvent::GroupAdded { group, name } => {
                let first = self.ids.entry(*group).or_insert_with(|| (*name).to_owned());
                if first != name {
                    return Err(format!("{name} has the id {group}, under which clients know {first}"));
                }
                let groups = self.names.entry((*name).to_owned()).or_default();
                groups.insert(*group);
                // Each earlier group of this name must have been removed: by its id, or by one of the calls that give
                // the name.
                let older = groups.iter().rev().skip(1).filter(|older| !self.removed.contains(older));
                if older.count() > self.removals.get(*name).copied().unwrap_or(0) {
                    return Err(format!("there are several groups called {name}: {groups:?}"));
                }
            }
            MachineEvent::GroupCalled { group, number } => {
                self.calls.insert(*number, (*group, None));
                self.late_numbers.extend(self.sealed.contains(group).then_some(*number));
                self.late_calls.entry(*group).or_default().0 += u64::from(is_late);
            }
            MachineEvent::GroupApplied { group, index, number } => return self.check_applied(*group, *index, *number),
            MachineEvent::GroupAppliedThrough { group, through, digest }
                if self.digests.entry((*group, *through)).or_insert(*digest) != digest =>
            {
                return Err(format!("through entry {through}, the state of group {group} differs elsewhere"));
            }
            MachineEvent::GroupCallEnded { number, how } => {
                let Some((group, ended)) = self.calls.get_mut(number) else { return Ok(()) };
                *ended = Some(*how);
                let is_answered =
                    matches!(how, CallOutcome::Answered { .. } | CallOutcome::AppliedWithoutResult { .. });
                self.late_calls.entry(*group).or_default().1 += u64::from(is_late && is_answered);
                if *how == CallOutcome::NotCommitted && self.positions.contains_key(number) {
                    return Err(format!("command {number} was applied to group {group}, but ends as not committed"));
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// A recovery after the loss of the majority may lose entries, and whole groups.
    fn on_recovery(&mut self, _: &RecoveredLog) -> Verdict {
        // Outcomes are forgotten, because the recovered log may apply a command whose call has ended as not committed.
        let calls = std::mem::take(&mut self.calls).into_iter().map(|(number, (group, _))| (number, (group, None)));
        let removed = std::mem::take(&mut self.removed);
        let removals = std::mem::take(&mut self.removals);
        let ids = std::mem::take(&mut self.ids);
        let maybe_lost = ids.keys().copied().collect();
        *self = Self { calls: calls.collect(), removed, removals, ids, maybe_lost, ..Self::default() };
        Ok(())
    }

    fn on_end(&mut self, ending: &FinalClusterState, skips: &Skips) -> Verdict {
        if skips.count(Reason::NoQuorum, !ending.has_healthy_quorum) {
            return Ok(());
        }
        if !self.ids.is_empty() {
            // The checks below leave these groups out.
            skips.count(Reason::StuckGroup, !ending.lost_groups.is_empty() || !ending.blocked_moves.is_empty());
        }
        let shown = ending.shown_leaderless;
        let lost = &ending.lost_groups;
        if shown > lost.len() as u64 {
            return Err(format!("a node shows {shown} groups without a leader, but only {lost:?} lack a majority"));
        }
        let is_unresponsive = |(calls, answered): (u64, u64)| calls >= UNANSWERED_CALLS_MIN && answered == 0;
        let is_gone = |group| self.removed.contains(group) || ending.lost_groups.contains(group);
        let unresponsive =
            self.late_calls.iter().find(|(group, late_calls)| is_unresponsive(**late_calls) && !is_gone(group));
        if let Some((group, (calls, _))) = unresponsive {
            return Err(format!("none of {calls} late calls to group {group} was answered"));
        }
        let expected = ending.replicas;
        for (group, replicas) in ending.replicas_by_group() {
            let has_surplus = replicas.count() > expected && !ending.blocked_moves.contains(&group);
            if !replicas.agree() || replicas.count() < expected || has_surplus {
                return Err(format!("group {group} ends with {replicas:?}, but should have {expected} equal replicas"));
            }
        }
        Ok(())
    }
}
