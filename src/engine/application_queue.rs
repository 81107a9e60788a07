//! Entries that the engine has applied and the application has not (rules C1, C5).
//!
//! The next commands for the application are kept in memory (`fresh`), up to a number of bytes. Later ones are read
//! again from the log.

use std::collections::{BTreeMap, VecDeque};

use super::command::{Command, CommandKind};
use super::log_view::LogView;
use super::replicated::Replicated;
use super::{Applied, Fault, Token};
use crate::mutants::{self, Mutant};
use crate::storage::snapshot::SnapshotName;

/// The next step of the application (rules C1, C2).
#[derive(Debug)]
pub enum HandOut {
    /// Apply these.
    Apply(AppliedBatch),
    /// Take a snapshot before applying more.
    Capture(Marker),
    /// Replace the application's state by this snapshot.
    Restore(SnapshotName),
}

/// The point in the application's queue at which a snapshot is taken.
#[derive(Clone, Debug, PartialEq)]
pub struct Marker {
    /// Index of the last entry before it.
    pub index: u64,
    /// That entry's term.
    pub term: u64,
    /// The engine's state there, which is written into the snapshot first.
    pub meta: Box<Replicated>,
}

/// Approximate memory of a queued entry, besides its payload.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// Commands for the application to apply.
#[derive(Debug)]
pub struct AppliedBatch {
    /// The commands, in log order.
    pub entries: Vec<Applied>,
    /// After this batch, the application has applied everything through this index.
    pub through: u64,
    /// The memory that the commands take.
    pub bytes: usize,
}

/// How far the application is in the log, and the entries that it has yet to apply.
#[derive(Default)]
pub struct ApplicationQueue {
    /// The application has replicated objects, so it is handed their commands, and entries that advance replicated
    /// time.
    pub takes_objects: bool,
    /// The application has applied everything through this index.
    pub applied: u64,
    /// Replicated time at which the application has something to do; `u64::MAX` for none.
    pub alarm_ns: u64,
    /// The application has been handed everything through this index.
    handed: u64,
    fresh: VecDeque<Applied>,
    /// Every entry after `handed` through this index is in `fresh`, or not for the application.
    fresh_through: u64,
    fresh_bytes: usize,
    pub fresh_bytes_max: usize,
    /// Calls whose entries are after `fresh_through`, by index.
    tokens: BTreeMap<u64, Token>,
    /// The next snapshot. Later entries are handed out after it.
    pub marker: Option<Marker>,
    /// A snapshot that the application gets before anything else.
    restore: Restore,
}

/// A snapshot that replaces the application's state.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Restore {
    #[default]
    No,
    /// Once the snapshot is durable.
    Later(SnapshotName),
    Now(SnapshotName),
}

pub(super) fn weight(payload: &Command) -> usize {
    payload.as_bytes().len() + ENTRY_OVERHEAD_BYTES
}

impl ApplicationQueue {
    /// The application has applied everything through `index`.
    pub fn new(index: u64, fresh_bytes_max: usize) -> Self {
        Self {
            applied: index,
            alarm_ns: u64::MAX,
            handed: index,
            fresh_through: index,
            fresh_bytes_max,
            ..Self::default()
        }
    }

    /// The node starts from this snapshot.
    pub fn restore(&mut self, name: SnapshotName) {
        (self.handed, self.fresh_through) = (name.index, name.index);
        self.restore = Restore::Now(name);
    }

    /// A new application replaces the last one, whose calls have ended. It begins with `snapshot`, or else at the start
    /// of the log, after `index`. If a snapshot is due, the new application takes it.
    pub fn restart(&mut self, index: u64, snapshot: Option<SnapshotName>) {
        self.fresh.clear();
        self.tokens.clear();
        (self.applied, self.fresh_bytes, self.alarm_ns) = (index, 0, u64::MAX);
        // A snapshot of another node has replaced the log, although it is not durable yet.
        if let Restore::Later(name) = self.restore {
            self.fresh_through = name.index;
            return;
        }
        self.keep(index);
        snapshot.into_iter().for_each(|name| self.restore(name));
    }

    /// The application's own durable state contains every entry through `index`, and stays (rule D2).
    pub fn keep(&mut self, index: u64) {
        (self.handed, self.fresh_through) = (index, index);
        self.restore = Restore::No;
    }

    /// Replaces everything by a snapshot of another node. The application gets it when it is durable here
    /// ([`Self::installed`]): an application with durable state must never be ahead of its node's log. Returns the
    /// calls whose entries the application is not handed.
    pub fn install(&mut self, name: SnapshotName) -> Vec<Token> {
        let fresh = std::mem::take(&mut self.fresh).into_iter().filter_map(|applied| applied.token);
        let lost = fresh.chain(std::mem::take(&mut self.tokens).into_values()).collect();
        self.fresh_bytes = 0;
        self.fresh_through = name.index;
        self.marker = None;
        self.restore = match mutants::on(Mutant::RestoreTooEarly) {
            true => Restore::Now(name),
            false => Restore::Later(name),
        };
        lost
    }

