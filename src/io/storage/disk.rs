//! The log on disk: raft-engine 0.4.2, and the code that works around its defects.
//!
//! # The data directory
//!
//! | file | content |
//! |---|---|
//! | `LOCK` | locked (flock) while a node has the directory open |
//! | `FORMAT` | `aioraft data directory, format 1`: the version of all formats in the directory. It is raised before the first write that older releases cannot read (rule R3) |
//! | `guard` | the tail guard, which records what was durable (`disk/guard.rs`) |
//! | `reserve` | disk space for when the disk is full; created with the log's second file (`disk/reserve.rs`) |
//! | `log/*.raftlog` | raft-engine's append queue. A file takes a quarter of `Config.log_bytes`, or less on a small volume |
//! | `log/*.rewrite` | raft-engine's rewrite queue: live data that an earlier release has copied from old append files. The next purge empties it |
//! | `log/LOCK` | raft-engine's lock |
//! | `snapshots/*.snapshot` | complete snapshots. One is in use once a record in the log names it (rule D1) |
//! | `snapshots/*.part` | incomplete snapshots (`snapshot/file_name.rs`) |
//! | `key-outcomes/*` | the outcomes of keyed commands, if the state machine stores its own state. The Python bridge writes them (`key_outcomes/journal.rs`) |
//!
//! A node opens the directory with [`open`]. [`view()`] reads it without changing it.
//!
//! # The content of the log
//!
//! raft-engine stores two things for each Raft group: entries, and key-value pairs, which are called *records* here.
//!
//! Each [`WriteBatch`](super::WriteBatch) is one batch of raft-engine. An entry is stored in its group as a version
//! byte and the entry's protobuf encoding. A record has a version and the group's id in front (`disk/records.rs`).
//! Besides the caller's records, each group has three records: its first and last index, the terms of its entries, and
//! its hard state with the index of the last configuration change. So opening a log decodes no entries. The log uses
//! four groups of its own at the end of the id space: one for the sequence number of the batch, one for the node's
//! records, and two for the probe entries that clear raft-engine's block cache (defect 8). A group that retains compacted
//! entries has a fourth record, which says where they begin (`disk/retention.rs`). The node remembers
//! its retention in a record of its own (`disk/history.rs`).
//!
//! # Defects of raft-engine
//!
//! 1. After a failed fsync it panics, or reports success. So `disk/files.rs` hides the failure from raft-engine and
//!    refuses all further changes, and `disk/store.rs` returns the error. raft-engine is then leaked, because dropping
//!    it would sync.
//! 2. If it writes again after the disk was full, the directory cannot be opened any more. So `disk/files.rs` refuses
//!    all writes after the first failure.
//! 3. It silently truncates the log at the first damage. The guard and the sequence number detect that
//!    (`disk/guard.rs`). One case is missed: damage to data that was synced after the last update of the guard looks
//!    like the torn end of the log. The guard is updated every 100 ms; on a slow disk, the interval is ten times as
//!    long as the last update took. A kill loses no data, and neither does power loss if the disk honours fsync.
//! 4. If a file in the middle is missing, it silently drops all files before it. The files are checked before
//!    raft-engine opens them, and each group's recovered entries are compared with its bounds. Nor does it notice
//!    that an earlier file was truncated between two batches. The sequence numbers of adjacent files show that.
//! 5. It accepts entries with a gap, and can then not open the log. `GroupState::apply` refuses them before the write.
//! 6. It does not sync directory entries. [`open`] does.
//! 7. Its purge copies the entries of all small groups in one call, and keeps 1.7 KB of memory for each group that was
//!    ever removed. So raft-engine only drops files: `disk/purge.rs` decides when, and what is copied before, and
//!    `disk/reclaimer.rs` deletes them.
//! 8. Its block cache mixes up the logs that one thread reads (`disk/block_cache.rs`).
//! 9. `Engine::sync` does nothing: it writes an empty batch, which returns early. aioraft never calls it, and writes no
//!    empty batches, because each contains its sequence number.
//! 10. A flipped bit in a file's header makes it allocate memory until the process aborts. The headers are checked
//!     before raft-engine opens the files (`disk/directory.rs`). If a crash has left the newest file without a header,
//!     raft-engine writes one of an older version, so both versions are valid.
//! 11. When it opens a log, it checks the end of each batch, but not its entries. If power loss has torn a batch in its
//!     middle, reading it later fails. `disk/torn_batch.rs` searches the newest file for such a batch.
//! 12. To read one entry, it reads those of all groups in that batch. `disk/entry_offsets.rs` has the place of each.
//! 13. If entries of the rewrite queue were replaced by fewer, and all of those were compacted, the rest of the old ones
//!     reappears when the log is opened. The group's bounds count, and `DiskWriter::start` removes these entries.
//! 14. When it begins a new file, it opens the directory itself, and panics if no file descriptor is free.
//!     `disk/store.rs` waits, and tries again.
//! 15. It takes a copy such as `0000000000000001-backup.raftlog` for a file of the log, and panics at some names that are
//!     not ASCII. `disk/stray_files.rs` refuses a log with such a file.

