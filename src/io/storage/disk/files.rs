//! The file system that raft-engine uses. It protects the log's files in four ways:
//!
//! - **Opening a log changes nothing until it is known to be complete.** Until then, truncations and writes are
//!   deferred ([`Phase::Opening`]). [`LogFiles::apply_deferred`] carries them out after the log was checked against the
//!   tail guard, a file that records how much of the log was durable. So a log that is refused stays unchanged, byte
//!   for byte, and can be repaired by hand.
//! - **After the first failure, every further change fails.** On a full disk, raft-engine begins another file. If the
//!   process ends then, the directory cannot be opened again. With this rule, the directory stays as a kill at the
//!   moment of the failure would leave it.
//! - **A log can be opened read-only** ([`LogFiles::read_only`]). raft-engine then works in a temporary directory with
//!   empty files of the same names, and reads the log's own files instead. All its changes stay deferred. If a running
//!   node shortens one of these files meanwhile, reading the lost part is an error, on which raft-engine does not panic.
//! - **The tail guard is updated before a file is deleted.** The guard records durably that the file may be missing. It
//!   also records how much of raft-engine's rewrite queue must exist: earlier releases have copied live data to the
//!   files of that queue. The [`Reclaimer`] then deletes the file, in another thread.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::{Range, RangeInclusive};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::SystemTime;

use parking_lot::{Mutex, RwLock};
use raft_engine::env::{FileSystem, Handle, Permission, WriteExt};

use super::directory::{FileQueue, file_name, header_len, parse_name};
use super::entry_offsets::{FileKey, Places};
use super::guard::{Guard, GuardFile};
use super::preallocation::{ZEROS, ZerosAhead};
use super::reclaimer::{PurgedFile, Reclaimer};
use super::reserve::{Reserve, is_disk_full};
use crate::ids::GroupId;
use crate::storage::{GroupState, StorageError, file_error};
use crate::system::descriptors;
use crate::system::files::{Directory, FileExt, FileId};

/// Whether log files are preallocated. Their size then changes only every few MiB, which makes fdatasync a third faster
/// (measured on ext4). macOS gains nothing: it has no fdatasync, and its sync (F_FULLFSYNC) always writes the size and
/// flushes the drive's cache. Windows has no fdatasync either.
const PREALLOCATES: bool = !cfg!(any(target_vendor = "apple", windows));

thread_local! {
    /// The file from which this thread has read last.
    static LAST_READ: Cell<Option<(FileQueue, u64)>> = const { Cell::new(None) };
}

/// The name of the file from which this thread has read last. raft-engine's errors do not name the damaged file.
pub(super) fn last_read() -> Option<String> {
    LAST_READ.get().map(|(queue, number)| file_name(queue, number))
}

/// Whether the files can be changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Changes are deferred.
    Opening,
    /// Changes are carried out.
    Live,
    /// Changes fail, because an earlier one has failed.
    Frozen,
}

/// The files of one log.
#[derive(Clone)]
pub(super) struct LogFiles(Arc<FilesState>);

struct FilesState {
    phase: Mutex<Phase>,
    failure: Mutex<Option<StorageError>>,
    access: Access,
    /// Sequence number of the last synced batch, for the next update of the guard.
    synced: AtomicU64,
    /// Bytes of each file, without the space that is allocated in advance.
    written: Mutex<BTreeMap<(FileQueue, u64), u64>>,
    /// The files that raft-engine has opened, and not deleted.
    open_files: Mutex<BTreeMap<PathBuf, FileId>>,
    /// The same files, for reading entries from their places.
    handles: Mutex<BTreeMap<FileKey, Weak<OpenFile>>>,
    places: RwLock<Places>,
    /// See [`LogFiles::unwind_on_failure`].
    unwinds: AtomicBool,
    /// Open files with deferred changes.
    deferred: Mutex<Vec<Arc<OpenFile>>>,
    /// The last synced file of the rewrite queue, and how many of its bytes are durable.
    rewrite_synced: Mutex<(u64, u64)>,
    /// For each file with a torn (partly written) batch: the batch's offset, and whether the truncation is already a
    /// deferred change.
    torn: Mutex<BTreeMap<(FileQueue, u64), (u64, bool)>>,
    /// Disk space to use when the disk is full.
    reserve: Option<Reserve>,
    /// The files that raft-engine has deleted in the current purge, in its order. They are still on the disk.
    purged: Mutex<Vec<PurgedFile>>,
    reclaimer: Reclaimer,
    #[cfg(test)]
    faults: Mutex<super::faults::DiskFaults>,
    #[cfg(feature = "mutants")]
    power: super::power_loss::Power,
}

