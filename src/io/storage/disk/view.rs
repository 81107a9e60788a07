//! Reads a data directory without changing its bytes or timestamps, and without holding a lock that could stop a node.
//!
//! The checks are those of [`open`](super::open), in the same order and with the same errors. If one of them would
//! refuse the directory, the view records the damage, and continues with what can be read.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::directory::{self, FileQueue, Listing, file_name};
use super::files::LogFiles;
use super::guard::{Guard, GuardFile};
use super::reader::DiskReader;
use super::store::LogStore;
use super::{
    LogOptions, check_files, check_sequences, check_tail, open_engine, page_cache, read_records, read_sequence,
    stray_files, truncate_torn_batches,
};
use crate::ids::GroupId;
use crate::storage::file_error;
use crate::storage::{GroupState, LogReader, StorageError};
use crate::system::files::private_dir_builder;

/// The content of a data directory at one point in time.
pub struct DirectoryView {
    /// Whether a node has it open.
    pub is_locked: bool,
    /// Its format version; `None` if it has none yet, or it cannot be read.
    pub format: Option<u64>,
    /// The guard file, which records how much of the log was synced; `None` if it is missing or cannot be read.
    pub guard: Option<GuardView>,
    /// The log, if it can be read.
    pub log: Option<LogContents>,
    /// Why a node would refuse the directory. A starting node would fail with the first of these errors.
    pub damage: Vec<StorageError>,
    fingerprint: Fingerprint,
}

/// The content of the guard file (rule D3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GuardView {
    /// Sequence number of the last batch (one atomic write to the log) that the guard records as synced.
    pub sequence: u64,
    /// How often it is updated while the log is written, if the disk is fast enough.
    pub period: Duration,
}

/// The content of the log.
pub struct LogContents {
    /// Number of files in raft-engine's two queues, append and rewrite.
    pub files: u64,
    /// Bytes in these files.
    pub bytes: u64,
    /// Sequence number of the last batch that can be read.
    pub sequence: u64,
    /// The groups.
    pub groups: BTreeMap<GroupId, GroupState>,
    /// The node's own records.
    pub node_records: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Reads entries.
    pub reader: Arc<dyn LogReader>,
}

/// The parts of a directory that must not change while it is read.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Fingerprint {
    is_locked: bool,
    listing: Listing,
    /// The guard. If a node has the directory open, only `append_first` and `rewrite_first` (the oldest files that must
    /// exist) are compared, because the log may grow while it is read.
    guard: Option<Guard>,
}

impl Fingerprint {
    fn read(dir: &Path) -> Result<Self, StorageError> {
        let is_locked = directory::is_locked(dir)?;
        // A guard that cannot be read counts as `None`, so two fingerprints of a damaged directory are equal.
        let guard = GuardFile::read(&dir.join("guard")).ok().flatten();
        // The guard is read before the files, so that they hold at least what the guard records.
        let guard = guard.map(|guard| match is_locked {
            true => Guard { append_first: guard.append_first, rewrite_first: guard.rewrite_first, ..Guard::default() },
            false => guard,
        });
        Ok(Self { is_locked, listing: Listing::read(&dir.join("log"))?, guard })
    }
}

/// Reads a data directory. If a running node has it open, the view shows a recent state, but is valid only if
/// [`DirectoryView::is_still_valid`] returns true after the view was used. Otherwise files were created or deleted
/// meanwhile.
///
/// # Errors
///
/// [`StorageError::NotADataDirectory`]; [`StorageError::NewerFormat`]; [`StorageError::Io`] if a file cannot be read.
pub fn view(dir: &Path) -> Result<DirectoryView, StorageError> {
    view_in(dir, None)
}

/// As [`view`], for a node that is about to start there. Reading the log needs a temporary directory. If the system's
/// temporary directory is not writable, as in a read-only container, one is created in `dir`.
///
/// # Errors
///
/// As [`view`].
pub fn view_before_start(dir: &Path) -> Result<DirectoryView, StorageError> {
    view_in(dir, Some(dir))
}

