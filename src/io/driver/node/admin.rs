//! Sends a node's answers to operators' tools. The node decides ([`crate::node::admin`]); the driver adds its status
//! and the files of backups.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::Driver;
use crate::engine::{GroupId, MAIN_LOG};
use crate::messages::admin::{Answer, GroupFile, Problem, ProblemKind, Response};
use crate::node::admin::{Caller, ToTool};
use crate::storage::snapshot::SnapshotFile;

/// How many snapshots stay open for each connection, besides that of the main log. The oldest is closed first. A tool
/// requests only a few snapshots in advance, and requests no more while it downloads a large one. So the file that it
/// is reading is never closed.
const GROUP_FILES_MAX: usize = 16;

/// The snapshots that tools read as backups.
#[derive(Debug, Default)]
pub(super) struct BackupFiles {
    /// The main log's snapshot that each connection reads. An open file stays readable after it is removed.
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
        if file.name().group == MAIN_LOG {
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
        if group == MAIN_LOG {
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
            ToTool::Status => Answer::Status(Box::new(self.service().status_for_operators())),
            ToTool::Backup(name) => match self.data.snapshots.open(&name) {
                Ok(file) => {
                    self.backup_files.keep_open(connection, Arc::clone(&file));
                    if name.group != MAIN_LOG {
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
}