/// How the log is opened.
enum Access {
    /// For writing. The guard is kept up to date.
    ReadWrite(Arc<Mutex<GuardFile>>),
    /// Read-only: the files are in this directory.
    ReadOnly(PathBuf),
}

/// A file that raft-engine truncates when it opens the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Truncation {
    pub path: PathBuf,
    pub queue: FileQueue,
    pub number: u64,
    pub bytes: u64,
}

/// An open file.
pub(super) struct LogFile(Arc<OpenFile>);

struct OpenFile {
    file: File,
    path: PathBuf,
    name: Option<(FileQueue, u64)>,
    shared: Arc<FilesState>,
    /// The size that raft-engine sees.
    size: AtomicU64,
    /// The size that raft-engine saw when it opened the file.
    opened_size: u64,
    /// Where the space ends that was allocated in advance; 0 if there is none.
    allocated: AtomicU64,
    zeros: Mutex<ZerosAhead>,
    deferred: Mutex<Vec<DeferredChange>>,
}

/// A change that is carried out once the log is known to be complete.
enum DeferredChange {
    Truncate(u64),
    Write(u64, Vec<u8>),
}

/// A reader or writer with its position in an open file.
pub(super) struct Cursor {
    file: Arc<OpenFile>,
    offset: u64,
}

impl LogFiles {
    /// The files of a log that is opened for writing.
    pub fn new(guard: Arc<Mutex<GuardFile>>, reserve: Option<Reserve>, reclaimer: Reclaimer) -> Self {
        let guard_state = guard.lock().get();
        Self::with_access(Access::ReadWrite(guard), guard_state, reserve, reclaimer)
    }

    /// The files in `log`, read-only. When raft-engine opens a file in its temporary directory, it gets the file of
    /// that name in `log` instead.
    pub fn read_only(log: &Path, guard_state: Guard) -> Self {
        Self::with_access(Access::ReadOnly(log.to_path_buf()), guard_state, None, Reclaimer::new(0))
    }

    fn with_access(access: Access, guard_state: Guard, reserve: Option<Reserve>, reclaimer: Reclaimer) -> Self {
        Self(Arc::new(FilesState {
            phase: Mutex::new(Phase::Opening),
            failure: Mutex::new(None),
            synced: AtomicU64::new(guard_state.sequence),
            rewrite_synced: Mutex::new((guard_state.rewrite_last, guard_state.rewrite_bytes)),
            access,
            written: Mutex::new(BTreeMap::new()),
            open_files: Mutex::new(BTreeMap::new()),
            handles: Mutex::default(),
            places: RwLock::default(),
            unwinds: AtomicBool::new(false),
            deferred: Mutex::new(Vec::new()),
            torn: Mutex::new(BTreeMap::new()),
            reserve,
            purged: Mutex::default(),
            reclaimer,
            #[cfg(test)]
            faults: Mutex::default(),
            #[cfg(feature = "mutants")]
            power: super::power_loss::Power::default(),
        }))
    }

    /// Makes raft-engine see a file as if it ended after `bytes`.
    pub fn truncate_before_opening(&self, queue: FileQueue, number: u64, bytes: u64) {
        self.0.torn.lock().insert((queue, number), (bytes, false));
    }

    /// The truncations that opening the log has deferred.
    pub fn deferred_truncations(&self) -> Vec<Truncation> {
        let mut truncations = Vec::new();
        for file in self.0.deferred.lock().iter() {
            let bytes = file.deferred.lock().iter().find_map(|change| match change {
                DeferredChange::Truncate(bytes) => Some(*bytes),
                DeferredChange::Write(..) => None,
            });
            if let Some(bytes) = bytes
                && let Some((queue, number)) = file.name
            {
                truncations.push(Truncation { path: file.path.clone(), queue, number, bytes });
            }
        }
        truncations
    }

    /// The bytes of a file that raft-engine has recovered or written.
    pub fn written_bytes(&self, queue: FileQueue, number: u64) -> u64 {
        self.0.written.lock().get(&(queue, number)).copied().unwrap_or(0)
    }