    /// The last installed snapshot is durable.
    pub fn installed(&mut self) {
        if let Restore::Later(name) = self.restore {
            self.restore = Restore::Now(name);
        }
    }

    /// Whether the application is ahead of the engine, which has applied entries through `index`. An application with
    /// durable state can be ahead after a restart (rule D2). No snapshot of `index` can be taken then.
    pub fn is_ahead_of(&self, index: u64) -> bool {
        self.handed > index
    }

    /// Bytes in memory, and the largest command among them.
    #[cfg(feature = "sim")]
    pub fn sizes(&self) -> (usize, usize) {
        let largest = self.fresh.iter().map(|applied| weight(&applied.command)).max();
        (self.fresh_bytes, largest.unwrap_or(0))
    }

    /// Commands in memory, and their bytes.
    #[cfg(test)]
    pub fn len(&self) -> (usize, usize) {
        (self.fresh.len(), self.fresh_bytes)
    }

    /// Frees unused memory.
    pub fn shrink(&mut self) {
        self.fresh.shrink_to_fit();
    }

    /// The entry at `index` is not for the application.
    pub fn pass(&mut self, index: u64) {
        if self.fresh_through + 1 == index {
            self.fresh_through = index;
        }
    }

    pub fn push(&mut self, applied: Applied) {
        let index = applied.index;
        // The application's durable state contains this entry already (rule D2).
        if index <= self.handed {
            return;
        }
        let has_room = self.fresh_bytes < self.fresh_bytes_max || mutants::on(Mutant::UnboundedFresh);
        if self.fresh_through + 1 == index && has_room {
            self.fresh_bytes += weight(&applied.command);
            self.fresh.push_back(applied);
            self.fresh_through = index;
        } else if let Some(token) = applied.token {
            self.tokens.insert(index, token);
        }
    }

    pub fn hand_out(&mut self, state: &Replicated, log: &LogView, max_bytes: usize) -> Result<Option<HandOut>, Fault> {
        match self.restore {
            Restore::No => {}
            Restore::Later(_) => return Ok(None),
            Restore::Now(name) => {
                (self.restore, self.handed) = (Restore::No, name.index);
                return Ok(Some(HandOut::Restore(name)));
            }
        }
        let end = self.marker.as_ref().map_or(state.index, |marker| marker.index);
        if self.handed >= end {
            let mut marker = self.marker.take();
            if let Some(marker) = marker.as_mut().filter(|_| mutants::on(Mutant::SessionsLaterThanCapture)) {
                marker.meta.sessions = state.sessions.clone();
            }
            return Ok(marker.map(HandOut::Capture));
        }
        if self.fresh.is_empty() && self.fresh_through == self.handed {
            return self.hand_out_from_log(state, log, end, max_bytes).map(HandOut::Apply).map(Some);
        }
        let mut batch = AppliedBatch { entries: Vec::new(), through: 0, bytes: 0 };
        while batch.bytes < max_bytes && self.fresh.front().is_some_and(|next| next.index <= end) {
            let Some(applied) = self.fresh.pop_front() else { break };
            batch.bytes += weight(&applied.command);
            batch.entries.push(applied);
        }
        self.fresh_bytes -= batch.bytes;
        batch.through = match (self.fresh.front(), batch.entries.last()) {
            (Some(next), Some(last)) if next.index <= end => last.index,
            _ => self.fresh_through.min(end),
        };
        self.handed = batch.through;
        Ok(Some(HandOut::Apply(batch)))
    }

    fn hand_out_from_log(
        &mut self,
        state: &Replicated,
        log: &LogView,
        end: u64,
        max_bytes: usize,
    ) -> Result<AppliedBatch, Fault> {
        let (entries, through) = state.read_again(log, self.handed, end, max_bytes as u64, |kind| self.takes(kind))?;
        let mut batch = AppliedBatch { entries, through, bytes: 0 };
        for applied in &mut batch.entries {
            let token = self.tokens.remove(&applied.index);
            applied.token = token.filter(|_| !mutants::on(Mutant::LoseWaiters));
            batch.bytes += weight(&applied.command);
        }
        self.handed = through;
        self.fresh_through = through;
        Ok(batch)
    }

    /// Whether commands of this kind are for the application.
    pub fn takes(&self, kind: CommandKind) -> bool {
        kind.is_applications() || (self.takes_objects && matches!(kind, CommandKind::Object | CommandKind::Note))
    }
}
