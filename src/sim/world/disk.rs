//! Simulated disks. After a power loss, a disk holds everything that was synced, and a random part of the rest.
//!
//! In most runs a disk holds write batches. After a crash the disk holds a batch completely or not at all, and never
//! without those before it. `GroupState::apply` computes the log from the batches, as it does for a real disk. In the
//! other runs (feature `mutants`) a disk is a directory of files with the real log, and a power loss tears every write
//! that was not synced (`storage::disk::power_loss`).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fastrand::Rng;
use parking_lot::Mutex;

use crate::engine::GroupId;
#[cfg(feature = "mutants")]
use crate::storage::disk::open_simulated;
#[cfg(feature = "mutants")]
use crate::storage::disk::power_loss::Power;
use crate::storage::{GroupState, LogStats, LogWriter, OpenLog, Retention, StorageError, WriteBatch};

/// The contents of a disk that holds write batches.
#[derive(Clone, Debug, Default)]
pub struct DiskContents {
    batches: Vec<WriteBatch>,
    /// This many batches survive every crash.
    synced: usize,
}

/// A disk that holds write batches.
#[derive(Clone, Default)]
pub struct BatchDisk(Arc<Mutex<DiskContents>>);

impl BatchDisk {
    /// Opens the log. What is recovered becomes durable with the first synced write.
    pub fn open(&self, retention: Option<Retention>) -> Result<OpenLog, StorageError> {
        let OpenLog { mut writer, reader, snapshots, .. } = OpenLog::in_memory_retaining(retention);
        let mut groups = BTreeMap::<GroupId, GroupState>::new();
        let mut node_records = BTreeMap::new();
        for batch in &self.0.lock().batches {
            for write in &batch.groups {
                match write.is_removed {
                    true => drop(groups.remove(&write.group)),
                    false => drop(groups.entry(write.group).or_default().apply(write)?),
                }
            }
            node_records.extend(batch.node_records.iter().cloned());
            writer.write(batch.clone())?;
        }
        let writer = Box::new(Writer { disk: self.clone(), memory: writer, has_written: false });
        Ok(OpenLog { writer, reader, groups, node_records, snapshots })
    }

    /// Begins to write a batch: from now on, a power loss may leave it on the disk or not.
    pub fn begin(&self, batch: &WriteBatch) {
        self.0.lock().batches.push(batch.clone());
    }

    /// The power fails: the disk keeps a random prefix of the batches that were not synced.
    pub fn lose_power(&self, rng: &mut Rng) {
        let mut contents = self.0.lock();
        let kept = rng.usize(contents.synced..=contents.batches.len());
        contents.batches.truncate(kept);
    }

    /// The process is killed: only the batch that was being written can be torn. A torn batch is discarded.
    pub fn kill(&self, writing: bool, rng: &mut Rng) {
        let mut contents = self.0.lock();
        if writing && contents.batches.len() > contents.synced && rng.bool() {
            contents.batches.pop();
        }
    }

    /// The newest node record with this key.
    pub fn node_record(&self, key: &[u8]) -> Option<Vec<u8>> {
        let contents = self.0.lock();
        let mut records = contents.batches.iter().flat_map(|batch| &batch.node_records);
        records.rfind(|(it, _)| it == key).map(|(_, record)| record.clone())
    }

    /// A copy of what is durable.
    pub fn copy(&self) -> DiskContents {
        let contents = self.0.lock();
        DiskContents { batches: contents.batches[..contents.synced].to_vec(), synced: contents.synced }
    }
}

/// Writes the log. [`BatchDisk::begin`] has already put each batch on the disk. The exception is the first batch, which
/// a node writes when it starts: this writer puts it there.
struct Writer {
    disk: BatchDisk,
    memory: Box<dyn LogWriter>,
    has_written: bool,
}

impl LogWriter for Writer {
    fn write(&mut self, batch: WriteBatch) -> Result<(), StorageError> {
        if !std::mem::replace(&mut self.has_written, true) {
            self.disk.begin(&batch);
        }
        if batch.sync {
            let mut contents = self.disk.0.lock();
            contents.synced = contents.batches.len();
        }
        self.memory.write(batch)
    }

    fn maintain(&mut self) -> Result<Option<Duration>, StorageError> {
        Ok(None)
    }

    fn abandon(self: Box<Self>) {}

    fn stats(&self) -> LogStats {
        LogStats::default()
    }
}

/// One machine's disk.
pub enum Disk {
    /// A disk that holds write batches.
    Batches(BatchDisk),
    /// A disk that holds the files of a real log.
    #[cfg(feature = "mutants")]
    Files(FileDisk),
}

