//! `Backlog`: the completions that are left for a later slice.

use std::collections::VecDeque;
use std::sync::Weak;

use pyo3::prelude::*;

use crate::app_channel::capture::Capture;
use crate::app_channel::{AppliedCommand, Completion};
use crate::bridge::state_machine::snapshot_reader::Restoring;

/// Completions, the messages of the driver's thread to the event loop, that were received and are not handled yet.
#[derive(Default)]
pub struct Backlog {
    /// Whether the event loop has had a turn since the next attempt of an upgrade became due.
    pub has_yielded: bool,
    /// The completions, in order.
    pub completions: VecDeque<Completion>,
    /// The rest of a `Completion::Apply`, if the time slice ended before all its entries were applied.
    pub batch: Option<UnappliedEntries>,
    /// The rest of a `Completion::Restore`. Later completions wait for it.
    pub restoring: Option<Box<Restoring>>,
    /// A snapshot that reads the live state, so that entries wait for it (rule C3). The reference is weak, because a
    /// capture fails when the application drops it.
    pub live_snapshot: Option<Weak<dyn Capture>>,
    /// Clients' queries that wait until the replay is checked (rule E2).
    pub deferred_queries: Vec<Completion>,
    /// Clients' queries that wait until a new replica has caught up (rule C14).
    pub early_queries: Vec<Completion>,
    /// Whether the replica is known to have caught up.
    pub has_caught_up: bool,
}

/// The rest of a `Completion::Apply`.
pub struct UnappliedEntries {
    /// The entries, in order.
    pub entries: std::vec::IntoIter<AppliedCommand>,
    /// The applied index once they are applied.
    pub through: u64,
    /// Their size. It counts as unapplied until all of them are applied.
    pub bytes: usize,
    /// Whether the state machine has paused within one of them (rule C8).
    pub is_midway: bool,
}

impl Backlog {
    /// Whether a thread restores the state, so that the completions must wait (rule C9).
    pub fn awaits_thread(&self, py: Python<'_>) -> bool {
        self.restoring.as_ref().is_some_and(|restoring| restoring.awaited(py).is_some())
    }

    /// Whether `live_snapshot` has been read or has failed. Another thread can cause that at any time.
    pub fn has_live_snapshot_ended(&self) -> bool {
        self.live_snapshot.as_ref().is_some_and(|capture| capture.upgrade().is_none_or(|capture| capture.is_over()))
    }

    /// Puts the deferred queries first. They keep their order: the end of a wait must not overtake its beginning.
    pub fn resume_deferred_queries(&mut self) {
        while let Some(query) = self.deferred_queries.pop() {
            self.completions.push_front(query);
        }
    }

    /// Keeps a query until the replica has caught up. That may take for ever, so the queries that their clients have
    /// given up are dropped before the list grows.
    pub fn keep_early_query(&mut self, query: Completion) {
        if self.early_queries.len() == self.early_queries.capacity() {
            self.early_queries.retain(|it| matches!(it, Completion::Query { caller, .. } if caller.strong_count() > 0));
            self.early_queries.reserve(self.early_queries.len());
        }
        self.early_queries.push(query);
    }

    /// Puts the queries first that have waited for the replica to catch up.
    pub fn resume_early_queries(&mut self) {
        for query in std::mem::take(&mut self.early_queries).into_iter().rev() {
            self.completions.push_front(query);
        }
    }

    /// Whether all completions are handled, apart from the deferred and the early queries.
    pub fn is_empty(&self) -> bool {
        self.batch.is_none() && self.restoring.is_none() && self.completions.is_empty()
    }
}
