//! Opens the backups of earlier releases. Those wrote a plain snapshot file as the backup of a cluster without groups.

use std::path::Path;
use std::sync::Arc;

use super::reader::{Backup, open_section};
use super::section::Section;
use super::{BackupError, MissingGroups};
use crate::storage::snapshot::SnapshotForm;
use crate::storage::snapshot::folder::Blob;

/// Opens a snapshot file of the main log as a backup, and checks all of it.
pub(super) fn open_plain(path: &Path, file: Arc<dyn Blob>) -> Result<Backup, BackupError> {
    let main_log = open_section(path, Section { file, start: 0, bytes: u64::MAX, original_head: Vec::new() })?;
    let has_tail = main_log.head().form == SnapshotForm::WithTail;
    Ok(Backup { main_log, missing: MissingGroups::default(), has_tail, groups: Vec::new(), path: path.to_path_buf() })
}