/// The earlier contents of a disk.
#[derive(Default)]
pub enum DiskCopy {
    /// The batches of a [`BatchDisk`].
    Batches(DiskContents),
    /// The files of a [`FileDisk`].
    #[cfg(feature = "mutants")]
    Files(Directory),
    /// An empty disk.
    #[default]
    Empty,
}

impl Disk {
    /// An empty disk.
    pub fn new(has_files: bool) -> Self {
        match has_files {
            #[cfg(feature = "mutants")]
            true => Self::Files(FileDisk::default()),
            _ => Self::Batches(BatchDisk::default()),
        }
    }

    pub fn open(&mut self, retention: Option<Retention>) -> Result<OpenLog, StorageError> {
        match self {
            Self::Batches(disk) => disk.open(retention),
            #[cfg(feature = "mutants")]
            Self::Files(disk) => disk.open(retention),
        }
    }

    /// Begins to write a batch ([`BatchDisk::begin`]).
    pub fn begin(&self, batch: &WriteBatch) {
        match self {
            Self::Batches(disk) => disk.begin(batch),
            #[cfg(feature = "mutants")]
            Self::Files(_) => {}
        }
    }

    /// The process crashes. `writing` is the batch that it was writing, if any. If the power fails, a part of what was
    /// not synced is lost.
    #[cfg_attr(not(feature = "mutants"), expect(unused_variables, reason = "only a log on files has more to write"))]
    pub fn crash(&mut self, writer: &mut dyn LogWriter, writing: Option<WriteBatch>, power_fails: bool, rng: &mut Rng) {
        match (self, power_fails) {
            (Self::Batches(disk), true) => disk.lose_power(rng),
            (Self::Batches(disk), false) => disk.kill(writing.is_some(), rng),
            #[cfg(feature = "mutants")]
            (Self::Files(disk), _) => disk.crash(writer, writing, power_fails, rng),
        }
    }

    pub fn copy(&self) -> DiskCopy {
        match self {
            Self::Batches(disk) => DiskCopy::Batches(disk.copy()),
            #[cfg(feature = "mutants")]
            Self::Files(disk) => DiskCopy::Files(disk.copy(|_| 0)),
        }
    }

    /// The data directory, if the disk has real files.
    pub fn directory(&self) -> Option<&Directory> {
        match self {
            Self::Batches(_) => None,
            #[cfg(feature = "mutants")]
            Self::Files(disk) => Some(&disk.directory),
        }
    }

    /// The real files of the open log that have synced data, oldest first.
    pub fn synced_log_files(&self) -> Vec<SyncedFile> {
        match self {
            Self::Batches(_) => Vec::new(),
            #[cfg(feature = "mutants")]
            Self::Files(disk) => disk.synced_log_files(),
        }
    }

    /// Replaces the contents of the disk.
    pub fn replace(&mut self, copy: DiskCopy) {
        *self = match (&*self, copy) {
            (_, DiskCopy::Batches(contents)) => Self::Batches(BatchDisk(Arc::new(Mutex::new(contents)))),
            #[cfg(feature = "mutants")]
            (_, DiskCopy::Files(directory)) => Self::Files(FileDisk { directory, power: Power::default() }),
            (Self::Batches(_), DiskCopy::Empty) => Self::new(false),
            #[cfg(feature = "mutants")]
            (Self::Files(_), DiskCopy::Empty) => Self::new(true),
        };
    }
}

/// A disk of files, with the real log on it.
#[cfg(feature = "mutants")]
#[derive(Default)]
pub struct FileDisk {
    directory: Directory,
    power: Power,
}

/// The size of the log's files: small, so that the log often begins a new one.
#[cfg(feature = "mutants")]
const FILE_BYTES: u64 = 128 << 10;

#[cfg(feature = "mutants")]
impl FileDisk {
    fn open(&mut self, retention: Option<Retention>) -> Result<OpenLog, StorageError> {
        let (opened, power) = open_simulated(&self.directory.0, FILE_BYTES, retention)?;
        self.power = power;
        Ok(opened)
    }

    fn synced_log_files(&self) -> Vec<SyncedFile> {
        let mut files = self.directory.files_in("log", "raftlog");
        // The log has synced and shortened each earlier file. The newest ends with unsynced writes and unused space.
        if let Some(newest) = files.last_mut() {
            newest.bytes = self.power.synced_bytes(&self.directory.0.join(&newest.name)) as usize;
        }
        files.retain(|file| file.bytes > 0);
        files
    }

