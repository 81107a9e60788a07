//! Carries cluster time ([`crate::engine::apply::cluster_time`]) from one leader to the next (rule T1).
//!
//! The last timestamp in a quiet log can be hours old, so a new leader must not continue from it. Instead, the leader
//! sends its time with each append and heartbeat, and a follower advances that *reading* by its own clock. A voter
//! sends its reading with its vote, because the candidate may have restarted, and have none.
//!
//! A reading is never ahead of the leader's time, except for the drift of clocks since it was taken. That drift must
//! not shorten the time since any entry: a day's drift could exceed a lock's time to live. So a reading belongs to the
//! position in the log at which it was taken, and is void once a later entry has a timestamp.
//!
//! *Boottime* is this machine's monotonic clock, which includes suspend. A *time entry* is an empty entry that only
//! advances cluster time.

use std::cmp::Reverse;

use raft::eraftpb::{Message, MessageType};

use crate::mutants::{self, Mutant};

/// The index and the term of an entry.
pub type LogId = (u64, u64);

#[derive(Clone, Copy, Debug)]
struct Reading {
    /// The end of the log when the reading was taken.
    position: LogId,
    timestamp_ns: u64,
    /// The time since a leader's clock gave the reading.
    age_ns: u64,
}

/// A replica's estimate of cluster time. It is not stored: a restarted node gets it from its peers.
#[derive(Debug, Default)]
pub struct ClusterClock {
    reading: Option<Reading>,
    /// The reading has arrived after `updated_ns`, so the time since then must not be added to it.
    is_new: bool,
    /// The boottime of the last [`Self::advance`].
    updated_ns: u64,
    /// Whether this replica lacks a majority. Then time stands still, so that an outage ends no sessions and claims.
    is_stopped: bool,
    /// The boottime at which this replica last had a leader, or a message of any peer; `None` if that is now.
    silent_since_ns: Option<u64>,
    /// The boottime at which this follower last asked its leader for a time entry, or its application set an alarm.
    pub requested_ns: u64,
}

impl ClusterClock {
    /// Advances the reading to this boottime.
    pub fn advance(&mut self, boottime_ns: u64) {
        let passed_ns = boottime_ns.saturating_sub(std::mem::replace(&mut self.updated_ns, boottime_ns));
        let is_new = std::mem::take(&mut self.is_new) && !mutants::on(Mutant::CountTimeTwice);
        if !is_new && let Some(reading) = &mut self.reading {
            reading.age_ns = reading.age_ns.saturating_add(passed_ns);
            reading.timestamp_ns = reading.timestamp_ns.saturating_add(if self.is_stopped { 0 } else { passed_ns });
        }
    }

    /// Time runs, because this replica has a leader.
    pub fn run_with_leader(&mut self) {
        (self.is_stopped, self.silent_since_ns) = (false, None);
    }

    /// A message of a peer has arrived.
    pub fn end_silence(&mut self) {
        self.silent_since_ns = None;
    }

    /// Decides whether time runs without a leader. It does during an election: while a majority `is_connected`, and
    /// peers are not silent for the longest election timeout. Such a silence shows only late that the majority is lost,
    /// so it is taken back, together with the timeout that ended the leader's term.
    pub fn run_without_leader(&mut self, is_connected: bool, longest_timeout_ns: u64) {
        let silent_ns = self.updated_ns.saturating_sub(*self.silent_since_ns.get_or_insert(self.updated_ns));
        let is_silent = silent_ns > longest_timeout_ns;
        if is_silent
            && !self.is_stopped
            && let Some(reading) = &mut self.reading
        {
            reading.timestamp_ns = reading.timestamp_ns.saturating_sub(silent_ns.saturating_add(longest_timeout_ns));
        }
        self.is_stopped = is_silent || !is_connected;
    }

    /// The boottime of the last [`Self::advance`].
    pub fn updated_ns(&self) -> u64 {
        self.updated_ns
    }

    /// Sets this node's own time as the leader, as of the last [`Self::advance`]. Its log ends at `position`.
    pub fn set_as_leader(&mut self, position: LogId, timestamp_ns: u64) {
        self.reading = Some(Reading { position, timestamp_ns, age_ns: 0 });
    }

    /// Takes the time from a message of the leader ([`leaders_time`]). This replica's log ends at `position`, with an
    /// entry of that leader.
    pub fn set_as_follower(&mut self, position: LogId, timestamp_ns: u64) {
        self.set_as_leader(position, timestamp_ns);
        self.is_new = true;
    }

    /// Takes the reading in the `context` of a vote if it is more recent than this replica's. So a clock that has
    /// jumped ahead is outvoted: the jump makes its reading old.
    pub fn merge_vote(&mut self, context: &[u8], is_in_log: impl Fn(LogId) -> bool) {
        let ([index, term, timestamp_ns, age_ns, ..], _) = context.as_chunks() else { return };
        let [index, term, timestamp_ns, age_ns] = [*index, *term, *timestamp_ns, *age_ns].map(u64::from_le_bytes);
        let theirs = Reading { position: (index, term), timestamp_ns, age_ns };
        let recency = |reading: Reading| (reading.position.0, Reverse(reading.age_ns));
        let own = self.reading.filter(|own| is_in_log(own.position));
        if is_in_log(theirs.position) && own.is_none_or(|own| recency(own) < recency(theirs)) {
            (self.reading, self.is_new) = (Some(theirs), true);
        }
    }

    /// Adds the reading to a message that this replica sends now. raft-rs reads both fields
    /// only in other types of messages. The leader's time goes into `deprecated_priority`, and a voter's whole reading
    /// into `context`.
    pub fn attach(&self, message: &mut Message) {
        let Some(Reading { position: (index, term), timestamp_ns, age_ns }) = self.reading else { return };
        if is_from_leader(message) && message.term == term {
            // One more, because 0 is the value of a missing field.
            message.deprecated_priority = timestamp_ns.saturating_add(1);
        } else if message.msg_type == MessageType::MsgRequestVoteResponse as i32 {
            message.context = [index, term, timestamp_ns, age_ns].into_iter().flat_map(u64::to_le_bytes).collect();
        }
    }

    /// The boottime at which the reading reaches `timestamp_ns`; `u64::MAX` without a reading.
    pub fn boottime_at_timestamp_ns(&self, timestamp_ns: u64) -> u64 {
        self.reading.map_or(u64::MAX, |it| self.updated_ns.saturating_add(timestamp_ns).saturating_sub(it.timestamp_ns))
    }

    /// The time, if there is a reading and `is_valid` accepts its position.
    pub fn timestamp_ns(&self, is_valid: impl Fn(LogId) -> bool) -> Option<u64> {
        self.reading.filter(|reading| is_valid(reading.position)).map(|reading| reading.timestamp_ns)
    }
}

/// The leader's time in an append or a heartbeat; `None` for other messages, and if it has sent none.
pub fn leaders_time(message: &Message) -> Option<u64> {
    if !is_from_leader(message) {
        return None;
    }
    message.deprecated_priority.checked_sub(1)
}

fn is_from_leader(message: &Message) -> bool {
    message.msg_type == MessageType::MsgAppend as i32 || message.msg_type == MessageType::MsgHeartbeat as i32
}
