//! What the application is running on its event loop. The driver reads this without the GIL, so it can describe an
//! application that no longer responds (rule H4).

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

use super::Token;
use crate::ids::{GroupId, MAIN_LOG};

/// Code that occupies the application's event loop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Work {
    /// Code that aioraft has not called, or none at all.
    #[default]
    Other,
    /// The state machine applies one of these entries. The two indexes are equal if the entry is known.
    Entries {
        /// The index of the first one.
        first: u64,
        /// The index of the last one.
        last: u64,
    },
    /// The version upgrade at this index.
    Upgrade(u64),
    /// The query of a client, with the token of its [`Completion::Query`](super::Completion::Query).
    ClientQuery(Token),
    /// A watched query, with the checksum of its payload. Several clients may share it.
    WatchedQuery(u32),
    /// A query from the node's own process.
    LocalQuery,
    /// The state machine begins a snapshot.
    Snapshot,
    /// The state machine restores a snapshot on the event loop.
    Restore,
}

impl Work {
    /// The entry at this index.
    #[inline]
    pub fn entry(index: u64) -> Self {
        Self::Entries { first: index, last: index }
    }

    /// Whether the driver has sent this work, so that beginning and ending it are progress. Other code can run any
    /// number of queries without returning to the event loop.
    #[inline]
    pub fn is_from_driver(self) -> bool {
        !matches!(self, Self::Other | Self::LocalQuery | Self::WatchedQuery(_))
    }

    /// Encodes the work for `Shared::work`: a tag and two values. `from_words` is the inverse.
    #[inline]
    fn to_words(self) -> [u64; 3] {
        match self {
            Self::Other => [0, 0, 0],
            Self::Entries { first, last } => [1, first, last],
            Self::Upgrade(index) => [2, index, 0],
            Self::ClientQuery(token) => [3, token, 0],
            Self::WatchedQuery(checksum) => [4, checksum.into(), 0],
            Self::LocalQuery => [5, 0, 0],
            Self::Snapshot => [6, 0, 0],
            Self::Restore => [7, 0, 0],
        }
    }

    fn from_words(words: [u64; 3]) -> Self {
        match words {
            [1, first, last] => Self::Entries { first, last },
            [2, index, _] => Self::Upgrade(index),
            [3, token, _] => Self::ClientQuery(token),
            [4, checksum, _] => Self::WatchedQuery(checksum as u32),
            [5, ..] => Self::LocalQuery,
            [6, ..] => Self::Snapshot,
            [7, ..] => Self::Restore,
            _ => Self::Other,
        }
    }
}

/// Why entries wait for the application's database, while its event loop keeps running (rule C10).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pause {
    /// A checkpoint, or a wait for file descriptors. The number distinguishes it from the previous one.
    Checkpoint(u64),
    /// A thread applies the entry at this index (rule C12).
    SlowWrite(u64),
}

/// One reading of an [`Activity`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ActivitySample {
    /// What is running.
    pub work: Work,
    /// The group to which it belongs. It has no meaning for [`Work::Other`].
    pub group: GroupId,
    /// A counter that grows with each progress. It stays 0 for an application that reports no activity.
    pub progress: u64,
    /// What entries are waiting for.
    pub pause: Option<Pause>,
}

#[derive(Default)]
struct Shared {
    work: [AtomicU64; 3],
    group: AtomicU64,
    progress: AtomicU64,
    /// Counts the beginnings and ends of pauses, so it is odd during one.
    pause_events: AtomicU64,
    /// The index in [`Pause::SlowWrite`]; 0 for a checkpoint.
    slow_write: AtomicU64,
}

/// A group's handle of the node's activity. All groups share one event loop, so there is one writer, and no lock.
///
/// A sample that is taken during a write can mix the old work with the new. If either is from the driver, that sample
/// also has a new `progress`, so it is never taken for a stall.
#[derive(Clone)]
pub struct Activity {
    shared: Arc<Shared>,
    group: GroupId,
}

impl Default for Activity {
    fn default() -> Self {
        Self { shared: Arc::default(), group: MAIN_LOG }
    }
}

impl Activity {
    /// The handle for another group of the same node.
    pub(super) fn of_group(&self, group: GroupId) -> Self {
        Self { shared: Arc::clone(&self.shared), group }
    }

    /// Called by the application when it has made progress.
    #[inline]
    pub fn advance(&self) {
        self.shared.progress.store(self.shared.progress.load(Relaxed).wrapping_add(1), Release);
    }

    /// Called by the application before it runs `work`.
    #[inline]
    pub fn begin(&self, work: Work) {
        if work.is_from_driver() {
            self.advance();
        }
        self.shared.group.store(self.group, Release);
        for (slot, word) in self.shared.work.iter().zip(work.to_words()) {
            slot.store(word, Release);
        }
    }

    /// Called by the application after work that the driver has sent.
    #[inline]
    pub fn finish(&self) {
        self.advance();
        self.begin(Work::Other);
    }

    /// Called by the application when entries begin to wait: for the slow write at this index, or else for a
    /// checkpoint. During a pause, this only changes what the entries wait for.
    pub fn begin_pause(&self, slow_write: Option<u64>) {
        self.shared.slow_write.store(slow_write.unwrap_or(0), Release);
        if self.pause().is_none() {
            self.shared.pause_events.fetch_add(1, Release);
        }
    }

    /// Called by the application when it can apply entries again.
    pub fn end_pause(&self) {
        if self.pause().is_some() {
            self.shared.pause_events.fetch_add(1, Release);
        }
    }

    /// What entries are waiting for. Only the main log can have a database.
    #[inline]
    pub fn pause(&self) -> Option<Pause> {
        let events = self.shared.pause_events.load(Acquire);
        if events.is_multiple_of(2) || self.group != MAIN_LOG {
            return None;
        }
        match self.shared.slow_write.load(Acquire) {
            0 => Some(Pause::Checkpoint(events)),
            index => Some(Pause::SlowWrite(index)),
        }
    }

    /// Called by the driver, whose watchdog compares consecutive samples to detect a stalled application.
    pub fn sample(&self) -> ActivitySample {
        // The counter is written first and read last.
        let work = Work::from_words(self.shared.work.each_ref().map(|slot| slot.load(Acquire)));
        let group = self.shared.group.load(Acquire);
        ActivitySample { work, group, progress: self.shared.progress.load(Acquire), pause: self.pause() }
    }
}
