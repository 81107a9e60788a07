//! Lets a starting node detect whether the process of an earlier run still works under locks (rule L4).
//!
//! A node that has ended has unlocked its data directory, but its process may still run code that relies on a lock. So
//! each run also holds a shared lock on a second file, until the last such code has ended, or the process has.

use std::fs::{File, OpenOptions};
use std::path::Path;

use crate::storage::StorageError;
use crate::storage::file_error;

/// The file's name in the data directory. It stays empty.
pub const FILE_NAME: &str = "WORKING";

/// The shared lock. Dropping it releases the lock.
#[derive(Debug)]
pub struct WorkMark(File);

impl WorkMark {
    /// Takes the mark of a data directory that this process has locked. Also returns whether an earlier run still has
    /// its own.
    ///
    /// # Errors
    /// The file cannot be created or locked.
    pub fn take(dir: &Path) -> Result<(Self, bool), StorageError> {
        let path = dir.join(FILE_NAME);
        let opened = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path);
        let file = opened.map_err(|error| file_error::io(&path, "open", error))?;
        let is_taken = file.try_lock().is_err();
        // Windows would keep the exclusive lock beside the shared one. No other run can start in between.
        let _ = file.unlock();
        file.try_lock_shared().map_err(|error| file_error::io(&path, "lock", error.into()))?;
        Ok((Self(file), is_taken))
    }
}

impl Drop for WorkMark {
    fn drop(&mut self) {
        // Closing would not be enough: a child process has a copy of the descriptor between `fork` and `exec`.
        let _ = self.0.unlock();
    }
}