    /// Crashes the log. Dropping the log changes its files, which a real crash would not do. So the restarted node gets
    /// a copy of the files as they were at the crash.
    fn crash(&mut self, writer: &mut dyn LogWriter, writing: Option<WriteBatch>, power_fails: bool, rng: &mut Rng) {
        // The power fails after a random number of further syncs. A batch takes one sync, and two more if the log
        // begins a new file.
        self.power.fail_after_syncs(if writing.is_some() { rng.usize(0..3) } else { 0 });
        let tears = power_fails || writing.is_some();
        if let Some(batch) = writing {
            // The process is gone: it does not get the result.
            let _ = writer.write(batch);
        }
        let kept = |bytes| match rng.u32(0..3) {
            0 if tears => 0,
            1 if tears => rng.usize(0..=bytes),
            _ => bytes,
        };
        self.directory = self.copy(kept);
    }

    /// Copies the files as a power loss would leave them. `kept` gets a number of unsynced bytes, and returns how many
    /// of them survive.
    fn copy(&self, kept: impl FnMut(usize) -> usize) -> Directory {
        let copy = Directory::default();
        if self.directory.0.exists() {
            self.power
                .copy_after_power_loss(&self.directory.0, &copy.0, kept)
                .expect("the simulated disks need room for their files");
        }
        copy
    }
}

/// A directory that is deleted when this value is dropped.
pub struct Directory(PathBuf);

/// A file in a [`Directory`].
pub struct SyncedFile {
    /// Its path, relative to the directory.
    pub name: PathBuf,
    /// How many of its first bytes are synced data.
    pub bytes: usize,
}

impl Directory {
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The files with this extension in a subdirectory, with their whole lengths, sorted by name.
    pub fn files_in(&self, subdirectory: &str, extension: &str) -> Vec<SyncedFile> {
        let mut files = Vec::new();
        for entry in std::fs::read_dir(self.0.join(subdirectory)).expect("the node has created it") {
            let entry = entry.expect("a simulated disk can list its files");
            let name = Path::new(subdirectory).join(entry.file_name());
            if name.extension().is_some_and(|found| found == extension) {
                files.push(SyncedFile { name, bytes: entry.metadata().expect("it was just listed").len() as usize });
            }
        }
        files.sort_by(|one, other| one.name.cmp(&other.name));
        files
    }
}

impl Default for Directory {
    fn default() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let memory = PathBuf::from("/dev/shm");
        let place = if memory.is_dir() { memory } else { std::env::temp_dir() };
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        Self(place.join(format!("aioraft-sim-{}-{number}", std::process::id())))
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // The directory does not exist if nothing was ever written.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

#[cfg(all(test, feature = "mutants"))]
mod tests {
    use raft::eraftpb::Entry;

    use super::*;
    use crate::engine::MAIN_LOG;
    use crate::storage::GroupWrite;

    fn batch(index: u64, sync: bool) -> WriteBatch {
        let entries = vec![Entry { index, term: 1, ..Default::default() }];
        let write = GroupWrite { group: MAIN_LOG, entries: entries.into(), ..Default::default() };
        WriteBatch { groups: vec![write], node_records: vec![], sync }
    }

    fn last_index(disk: &BatchDisk) -> u64 {
        disk.open(None).unwrap().groups.get(&MAIN_LOG).map_or(0, |state| state.last_index)
    }

    #[test]
    fn power_loss_takes_a_tail_of_what_was_not_synced_and_nothing_else() {
        let mut left = std::collections::BTreeSet::new();
        for seed in 0..50 {
            let disk = BatchDisk::default();
            let mut writer = disk.open(None).unwrap().writer;
            writer.write(batch(1, false)).unwrap();
            for (index, sync) in [(2, true), (3, false), (4, false)] {
                disk.begin(&batch(index, sync));
                writer.write(batch(index, sync)).unwrap();
            }
            disk.lose_power(&mut Rng::with_seed(seed));
            left.insert(last_index(&disk));
        }
        assert_eq!(left.into_iter().collect::<Vec<_>>(), [2, 3, 4]);
    }

    #[test]
    fn a_kill_takes_at_most_the_batch_that_was_being_written() {
        let disk = BatchDisk::default();
        let mut writer = disk.open(None).unwrap().writer;
        writer.write(batch(1, true)).unwrap();
        disk.begin(&batch(2, true));
        disk.kill(false, &mut Rng::with_seed(1));
        assert_eq!(last_index(&disk), 2);
        let mut left = std::collections::BTreeSet::new();
        for seed in 0..20 {
            let disk = BatchDisk(Arc::new(Mutex::new(disk.0.lock().clone())));
            disk.kill(true, &mut Rng::with_seed(seed));
            left.insert(last_index(&disk));
        }
        assert_eq!(left.into_iter().collect::<Vec<_>>(), [1, 2]);
    }

