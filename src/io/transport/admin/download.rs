//! Backups: an operator's tool downloads the snapshots of all groups into a file. It requests the files piece by piece.
//!
//! The node keeps a snapshot's file open until the tool has it, even if it takes newer snapshots meanwhile.

use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::engine::snapshot::Meta;
use crate::messages::admin::{AdminOperation, Answer, GroupFile, Problem, ProblemKind, Response};
use crate::storage::snapshot::SnapshotFile;
use crate::storage::snapshot::backup::{BackupError, BackupSummary, BackupWriter, KeptBackup, check_backup_path};
use crate::transport::admin::client::{CallError, ToolCall, ToolConnection, mismatched_answer};
use crate::transport::admin::group_downloads::GroupDownloads;
use crate::transport::peer::peers::Peers;

/// Why a download failed. An earlier file at the same path is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    /// A request to the node failed.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The file cannot be written.
    #[error(transparent)]
    File(#[from] BackupError),
}

/// What to download.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All groups. Each snapshot contains everything that was committed before the request.
    All,
    /// All groups, in the possibly stale state that a node has. Groups that no node can send are left out.
    Stale,
    /// Only the main log, whose state lists all other groups.
    MainLog,
    /// The main log, and the group of this kind and name, with everything that was committed before the request.
    Group(String, String),
}

/// A backup that was downloaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Downloaded {
    /// The index of the main log's last entry in it.
    pub index: u64,
    /// The file.
    pub written: BackupSummary,
    /// How many other groups it contains.
    pub groups: usize,
    /// Kind and name of the groups that it lacks.
    pub groups_without_replica: Vec<(String, String)>,
    /// The previous backup at the path, if it was not replaced.
    pub kept: Option<KeptBackup>,
}

impl ToolCall {
    /// Downloads a backup to `file`, which is complete and durable when this returns. The call's timeout applies
    /// separately to the request for each snapshot and for each piece. If the node's state `is_disputed`, because the
    /// replicas differ, the previous backup at `file` is kept.
    ///
    /// # Errors
    /// The node sent no backup, a group cannot be saved, or the file cannot be written.
    pub fn download(
        &self,
        file: &Path,
        scope: Scope,
        is_disputed: bool,
        is_cancelled: &AtomicBool,
    ) -> Result<Downloaded, DownloadError> {
        // Checked first, so that no node takes a snapshot that cannot be saved.
        check_backup_path(file)?;
        let mut connection = self.connect(is_cancelled)?;
        let Answer::Backup(name) = connection.ask(self.ask.clone(), self.timeout)? else {
            return Err(mismatched_answer().into());
        };
        let mut backup = BackupWriter::begin(file)?;
        backup.set_cluster(&self.cluster);
        let main_log =
            self.save(&mut connection, &mut backup, &GroupFile { name, piece: Vec::new() }, AdminOperation::Piece)?;
        let meta = Meta::decode(&main_log.head().meta);
        // The file's checksums are right, so a state that cannot be decoded is from a newer build.
        let refused = |error| CallError::Problem(Problem::new(ProblemKind::Unsupported, format!("{error}")));
        let table = meta.map_err(refused)?.groups;
        if let Scope::Group(kind, name) = &scope
            && table.find(kind, name).is_none()
        {
            let reason = format!("the cluster has no group {name:?} of {kind:?}: `aioraft groups` lists all");
            return Err(CallError::Problem(Problem::new(ProblemKind::Refused, reason)).into());
        }
        let mut downloads = GroupDownloads::new(self, &table, scope);
        downloads.run(connection, &mut backup, is_cancelled)?;
        // After a cancellation, all members seem unreachable. Without this check, a backup with `Scope::Stale` would
        // omit their groups and still succeed.
        if is_cancelled.load(Ordering::Relaxed) {
            return Err(CallError::Lost("the call was abandoned, so the backup was not written".into()).into());
        }
        let (groups, missing) = downloads.finish()?;
        let name_of = |id| table.get(id).map(|group| (group.kind.clone(), group.name.clone()));
        let groups_without_replica = missing.without_replica.iter().filter_map(|id| name_of(*id)).collect();
        let (written, kept) = backup.finish_keeping_previous(missing, is_disputed)?;
        Ok(Downloaded { index: name.index, written, groups, groups_without_replica, kept })
    }

    /// Adds a snapshot's file to the backup. `piece` is the file's beginning, and `piece_request` builds the request
    /// for the piece at an offset.
    pub(super) fn save(
        &self,
        connection: &mut ToolConnection<'_>,
        backup: &mut BackupWriter,
        GroupFile { name, piece }: &GroupFile,
        piece_request: impl Fn(u64) -> AdminOperation,
    ) -> Result<Arc<dyn SnapshotFile>, DownloadError> {
        let mut file = backup.add(name)?;
        file.write(piece)?;
        while file.offset() < name.bytes {
            match connection.ask(piece_request(file.offset()), self.timeout)? {
                Answer::Piece(bytes) if !bytes.is_empty() => file.write(&bytes)?,
                _ => return Err(mismatched_answer().into()),
            }
        }
        Ok(file.finish()?)
    }
}

/// Answers request `number` of a tool with a piece of `file` from `offset` on, which `wrap` puts into an answer.
/// Backups and snapshots that are sent to peers share one rate limit, so that bandwidth is left for other messages.
pub(in crate::transport) fn send_piece(
    peers: &Rc<Peers>,
    connection: u64,
    number: u64,
    file: Arc<dyn SnapshotFile>,
    offset: u64,
    wrap: impl FnOnce(Vec<u8>) -> Answer + 'static,
) {
    let task_peers = Rc::clone(peers);
    peers.tasks.spawn(async move {
        let length = task_peers.services.snapshots.piece_bytes;
        let read = move || file.read_at(offset, length).map_err(|error| error.to_string());
        let answer = match task_peers.tasks.blocking(read).await {
            Some(Ok(piece)) => {
                task_peers.services.snapshots.throttle(piece.len()).await;
                wrap(piece)
            }
            Some(Err(reason)) => Answer::Problem(Problem::new(ProblemKind::Refused, reason)),
            // The transport has shut down.
            None => return,
        };
        task_peers.services.tools.answer(connection, &Response { number, answer: Some(answer) });
    });
}