    /// The number and the bytes of the append file that is being written.
    pub fn newest_append_file(&self) -> (u64, u64) {
        let written = self.0.written.lock();
        let newest = written.range(..=(FileQueue::Append, u64::MAX)).next_back();
        newest.map_or((0, 0), |((_, number), bytes)| (*number, *bytes))
    }

    /// Bytes in all files.
    pub fn bytes(&self) -> u64 {
        self.0.written.lock().values().sum()
    }

    /// The append files but the newest. Each has the bytes of itself, of all older ones, and of the rewrite queue.
    pub fn closed_files(&self) -> Vec<(FileKey, u64)> {
        let written = self.0.written.lock();
        let files_of = |queue| written.range((queue, 0)..=(queue, u64::MAX));
        let mut sum = files_of(FileQueue::Rewrite).map(|(_, bytes)| bytes).sum::<u64>();
        let mut closed = Vec::new();
        for ((queue, number), bytes) in files_of(FileQueue::Append) {
            sum += bytes;
            closed.push((FileKey::new(*queue, *number), sum));
        }
        closed.pop();
        closed
    }

    /// When a file was last written; `None` if that is unknown.
    pub fn written_at(&self, file: FileKey) -> Option<SystemTime> {
        let open = self.0.handles.lock().get(&file)?.upgrade()?;
        open.file.metadata().ok()?.modified().ok()
    }

    /// Where the entries are in these files.
    pub fn places(&self) -> &RwLock<Places> {
        &self.0.places
    }

    /// Finds the places of the entries of these groups, which raft-engine has recovered. Reads each file once.
    ///
    /// Returns the sequence numbers that each file of the append queue holds, by the file's number.
    pub fn find_places(
        &self,
        groups: &BTreeMap<GroupId, GroupState>,
    ) -> Result<BTreeMap<u64, RangeInclusive<u64>>, StorageError> {
        let mut sequences = BTreeMap::new();
        let mut places = Places::default();
        let handles = self.0.handles.lock().clone();
        for (key, open) in handles.iter().filter_map(|(key, open)| Some((*key, open.upgrade()?))) {
            let error = |error| file_error::io(&open.path, "read", error);
            let mut header = Vec::new();
            Cursor { file: open.clone(), offset: 0 }.take(256).read_to_end(&mut header).map_err(error)?;
            let Some(start) = header_len(&header) else { continue };
            let Some((queue, number)) = open.name else { continue };
            let found = places.add_file(key, &open.file, start as u64..self.written_bytes(queue, number));
            if let Some(found) = found.map_err(error)?
                && queue == FileQueue::Append
            {
                sequences.insert(number, found);
            }
        }
        places.fit_to(groups);
        *self.0.places.write() = places;
        Ok(sequences)
    }

    /// Fills `bytes` from a file; `None` if that fails, or the file was purged.
    pub fn read_at(&self, file: FileKey, offset: u64, bytes: &mut [u8]) -> Option<()> {
        let open = self.0.handles.lock().get(&file)?.upgrade()?;
        open.file.read_exact_at(bytes, offset).ok()
    }

    /// Calls a function of raft-engine that answers an error with a panic, which would print a stack trace. A failed
    /// file operation leaves `f` by unwinding instead, silently. `LogStore::change` catches that, and reports the error.
    pub fn unwind_on_failure(&self, f: impl FnOnce()) {
        self.0.unwinds.store(true, Ordering::Relaxed);
        let outcome = catch_unwind(AssertUnwindSafe(f));
        self.0.unwinds.store(false, Ordering::Relaxed);
        outcome.unwrap_or_else(|panic| resume_unwind(panic));
    }

    /// The reserved disk space, if the log checks the free space.
    pub fn reserve(&self) -> Option<&Reserve> {
        self.0.reserve.as_ref()
    }

    pub fn reclaimer(&self) -> &Reclaimer {
        &self.0.reclaimer
    }

    /// Hands the files of the last purge to the reclaimer, once the guard allows them to be missing.
    pub fn delete_purged(&self, directory: Directory) -> Result<(), StorageError> {
        let purged = std::mem::take(&mut *self.0.purged.lock());
        self.0.update_guard(|guard| {
            for (queue, number) in purged.iter().filter_map(|file| parse_name(&file.path)) {
                let first = match queue {
                    FileQueue::Append => &mut guard.append_first,
                    FileQueue::Rewrite => &mut guard.rewrite_first,
                };
                *first = number.saturating_add(1).max(*first);
            }
        })?;
        self.0.reclaimer.delete(directory, purged);
        Ok(())
    }