    #[test]
    fn a_real_log_keeps_what_was_synced_and_its_torn_end_is_truncated() {
        let mut left = std::collections::BTreeSet::new();
        for seed in 0..40 {
            let mut disk = Disk::new(true);
            let mut writer = disk.open(None).unwrap().writer;
            for index in 1..=5 {
                writer.write(batch(index, index == 3)).unwrap();
            }
            disk.crash(writer.as_mut(), Some(batch(6, true)), true, &mut Rng::with_seed(seed));
            drop(writer);
            let opened = disk.open(None).unwrap();
            let last = opened.groups[&MAIN_LOG].last_index;
            let read = opened.reader.entries(MAIN_LOG, 1, last + 1, u64::MAX).unwrap();
            assert_eq!(read.len() as u64, last, "seed {seed}");
            left.insert(last);
        }
        assert!(left.first() == Some(&3) && left.len() > 1, "{left:?}");
    }

    /// An entry fills a sixth of a file, so the torn batch is the last in its file or the first in the next one.
    #[test]
    fn a_real_log_is_torn_while_it_rotates_to_its_next_file() {
        let large = |index| {
            let mut batch = batch(index, true);
            Arc::make_mut(&mut batch.groups[0].entries)[0].data = vec![7; FILE_BYTES as usize / 6];
            batch
        };
        let mut files = std::collections::BTreeSet::new();
        for seed in 0..60 {
            let mut disk = Disk::new(true);
            let mut writer = disk.open(None).unwrap().writer;
            let synced = 4 + seed % 6;
            (1..=synced).for_each(|index| writer.write(large(index)).unwrap());
            disk.crash(writer.as_mut(), Some(large(synced + 1)), true, &mut Rng::with_seed(seed));
            drop(writer);
            // The first start repairs the log, and the second one finds it repaired.
            for _ in 0..2 {
                let mut opened = disk.open(None).unwrap();
                let last = opened.groups[&MAIN_LOG].last_index;
                assert!((synced..=synced + 3).contains(&last), "seed {seed}: {last} after {synced}");
                let read = opened.reader.entries(MAIN_LOG, 1, last + 1, u64::MAX).unwrap();
                assert_eq!(read.len() as u64, last, "seed {seed}");
                opened.writer.write(large(last + 1)).unwrap();
                let Disk::Files(on_files) = &disk else { unreachable!() };
                files.insert((synced, std::fs::read_dir(on_files.directory.0.join("log")).unwrap().count()));
            }
        }
        let counts = files.iter().map(|(_, count)| count).collect::<std::collections::BTreeSet<_>>();
        assert!(counts.len() > 1, "no log went on to another file: {files:?}");
    }

    /// A long run crashes many thousands of logs: open files would add up.
    #[cfg(target_os = "linux")]
    #[test]
    fn a_log_that_lost_its_power_leaves_no_open_file_behind() {
        let is_in_directory = |entry: std::io::Result<std::fs::DirEntry>, directory: &Path| {
            let target = entry.ok().and_then(|entry| std::fs::read_link(entry.path()).ok());
            target.is_some_and(|target| target.starts_with(directory))
        };
        for seed in 0..20 {
            let mut disk = Disk::new(true);
            let mut writer = disk.open(None).unwrap().writer;
            writer.write(batch(1, true)).unwrap();
            let Disk::Files(on_files) = &disk else { unreachable!() };
            let directory = on_files.directory.0.clone();
            let open = || std::fs::read_dir("/proc/self/fd").unwrap();
            assert!(open().any(|entry| is_in_directory(entry, &directory)), "a file must be open before the crash");
            disk.crash(writer.as_mut(), Some(batch(2, true)), true, &mut Rng::with_seed(seed));
            drop(writer);
            assert!(!open().any(|entry| is_in_directory(entry, &directory)), "seed {seed}");
        }
    }

    #[test]
    fn a_copy_of_a_real_log_holds_what_was_synced() {
        let mut disk = Disk::new(true);
        let mut writer = disk.open(None).unwrap().writer;
        for index in 1..=4 {
            writer.write(batch(index, index == 2)).unwrap();
        }
        let copy = disk.copy();
        drop(writer);
        disk.replace(copy);
        assert_eq!(disk.open(None).unwrap().groups[&MAIN_LOG].last_index, 2);
        disk.replace(DiskCopy::Empty);
        assert!(disk.open(None).unwrap().groups.is_empty());
    }
}