fn view_in(dir: &Path, fallback_temp_dir: Option<&Path>) -> Result<DirectoryView, StorageError> {
    check_is_data_directory(dir)?;
    let fingerprint = Fingerprint::read(dir)?;
    let is_locked = fingerprint.is_locked;
    let mut view = DirectoryView { is_locked, format: None, guard: None, log: None, damage: Vec::new(), fingerprint };
    view.read(dir, fallback_temp_dir)?;
    Ok(view)
}

fn check_is_data_directory(dir: &Path) -> Result<(), StorageError> {
    let not_a_data_directory = || StorageError::NotADataDirectory { path: dir.to_path_buf() };
    let entries = fs::read_dir(dir).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => not_a_data_directory(),
        _ if dir.is_file() => not_a_data_directory(), // Windows has several errors for this
        _ => file_error::io(dir, "list", error),
    })?;
    for entry in entries {
        let name = entry.map_err(|error| file_error::io(dir, "list", error))?.file_name();
        if ["LOCK", "FORMAT", "guard"].into_iter().any(|ours| name == ours) {
            return Ok(());
        }
    }
    Err(not_a_data_directory())
}

impl DirectoryView {
    /// Whether the view is still consistent: no files were created or deleted since it was taken.
    ///
    /// # Errors
    ///
    /// As [`view`].
    pub fn is_still_valid(&self, dir: &Path) -> Result<bool, StorageError> {
        Ok(Fingerprint::read(dir)? == self.fingerprint)
    }

    fn read(&mut self, dir: &Path, fallback_temp_dir: Option<&Path>) -> Result<(), StorageError> {
        let log = dir.join("log");
        let listing = self.fingerprint.listing.clone();
        if !self.is_locked {
            page_cache::unsynced_files(dir, &listing).iter().for_each(|file| page_cache::drop_clean_pages(file));
        }
        let format = directory::read_format(&dir.join("FORMAT"));
        let format = self.record_damage(format)?;
        let has_format = format != Some(None);
        self.format = format.flatten();
        self.record_damage(stray_files::check(dir, &listing))?;
        let guard = GuardFile::read(&dir.join("guard"));
        let guard = self.record_damage(guard)?;
        if guard == Some(None) && (has_format || !listing.is_empty()) {
            self.damage.push(StorageError::MissingGuard { path: dir.join("guard") });
        }
        let guard = guard.flatten();
        let period = LogOptions::default().guard_period;
        self.guard = guard.map(|Guard { sequence, .. }| GuardView { sequence, period });
        if !has_format && !listing.is_empty() {
            self.damage.push(StorageError::damaged(dir.join("FORMAT"), "it is missing, although the log exists"));
        }
        let effective_guard = guard.unwrap_or_else(|| permissive_guard(&listing));
        // raft-engine must not open files if one is missing or has an invalid header.
        if self.record_damage(check_files(&log, &listing, effective_guard))?.is_none() || listing.append.is_empty() {
            return Ok(());
        }
        let store = open_read_only(&log, &listing, effective_guard, fallback_temp_dir);
        let Some(store) = self.record_damage(store)? else { return Ok(()) };
        let tail = check_tail(&store, &listing, effective_guard);
        let sequence = match self.record_damage(tail)? {
            Some(sequence) => Some(sequence),
            // Acknowledged data is missing. The view shows the data that remains.
            None => self.record_damage(read_sequence(&store))?,
        };
        let recovered = read_records(&store, sequence.unwrap_or(0));
        let Some(recovered) = self.record_damage(recovered)? else { return Ok(()) };
        // A node that is about to start reads no entries here.
        if (recovered.groups.len() > 1 || !self.is_locked) && fallback_temp_dir.is_none() {
            // The places only make reads faster. A running node may change the files meanwhile.
            let sequences = store.files.find_places(&recovered.groups).unwrap_or_default();
            if !self.is_locked {
                self.record_damage(check_sequences(&log, &sequences, effective_guard))?;
            }
        }
        let bounds = recovered.groups.iter().map(|(group, state)| (*group, (state.truncated.0, state.last_index)));
        *store.bounds.write() = bounds.collect();
        let bytes = store.files.bytes();
        self.log = Some(LogContents {
            files: (listing.append.len() + listing.rewrite.len()) as u64,
            bytes,
            sequence: recovered.sequence,
            groups: recovered.groups,
            node_records: recovered.node_records,
            reader: Arc::new(DiskReader(Arc::new(store))),
        });
        Ok(())
    }