mod batch_items;
mod block_cache;
mod directory;
mod directory_check;
mod entry_offsets;
mod files;
mod guard;
mod guard_timer;
mod history;
mod page_cache;
#[cfg(feature = "mutants")]
pub mod power_loss;
mod preallocation;
mod purge;
mod reader;
mod reclaimer;
mod records;
mod reserve;
pub mod restore_mark;
mod retention;
mod space;
mod store;
mod stored_entry;
mod stray_files;
mod torn_batch;
mod view;
mod writer;

#[cfg(test)]
mod directory_check_tests;
#[cfg(test)]
mod faults;
#[cfg(fuzzing)]
#[path = "../../../fuzz/support/log.rs"]
mod fuzzing;
#[cfg(test)]
mod group_tests;
#[cfg(test)]
mod reclaimer_tests;
#[cfg(test)]
mod retention_tests;
#[cfg(test)]
mod snapshot_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod view_tests;

use std::collections::BTreeMap;
use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft_engine::{Config, Engine, ReadableSize, RecoveryMode};

pub(super) use self::directory::if_exists;
pub(crate) use self::directory::{DataDirLock, is_locked};
use self::directory::{FileQueue, Listing};
use self::directory_check::PresenceCheck;
use self::files::LogFiles;
#[cfg(fuzzing)]
pub use self::fuzzing::read_anything;
use self::guard::{Guard, GuardFile};
use self::history::HistoryRecord;
pub use self::history::RetentionSetting;
use self::reader::DiskReader;
pub(crate) use self::reclaimer::Reclaimer;
use self::records::Record;
use self::reserve::Reserve;
pub(crate) use self::reserve::{free_bytes, is_disk_full, log_bytes_max};
use self::store::LogStore;
pub use self::view::{DirectoryView, GuardView, LogContents, view, view_before_start};
use self::writer::DiskWriter;
use super::snapshot::{self, DiskFolder};
use super::{GroupState, MAX_GROUP, OpenLog, Retention, StorageError};
use crate::ids::GroupId;
use crate::mutants::{self, Mutant};
use crate::storage::file_error;
use crate::system::files::private_dir_builder;

/// The group that holds the sequence number of the last batch.
const SEQUENCE_GROUP: GroupId = GroupId::MAX - 3;
/// The group that holds the node's records.
const NODE_GROUP: GroupId = GroupId::MAX - 4;

/// The directory of the snapshot files, inside the data directory.
pub(crate) const SNAPSHOTS_DIR: &str = "snapshots";

/// Sizes and intervals of a log. Tests use smaller ones.
#[derive(Clone, Copy, Debug)]
struct LogOptions {
    file_bytes: u64,
    purge_threshold_bytes: u64,
    /// Disk space to reserve for when the disk is full; 0 for a log that does not check the free space.
    reserve_bytes: u64,
    guard_period: Duration,
    /// The interval between two updates of the guard is at least this many times the duration of the last update, so
    /// that updates do not keep a slow disk busy.
    guard_interval_factor: u32,
    /// How often the log checks that the data directory still has its files; `None` for never.
    presence_period: Option<Duration>,
    retention: Option<Retention>,
    /// That of a node, which decides `retention` together with what the directory remembers. `None` for tools.
    retention_setting: Option<RetentionSetting>,
    /// Whether a purge waits until its files are deleted. The simulator's runs must not depend on another thread.
    waits_for_deletions: bool,
}

