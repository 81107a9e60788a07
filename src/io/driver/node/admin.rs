//! Sends a node's answers to operators' tools. The node decides ([`crate::node::admin`]); the driver adds its status
//! and the files of backups.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::Driver;
use crate::engine::{GroupId, FIRST_GROUP};
use crate::messages::admin::{Answer, GroupFile, ListedPeer, Problem, ProblemKind, Response, Status};
use crate::node::admin::{Caller, ToTool};
use crate::port::PeerStatus;
use crate::storage::snapshot::SnapshotFile;

/// How many snapshots stay open for each connection, besides that of the first group (the cluster's own log). The
/// oldest is closed first. A tool requests only a few snapshots in advance, and requests no more while it downloads a
/// large one. So the file that it is reading is never closed.
const GROUP_FILES_MAX: usize = 16;

/// The snapshots that tools read as backups.
#[derive(Debug, Default)]
pub(super) struct BackupFiles {
    /// The first group's snapshot that each connection reads. An open file stays readable after it is removed.
    files: BTreeMap<u64, Arc<dyn SnapshotFile>>,
    /// The last snapshots of other groups for each connection, oldest first.
    group_files: BTreeMap<u64, VecDeque<Arc<dyn SnapshotFile>>>,
}

impl BackupFiles {
    /// Closes the files of a tool that has disconnected.
    pub fn forget(&mut self, connection: u64) {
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
    /// Sends a tool the node's answer.
    pub(super) fn answer_tool(&mut self, Caller { connection, number }: Caller, answer: ToTool) {
        let refused = |reason: &str| Answer::Problem(Problem::new(ProblemKind::Refused, reason));
        let answer = match answer {
            ToTool::Answer(answer) => *answer,
            ToTool::Status => Answer::Status(Box::new(self.status_for_operators())),
            ToTool::Backup(name) => match self.data.snapshots.open(&name) {
                Ok(file) => {
                    self.backup_files.keep_open(connection, Arc::clone(&file));
                    if name.group != FIRST_GROUP {
                        let wrap = move |piece| Answer::GroupFile(GroupFile { name, piece });
                        return self.network.answer_with_piece(connection, number, file, 0, wrap);
                    }
                    Answer::Backup(name)
                }
                Err(error) => refused(&error.to_string()),
            },
            ToTool::Piece { group, offset } => match self.backup_files.file_of(connection, group) {
                Some(file) => return self.network.answer_with_piece(connection, number, file, offset, Answer::Piece),
                None => refused("there is no backup on this connection: ask for one first"),
            },
        };
        self.network.answer(connection, &Response { number, answer: Some(answer) });
    }

    pub(super) fn status_for_operators(&mut self) -> Status {
        self.publish_status();
        self.published_status()
    }

    fn published_status(&self) -> Status {
        let status = self.port.status.lock().clone();
        let of_groups = status.group_health.as_ref().and_then(|health| health.trouble.clone());
        let troubles = [self.node.obstacle(&self.network), of_groups, status.out_of_reach, status.certificates_trouble];
        let trouble = troubles.into_iter().flatten().collect::<Vec<_>>();
        Status {
            cluster: self.options.cluster.clone(),
            id: status.id,
            address: self.node.own_address(&self.network),
            version: env!("CARGO_PKG_VERSION").into(),
            role: status.role.into(),
            term: status.term,
            leader: status.leader.unwrap_or_default(),
            trouble: (!trouble.is_empty()).then(|| trouble.join("; ")),
            commit: status.commit,
            applied: status.applied,
            application_applied: self.port.cursor.applied(),
            first_index: status.first_index,
            last_index: status.last_index,
            snapshot_index: status.snapshot_index,
            snapshot_bytes: status.snapshot_bytes,
            timestamp_ns: status.timestamp_ns,
            boot: status.boot,
            pending_proposals: status.pending_proposals,
            peers: status.peers.into_iter().map(listed_peer).collect(),
            lists_locks: true,
            difference: status.difference,
            memory: status.memory,
            memory_trouble: status.memory_trouble,
            groups: status.groups,
            group_health: status.group_health,
            ..Status::default().with_engine_counters(status.engine_counters).with_log_counters(status.log_counters)
        }
    }

    /// The status that the clients of a group get.
    pub(super) fn status_for_clients(&mut self, group: GroupId) -> Status {
        let Some(replica) = self.node.group(group).filter(|_| group != FIRST_GROUP) else {
            return self.status_for_operators();
        };
        // Thousands of groups may ask in one round.
        let status = self.published_status();
        let engine = replica.engine.status();
        Status {
            role: engine.role.into(),
            term: engine.term,
            leader: engine.leader.unwrap_or_default(),
            commit: engine.commit,
            applied: engine.applied,
            application_applied: self.ports.get(group).map_or(0, |port| port.cursor.applied()),
            first_index: engine.first_index,
            last_index: engine.last_index,
            snapshot_index: engine.snapshot_index,
            snapshot_bytes: engine.snapshot_bytes,
            timestamp_ns: engine.timestamp_ns,
            group_health: None,
            ..status.with_engine_counters(engine.counters)
        }
    }
}

fn listed_peer(status: PeerStatus) -> ListedPeer {
    let PeerStatus { id, address, connected, trouble, matched, state, .. } = status;
    ListedPeer { id, address, connected, trouble, matched, state: state.map(str::to_owned) }
}