    /// Fails, and makes all further changes fail, if a purged file could not be deleted.
    pub fn check_deletions(&self) -> Result<(), StorageError> {
        let Some(error) = self.0.reclaimer.take_failure() else { return Ok(()) };
        self.freeze();
        Err(error)
    }

    /// First and last file of a queue.
    pub fn span(&self, queue: FileQueue) -> Option<(u64, u64)> {
        let written = self.0.written.lock();
        let mut files = written.range((queue, 0)..=(queue, u64::MAX)).map(|((_, number), _)| *number);
        let first = files.next()?;
        Some((first, files.next_back().unwrap_or(first)))
    }

    /// Carries out the changes that were deferred while the log was opened. Later changes are carried out at once.
    pub fn apply_deferred(&self) -> Result<(), StorageError> {
        *self.0.phase.lock() = Phase::Live;
        for file in self.0.deferred.lock().drain(..) {
            let changes = std::mem::take(&mut *file.deferred.lock());
            for change in changes {
                file.try_io("repair", |inner| match &change {
                    DeferredChange::Truncate(bytes) => inner.file.set_len(*bytes),
                    DeferredChange::Write(offset, bytes) => inner.file.write_all_at(bytes, *offset),
                })
                .map_err(|error| file_error::io(&file.path, "repair", error))?;
            }
            file.try_io("sync", |inner| inner.file.sync_all())
                .map_err(|error| file_error::io(&file.path, "sync", error))?;
        }
        Ok(())
    }

    /// Drops the changes that are still deferred. Otherwise their files would stay open: each file and `FilesState`
    /// refer to each other.
    pub fn drop_deferred(&self) {
        self.0.deferred.lock().clear();
    }

    /// Sets the sequence number of the last durable batch.
    pub fn set_synced(&self, sequence: u64) {
        self.0.synced.store(sequence, Ordering::Release);
    }

    /// Writes to the guard what is durable.
    pub fn update_guard(&self) -> Result<(), StorageError> {
        self.0.update_guard(|_| {})
    }

    /// Whether there are durable batches that the guard does not cover yet.
    pub fn guard_is_behind(&self) -> bool {
        match &self.0.access {
            Access::ReadWrite(guard) => guard.lock().get().sequence < self.0.synced.load(Ordering::Acquire),
            Access::ReadOnly(_) => false,
        }
    }

    /// Fails if another program has overwritten the guard.
    pub fn check_guard(&self) -> Result<(), StorageError> {
        match &self.0.access {
            Access::ReadWrite(guard) => guard.lock().check_unchanged(),
            Access::ReadOnly(_) => Ok(()),
        }
    }

    /// The files of the log.
    pub fn open_files(&self) -> Vec<(PathBuf, FileId)> {
        self.0.open_files.lock().iter().map(|(path, id)| (path.clone(), *id)).collect()
    }

    /// Makes all further changes fail.
    pub fn freeze(&self) {
        *self.0.phase.lock() = Phase::Frozen;
    }

    /// Whether a change has failed. Nothing may be written any more, not even by a destructor.
    pub fn is_frozen(&self) -> bool {
        self.0.phase() == Phase::Frozen
    }

    /// Takes the first failure.
    pub fn take_failure(&self) -> Option<StorageError> {
        self.0.failure.lock().take()
    }

    /// The simulated power supply of these files.
    #[cfg(feature = "mutants")]
    pub fn power(&self) -> super::power_loss::Power {
        self.0.power.clone()
    }

    /// Injects disk errors, for tests.
    #[cfg(test)]
    pub fn set_faults(&self, faults: super::faults::DiskFaults) {
        *self.0.faults.lock() = faults;
    }

    fn new_handle(&self, file: File, path: &Path) -> io::Result<LogFile> {
        let size = file.metadata()?.len();
        self.0.open_files.lock().insert(path.to_path_buf(), FileId::of(&file)?);
        let name = parse_name(path);
        let torn = name.and_then(|name| self.0.torn.lock().get(&name).copied());
        let inner = OpenFile {
            file,
            path: path.to_path_buf(),
            name,
            shared: self.0.clone(),
            size: AtomicU64::new(size),
            opened_size: torn.map_or(size, |(bytes, _)| bytes),
            allocated: AtomicU64::new(0),
            zeros: Mutex::default(),
            deferred: Mutex::new(Vec::new()),
        };
        inner.set_written(size);
        let inner = Arc::new(inner);
        if let Some((queue, number)) = inner.name {
            self.0.handles.lock().insert(FileKey::new(queue, number), Arc::downgrade(&inner));
        }
        if let Some((bytes, is_deferred)) = torn {
            inner.hide_torn_end(bytes, is_deferred);
        }
        Ok(LogFile(inner))
    }
}

