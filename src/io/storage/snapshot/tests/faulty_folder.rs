//! A directory on a simulated disk that fails, or loses its power, at a chosen step. A step is one operation that
//! changes or syncs a file or the directory.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use fastrand::Rng;
use parking_lot::Mutex;

use crate::storage::snapshot::folder::{Blob, Folder};

/// The directory. Clones share it.
#[derive(Clone, Default)]
pub(super) struct FaultyFolder(Arc<Mutex<State>>);

/// The planned fault.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// The process ends at this step, which is carried out partly or not at all.
    Crash,
    /// This step fails. Later ones succeed.
    Error(io::ErrorKind),
}

#[derive(Default)]
struct State {
    files: Vec<Contents>,
    /// The directory's current entries: each name with its index in `files`.
    names: BTreeMap<String, usize>,
    /// The directory at its last sync.
    durable_names: BTreeMap<String, usize>,
    /// Its changes since then.
    unsynced: Vec<Change>,
    /// Size of the disk; 0 for no limit.
    disk_bytes: u64,
    steps: u64,
    fault: Option<(u64, Fault)>,
    has_crashed: bool,
    is_hit: bool,
}

#[derive(Clone, Default)]
struct Contents {
    bytes: Vec<u8>,
    durable: Vec<u8>,
    /// A sync has failed. The bytes that it should have written stay in the cache, and never reach the disk.
    has_failed_sync: bool,
}

#[derive(Clone)]
enum Change {
    Create(String, usize),
    Rename(String, String),
    Remove(String),
}

impl Change {
    fn apply(&self, names: &mut BTreeMap<String, usize>) {
        match self {
            Self::Create(name, file) => {
                names.insert(name.clone(), *file);
            }
            Self::Rename(from, to) => {
                if let Some(file) = names.remove(from) {
                    names.insert(to.clone(), file);
                }
            }
            Self::Remove(name) => {
                names.remove(name);
            }
        }
    }
}

impl FaultyFolder {
    /// Limits the disk to this size. The limit affects only the reported free space: writes still succeed.
    pub fn set_disk_size(&self, disk_bytes: u64) {
        self.0.lock().disk_bytes = disk_bytes;
    }

    /// Plans a fault at a step, counted from now.
    pub fn inject_fault(&self, step: u64, fault: Fault) {
        let mut state = self.0.lock();
        state.fault = Some((state.steps + step, fault));
        state.is_hit = false;
    }

    /// Whether the planned fault has happened.
    pub fn has_fault_fired(&self) -> bool {
        self.0.lock().is_hit
    }

    /// Bytes that were written and not synced.
    pub fn unsynced_bytes(&self) -> usize {
        let unsynced = |file: &Contents| file.bytes.len() - file.durable.len();
        self.0.lock().files.iter().map(unsynced).sum()
    }

    /// The names of all files.
    pub fn names(&self) -> Vec<String> {
        self.0.lock().names.keys().cloned().collect()
    }

    /// The directory that a restarted process finds. After a kill it has all that was written. After a power loss it
    /// has all that was synced, and some of the rest.
    pub fn after_crash(&self, power_fails: bool, rng: &mut Rng) -> Self {
        let state = self.0.lock();
        let mut names = state.names.clone();
        let mut files = state.files.clone();
        if power_fails {
            // The directory has its unsynced changes up to some point, in their order.
            names.clone_from(&state.durable_names);
            state.unsynced[..rng.usize(..=state.unsynced.len())].iter().for_each(|change| change.apply(&mut names));
            files.iter_mut().for_each(|file| file.bytes = torn_contents(file, rng));
        }
        for file in &mut files {
            file.durable.clone_from(&file.bytes);
            file.has_failed_sync = false;
        }
        Self(Arc::new(Mutex::new(State { files, durable_names: names.clone(), names, ..Default::default() })))
    }
}

/// A file's bytes after a power loss. Each sector, and the file's length, is either as last synced or as last written.
fn torn_contents(file: &Contents, rng: &mut Rng) -> Vec<u8> {
    if file.has_failed_sync || file.bytes == file.durable {
        return file.durable.clone();
    }
    let length = if rng.bool() { file.bytes.len() } else { file.durable.len() };
    let mut bytes = vec![0; length];
    for (at, sector) in bytes.chunks_mut(512).enumerate() {
        let source = if rng.bool() { &file.bytes } else { &file.durable };
        let source = source.get(at * 512..).unwrap_or_default();
        let count = source.len().min(sector.len());
        sector[..count].copy_from_slice(&source[..count]);
    }
    bytes
}