    /// Adds an error that means damage to `damage`, and returns `Ok(None)` for it. Any other error is returned.
    fn record_damage<T>(&mut self, result: Result<T, StorageError>) -> Result<Option<T>, StorageError> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error) if error.is_damage() => {
                self.damage.push(error);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

/// A substitute for a guard that is missing or cannot be read. It accepts the files that exist.
fn permissive_guard(listing: &Listing) -> Guard {
    let first = |queue| listing.files_of(queue).first().copied().unwrap_or(1);
    Guard { append_first: first(FileQueue::Append), rewrite_first: first(FileQueue::Rewrite), ..Guard::default() }
}

/// Opens the log read-only, as [`open_with`](super::open_with) does before it changes anything.
fn open_read_only(
    log: &Path,
    listing: &Listing,
    effective_guard: Guard,
    fallback_temp_dir: Option<&Path>,
) -> Result<LogStore, StorageError> {
    let files = LogFiles::read_only(log, effective_guard);
    truncate_torn_batches(log, listing, &files)?;
    recover_read_only(log, listing, files, fallback_temp_dir)
}

/// Lets raft-engine recover the log from these read-only `files`.
pub(super) fn recover_read_only(
    log: &Path,
    listing: &Listing,
    files: LogFiles,
    fallback_temp_dir: Option<&Path>,
) -> Result<LogStore, StorageError> {
    // The directory is needed until raft-engine has opened the files.
    let dir = TemporaryDir::new(&std::env::temp_dir(), listing);
    let dir = dir.or_else(|error| fallback_temp_dir.map_or(Err(error), |parent| TemporaryDir::new(parent, listing)))?;
    let engine = open_engine(&dir.0, log, &files, LogOptions::default())?;
    let store = LogStore::new(engine, None, files, log);
    // If a file was shortened meanwhile, raft-engine may have stopped before the end of the log.
    store.files.take_failure().map_or(Ok(store), Err)
}

/// A temporary directory in which raft-engine opens a log read-only.
///
/// raft-engine lists and locks its directory, and creates files there. So it gets this one, which has an empty file for
/// each file of the log. [`LogFiles`] then lets it read the log's files instead. The directory is removed when this is
/// dropped.
struct TemporaryDir(PathBuf);

impl TemporaryDir {
    /// Creates the directory in `parent`, with an empty file for each one in `listing`.
    fn new(parent: &Path, listing: &Listing) -> Result<Self, StorageError> {
        let random =
            getrandom::u64().map_err(|error| temporary_dir_error(parent)(io::Error::other(error.to_string())))?;
        let path = parent.join(format!("aioraft-{random:016x}"));
        private_dir_builder().create(&path).map_err(temporary_dir_error(&path))?;
        let dir = Self(path);
        dir.fill(listing).map_err(temporary_dir_error(&dir.0))?;
        Ok(dir)
    }

    fn fill(&self, listing: &Listing) -> io::Result<()> {
        let append = listing.append.iter().map(|number| file_name(FileQueue::Append, *number));
        let rewrite = listing.rewrite.iter().map(|number| file_name(FileQueue::Rewrite, *number));
        append.chain(rewrite).try_for_each(|name| File::create(self.0.join(name)).map(drop))
    }
}

fn temporary_dir_error(path: &Path) -> impl FnOnce(io::Error) -> StorageError + '_ {
    move |source| StorageError::TemporaryDir { path: path.to_path_buf(), source }
}

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        // If this fails, only empty files are left.
        let _ = fs::remove_dir_all(&self.0);
    }
}
