//! Snapshot files in memory, which can fail and block.

#![allow(clippy::disallowed_types, reason = "no test forks")]

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

use crate::storage::StorageError;
use crate::storage::snapshot::{
    Head, SnapshotFile, SnapshotForm, SnapshotName, SnapshotReceiver, SnapshotStore, SnapshotWriter,
};

#[derive(Clone, Default)]
pub struct TestStore(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    unblocked: Condvar,
}

#[derive(Default)]
struct State {
    partial_files: BTreeMap<SnapshotName, Vec<u8>>,
    complete_files: BTreeMap<SnapshotName, Arc<TestFile>>,
    /// If set, every operation fails with this reason.
    failure: Option<String>,
    /// Whether writes block.
    is_blocked: bool,
    /// The number of blocked writes.
    hanging: usize,
    /// How many times a transfer has begun or continued.
    begun: usize,
    /// The files being received now, and the highest number so far.
    open: usize,
    most_open: usize,
    /// The total number of written bytes.
    written: u64,
}

impl TestStore {
    pub fn fail(&self, reason: &str) {
        self.0.state.lock().failure = Some(reason.into());
    }

    /// Blocks all writes until it is called with `false`.
    pub fn block_writes(&self, is_blocked: bool) {
        self.0.state.lock().is_blocked = is_blocked;
        self.0.unblocked.notify_all();
    }

    pub fn blocked_writes(&self) -> usize {
        self.0.state.lock().hanging
    }

    pub fn transfers_begun(&self) -> usize {
        self.0.state.lock().begun
    }

    pub fn max_open_files(&self) -> usize {
        self.0.state.lock().most_open
    }

    pub fn written(&self) -> u64 {
        self.0.state.lock().written
    }

    /// Whether there is no file, not even a partial one.
    pub fn is_empty(&self) -> bool {
        let state = self.0.state.lock();
        state.complete_files.is_empty() && state.partial_files.values().all(Vec::is_empty)
    }
}

fn failed(reason: impl Into<String>) -> StorageError {
    StorageError::Failed { reason: reason.into() }
}

impl SnapshotStore for TestStore {
    fn create(&self, _: &Head) -> Result<Box<dyn SnapshotWriter>, StorageError> {
        Err(failed("no test takes a snapshot"))
    }

    fn receive(&self, name: &SnapshotName) -> Result<Box<dyn SnapshotReceiver>, StorageError> {
        let mut state = self.0.state.lock();
        if let Some(reason) = &state.failure {
            return Err(failed(reason.clone()));
        }
        state.begun += 1;
        state.open += 1;
        state.most_open = state.most_open.max(state.open);
        let whole = state.complete_files.get(name).map(|file| file.bytes.clone());
        let bytes = whole.or_else(|| state.partial_files.remove(name)).unwrap_or_default();
        Ok(Box::new(Receiver { store: self.clone(), name: *name, bytes, is_finished: false }))
    }

    fn open(&self, name: &SnapshotName) -> Result<Arc<dyn SnapshotFile>, StorageError> {
        let file = self.0.state.lock().complete_files.get(name).cloned();
        file.map(|file| file as Arc<dyn SnapshotFile>).ok_or_else(|| failed("it is not there"))
    }

    fn retain(&self, _: &[SnapshotName]) -> Result<(), StorageError> {
        Ok(())
    }
}

struct Receiver {
    store: TestStore,
    name: SnapshotName,
    bytes: Vec<u8>,
    is_finished: bool,
}

impl SnapshotReceiver for Receiver {
    fn offset(&self) -> u64 {
        self.bytes.len() as u64
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        let mut state = self.store.0.state.lock();
        state.hanging += 1;
        while state.is_blocked {
            self.store.0.unblocked.wait(&mut state);
        }
        state.hanging -= 1;
        if let Some(reason) = &state.failure {
            return Err(failed(reason.clone()));
        }
        state.written += bytes.len() as u64;
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<Arc<dyn SnapshotFile>, StorageError> {
        self.is_finished = true;
        let bytes = std::mem::take(&mut self.bytes);
        if bytes.len() as u64 != self.name.bytes || crc32fast::hash(&bytes) != self.name.checksum {
            return Err(failed("it is damaged"));
        }
        let file = Arc::new(TestFile::new(self.name, bytes));
        self.store.0.state.lock().complete_files.insert(self.name, Arc::clone(&file));
        Ok(file)
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let mut state = self.store.0.state.lock();
        state.open -= 1;
        if !self.is_finished {
            state.partial_files.insert(self.name, std::mem::take(&mut self.bytes));
        }
    }
}

pub struct TestFile {
    name: SnapshotName,
    head: Head,
    pub bytes: Vec<u8>,
}

impl std::fmt::Debug for TestFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.name.fmt(f)
    }
}

impl TestFile {
    pub fn new(name: SnapshotName, bytes: Vec<u8>) -> Self {
        let SnapshotName { group, index, term, .. } = name;
        Self { name, head: Head { group, index, term, form: SnapshotForm::Bytes, meta: Vec::new() }, bytes }
    }

    /// A file for this index in term 3 of group 1. Its `SnapshotName` has the right length and checksum.
    pub fn of(index: u64, bytes: usize) -> Arc<Self> {
        Self::in_group(1, index, bytes)
    }

    /// Like [`Self::of`], for any group.
    pub fn in_group(group: u64, index: u64, bytes: usize) -> Arc<Self> {
        let mut next = index as u32;
        let bytes: Vec<u8> = std::iter::repeat_with(|| {
            next = next.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (next >> 24) as u8
        })
        .take(bytes)
        .collect();
        let checksum = crc32fast::hash(&bytes);
        Arc::new(Self::new(SnapshotName { group, index, term: 3, bytes: bytes.len() as u64, checksum }, bytes))
    }
}

impl SnapshotFile for TestFile {
    fn name(&self) -> &SnapshotName {
        &self.name
    }

    fn head(&self) -> &Head {
        &self.head
    }

    fn read_at(&self, offset: u64, bytes_max: usize) -> Result<Vec<u8>, StorageError> {
        let rest = self.bytes.get(offset as usize..).unwrap_or(&[]);
        Ok(rest.get(..bytes_max).unwrap_or(rest).to_vec())
    }

    fn chunks(self: Arc<Self>) -> Box<dyn Iterator<Item = Result<Vec<u8>, StorageError>> + Send> {
        Box::new(std::iter::once(Ok(self.bytes.clone())))
    }
}