impl FilesState {
    fn phase(&self) -> Phase {
        *self.phase.lock()
    }

    fn freeze(&self, error: StorageError) {
        *self.phase.lock() = Phase::Frozen;
        self.failure.lock().get_or_insert(error);
        if self.unwinds.swap(false, Ordering::Relaxed) {
            resume_unwind(Box::new(()));
        }
    }

    fn release_reserve(&self) -> bool {
        let Some(reserve) = self.reserve.as_ref().filter(|reserve| reserve.release()) else { return false };
        #[cfg(test)]
        if let Some(left) = &mut self.faults.lock().bytes_left {
            *left += reserve.bytes();
        }
        tracing::warn!(
            bytes = reserve.bytes(),
            "the log's disk is full: the node continues with the space that it has reserved, and stops when that is \
             used up"
        );
        true
    }

    fn update_guard(&self, change: impl FnOnce(&mut Guard)) -> Result<(), StorageError> {
        let guard = match &self.access {
            Access::ReadWrite(guard) => guard,
            Access::ReadOnly(log) => return Err(file_error::io(log, "change", read_only_error())),
        };
        let sequence = self.synced.load(Ordering::Acquire);
        let (rewrite_last, rewrite_bytes) = *self.rewrite_synced.lock();
        let updated = guard.lock().update(|guard| {
            guard.sequence = guard.sequence.max(sequence);
            guard.rewrite_last = rewrite_last;
            guard.rewrite_bytes = rewrite_bytes;
            change(guard);
        });
        // The guard is on the same disk as the log: if it cannot be written, the log must stop as well.
        updated.inspect_err(|_| *self.phase.lock() = Phase::Frozen)
    }

    /// Opens an existing file, and returns it with its actual path.
    fn open(&self, path: &Path, permission: Permission) -> io::Result<(File, PathBuf)> {
        let (path, for_writing) = match (&self.access, path.file_name()) {
            (Access::ReadOnly(log), Some(name)) => (log.join(name), false),
            _ => (path.to_path_buf(), permission == Permission::ReadWrite),
        };
        let file = self.try_io(&path, "open", || OpenOptions::new().read(true).write(for_writing).open(&path))?;
        Ok((file, path))
    }

    /// Runs a file operation, unless an earlier one has failed. A failure freezes the files.
    fn try_io<T>(&self, path: &Path, operation: &'static str, f: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        if self.phase() == Phase::Frozen {
            return Err(frozen_error());
        }
        f().inspect_err(|error| {
            // An io::Error cannot be cloned.
            let copy = error
                .raw_os_error()
                .map_or_else(|| io::Error::new(error.kind(), error.to_string()), io::Error::from_raw_os_error);
            self.freeze(file_error::io(path, operation, copy));
        })
    }
}

impl OpenFile {
    fn try_io<T>(&self, operation: &'static str, f: impl FnOnce(&Self) -> io::Result<T>) -> io::Result<T> {
        self.shared.try_io(&self.path, operation, || f(self))
    }

    /// Fails if the file ends at `offset` because another process has shortened it: a running node truncates the files
    /// that it has purged. raft-engine would panic on such a short read of a batch.
    ///
    /// A log that is open for writing has no such process. There a short read is a torn end, which recovery handles.
    fn check_not_shortened(&self, offset: u64) -> io::Result<()> {
        if offset >= self.opened_size || matches!(self.shared.access, Access::ReadWrite(_)) {
            return Ok(());
        }
        let error = || io::Error::new(io::ErrorKind::UnexpectedEof, "the file has become shorter since it was opened");
        // The failure is also stored, because recovery takes any error in the newest file for the end of the log.
        self.shared.failure.lock().get_or_insert_with(|| file_error::io(&self.path, "read", error()));
        Err(error())
    }

    /// Defers a change if the log is still being opened. Returns whether it did.
    fn defer(self: &Arc<Self>, change: impl FnOnce() -> DeferredChange) -> bool {
        if self.shared.phase() != Phase::Opening {
            return false;
        }
        let mut changes = self.deferred.lock();
        if changes.is_empty() {
            self.shared.deferred.lock().push(self.clone());
        }
        changes.push(change());
        true
    }

