//! Simulates a power loss, for the simulator: records which writes were not synced, and copies the directory without
//! some of them. Directory entries are never lost, because raft-engine syncs its directory before it uses a new file.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::system::files::FileExt;

/// A disk writes a sector completely or not at all.
const SECTOR_BYTES: u64 = 512;

/// The simulated power supply of a log's disk. Clones share their state.
#[derive(Clone, Default)]
pub struct Power(Arc<PowerState>);

#[derive(Default)]
struct PowerState {
    /// Whether the simulator has opened the log. `make build` has this code too, for its real logs.
    is_recording: AtomicBool,
    unsynced: Mutex<Vec<UnsyncedWrite>>,
    /// For each file, where its last synced write ends.
    synced_ends: Mutex<BTreeMap<PathBuf, u64>>,
    /// How many more syncs succeed before the power fails. `None` if no failure is planned.
    syncs_left: Mutex<Option<usize>>,
}

struct UnsyncedWrite {
    path: PathBuf,
    offset: u64,
    old_bytes: Vec<u8>,
}

impl Power {
    /// Records the writes from now on.
    pub(super) fn start_recording(&self) {
        self.0.is_recording.store(true, Ordering::Relaxed);
    }

    /// Records a write that is about to be made.
    pub(super) fn record_write(&self, path: &Path, file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if !self.0.is_recording.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut old_bytes = vec![0; bytes.len()];
        let mut read = 0;
        while read < old_bytes.len() {
            match file.read_at(&mut old_bytes[read..], offset + read as u64)? {
                0 => break,
                more => read += more,
            }
        }
        self.0.unsynced.lock().push(UnsyncedWrite { path: path.to_path_buf(), offset, old_bytes });
        Ok(())
    }

    /// Returns an error if the power has failed before this sync. So nothing that comes after the sync happens, such as
    /// the creation of the log's next file.
    pub(super) fn check_before_sync(&self) -> io::Result<()> {
        match self.0.syncs_left.lock().as_mut() {
            Some(0) => Err(io::Error::other("the power has failed")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Records that a file was synced.
    pub(super) fn record_sync(&self, path: &Path) {
        let mut unsynced = self.0.unsynced.lock();
        if let Some(last) = unsynced.iter().rfind(|write| write.path == path) {
            self.0.synced_ends.lock().insert(path.to_path_buf(), last.offset + last.old_bytes.len() as u64);
        }
        unsynced.retain(|write| write.path != path);
    }

    /// How many of a file's first bytes are known to be synced. It is 0 until a recorded write to the file is synced.
    pub fn synced_bytes(&self, path: &Path) -> u64 {
        self.0.synced_ends.lock().get(path).copied().unwrap_or(0)
    }

    /// Makes the power fail after this many more syncs.
    pub fn fail_after_syncs(&self, syncs: usize) {
        *self.0.syncs_left.lock() = Some(syncs);
    }

    /// Whether [`Self::fail_after_syncs`] was called.
    pub(super) fn has_failed(&self) -> bool {
        self.0.syncs_left.lock().is_some()
    }

    /// Copies a directory in the state in which a restarted node would find it. `surviving_bytes` takes the length of
    /// each unsynced write, and returns how many of its first bytes are on the disk. That number is rounded down to a
    /// whole sector.
    pub fn copy_after_power_loss(
        &self,
        from: &Path,
        to: &Path,
        mut surviving_bytes: impl FnMut(usize) -> usize,
    ) -> io::Result<()> {
        copy_all(from, to)?;
        for write in self.0.unsynced.lock().iter().rev() {
            let begin = write.offset;
            let bytes = write.old_bytes.len();
            let mut kept = surviving_bytes(bytes).min(bytes);
            if kept < bytes {
                let end = (begin + kept as u64) / SECTOR_BYTES * SECTOR_BYTES;
                kept = end.saturating_sub(begin) as usize;
            }
            let Ok(path) = write.path.strip_prefix(from) else { continue };
            let file = OpenOptions::new().write(true).open(to.join(path))?;
            file.write_all_at(&write.old_bytes[kept..], write.offset + kept as u64)?;
        }
        Ok(())
    }
}

fn copy_all(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_all(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}
