//! Exports the full state of an application that otherwise takes only metadata snapshots (rule D5).
//!
//! An *export* is an ordinary snapshot that is taken only because a follower, a repair or a backup needs one. The log
//! never names it, so no restart depends on it, and its file is removed soon after its use. The application takes one
//! snapshot at a time, of either kind.
//!
//! A *metadata snapshot* lacks the application's state, which a durable state machine stores itself. A *whole* snapshot
//! has that state. A *repair* replaces a replica's state by that of a peer.

use raft::eraftpb::ConfState;
use raft::{ProgressState, StateRole};

use super::retry_backoff_ticks;
use crate::engine::main_loop::pending_calls::{UnverifiedCall, Waiter};
use crate::engine::{CallEnd, Effect, Engine, Failure, Fault, Token};
use crate::mutants::{self, Mutant};
use crate::storage::snapshot::SnapshotName;

/// An export stays for this many election timeouts after its last use, so that a broken transfer can continue.
const KEPT_TIMEOUTS: u64 = 30;

/// Exists if the engine takes metadata snapshots, or has started from one.
#[derive(Debug, Default)]
pub(in crate::engine) struct Exports {
    /// Why the application must not start.
    lost_state: Option<Fault>,
    /// The last export, with its voters and learners.
    file: Option<(SnapshotName, ConfState)>,
    /// Ticks since it was taken or sent.
    unused_ticks: u64,
    /// The file has changed since the node last asked.
    has_changed: bool,
    /// The index of the export that is being taken, with its voters and learners.
    in_progress: Option<(u64, ConfState)>,
    /// A peer needs a newer one.
    is_wanted: bool,
    /// The last snapshot was an export, so a metadata snapshot that is due comes next.
    has_had_turn: bool,
    /// For this many ticks no snapshot begins. A metadata snapshot would outdate the export before its transfer has
    /// begun.
    reserved_ticks: u64,
    /// Ticks until a peer's failed export is tried again. Metadata snapshots continue meanwhile.
    backoff_ticks: u64,
    failures: u32,
}

impl Exports {
    pub fn new(lost_state: Option<Fault>) -> Self {
        Self { lost_state, ..Self::default() }
    }

    pub fn file(&self) -> Option<SnapshotName> {
        self.file.as_ref().map(|(name, _)| *name)
    }

    /// Drops the export if it has this name, and returns whether it did. The next peer or backup causes a new one.
    pub fn discard_file(&mut self, name: SnapshotName) -> bool {
        if self.file.take_if(|(file, _)| *file == name).is_none() {
            return false;
        }
        self.reserved_ticks = 0;
        self.has_changed = true;
        true
    }

    /// Whether no other snapshot may begin now.
    pub fn is_busy(&self) -> bool {
        self.in_progress.is_some() || self.reserved_ticks > 0
    }

    /// The last export has failed, so new members get the log if that is complete.
    pub fn has_failed(&self) -> bool {
        self.failures > 0
    }
}

impl Engine {
    /// Prepares the engine for an application, which a tool that only reads the log does not have.
    ///
    /// # Errors
    /// The log begins with a metadata snapshot, the application lacks that state, and no peer is to supply it.
    pub fn admit_application(&mut self, takes_metadata_snapshots: bool) -> Result<(), Fault> {
        self.snapshots.takes_metadata_snapshots = takes_metadata_snapshots;
        if takes_metadata_snapshots {
            self.exports.get_or_insert_with(Box::default);
        }
        // `source` is the peer whose state an operator has told this node to take at its start; 0 for none.
        if self.replay.source != 0 && !self.are_snapshots_possible() {
            // The application would wait for ever for a state that it cannot restore. It replays its log instead.
            (self.replay.source, self.repairs) = (0, Default::default());
            self.store_replay_record();
        }
        let lost_state = self.exports.as_mut().and_then(|exports| exports.lost_state.take());
        match lost_state {
            Some(lost_state) if !self.repairs.is_receiving() => Err(lost_state),
            _ => Ok(()),
        }
    }

    /// Requests a snapshot with the application's state, at entry `index` or a later one; by default, at the
    /// application's. [`Self::backup_file`] then has it.
    pub fn handle_backup_call(&mut self, token: Token, index: Option<u64>, deadline_ns: u64) {
        let index = index.unwrap_or(self.applier.queue.applied);
        // Without `exports`, ordinary snapshots are whole. That path also fails the call if the application has no
        // snapshots.
        if self.exports.is_none() || !self.are_snapshots_possible() {
            return self.handle_snapshot_call_from(token, index, deadline_ns);
        }
        let call = Waiter { token, deadline_ns };
        match self.backup_file(index) {
            Some(name) => self.verify_for_call(call, UnverifiedCall { name, lowest_index: index, needs_export: true }),
            None => self.calls.exports.push(call, index),
        }
    }

    /// The oldest snapshot with the application's state at entry `index` or a later one.
    pub fn backup_file(&self, index: u64) -> Option<SnapshotName> {
        let names: Vec<_> = match self.exports {
            Some(_) => self.whole_snapshot().into_iter().map(|(name, _)| name).collect(),
            None => self.snapshots_in_use().into_iter().filter(|name| !self.snapshots.is_damaged(*name)).collect(),
        };
        names.into_iter().filter(|name| name.index >= index).min_by_key(|name| name.index)
    }

    /// Whether an export has come or gone since the last call, which changes [`Self::snapshots_in_use`].
    pub fn take_export_change(&mut self) -> bool {
        self.exports.as_mut().is_some_and(|exports| std::mem::take(&mut exports.has_changed))
    }

