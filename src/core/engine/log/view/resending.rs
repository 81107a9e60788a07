//! Lets a leader send retained entries instead of a snapshot, which would end the follower's history (rule A5).
//!
//! These entries can be deleted at any moment, and may be damaged. The follower then gets a snapshot.
//!
//! *Retained* entries are compacted ones that the disk still keeps for the configured retention.

use std::cell::Cell;

use raft::eraftpb::Entry;

use super::LogView;
use crate::storage::warn_if_unreadable;

#[derive(Debug, Default)]
pub(super) struct Resending {
    /// No retained entry through this index is sent; `None` if none is sent at all.
    after: Option<u64>,
    /// A follower that lacks more bytes of them gets a snapshot.
    bytes_max: u64,
    /// The highest index from which on they were too large or unreadable. raft-rs asks again for each proposal.
    refused: Cell<u64>,
    /// The last range whose size was within the limit: its first and last index.
    accepted: Cell<(u64, u64)>,
}

impl LogView {
    /// Allows sending the retained entries after `after`, to followers that lack at most `bytes_max` of them. Call this
    /// after raft-rs has started, which takes the first index for its commit index.
    pub fn resend_retained(&mut self, after: u64, bytes_max: u64) {
        self.resending = Resending { after: Some(after), bytes_max, ..Resending::default() };
    }

    /// The index after which the log begins for raft-rs. It must not change during a call of raft-rs, so it ignores which
    /// entries the disk still has.
    pub(super) fn resent_after(&self) -> u64 {
        self.resending.after.unwrap_or(u64::MAX).min(self.truncated_index())
    }

    /// Retained entries from `low` on, up to about `max_bytes`; `None` if the follower needs a snapshot.
    pub(super) fn entries_to_resend(&self, low: u64, max_bytes: u64) -> Option<Vec<Entry>> {
        let Resending { refused, accepted, bytes_max, .. } = &self.resending;
        let last = self.truncated_index();
        if low <= self.resent_after().max(refused.get()).max(self.readable_after().0) {
            return None;
        }
        let (accepted_low, accepted_last) = accepted.get();
        // A follower that catches up asks for ever shorter parts of the accepted range, which need no new measurement.
        let fits = low >= accepted_low && last == accepted_last || self.bytes(low, last + 1) <= *bytes_max;
        let entries = fits.then(|| self.read(low, last + 1, max_bytes).inspect_err(warn_if_unreadable).ok()).flatten();
        match entries {
            Some(_) => accepted.set((low, last)),
            None => refused.set(low),
        }
        entries
    }

    /// The term of an entry before [`Self::truncated_index`], if it can be read.
    pub fn retained_term(&self, index: u64) -> Option<u64> {
        match self.readable_after() {
            (start, term) if index == start => Some(term),
            (start, _) if index < start => None,
            _ => Some(self.read(index, index + 1, 0).ok()?.first()?.term),
        }
    }
}
