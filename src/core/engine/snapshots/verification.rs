//! Verifies snapshot files, and replaces damaged ones (rule D11).
//!
//! A file is verified when its transfer has failed, when it seems to be missing, before it answers a call, and before
//! the node closes. Only the result of that counts: a transfer also fails on a bad link, or if the receiver's disk is
//! full. A damaged file is no longer used, and the application writes a new one from its state, even at the same index.
//!
//! An *export* is a temporary snapshot of a durable state machine, for a peer or a backup.

use crate::engine::main_loop::pending_calls::{UnverifiedCall, Waiter};
use crate::engine::{CallEnd, Effect, Engine};
use crate::mutants::{self, Mutant};
use crate::storage::snapshot::SnapshotName;

/// Transfers may fail for hours. They cause verifications of at most this many bytes for each election timeout.
const BYTES_PER_ELECTION_TIMEOUT: u64 = 64 << 20;

#[derive(Debug, Default)]
pub(super) struct Verifications {
    /// The files that are being read.
    running: Vec<SnapshotName>,
    /// The last snapshot that was found damaged while it was the newest. A new file of the same name clears this.
    pub damaged: Option<SnapshotName>,
    /// Before this tick, a failed transfer causes no verification. If the file is damaged, a later transfer fails too.
    next_tick: u64,
}

impl Engine {
    /// Whether a snapshot's file is being verified.
    pub fn is_verifying_snapshot(&self) -> bool {
        !self.snapshots.verifications.running.is_empty()
    }

    /// The file of this snapshot was not found in its directory.
    pub fn handle_snapshot_missing(&mut self, name: SnapshotName) {
        if !self.snapshots.is_damaged(name) {
            self.verify(name);
        }
    }

    /// Whether the next start needs a snapshot's file, and this node could replace that file.
    pub fn can_replace_snapshot(&self) -> bool {
        self.snapshots.newest.is_some() && self.are_snapshots_possible() && !self.repairs.is_receiving()
    }

    /// Verifies the snapshot with which the next start begins. This is the last chance to replace it, so an earlier
    /// failure to do that causes no backoff.
    pub fn verify_snapshot_before_closing(&mut self) {
        if self.snapshots.is_newest_damaged() {
            self.snapshots.end_backoff();
            self.has_more = true;
        } else if let Some((name, _)) = self.snapshots.newest {
            self.verify(name);
        }
    }

    /// A verification has ended ([`Effect::VerifySnapshot`]). Returns whether it has found damage that matters: a file
    /// that has been replaced meanwhile may well be missing.
    pub fn handle_snapshot_verified(&mut self, name: SnapshotName, is_intact: bool) -> bool {
        let pause_ticks = (1 + name.bytes / BYTES_PER_ELECTION_TIMEOUT) * self.settings.election_ticks as u64;
        let verifications = &mut self.snapshots.verifications;
        verifications.running.retain(|running| *running != name);
        verifications.next_tick = self.snapshots.attempts.ticks.saturating_add(pause_ticks);
        let is_damaged = !is_intact && self.stop_using(name);
        let is_usable = is_intact && self.snapshots_in_use().contains(&name);
        for (call, waited) in self.calls.verifications.take_all() {
            if waited.name != name {
                self.calls.verifications.push(call, waited);
            } else if is_usable {
                self.answer_verified_call(call, waited);
            } else if waited.needs_export {
                self.handle_backup_call(call.token, Some(waited.lowest_index), call.deadline_ns);
            } else {
                self.handle_snapshot_call_from(call.token, waited.lowest_index, call.deadline_ns);
            }
        }
        is_damaged
    }

    /// Verifies the file that peers get, unless that was done recently.
    pub(super) fn verify_after_failed_transfer(&mut self) {
        let is_due = self.snapshots.attempts.ticks >= self.snapshots.verifications.next_tick;
        if is_due
            && !mutants::on(Mutant::ResendDamagedSnapshot)
            && let Some((name, _)) = self.whole_snapshot()
        {
            self.verify(name);
        }
    }

    /// Lets a call wait until the existing file that can answer it is verified.
    pub(super) fn verify_for_call(&mut self, call: Waiter, waited: UnverifiedCall) {
        self.verify(waited.name);
        self.calls.verifications.push(call, waited);
    }

    fn verify(&mut self, name: SnapshotName) {
        let running = &mut self.snapshots.verifications.running;
        if !running.contains(&name) {
            running.push(name);
            self.effects.push(Effect::VerifySnapshot(name));
            self.has_more = true;
        }
    }

    fn answer_verified_call(&mut self, call: Waiter, waited: UnverifiedCall) {
        if !waited.needs_export {
            self.compact_after_checkpoint();
        }
        self.effects.push(Effect::Ended(call.token, CallEnd::Snapshot(waited.name.index)));
    }

    /// Stops offering a damaged file, and makes a snapshot due if the next start would need that file. Returns false if
    /// the file was no longer in use.
    fn stop_using(&mut self, name: SnapshotName) -> bool {
        let is_export = self.exports.as_mut().is_some_and(|exports| exports.discard_file(name));
        let is_newest = self.snapshots.newest.as_ref().is_some_and(|(newest, _)| *newest == name);
        if is_newest {
            self.snapshots.verifications.damaged = Some(name);
            self.snapshots.end_backoff();
            self.has_more = true;
        }
        self.offer_snapshot();
        is_export || is_newest
    }
}
