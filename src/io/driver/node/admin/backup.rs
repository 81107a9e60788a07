//! Backups: an operator's tool reads one snapshot of each group. The snapshot contains everything that was committed
//! before the request.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::{Caller, Driver};
use crate::engine::clients::SessionAction;
use crate::engine::command::{Command, CommandKind};
use crate::engine::{GroupId, Reader, Token, FIRST_GROUP};
use crate::messages::admin::{Answer, GroupBackup, GroupFile, GroupPiece, Problem, ProblemKind};
use crate::storage::snapshot::{SnapshotFile, SnapshotName};

/// How many snapshots stay open for each connection, besides that of the first group (the cluster's own log). The
/// oldest is closed first. A tool requests only a few snapshots in advance, and requests no more while it downloads a
/// large one. So the file that it is reading is never closed.
const GROUP_FILES_MAX: usize = 16;

/// Tools that are taking a backup.
#[derive(Debug, Default)]
pub(super) struct Backups {
    /// Calls that wait for a snapshot.
    calls: BTreeMap<Token, BackupRequest>,
    /// The first group's snapshot that each connection reads. An open file stays readable after it is removed.
    files: BTreeMap<u64, Arc<dyn SnapshotFile>>,
    /// The last snapshots of other groups for each connection, oldest first.
    group_files: BTreeMap<u64, VecDeque<Arc<dyn SnapshotFile>>>,
}

#[derive(Clone, Copy, Debug)]
struct BackupRequest {
    group: GroupId,
    deadline_ns: u64,
}

impl Backups {
    /// Removes a call that has ended. Returns the group to back up; `None` if the call was not for a backup.
    pub fn end(&mut self, token: Token) -> Option<GroupId> {
        self.calls.remove(&token).map(|request| request.group)
    }

    /// Whether the call is for a backup.
    pub fn has(&self, token: Token) -> bool {
        self.calls.contains_key(&token)
    }

    /// Removes the calls and closes the files of a tool that has disconnected.
    pub fn forget(&mut self, connection: u64, is_over: impl Fn(Token) -> bool) {
        self.calls.retain(|token, _| !is_over(*token));
        self.files.remove(&connection);
        self.group_files.remove(&connection);
    }

    fn keep_open(&mut self, connection: u64, file: Arc<dyn SnapshotFile>) {
        if file.name().group == FIRST_GROUP {
            self.files.insert(connection, file);
            return;
        }
        let files = self.group_files.entry(connection).or_default();
        if files.len() >= GROUP_FILES_MAX {
            files.pop_front();
        }
        files.push_back(file);
    }

    fn file_of(&self, connection: u64, group: GroupId) -> Option<Arc<dyn SnapshotFile>> {
        if group == FIRST_GROUP {
            return self.files.get(&connection).cloned();
        }
        self.group_files.get(&connection)?.iter().rfind(|file| file.name().group == group).cloned()
    }
}

impl Driver {
    /// Begins a backup of the first group.
    pub(super) fn back_up(&mut self, caller: Caller, is_stale: bool, deadline_ns: u64) {
        tracing::info!(node = self.id, "an operator asks for a backup");
        self.request_backup(caller, FIRST_GROUP, is_stale, deadline_ns);
    }

    /// Begins a backup of another group, unless this node has no copy (replica) of it.
    pub(super) fn back_up_group(&mut self, caller: Caller, request: &GroupBackup, deadline_ns: u64) {
        let GroupBackup { group, is_stale } = *request;
        match self.check_copy(group) {
            Ok(true) => self.request_backup(caller, group, is_stale, deadline_ns),
            Ok(false) => self.answer(caller, Ok(Answer::GroupRemoved(()))),
            Err(problem) => self.answer(caller, Err(problem)),
        }
    }

    /// Returns whether the group exists. Fails if this node cannot take a snapshot of the group, so that the tool asks
    /// another member.
    fn check_copy(&self, group: GroupId) -> Result<bool, Problem> {
        let (me, engine) = (self.id, &self.node.replica.engine);
        let refused = |reason| Err(Problem::new(ProblemKind::Refused, reason));
        match engine.groups().get(group) {
            Some(_) if self.ports.has_application(group) => Ok(true),
            Some(info) if !info.has_replica_on(me) => refused(format!("node {me} has no copy of it")),
            Some(info) => refused(format!(
                "no program uses it on node {me}: try again if the node is starting, or call groups({:?}, ...) there",
                info.kind
            )),
            // The id of a group is the index of the entry that has created it (rule G1). If this node has applied that
            // entry and has no such group, the group was removed.
            None if group <= engine.applied() => Ok(false),
            None => refused(format!("node {me} is behind, and does not know the group yet: try again")),
        }
    }

