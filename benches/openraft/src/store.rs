//! A log that one thread appends to a file and syncs in groups, and a counter as the state machine.
//!
//! Nothing is ever read back, the file never shrinks, and snapshots stay in memory: all of that favours openraft.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::fs::File;
use std::io::{self, Write};
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, IOFlushed, LogState, RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf};
use openraft::{EntryPayload, RaftLogReader, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StoredMembership};
use serde::Serialize;
use tokio::sync::oneshot;

use crate::Types;

#[derive(Serialize)]
enum Record {
    Entries(Vec<EntryOf<Types>>),
    Vote(VoteOf<Types>),
    Truncate(u64),
}

type Job = (Record, Box<dyn FnOnce() + Send>);

fn write_jobs(mut file: File, jobs: mpsc::Receiver<Job>) {
    let mut buffer = Vec::new();
    while let Ok(first) = jobs.recv() {
        let (records, callbacks): (Vec<_>, Vec<_>) = [first].into_iter().chain(jobs.try_iter()).unzip();
        buffer.clear();
        bincode::serde::encode_into_std_write(&records, &mut buffer, bincode::config::legacy()).unwrap();
        buffer.extend(crc32fast::hash(&buffer).to_le_bytes());
        file.write_all(&buffer).unwrap();
        file.sync_data().unwrap();
        callbacks.into_iter().for_each(|done| done());
    }
}

#[derive(Default)]
struct Memory {
    entries: VecDeque<EntryOf<Types>>,
    purged: Option<LogIdOf<Types>>,
    vote: Option<VoteOf<Types>>,
}

impl Memory {
    fn place(&self, index: u64) -> usize {
        let first = self.entries.front().map_or(0, |entry| entry.log_id.index());
        (index.saturating_sub(first) as usize).min(self.entries.len())
    }
}

#[derive(Clone)]
pub struct Log {
    memory: Arc<Mutex<Memory>>,
    jobs: mpsc::Sender<Job>,
}

impl Log {
    pub fn create(dir: &Path) -> Self {
        std::fs::create_dir_all(dir).unwrap();
        let file = File::create_new(dir.join("log")).unwrap();
        let (jobs, receiver) = mpsc::channel();
        std::thread::spawn(move || write_jobs(file, receiver));
        Self { memory: Arc::default(), jobs }
    }

    async fn write(&self, record: Record) -> io::Result<()> {
        let (done, synced) = oneshot::channel();
        self.jobs.send((record, Box::new(move || done.send(()).unwrap_or(())))).unwrap();
        synced.await.map_err(io::Error::other)
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<EntryOf<Types>>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let memory = self.memory.lock().unwrap();
        let from = match range.start_bound() {
            Bound::Included(index) | Bound::Excluded(index) => memory.place(*index),
            Bound::Unbounded => 0,
        };
        let wanted = |entry: &&EntryOf<Types>| range.contains(&entry.log_id.index());
        let excluded = matches!(range.start_bound(), Bound::Excluded(_));
        Ok(memory.entries.range(from..).skip_while(|it| excluded && !wanted(it)).take_while(wanted).cloned().collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.memory.lock().unwrap().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let memory = self.memory.lock().unwrap();
        let last_log_id = memory.entries.back().map(|entry| entry.log_id).or(memory.purged);
        Ok(LogState { last_purged_log_id: memory.purged, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.write(Record::Vote(*vote)).await?;
        self.memory.lock().unwrap().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        self.memory.lock().unwrap().entries.extend(entries.iter().cloned());
        self.jobs.send((Record::Entries(entries), Box::new(move || callback.io_completed(Ok(()))))).unwrap();
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        let from = last.map_or(0, |id| id.index() + 1);
        {
            let mut memory = self.memory.lock().unwrap();
            let place = memory.place(from);
            memory.entries.truncate(place);
        }
        self.write(Record::Truncate(from)).await
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        let mut memory = self.memory.lock().unwrap();
        let place = memory.place(last.index() + 1);
        memory.entries.drain(..place);
        memory.purged = Some(last);
        Ok(())
    }
}

/// A snapshot of the [`Counter`].
type SavedValue = (SnapshotMetaOf<Types>, u64);

#[derive(Clone, Default)]
pub struct Counter {
    value: u64,
    applied: Option<LogIdOf<Types>>,
    members: StoredMembershipOf<Types>,
    snapshot: Arc<Mutex<Option<SavedValue>>>,
}

impl RaftSnapshotBuilder<Types> for Counter {
    type SnapshotData = u64;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, u64>> {
        let meta = SnapshotMeta { last_log_id: self.applied, last_membership: self.members.clone() };
        *self.snapshot.lock().unwrap() = Some((meta.clone(), self.value));
        Ok(Snapshot { meta, snapshot: self.value })
    }
}

impl RaftStateMachine<Types> for Counter {
    type SnapshotData = u64;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((self.applied, self.members.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.applied = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Normal(_) => self.value += 1,
                EntryPayload::Membership(members) => self.members = StoredMembership::new(self.applied, members),
                EntryPayload::Blank => {}
            }
            if let Some(responder) = responder {
                responder.send(self.value);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, value: u64) -> io::Result<()> {
        (self.value, self.applied, self.members) = (value, meta.last_log_id, meta.last_membership.clone());
        *self.snapshot.lock().unwrap() = Some((meta.clone(), value));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, u64>>> {
        Ok(self.snapshot.lock().unwrap().clone().map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}