/// The size at which a log is purged, if its volume is large enough.
pub const LOG_BYTES: u64 = 256 << 20;

/// The smallest size of a log file. With smaller files the log would have more of them, and creating a file takes
/// longer the more files there are.
const FILE_BYTES_MIN: u64 = 1 << 20;

/// The largest reserve.
const RESERVE_BYTES_MAX: u64 = 16 << 20;

impl LogOptions {
    /// Options of a log that is purged at a size of about `log_bytes`.
    fn sized(log_bytes: u64) -> Self {
        let file_bytes = (log_bytes / 4).max(FILE_BYTES_MIN);
        Self {
            file_bytes,
            purge_threshold_bytes: 4 * file_bytes,
            reserve_bytes: (file_bytes / 2).min(RESERVE_BYTES_MAX),
            presence_period: Some(Duration::from_secs(1)),
            ..Self::default()
        }
    }
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            file_bytes: LOG_BYTES / 4,
            purge_threshold_bytes: LOG_BYTES,
            reserve_bytes: 0,
            guard_period: Duration::from_millis(100),
            guard_interval_factor: 10,
            presence_period: None,
            retention: None,
            retention_setting: None,
            waits_for_deletions: false,
        }
    }
}

/// Opens the log in a data directory, and creates the directory and the log if they do not exist.
///
/// The returned state is durable. The directory stays locked until the writer, the reader and the snapshot store are
/// dropped, or, after an error of the disk, until the process ends. The entries that the log's node has retained stay.
///
/// # Errors
///
/// [`StorageError::Locked`] if another node uses the directory; [`StorageError::NewerFormat`];
/// [`StorageError::MissingGuard`], [`StorageError::LostTail`] and [`StorageError::Damaged`] if data is missing or
/// damaged. The log's files are then unchanged.
pub fn open(dir: &Path) -> Result<OpenLog, StorageError> {
    let sized = LogOptions::sized(LOG_BYTES.min(log_bytes_max(dir)));
    into_open_log(dir, open_with(dir, LogOptions { retention: Some(Retention::UNLIMITED), ..sized })?)
}

/// As [`open`], for a log that is purged at a size of about `log_bytes`, or at `log_bytes_max(dir)` if that is less.
/// An existing log may have files of other sizes. Unless `retention` lets its history go on, it loses that.
///
/// # Errors
///
/// As [`open`].
pub fn open_for_node(dir: &Path, log_bytes: u64, retention: RetentionSetting) -> Result<OpenLog, StorageError> {
    let options =
        LogOptions { retention_setting: Some(retention), ..LogOptions::sized(log_bytes.min(log_bytes_max(dir))) };
    into_open_log(dir, open_with(dir, options)?)
}

/// The free space that a node needs on the volume of `path` to start and to take a small snapshot.
pub(crate) fn free_bytes_needed_to_start(path: &Path) -> u64 {
    LogOptions::sized(LOG_BYTES.min(log_bytes_max(path))).reserve_bytes
}

/// Opens a log for the simulator, which decides which writes survive a power loss. Every call of
/// [`LogWriter::maintain`](super::LogWriter::maintain) updates the guard, so that runs do not depend on the real clock.
#[cfg(feature = "mutants")]
pub fn open_simulated(
    dir: &Path,
    file_bytes: u64,
    retention: Option<Retention>,
) -> Result<(OpenLog, power_loss::Power), StorageError> {
    let options = LogOptions {
        file_bytes,
        guard_period: Duration::ZERO,
        guard_interval_factor: 0,
        retention,
        waits_for_deletions: true,
        ..LogOptions::default()
    };
    let parts = open_with(dir, options)?;
    let power = parts.0.store.files.power();
    power.start_recording();
    Ok((into_open_log(dir, parts)?, power))
}

fn into_open_log(
    dir: &Path,
    (writer, reader, recovered): (DiskWriter, DiskReader, Recovered),
) -> Result<OpenLog, StorageError> {
    let reclaimer = writer.store.files.reclaimer().clone();
    let folder = DiskFolder::of_node(&dir.join(SNAPSHOTS_DIR), writer.store.lock.clone(), reclaimer);
    Ok(OpenLog {
        writer: Box::new(writer),
        reader: Arc::new(reader),
        groups: recovered.groups,
        node_records: recovered.node_records,
        snapshots: Arc::new(snapshot::FolderStore::new(folder)),
    })
}

