//! Downloads the groups of a backup. The tool first asks the node that has sent the first group's snapshot. It then
//! asks the other members for the groups that this node could not send.
//!
//! There can be thousands of groups, and most are small. So several requests are in flight, each answer contains the
//! beginning of the file, and each file is written before the next answer is read.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

use crate::engine::group_table::GroupTable;
use crate::engine::GroupId;
use crate::storage::snapshot::backup::{BackupWriter, Missing};
use crate::transport::admin::client::{mixed_up, CallError, ToolCall, ToolConnection};
use crate::transport::admin::download::{DownloadError, Scope};
use crate::transport::admin::messages::{AdminAsk, Answer, GroupBackup, GroupPiece, Problem, ProblemKind};

/// How many requests may be unanswered at a time. A node would not read more (`NetworkOptions::admin_in_flight_max`).
const IN_FLIGHT: usize = 8;

/// The groups that are being downloaded.
pub(super) struct GroupDownloads<'a> {
    call: &'a ToolCall,
    table: &'a GroupTable,
    scope: Scope,
    /// The groups that are not in the backup yet, each with the reason why the last node asked could not send it.
    left: BTreeMap<GroupId, Problem>,
    saved: usize,
    removed: Vec<GroupId>,
    /// Why another member could not be asked.
    unreached: Option<CallError>,
}

impl<'a> GroupDownloads<'a> {
    /// Prepares to download the groups in `table`, which comes from the first group's snapshot.
    pub fn new(call: &'a ToolCall, table: &'a GroupTable, scope: Scope) -> Self {
        let only = match &scope {
            Scope::Group(kind, name) => table.find(kind, name),
            Scope::All | Scope::Stale | Scope::FirstGroup => None,
        };
        let wanted = table.iter().filter(|(group, _)| only.is_none_or(|only| only == *group));
        let left = wanted.map(|(group, _)| (group, Problem::default())).collect();
        Self { call, table, scope, left, saved: 0, removed: Vec::new(), unreached: None }
    }

    /// Downloads the groups.
    ///
    /// # Errors
    /// `session` ended, or the backup cannot be written. Groups that no node could send are left to [`Self::finish`].
    pub fn run(
        &mut self,
        mut session: ToolConnection<'_>,
        backup: &mut BackupWriter,
        is_given_up: &AtomicBool,
    ) -> Result<(), DownloadError> {
        if self.scope == Scope::FirstGroup || self.left.is_empty() {
            return Ok(());
        }
        self.take_from(&mut session, backup)?;
        if self.left.is_empty() {
            return Ok(());
        }
        let Answer::Members(members) = session.ask(AdminAsk::Members(()), self.call.timeout)? else {
            return Err(mixed_up().into());
        };
        drop(session);
        for member in members.members.into_iter().filter(|member| member.connected && !member.address.is_empty()) {
            let call = ToolCall { address: member.address, ..self.call.clone() };
            let taken = call.connect(is_given_up).map_err(DownloadError::from);
            match taken.and_then(|mut session| self.take_from(&mut session, backup)) {
                Err(DownloadError::File(error)) => return Err(error.into()),
                // The next member may have what this one could not send.
                Err(DownloadError::Call(error)) => self.unreached = Some(error),
                Ok(()) => {}
            }
            if self.left.is_empty() {
                break;
            }
        }
        Ok(())
    }

    /// Returns how many groups the backup has, and which ones it lacks.
    ///
    /// # Errors
    /// A group could not be saved, and the backup must have it.
    pub fn finish(self) -> Result<(usize, Missing), DownloadError> {
        match self.left.iter().next().filter(|_| matches!(self.scope, Scope::All | Scope::Group(..))) {
            Some((group, problem)) => Err(self.unsaved(*group, problem)),
            None => Ok((self.saved, Missing { removed: self.removed, without_copy: self.left.into_keys().collect() })),
        }
    }

    /// The error for a group that cannot be saved.
    fn unsaved(&self, group: GroupId, problem: &Problem) -> DownloadError {
        let (kind, name) = self.table.get(group).map_or(("", ""), |group| (&group.kind, &group.name));
        let unreached = self.unreached.as_ref().map(|error| format!("; another member did not help: {error}"));
        let (reason, unreached) = (&problem.reason, unreached.unwrap_or_default());
        let remedy = match problem.kind() {
            // The command line adds its own advice for a missing leader.
            ProblemKind::TimedOut => "",
            _ if self.scope != Scope::All => "",
            _ => "; --stale leaves out groups that no node can save",
        };
        let reason = format!("{kind} {name:?} cannot be saved: {reason}{unreached}{remedy}");
        CallError::Problem(Problem::new(problem.kind(), reason)).into()
    }

    /// Downloads those of the remaining groups that the node behind `session` can send.
    fn take_from(&mut self, session: &mut ToolConnection<'_>, backup: &mut BackupWriter) -> Result<(), DownloadError> {
        let (is_stale, timeout) = (self.scope == Scope::Stale, self.call.timeout);
        let mut waiting = self.left.keys().copied().collect::<Vec<_>>().into_iter();
        let mut in_flight = BTreeMap::new();
        loop {
            for group in waiting.by_ref().take(IN_FLIGHT - in_flight.len()) {
                in_flight.insert(session.send(AdminAsk::GroupBackup(GroupBackup { group, is_stale }), timeout)?, group);
            }
            if in_flight.is_empty() {
                return Ok(());
            }
            let (number, answer) = session.receive(timeout)?;
            let group = in_flight.remove(&number).ok_or_else(mixed_up)?;
            match answer {
                Ok(Answer::GroupFile(file)) if file.name.group == group => {
                    let more = |offset| AdminAsk::GroupPiece(GroupPiece { group, offset });
                    self.call.save(session, backup, &file, more)?;
                    self.saved += 1;
                }
                Ok(Answer::GroupRemoved(())) => self.removed.push(group),
                Ok(_) => return Err(mixed_up().into()),
                // Gives up, because each further group could also wait for the whole timeout.
                Err(problem) if problem.kind() == ProblemKind::TimedOut && !is_stale => {
                    return Err(self.unsaved(group, &problem));
                }
                Err(problem) => {
                    self.left.insert(group, problem);
                    continue;
                }
            }
            self.left.remove(&group);
        }
    }
}
