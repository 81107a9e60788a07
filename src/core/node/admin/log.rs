//! Sends tools the committed entries of a log, as far back as it retains them. Reading wakes no hibernating group.

use super::{Purpose, ToolRequest, refused};
use crate::engine::{BOOTSTRAP, GroupId, MAIN_LOG, Reader};
use crate::messages::admin::log::{FindLog, LogPage, LogRange, PAGE_BYTES, PAGE_ENTRIES_MAX, ReadLog};
use crate::messages::admin::{Answer, Problem};
use crate::node::Node;
use crate::storage::StorageError;

impl Node {
    /// Answers which part of a log this node has: at once, or after a read from the leader.
    pub(super) fn find_log(&mut self, request: ToolRequest, find: FindLog) -> Result<(), Problem> {
        let ToolRequest { caller, deadline_ns } = request;
        let group = find.group;
        if self.log_range(group)?.is_none() || !find.asks_leader {
            let answer = self.log_range_answer(group, 0);
            self.answer(caller, answer);
            return Ok(());
        }
        let token = self.admin_calls.begin(caller, Purpose::FindLog(group));
        if let Some(engine) = self.engine_of(group) {
            engine.handle_read(Reader { token, deadline_ns });
        }
        Ok(())
    }

    /// Builds the answer to `find_log`. `committed` is the leader's read index, or 0 if the leader was not asked.
    pub(super) fn log_range_answer(&self, group: GroupId, committed: u64) -> Answer {
        match self.log_range(group) {
            Ok(Some(range)) => Answer::LogRange(LogRange { committed, ..range }),
            Ok(None) => Answer::GroupRemoved(()),
            Err(problem) => Answer::Problem(problem),
        }
    }

    /// Returns the part of a group's log that [`Self::log_page`] can read; `None` if the group was removed.
    ///
    /// # Errors
    /// This node has no replica of the group.
    pub fn log_range(&self, group: GroupId) -> Result<Option<LogRange>, Problem> {
        let me = self.id;
        let main_log = &self.replica.engine;
        let is_here = match main_log.groups().get(group) {
            _ if group == MAIN_LOG => true,
            // A replica that has moved away keeps its log, but gets no more entries.
            Some(row) => row.has_replica_on(me),
            // A group's ID is the index of the entry that created it. This node is past that entry, so the group was
            // removed.
            None if main_log.has_passed(group) => return Ok(None),
            None => false,
        };
        let replica = if is_here { self.group(group) } else { None };
        let engine = &replica.ok_or_else(|| refused(format!("node {me} has no replica of it")))?.engine;
        let ((start, start_term), (end, end_term)) = engine.readable_range();
        let members = self.members.borrow();
        let initial_members =
            members.record.stage.identities().into_iter().flat_map(|initial_members| initial_members.values().copied());
        // An identity is the random ID of a member's data directory.
        let identities = initial_members.chain(main_log.membership().members.values().map(|member| member.identity));
        Ok(Some(LogRange {
            node: me,
            start,
            start_term,
            end,
            end_term,
            committed: 0,
            now_ns: self.now.clock.wall_ns,
            has_retention: engine.has_retention(),
            // `BOOTSTRAP` and `row.start` are where the main log and a group's log originally began.
            is_whole: start <= main_log.groups().get(group).map_or(BOOTSTRAP, |row| row.start.log_id()).0,
            // No entry before the range is from after this wall time; 0 if that is unknown.
            lost_until_ns: if group == MAIN_LOG {
                self.history.main_log_since_ns
            } else {
                self.history.groups_since_ns
            },
            identities: identities.map(|identity| identity.to_be_bytes().to_vec()).collect(),
        }))
    }

    /// Reads a page of a group's log: at most `count` entries after the index `after`. An entry that is longer than a
    /// page is read in parts, and `offset` is the byte of its data at which this part begins.
    ///
    /// # Errors
    /// This node does not have these entries, or cannot read them.
    pub fn log_page(&self, ReadLog { group, after, count, offset }: ReadLog) -> Result<LogPage, Problem> {
        let me = self.id;
        let engine = &self.existing_replica(group)?.engine;
        let read = engine.read_entries(after, count.min(PAGE_ENTRIES_MAX), PAGE_BYTES as u64);
        let mut entries = read.map_err(|error| match error {
            StorageError::Compacted { low, .. } => {
                refused(format!("node {me} compacted entry {low} while its log was being read"))
            }
            error => refused(format!("node {me} cannot read its log: {error}")),
        })?;
        // The tool must know which entries had no effect: commands that the application never got, such as duplicates,
        // and failed upgrades. It also gets the first upgrade whose outcome is still unknown.
        let skipped = entries.iter().filter(|entry| engine.has_skipped(entry)).map(|entry| entry.index).collect();
        let mut is_continued = false;
        // An entry that is longer than a page is always the only one.
        if let [only] = entries.as_mut_slice() {
            let rest = usize::try_from(offset).ok().and_then(|offset| only.data.get(offset..)).unwrap_or_default();
            is_continued = rest.len() > PAGE_BYTES;
            only.data = rest[..rest.len().min(PAGE_BYTES)].to_vec();
        }
        let undecided_upgrade = engine.undecided_upgrade();
        let sql = engine.versions().sql.clone();
        Ok(LogPage { entries, skipped, is_continued, undecided_upgrade, sql })
    }
}