fn open_with(dir: &Path, mut options: LogOptions) -> Result<(DiskWriter, DiskReader, Recovered), StorageError> {
    let log_dir = dir.join("log");
    directory::create(dir, fs::DirBuilder::new())?;
    let lock = Arc::new(directory::lock(dir)?);
    let reserve = (options.reserve_bytes > 0).then(|| Reserve::new(dir, options.reserve_bytes));
    if let Some(reserve) = &reserve {
        // Opening a log writes to it, which fails if the disk is full.
        if reserve.free_bytes().is_some_and(|free| free < reserve.bytes()) && reserve.release() {
            tracing::warn!(dir = %dir.display(), "the disk is full: the node starts with the space that it has reserved");
        }
    }
    let format = directory::read_format(&dir.join("FORMAT"))?;
    let listing = Listing::read(&log_dir)?;
    stray_files::check(dir, &listing)?;
    for file in page_cache::unsynced_files(dir, &listing) {
        page_cache::sync_and_drop(&file)?;
    }
    let guard_file = open_guard(&dir.join("guard"), format.is_some(), &listing)?;
    if format.is_none() {
        if !listing.is_empty() {
            return Err(StorageError::damaged(dir.join("FORMAT"), "it is missing, although the log exists"));
        }
        directory::write_format(&dir.join("FORMAT"), directory::FORMAT)?;
    }
    let guard = guard_file.get();
    check_files(&log_dir, &listing, guard)?;
    // An existing data directory may lack this one: early builds of aioraft did not create it.
    directory::create(&dir.join(SNAPSHOTS_DIR), private_dir_builder())?;
    directory::create(&log_dir, private_dir_builder())?;

    remove_engine_lock(&log_dir)?;
    let files = LogFiles::new(Arc::new(Mutex::new(guard_file)), reserve, Reclaimer::new(options.purge_threshold_bytes));
    truncate_torn_batches(&log_dir, &listing, &files)?;
    let engine = open_engine(&log_dir, &log_dir, &files, options)?;
    let store = LogStore::new(engine, Some(lock), files, &log_dir);
    let sequence = check_tail(&store, &listing, guard)?;
    for truncation in store.files.deferred_truncations() {
        tracing::info!(file = %truncation.path.display(), bytes = truncation.bytes, "truncated the incomplete end of the log");
    }
    let mut recovered = read_records(&store, sequence)?;
    let mut history = HistoryRecord::read(&recovered.node_records);
    if let Some(setting) = options.retention_setting {
        let now = std::time::SystemTime::now();
        (history, options.retention) = history.with_unseen_losses(&recovered, now).at_start(setting, now);
    }
    if options.retention.is_none() {
        recovered.groups.values_mut().for_each(retention::forget);
    }
    let sequences = store.files.find_places(&recovered.groups)?;
    check_sequences(&log_dir, &sequences, guard)?;

    // The log is complete. Only now may its files be changed.
    store.files.apply_deferred()?;
    directory::sync(&log_dir)?;
    let store = Arc::new(store);
    let presence = options.presence_period.map(|period| PresenceCheck::new(dir, period)).transpose()?;
    let mut writer = DiskWriter::new(store.clone(), &recovered, options, history, presence);
    writer.start()?;
    Ok((writer, DiskReader(store), recovered))
}

/// Removes raft-engine's lock file: a child process of a killed node may still hold that lock. The data directory's
/// lock, which this process holds, is sufficient.
fn remove_engine_lock(log_dir: &Path) -> Result<(), StorageError> {
    let path = log_dir.join("LOCK");
    directory::if_exists(fs::remove_file(&path)).map(drop).map_err(|error| file_error::io(path, "remove", error))
}

/// Opens the guard file, or creates it in a new directory. The guard is created before the first file of the log, so if
/// a log has no guard, the guard was lost.
fn open_guard(path: &Path, has_format: bool, listing: &Listing) -> Result<GuardFile, StorageError> {
    match GuardFile::open(path)? {
        Some(guard) => Ok(guard),
        None if has_format || !listing.is_empty() => Err(StorageError::MissingGuard { path: path.to_path_buf() }),
        None => GuardFile::create(path),
    }
}