    /// The snapshot that peers and backups can get.
    pub(super) fn whole_snapshot(&self) -> Option<(SnapshotName, ConfState)> {
        let is_whole = !self.snapshots.is_metadata_snapshot || mutants::on(Mutant::SendMetadataSnapshot);
        let export = self.exports.as_ref().and_then(|exports| exports.file.as_ref());
        let is_usable = is_whole && !self.snapshots.is_newest_damaged();
        let newest = if is_usable { self.snapshots.newest.as_ref() } else { None };
        export.or(newest).cloned()
    }

    /// Lets raft-rs send that snapshot. Drops an export after which the log does not continue.
    pub(super) fn offer_snapshot(&mut self) {
        if let Some(exports) = &mut self.exports {
            let begin = self.raw.store().truncated_index();
            exports.has_changed |= exports.file.take_if(|(name, _)| name.index < begin).is_some();
        }
        let snapshot = self.whole_snapshot();
        let log = self.raw.mut_store();
        log.snapshot = snapshot;
        log.has_unsendable_snapshot = self.snapshots.is_metadata_snapshot || self.snapshots.is_newest_damaged();
    }

    /// A peer needs a newer snapshot. Returns false if this engine takes no exports.
    pub(super) fn want_export(&mut self) -> bool {
        self.exports.as_mut().map(|exports| exports.is_wanted = true).is_some()
    }

    /// Begins an export if one is due, and returns whether it did. Exports and other snapshots take turns.
    /// `is_other_due` says whether a metadata snapshot is due too. The caller must then request the snapshot from the
    /// application.
    pub(super) fn begin_export_if_due(&mut self, is_other_due: bool) -> bool {
        let Some(exports) = &mut self.exports else { return false };
        let applied = self.applier.state.index;
        let is_needed =
            exports.is_wanted && exports.backoff_ticks == 0 || self.calls.exports.iter().any(|index| *index <= applied);
        let is_new = applied > exports.file().map_or(self.raw.store().origin, |name| name.index);
        let is_possible = is_new && self.snapshots.policy.is_supported && !self.snapshots.is_taking();
        if is_other_due && std::mem::take(&mut exports.has_had_turn) || !is_needed || !is_possible {
            return false;
        }
        let conf_state = self.conf_state();
        if let Some(exports) = &mut self.exports {
            (exports.in_progress, exports.has_had_turn) = (Some((applied, conf_state)), true);
        }
        true
    }

    /// Handles the outcome of the snapshot at `index`. Returns false if that is not an export. Otherwise offers the
    /// file to peers or begins a backoff, and ends the backups that waited for it.
    pub(super) fn finish_export(&mut self, index: u64, outcome: &Result<SnapshotName, String>) -> bool {
        let Some(exports) = &mut self.exports else { return false };
        let Some((_, conf_state)) = exports.in_progress.take_if(|(at, _)| *at == index) else { return false };
        // A peer that still needs one asks again.
        let is_for_peer = std::mem::take(&mut exports.is_wanted) | self.raw.store().needs_newer_snapshot.take();
        match outcome {
            Ok(name) => {
                let reserved_ticks = if is_for_peer { self.settings.election_ticks as u64 } else { 0 };
                let file = Some((*name, conf_state));
                **exports =
                    Exports { file, reserved_ticks, has_changed: true, has_had_turn: true, ..Exports::default() };
            }
            Err(_) => {
                exports.backoff_ticks = retry_backoff_ticks(exports.failures);
                exports.failures = exports.failures.saturating_add(1);
            }
        }
        for Waiter { token, .. } in self.calls.exports.take_where(|at| *at <= index) {
            let end = match outcome {
                Ok(_) => CallEnd::Snapshot(index),
                Err(reason) => CallEnd::Failed(Failure::Snapshot { reason: reason.clone() }),
            };
            self.effects.push(Effect::Ended(token, end));
        }
        self.offer_snapshot();
        true
    }

    /// Whether the application is writing a metadata snapshot or an export. A repair waits for that: the next snapshot
    /// may have the same index, and the outcome of one must not be taken for that of the other.
    pub(super) fn is_writing_metadata_snapshot_or_export(&self) -> bool {
        let is_begun = self.exports.as_ref().is_some_and(|it| it.in_progress.is_some() || self.snapshots.is_taking());
        // While the marker is in the queue, the application has not received the request yet.
        is_begun && self.applier.queue.marker.is_none()
    }

    /// Another node's snapshot replaces the application's state, and so its exports.
    pub(super) fn discard_exports(&mut self) {
        if let Some(exports) = &mut self.exports {
            **exports = Exports { has_changed: true, ..Exports::default() };
        }
    }

    /// Counts down the backoff and the reservation, and drops an export that has long been unused.
    pub(in crate::engine) fn tick_exports(&mut self) {
        let Some(exports) = &mut self.exports else { return };
        exports.backoff_ticks = exports.backoff_ticks.saturating_sub(1);
        exports.reserved_ticks = exports.reserved_ticks.saturating_sub(1);
        let raft = &self.raw.raft;
        let is_sent =
            raft.state == StateRole::Leader && raft.prs().iter().any(|(_, it)| it.state == ProgressState::Snapshot);
        exports.unused_ticks = if is_sent || self.repairs.is_sending() { 0 } else { exports.unused_ticks + 1 };
        if exports.unused_ticks > KEPT_TIMEOUTS * self.settings.election_ticks as u64 && exports.file.take().is_some() {
            exports.has_changed = true;
            self.offer_snapshot();
        }
    }
}