    fn set_written(&self, bytes: u64) {
        if let Some(name) = self.name {
            self.shared.written.lock().insert(name, bytes);
        }
    }

    /// Makes raft-engine see a torn file as if it ended after `bytes`. The truncation is deferred only once, however
    /// often the file is opened.
    fn hide_torn_end(self: &Arc<Self>, bytes: u64, is_deferred: bool) {
        if self.shared.phase() != Phase::Opening {
            return;
        }
        self.size.store(bytes, Ordering::Release);
        self.set_written(bytes);
        if !is_deferred {
            self.defer(|| DeferredChange::Truncate(bytes));
            let mut torn = self.shared.torn.lock();
            if let Some((_, is_deferred)) = self.name.and_then(|name| torn.get_mut(&name)) {
                *is_deferred = true;
            }
        }
    }

    fn truncate(self: &Arc<Self>, bytes: u64) -> io::Result<()> {
        if !self.defer(|| DeferredChange::Truncate(bytes)) {
            self.try_io("truncate", |inner| inner.file.set_len(bytes))?;
        }
        self.size.store(bytes, Ordering::Release);
        self.allocated.store(0, Ordering::Relaxed);
        self.set_written(bytes);
        Ok(())
    }

    fn write(self: &Arc<Self>, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if !self.defer(|| DeferredChange::Write(offset, bytes.to_vec())) {
            self.try_io("write", |inner| inner.write_making_space(offset, bytes))?;
            // After a file's header, each write of raft-engine is one batch.
            if offset > 0
                && let Some((queue, number)) = self.name
            {
                let file = FileKey::new(queue, number);
                self.try_io("write", |inner| inner.shared.places.write().add_written(file, offset, bytes))?;
                self.write_zeros_after(offset..offset.saturating_add(bytes.len() as u64));
            }
        }
        let end = offset.saturating_add(bytes.len() as u64);
        self.size.fetch_max(end, Ordering::AcqRel);
        self.set_written(end);
        Ok(())
    }

    /// Writes zeros after the batch at these offsets, if that makes the next syncs faster. It is the file's last batch,
    /// because raft-engine only appends.
    fn write_zeros_after(&self, batch: Range<u64>) {
        let Some(range) = self.zeros.lock().after_batch(batch, self.allocated.load(Ordering::Relaxed)) else { return };
        if let Some(zeros) = ZEROS.get(..(range.end - range.start) as usize) {
            // The log does not need the zeros. If the disk is full or broken, the next sync or batch fails as well.
            let _ = self.file.write_all_at(zeros, range.start);
        }
    }

    /// If the disk is full, tries again with the space that is still being freed, and then with the reserve. A failed
    /// write may have been partial, and is repeated from its beginning.
    fn write_making_space(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let had_backlog = self.shared.reclaimer.backlog_bytes() > 0;
        let mut outcome = self.write_now(offset, bytes);
        if had_backlog && outcome.as_ref().is_err_and(is_disk_full) {
            self.shared.reclaimer.finish();
            outcome = self.write_now(offset, bytes);
        }
        if outcome.as_ref().is_err_and(is_disk_full) && self.shared.release_reserve() {
            outcome = self.write_now(offset, bytes);
        }
        outcome
    }

    fn write_now(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        #[cfg(test)]
        self.shared.faults.lock().write(&self.file, offset, bytes)?;
        #[cfg(feature = "mutants")]
        self.shared.power.record_write(&self.path, &self.file, offset, bytes)?;
        self.file.write_all_at(bytes, offset)
    }

    /// Syncs the file. A failure freezes the files, and `LogStore::change` reports it. raft-engine must not get the
    /// error: it would panic and print a stack trace, and its second panic, when it is closed, would abort the process.
    fn sync(&self) {
        if self.shared.phase() == Phase::Opening {
            return;
        }
        // Only what was written before the sync is certainly durable after it.
        let written = self.name.map(|name| (name, self.shared.written.lock().get(&name).copied().unwrap_or(0)));
        let synced = self.try_io("sync", |inner| {
            #[cfg(test)]
            inner.shared.faults.lock().sync()?;
            #[cfg(feature = "mutants")]
            inner.shared.power.check_before_sync()?;
            inner.file.sync_data()
        });
        #[cfg(feature = "mutants")]
        if synced.is_ok() {
            self.shared.power.record_sync(&self.path);
        }
        if synced.is_ok()
            && let Some(((FileQueue::Rewrite, number), bytes)) = written
        {
            *self.shared.rewrite_synced.lock() = (number, bytes);
        }
    }