/// Checks the log's files before raft-engine opens them.
fn check_files(log_dir: &Path, listing: &Listing, guard: Guard) -> Result<(), StorageError> {
    for (queue, first) in [(FileQueue::Append, guard.append_first), (FileQueue::Rewrite, guard.rewrite_first)] {
        listing.check_complete(log_dir, queue, first)?;
        listing.check_headers(log_dir, queue)?;
    }
    if listing.append.is_empty() && guard.sequence > 0 {
        return Err(StorageError::LostTail { file: log_dir.to_path_buf(), expected: guard.sequence, found: 0 });
    }
    Ok(())
}

/// Truncates torn batches from the newest file of each queue. Only that file can hold data that was not synced.
fn truncate_torn_batches(log_dir: &Path, listing: &Listing, files: &LogFiles) -> Result<(), StorageError> {
    for queue in [FileQueue::Append, FileQueue::Rewrite] {
        let Some(&number) = listing.files_of(queue).last() else { continue };
        let path = log_dir.join(directory::file_name(queue, number));
        let Some(header) = directory::header_len(&directory::read_header(&path)?) else { continue };
        let torn = torn_batch::find_first_torn(&path, header as u64);
        if let Some(bytes) = torn.map_err(|error| file_error::io(&path, "read", error))? {
            files.truncate_before_opening(queue, number, bytes);
        }
    }
    Ok(())
}

/// Opens raft-engine in `dir`. That is the log's directory, or a temporary one if the log is opened read-only.
fn open_engine(
    dir: &Path,
    log_dir: &Path,
    files: &LogFiles,
    options: LogOptions,
) -> Result<Engine<LogFiles>, StorageError> {
    let dir = dir.to_str().ok_or_else(|| {
        file_error::io(log_dir, "use", std::io::Error::new(std::io::ErrorKind::InvalidInput, "its name is not UTF-8"))
    })?;
    let config = Config {
        dir: dir.to_owned(),
        // raft-engine's strict mode would refuse every log after a kill, because preallocated files end with zeros.
        recovery_mode: RecoveryMode::TolerateTailCorruption,
        recovery_threads: 1,
        recovery_read_block_size: ReadableSize::kb(64),
        // Most batches are small, and large commands are often compressed already.
        batch_compression_threshold: ReadableSize(0),
        target_file_size: ReadableSize(options.file_bytes),
        // Unused, since `PurgePlan` decides when to purge. It must not be less than a file.
        purge_threshold: ReadableSize(options.file_bytes),
        // Free the space of purged files instead of keeping them for reuse.
        enable_log_recycle: false,
        ..Config::default()
    };
    store::catch_panic(|| Engine::open_with_file_system(config, Arc::new(files.clone()))).map_err(|error| {
        files.drop_deferred();
        files.take_failure().unwrap_or_else(|| match error {
            raft_engine::Error::Io(error) => file_error::io(log_dir, "open", error),
            error => StorageError::damaged(log_dir, error.to_string()),
        })
    })
}

/// The records that were recovered from the log.
struct Recovered {
    groups: BTreeMap<GroupId, GroupState>,
    node_records: BTreeMap<Vec<u8>, Vec<u8>>,
    sequence: u64,
}

/// Compares the recovered data with the guard (rule D3). Returns the sequence number of the last batch.
fn check_tail(store: &LogStore, listing: &Listing, guard: Guard) -> Result<u64, StorageError> {
    let truncations = store.files.deferred_truncations();
    for truncation in &truncations {
        // Only the newest file can have a torn end: the others were synced when the next one was created.
        if listing.files_of(truncation.queue).last() != Some(&truncation.number) {
            let detail = format!("it was written completely, but can be read only up to byte {}", truncation.bytes);
            return Err(StorageError::damaged(&truncation.path, detail));
        }
    }
    let log_dir = &store.log_dir;
    let sequence = read_sequence(store)?;
    if sequence < guard.sequence && !mutants::on(Mutant::IgnoreGuard) {
        let newest = listing.append.last().map(|number| log_dir.join(directory::file_name(FileQueue::Append, *number)));
        let file = truncations
            .iter()
            .find(|truncation| truncation.queue == FileQueue::Append)
            .map(|truncation| truncation.path.clone());
        let file = file.or(newest).unwrap_or_else(|| log_dir.clone());
        return Err(StorageError::LostTail { file, expected: guard.sequence, found: sequence });
    }
    let rewrite_bytes = store.files.written_bytes(FileQueue::Rewrite, guard.rewrite_last);
    if guard.rewrite_last >= guard.rewrite_first && rewrite_bytes < guard.rewrite_bytes {
        let detail = format!("{} bytes of it were durable, but only {rewrite_bytes} can be read", guard.rewrite_bytes);
        return Err(StorageError::damaged(
            log_dir.join(directory::file_name(FileQueue::Rewrite, guard.rewrite_last)),
            detail,
        ));
    }
    Ok(sequence)
}

