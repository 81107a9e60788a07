//! The open log: raft-engine, the log's files, and the lock of the data directory.

use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::RwLock;
use raft_engine::{Engine, LogBatch};

use super::block_cache;
use super::directory::DataDirLock;
use super::files::LogFiles;
use crate::ids::GroupId;
use crate::storage::{StorageError, file_error};
use crate::system::descriptors;
use crate::system::files::Directory;
use crate::system::panics::message_of;

/// An open log, shared by its writer and its reader.
pub(super) struct LogStore {
    /// `None` only during `drop`.
    engine: Option<Engine<LogFiles>>,
    /// The lock of the data directory, which the snapshot store shares: the directory stays locked until both stores
    /// are dropped. `None` if the log is opened read-only.
    pub lock: Option<Arc<DataDirLock>>,
    log_id: u64,
    pub files: LogFiles,
    /// The directory of the log files.
    pub log_dir: PathBuf,
    /// Per group: the index before the first entry that can be read, and the last index.
    pub bounds: RwLock<BTreeMap<GroupId, (u64, u64)>>,
    /// Per group, if the log has a retention: the former of these two, with its term.
    pub retained_after: RwLock<BTreeMap<GroupId, (u64, u64)>>,
}

impl LogStore {
    pub fn new(engine: Engine<LogFiles>, lock: Option<Arc<DataDirLock>>, files: LogFiles, log: &Path) -> Self {
        Self {
            engine: Some(engine),
            lock,
            log_id: block_cache::next_log_id(),
            files,
            log_dir: log.to_path_buf(),
            bounds: RwLock::default(),
            retained_after: RwLock::default(),
        }
    }

    /// Writes a batch. After an error, the files refuse all changes, and raft-engine is leaked, because dropping it
    /// would sync.
    pub fn write(&self, batch: &mut LogBatch, sync: bool) -> Result<(), StorageError> {
        self.change(|engine| engine.write(batch, sync).map(drop))
    }

    /// As [`Self::write`], when the newest file is full.
    pub fn write_to_new_file(&self, batch: &LogBatch, sync: bool) -> Result<(), StorageError> {
        // raft-engine accepts a batch only once, even if it has not written it.
        self.change_with_rotation(|engine| engine.write(&mut batch.clone(), sync).map(drop))
    }

    /// Begins a new file in each queue, and has the files before the first with live data deleted. Copies nothing.
    ///
    /// The rewrite queue must have no live data. Its files then go first, and durably. Otherwise entries of a removed
    /// group could stay there, and reappear once the append file with the removal is deleted.
    pub fn purge(&self) -> Result<(), StorageError> {
        self.change_with_rotation(|engine| {
            self.files.unwind_on_failure(|| engine.purge_manager().must_purge_all_stale());
            Ok(())
        })?;
        let directory = descriptors::retry(|| Directory::open(&self.log_dir));
        self.files.delete_purged(directory.map_err(|error| file_error::io(&self.log_dir, "open", error))?)
    }

    /// Reads from raft-engine. A panic is returned as an error.
    pub fn read<T>(
        &self,
        f: impl FnOnce(&Engine<LogFiles>) -> Result<T, raft_engine::Error>,
    ) -> Result<T, raft_engine::Error> {
        let engine = self.engine()?;
        catch_panic(|| {
            block_cache::evict_foreign_block(engine, self.log_id)?;
            f(engine)
        })
    }

    /// Looks something up in memory, without reading a file.
    pub fn peek<T: Default>(&self, f: impl FnOnce(&Engine<LogFiles>) -> T) -> T {
        self.engine.as_ref().map(f).unwrap_or_default()
    }

    /// Whether these files are on a simulated disk whose power has failed. raft-engine is then dropped instead of
    /// leaked. That is safe, because only copies of the files are used afterwards. In a long run, leaked instances of
    /// raft-engine would use up all descriptors and threads.
    #[cfg(feature = "mutants")]
    fn has_simulated_power_failure(&self) -> bool {
        self.files.power().has_failed()
    }

    #[cfg(not(feature = "mutants"))]
    fn has_simulated_power_failure(&self) -> bool {
        false
    }

    fn engine(&self) -> Result<&Engine<LogFiles>, raft_engine::Error> {
        self.engine.as_ref().ok_or_else(|| raft_engine::Error::Corruption("the log is closed".to_owned()))
    }

    fn change(&self, f: impl FnOnce(&Engine<LogFiles>) -> Result<(), raft_engine::Error>) -> Result<(), StorageError> {
        self.freeze_if_failed(self.engine().and_then(|engine| catch_panic(|| f(engine))))
    }

    /// As [`Self::change`], if raft-engine begins a new file. Waits while no file descriptor is free (defect 14).
    ///
    /// raft-engine switches to the new file only after it has synced the directory, and writes no batch before that. So
    /// the next attempt creates the same file again. A failed write or fsync is never retried: it has another error, and
    /// has frozen the files. If the node ends first, they are as a kill during the rotation leaves them.
    fn change_with_rotation(
        &self,
        f: impl Fn(&Engine<LogFiles>) -> Result<(), raft_engine::Error>,
    ) -> Result<(), StorageError> {
        let attempted = descriptors::retry(|| {
            self.check_descriptors()?;
            let result = self.engine().and_then(|engine| catch_panic(|| f(engine)));
            match descriptors::shortage_in(&format!("{result:?}")) {
                Some(shortage) if !self.files.is_frozen() => Err(shortage),
                _ => Ok(result),
            }
        });
        let result = attempted.map_err(|error| file_error::io(&self.log_dir, "create a file in", error))?;
        self.freeze_if_failed(result)
    }

    /// Fails unless descriptors are free for a new file and its directory. This avoids most of raft-engine's panics,
    /// which are printed, but another thread can still take the descriptors first.
    fn check_descriptors(&self) -> io::Result<()> {
        let probes = [Directory::open(&self.log_dir), Directory::open(&self.log_dir)];
        let shortage = probes.into_iter().filter_map(Result::err).find(descriptors::is_shortage);
        shortage.map_or(Ok(()), Err)
    }

    fn freeze_if_failed(&self, result: Result<(), raft_engine::Error>) -> Result<(), StorageError> {
        match result {
            // `Ok` is not enough: raft-engine may have ignored a failed file operation. Such a failure freezes the
            // files.
            Ok(()) if !self.files.is_frozen() => Ok(()),
            result => {
                self.files.freeze();
                let detail = result.err().map_or_else(|| "a file operation failed".to_owned(), |e| e.to_string());
                Err(self.files.take_failure().unwrap_or_else(|| StorageError::damaged(&self.log_dir, detail)))
            }
        }
    }
}

impl Drop for LogStore {
    fn drop(&mut self) {
        if self.files.is_frozen() && !self.has_simulated_power_failure() {
            // Dropping raft-engine would sync, and panic if that fails. The lock is leaked as well: no other node of
            // this process may write to files that the leaked raft-engine has open.
            std::mem::forget(self.engine.take());
            std::mem::forget(self.lock.take());
            return;
        }
        let engine = self.engine.take();
        let _ = catch_panic(|| {
            drop(engine);
            Ok(())
        });
        self.files.drop_deferred();
    }
}

/// Calls raft-engine, and turns a panic into an error.
pub(super) fn catch_panic<T>(f: impl FnOnce() -> Result<T, raft_engine::Error>) -> Result<T, raft_engine::Error> {
    catch_unwind(AssertUnwindSafe(f)).unwrap_or_else(|panic| {
        let detail = message_of(panic.as_ref());
        Err(raft_engine::Error::Corruption(format!("raft-engine panicked: {detail}")))
    })
}
