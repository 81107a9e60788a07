//! Checks that the data directory still has the node's files (rule D4).
//!
//! A file that is open can be written and synced after it was deleted, renamed or replaced. The node would acknowledge
//! entries and votes that its next start does not find. A missing snapshot is only reported, because the node can write
//! a new one (rule D11).

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use super::files::LogFiles;
use super::{SNAPSHOTS_DIR, directory};
use crate::storage::StorageError;
use crate::storage::file_error;
use crate::storage::snapshot::{SnapshotName, complete_file_name};
use crate::system::files::{FileId, private_dir_builder};

/// Changes of a directory within this time can get the same modification time.
const MODIFICATION_TIME_STEP: Duration = Duration::from_secs(2);

/// The periodic check.
pub(super) struct PresenceCheck {
    dir: PathBuf,
    /// The files besides the log's that stay open.
    open_files: Vec<(PathBuf, FileId)>,
    period: Duration,
    checked_at: Instant,
    /// The modification time of the snapshots' directory at the last check, and when a check first found that time.
    snapshots_modified: Option<(SystemTime, Instant)>,
    missing_snapshots: Vec<SnapshotName>,
}

impl PresenceCheck {
    /// A check of the data directory `dir`, which this process has just opened.
    pub fn new(dir: &Path, period: Duration) -> Result<Self, StorageError> {
        let identify = |name| {
            let path = dir.join(name);
            let id = FileId::at(&path).map_err(|error| file_error::io(&path, "find", error))?;
            Ok((path, id))
        };
        let open_files = ["LOCK", "guard"].into_iter().map(identify).collect::<Result<_, StorageError>>()?;
        Ok(Self {
            dir: dir.to_path_buf(),
            open_files,
            period,
            checked_at: Instant::now(),
            snapshots_modified: None,
            missing_snapshots: Vec::new(),
        })
    }

    /// Takes the snapshots whose files the last check has not found.
    pub fn take_missing_snapshots(&mut self) -> Vec<SnapshotName> {
        std::mem::take(&mut self.missing_snapshots)
    }

    /// Checks the files if that is due. `snapshots` are those that the log names. Returns the time until the next
    /// check.
    pub fn run_if_due(
        &mut self,
        files: &LogFiles,
        snapshots: impl Iterator<Item = SnapshotName>,
    ) -> Result<Duration, StorageError> {
        let remaining = self.period.saturating_sub(self.checked_at.elapsed());
        if !remaining.is_zero() {
            return Ok(remaining);
        }
        self.checked_at = Instant::now();
        find(&self.dir)?;
        for (path, id) in self.open_files.iter().chain(&files.open_files()) {
            if unless_missing(path, FileId::at(path))?.is_some_and(|found| found != *id) {
                return Err(StorageError::Displaced { path: path.clone(), how: "replaced" });
            }
        }
        files.check_guard()?;
        find(&self.dir.join("FORMAT"))?;
        self.check_snapshots(snapshots)?;
        Ok(self.period)
    }

    /// There can be thousands of snapshots, so their directory is listed only if it has changed.
    fn check_snapshots(&mut self, snapshots: impl Iterator<Item = SnapshotName>) -> Result<(), StorageError> {
        let dir = self.dir.join(SNAPSHOTS_DIR);
        // This does not create the data directory, which may just have been deleted.
        if find(&dir).is_err() && private_dir_builder().create(&dir).is_ok() {
            directory::sync(&self.dir)?;
        }
        let Some(modified) = find(&dir)?.and_then(|found| found.modified().ok()) else { return Ok(()) };
        let known = self.snapshots_modified.filter(|(before, _)| *before == modified);
        let since = known.map_or(self.checked_at, |(_, since)| since);
        if self.checked_at.duration_since(since) > MODIFICATION_TIME_STEP + self.period {
            return Ok(());
        }
        let list = || fs::read_dir(&dir)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<BTreeSet<_>>>();
        // The process may have no free file descriptor at the moment.
        let Ok(listed) = list() else { return Ok(()) };
        self.snapshots_modified = Some((modified, since));
        // A listing can miss a file that is replaced meanwhile, so the node verifies these.
        self.missing_snapshots = snapshots.filter(|name| !listed.contains(&complete_file_name(*name))).collect();
        Ok(())
    }
}

fn find(path: &Path) -> Result<Option<Metadata>, StorageError> {
    unless_missing(path, fs::metadata(path))
}

/// Fails if nothing has this path. Other errors do not show that, and give `None`.
fn unless_missing<T>(path: &Path, found: io::Result<T>) -> Result<Option<T>, StorageError> {
    match found {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Err(StorageError::Displaced { path: path.to_path_buf(), how: "deleted or moved" })
        }
        found => Ok(found.ok()),
    }
}