/// Checks that each file of the append queue continues where the one before it ends (rule D3). A file that was truncated
/// between two batches looks complete, and the later files satisfy the guard. It may have lost a vote.
fn check_sequences(
    log_dir: &Path,
    sequences: &BTreeMap<u64, RangeInclusive<u64>>,
    guard: Guard,
) -> Result<(), StorageError> {
    // Earlier files are being deleted, and the log needs nothing of them.
    let files = sequences.range(guard.append_first..);
    for ((number, earlier), (_, later)) in files.clone().zip(files.skip(1)) {
        if *later.start() > earlier.end().saturating_add(1) {
            let detail =
                format!("it ends with batch {}, but the log continues with batch {}", earlier.end(), later.start());
            return Err(StorageError::damaged(log_dir.join(directory::file_name(FileQueue::Append, *number)), detail));
        }
    }
    Ok(())
}

fn read_sequence(store: &LogStore) -> Result<u64, StorageError> {
    match store.peek(|engine| engine.get(SEQUENCE_GROUP, records::SEQUENCE)) {
        Some(record) => records::read_number(&store.log_dir, SEQUENCE_GROUP, &record),
        None => Ok(0),
    }
}

/// Reads the records of the groups and of the node, and checks that each group's entries are complete.
fn read_records(store: &LogStore, sequence: u64) -> Result<Recovered, StorageError> {
    let mut groups = BTreeMap::new();
    for group in store.peek(Engine::raft_groups) {
        if group <= MAX_GROUP {
            groups.insert(group, read_group(store, group)?);
        }
    }
    let mut node_records = BTreeMap::new();
    for (key, record) in scan_records(store, NODE_GROUP)? {
        let value = records::unseal(&store.log_dir, NODE_GROUP, &record)?;
        node_records.insert(key.get(1..).unwrap_or_default().to_vec(), value.to_vec());
    }
    Ok(Recovered { groups, node_records, sequence })
}

fn read_group(store: &LogStore, group: GroupId) -> Result<GroupState, StorageError> {
    let mut state = records::read_group(&store.log_dir, group, &scan_records(store, group)?)?;
    let truncated = state.truncated.0;
    let last = state.last_index;
    let span = store.peek(|engine| engine.first_index(group).zip(engine.last_index(group)));
    // Truncated entries can reappear if a purge has deleted the file with raft-engine's record of the truncation.
    let is_complete = match span.filter(|(_, found)| *found > truncated) {
        // A group without entries may get replaced ones back (defect 13).
        Some((first, found)) => first <= truncated.saturating_add(1) && (found == last || last == truncated),
        None => last == truncated,
    };
    if !is_complete {
        let found = span.map_or("none".to_owned(), |(first, last)| format!("{first} to {last}"));
        let detail = format!("group {group} has entries {} to {last}, but the files hold {found}", truncated + 1);
        return Err(StorageError::damaged(&store.log_dir, detail));
    }
    retention::forget_unless_stored(&mut state, span);
    Ok(state)
}

fn scan_records(store: &LogStore, group: GroupId) -> Result<Vec<Record>, StorageError> {
    let mut found = Vec::new();
    store
        .peek(|engine| {
            engine
                .scan_raw_messages(group, None, None, false, |key, value| {
                    found.push((key.to_vec(), value.to_vec()));
                    true
                })
                .map_err(|error| error.to_string())
                .err()
        })
        .map_or(Ok(found), |error| Err(StorageError::damaged(&store.log_dir, error)))
}