    /// Requests a snapshot. This node may lag behind, so it first gets a read index from the group's leader: the
    /// snapshot must include that index. If `is_stale`, this node's current state suffices, and the leader is not
    /// asked.
    fn request_backup(&mut self, caller: Caller, group: GroupId, is_stale: bool, deadline_ns: u64) {
        let token = self.admin_calls.begin(caller);
        self.admin_calls.backups.calls.insert(token, BackupRequest { group, deadline_ns });
        let Some(engine) = self.node.engine_of(group) else { return self.end_backups_of(group) };
        match is_stale {
            true => engine.handle_snapshot_call(token, deadline_ns),
            false => engine.handle_read(Reader { token, deadline_ns }),
        }
    }

    /// Continues a backup that has its read index.
    ///
    /// Replicated time advances only with entries. So if the state waits for a time, as for the end of a `ttl`, an
    /// entry comes first: otherwise the time since the last entry would count again after a restore or an export. The
    /// entry renews no session, which every release can apply.
    pub(super) fn back_up_after_read(&mut self, token: Token, index: u64) {
        let Some(BackupRequest { group, deadline_ns }) = self.admin_calls.backups.calls.get(&token).copied() else {
            return;
        };
        let Some(engine) = self.node.engine_of(group).filter(|engine| engine.has_alarm()) else {
            return self.back_up_from(token, index);
        };
        let renewal = SessionAction::Renew { clients: Vec::new() }.encode();
        engine.handle_proposal(token, Command::of(CommandKind::Client, &renewal), deadline_ns);
        self.wake.notify_one();
    }

    /// Requests a snapshot at the index `index` or later. It contains everything that was committed before the
    /// tool's request.
    pub(super) fn back_up_from(&mut self, token: Token, index: u64) {
        let Some(BackupRequest { group, deadline_ns }) = self.admin_calls.backups.calls.get(&token).copied() else {
            return;
        };
        let Some(engine) = self.node.engine_of(group) else { return self.end_backups_of(group) };
        engine.handle_snapshot_call_from(token, index, deadline_ns);
        // If there is such a snapshot already, the engine has answered at once. Wake the driver's main loop, so that
        // its next pass takes the answer.
        self.wake.notify_one();
    }

    /// Answers the tools that wait for a snapshot of `group`, once this node no longer has a replica of it.
    pub(in crate::driver::node) fn end_backups_of(&mut self, group: GroupId) {
        let calls = &self.admin_calls.backups.calls;
        let ended = calls.iter().filter(|(_, request)| request.group == group).map(|(token, _)| *token);
        for token in ended.collect::<Vec<_>>() {
            if let Some(caller) = self.admin_calls.end(token) {
                let answer = self.check_copy(group).and_then(|exists| match exists {
                    true => Err(Problem::new(ProblemKind::Refused, "it is being moved: try again")),
                    false => Ok(Answer::GroupRemoved(())),
                });
                self.answer(caller, answer);
            }
        }
    }

    /// Opens the snapshot of entry `index`, or a later one, and answers the tool.
    pub(super) fn send_backup(&mut self, caller: Caller, group: GroupId, index: u64) {
        match self.open_backup(caller, group, index) {
            Ok(file) if group == FIRST_GROUP => self.answer(caller, Ok(Answer::Backup(*file.name()))),
            Ok(file) => {
                let (Caller { connection, number }, name) = (caller, *file.name());
                let wrap = move |piece| Answer::GroupFile(GroupFile { name, piece });
                self.network.answer_with_piece(connection, number, file, 0, wrap);
            }
            Err(problem) => self.answer(caller, Err(problem)),
        }
    }

    fn open_backup(&mut self, caller: Caller, group: GroupId, index: u64) -> Result<Arc<dyn SnapshotFile>, Problem> {
        let refused = |reason: String| Problem::new(ProblemKind::Refused, reason);
        let replica = self.node.group(group);
        let in_use = replica.map_or_else(Vec::new, |replica| replica.engine.snapshots_in_use());
        let name: Option<SnapshotName> =
            in_use.into_iter().filter(|name| name.index >= index).min_by_key(|name| name.index);
        let name = name.ok_or_else(|| refused("the snapshot has already been removed: try again".into()))?;
        let file = self.data.snapshots.open(&name).map_err(|error| refused(error.to_string()))?;
        self.admin_calls.backups.keep_open(caller.connection, Arc::clone(&file));
        Ok(file)
    }

    /// Sends a tool the next piece of a snapshot.
    pub(super) fn read_backup(&self, caller: Caller, &GroupPiece { group, offset }: &GroupPiece) {
        let Caller { connection, number } = caller;
        match self.admin_calls.backups.file_of(connection, group) {
            Some(file) => self.network.answer_with_piece(connection, number, file, offset, Answer::Piece),
            None => {
                let reason = "there is no backup on this connection: ask for one first";
                self.answer(caller, Err(Problem::new(ProblemKind::Refused, reason)));
            }
        }
    }
}