    /// Allocates space in advance ([`PREALLOCATES`]).
    fn allocate(&self, offset: u64, bytes: u64) -> io::Result<()> {
        let end = offset.saturating_add(bytes);
        if PREALLOCATES && self.shared.phase() != Phase::Opening {
            fs2::FileExt::allocate(&self.file, end)?;
            self.allocated.store(end, Ordering::Relaxed);
        }
        self.size.fetch_max(end, Ordering::AcqRel);
        Ok(())
    }
}

fn read_only_error() -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, "the log is opened read-only")
}

fn frozen_error() -> io::Error {
    io::Error::other("the log has stopped after an earlier error")
}

impl FileSystem for LogFiles {
    type Handle = LogFile;
    type Reader = Cursor;
    type Writer = Cursor;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<LogFile> {
        let path = path.as_ref();
        let open = || OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path);
        let opened = self.0.try_io(path, "create", || match open() {
            // Nothing has changed, so the files are not frozen, and `LogStore` tries again.
            Err(error) if descriptors::is_shortage(&error) => Ok(Err(error)),
            opened => opened.map(Ok),
        })?;
        self.new_handle(opened?, path)
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> io::Result<LogFile> {
        let (file, path) = self.0.open(path.as_ref(), permission)?;
        self.new_handle(file, &path)
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        let path = path.as_ref();
        let Some((queue, number)) = parse_name(path) else {
            return self.0.try_io(path, "delete", || fs::remove_file(path));
        };
        // A log file is deleted by `delete_purged`, when raft-engine has closed it.
        self.0.try_io(path, "delete", || match self.0.access {
            Access::ReadWrite(_) => Ok(()),
            Access::ReadOnly(_) => Err(read_only_error()),
        })?;
        self.0.open_files.lock().remove(path);
        self.0.handles.lock().remove(&FileKey::new(queue, number));
        let bytes = self.0.written.lock().remove(&(queue, number)).unwrap_or(0);
        self.0.purged.lock().push(PurgedFile { path: path.to_path_buf(), bytes });
        Ok(())
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        self.0.try_io(from.as_ref(), "rename", || fs::rename(from.as_ref(), to.as_ref()))
    }

    fn new_reader(&self, handle: Arc<LogFile>) -> io::Result<Cursor> {
        Ok(Cursor { file: handle.0.clone(), offset: 0 })
    }

    fn new_writer(&self, handle: Arc<LogFile>) -> io::Result<Cursor> {
        Ok(Cursor { file: handle.0.clone(), offset: 0 })
    }
}

impl Handle for LogFile {
    fn truncate(&self, bytes: usize) -> io::Result<()> {
        self.0.truncate(bytes as u64)
    }

    fn file_size(&self) -> io::Result<usize> {
        usize::try_from(self.0.size.load(Ordering::Acquire)).map_err(io::Error::other)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync();
        Ok(())
    }
}

impl Read for Cursor {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        LAST_READ.set(self.file.name);
        let read = self.file.file.read_at(bytes, self.offset)?;
        if read == 0 && !bytes.is_empty() {
            self.file.check_not_shortened(self.offset)?;
        }
        self.offset += read as u64;
        Ok(read)
    }
}

impl Write for Cursor {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(self.offset, bytes)?;
        self.offset += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for Cursor {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let out_of_range = || io::Error::from(io::ErrorKind::InvalidInput);
        self.offset = match to {
            SeekFrom::Start(offset) => offset,
            SeekFrom::Current(delta) => self.offset.checked_add_signed(delta).ok_or_else(out_of_range)?,
            SeekFrom::End(delta) => {
                self.file.size.load(Ordering::Acquire).checked_add_signed(delta).ok_or_else(out_of_range)?
            }
        };
        Ok(self.offset)
    }
}

impl WriteExt for Cursor {
    fn truncate(&mut self, bytes: usize) -> io::Result<()> {
        self.file.truncate(bytes as u64)?;
        self.offset = bytes as u64;
        Ok(())
    }

    fn allocate(&mut self, offset: usize, bytes: usize) -> io::Result<()> {
        self.file.allocate(offset as u64, bytes as u64)
    }
}