impl State {
    /// Counts a step. Returns true if it is carried out completely, and false if the process crashes during it.
    fn step(&mut self) -> io::Result<bool> {
        if self.has_crashed {
            return Err(io::Error::other("crashed"));
        }
        self.steps += 1;
        match self.fault {
            Some((step, fault)) if step + 1 == self.steps => {
                self.is_hit = true;
                match fault {
                    Fault::Crash => {
                        self.has_crashed = true;
                        Ok(false)
                    }
                    Fault::Error(kind) => Err(kind.into()),
                }
            }
            _ => Ok(true),
        }
    }

    fn change(&mut self, change: Change) -> io::Result<()> {
        if !self.step()? {
            // A change that a crash interrupts may or may not take effect. The step's number decides.
            if self.steps.is_multiple_of(2) {
                change.apply(&mut self.names);
                self.unsynced.push(change);
            }
            return Err(io::Error::other("crashed"));
        }
        change.apply(&mut self.names);
        self.unsynced.push(change);
        Ok(())
    }
}

struct OpenFile(FaultyFolder, usize);

impl FaultyFolder {
    fn get(&self, name: &str) -> io::Result<Arc<dyn Blob>> {
        match self.0.lock().names.get(name) {
            Some(file) => Ok(Arc::new(OpenFile(self.clone(), *file))),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }
}

impl Folder for FaultyFolder {
    fn path(&self, name: &str) -> PathBuf {
        PathBuf::from("rough").join(name)
    }

    fn list(&self) -> io::Result<Vec<(OsString, bool)>> {
        Ok(self.0.lock().names.keys().map(|name| (name.into(), true)).collect())
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn Blob>> {
        let mut state = self.0.lock();
        state.files.push(Contents::default());
        let file = state.files.len() - 1;
        state.change(Change::Create(name.to_owned(), file))?;
        Ok(Arc::new(OpenFile(self.clone(), file)))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn Blob>> {
        self.get(name)
    }

    fn reopen(&self, name: &str) -> io::Result<Arc<dyn Blob>> {
        self.get(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.0.lock();
        state.names.get(from).ok_or(io::ErrorKind::NotFound)?;
        state.change(Change::Rename(from.to_owned(), to.to_owned()))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.0.lock();
        state.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        state.change(Change::Remove(name.to_owned()))
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.0.lock();
        if !state.step()? {
            return Err(io::Error::other("crashed"));
        }
        state.durable_names = state.names.clone();
        state.unsynced.clear();
        Ok(())
    }

    fn free_bytes(&self, _: u64) -> Option<u64> {
        let state = self.0.lock();
        let used = state.names.values().map(|file| state.files[*file].bytes.len() as u64).sum();
        (state.disk_bytes > 0).then(|| state.disk_bytes.saturating_sub(used))
    }
}

impl Blob for OpenFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.0.lock().files[self.1].bytes.len() as u64)
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let state = self.0.0.lock();
        let rest = state.files[self.1].bytes.get(offset as usize..).unwrap_or_default();
        let count = rest.len().min(bytes.len());
        bytes[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.0.0.lock();
        let result = state.step();
        // A write that fails or is interrupted has written some bytes.
        let count = if matches!(result, Ok(true)) { bytes.len() } else { bytes.len() / 2 };
        if !state.has_crashed || result.is_ok() {
            let (offset, file) = (offset as usize, &mut state.files[self.1].bytes);
            file.resize(file.len().max(offset + count), 0);
            file[offset..offset + count].copy_from_slice(&bytes[..count]);
        }
        match result {
            Ok(true) => Ok(()),
            Ok(false) => Err(io::Error::other("crashed")),
            Err(error) => Err(error),
        }
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        let mut state = self.0.0.lock();
        if !state.step()? {
            return Err(io::Error::other("crashed"));
        }
        state.files[self.1].bytes.truncate(bytes as usize);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.0.0.lock();
        let result = state.step();
        let has_crashed = state.has_crashed;
        let file = &mut state.files[self.1];
        match result {
            Ok(true) => {
                if !file.has_failed_sync {
                    file.durable.clone_from(&file.bytes);
                }
                Ok(())
            }
            Ok(false) => Err(io::Error::other("crashed")),
            Err(error) => {
                file.has_failed_sync |= !has_crashed;
                Err(error)
            }
        }
    }
}
