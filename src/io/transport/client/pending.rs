//! Counts the requests of one channel that the node has not answered, to limit them.

use std::collections::{BTreeMap, BTreeSet};

use crate::messages::client::channels::WINDOW_BYTES;
use crate::messages::client::{ClientRead, ClientRequest, DEFERRED_BIT, REQUEST_WEIGHT, Reply, read_requests};
use crate::messages::wire::WireError;

/// A channel is full while its unanswered stale queries have this many bytes. A client may send a command of an object
/// in such a query first, before the node knows whether it has memory for it. Other queries do not count: they wait for
/// a leader, and would hold up the renewals queued after them.
const QUERY_BYTES_MAX: usize = 4 << 20;

/// Further waits count as other calls do. The node refuses them.
const WAITS_MAX: usize = 1 << 16;

/// Credit is given in steps of at least this size.
const CREDIT_BYTES_MIN: usize = WINDOW_BYTES / 8;

/// How much is pending, on a channel or on all channels of a connection.
#[derive(Clone, Copy, Default)]
pub struct Load {
    pub requests: usize,
    query_bytes: usize,
}

impl Load {
    /// Whether this is as much as `channels` may have, each with `requests_max` requests.
    pub fn fills(self, channels: usize, requests_max: usize) -> bool {
        self.requests >= channels.saturating_mul(requests_max) || self.query_bytes >= channels * QUERY_BYTES_MAX
    }

    /// This sum, after one of its parts has changed.
    pub fn with_change(self, before: Self, after: Self) -> Self {
        Self {
            requests: self.requests + after.requests - before.requests,
            query_bytes: self.query_bytes + after.query_bytes - before.query_bytes,
        }
    }
}

/// The requests of a channel that have no answer yet.
#[derive(Default)]
pub struct PendingRequests {
    proposals: usize,
    /// The bytes that each call counts towards [`QUERY_BYTES_MAX`], by its number.
    bytes_by_call: BTreeMap<u64, usize>,
    query_bytes: usize,
    /// The numbers of the waits. The node limits them: in a full channel they would keep out the commands that end them.
    waits: BTreeSet<u64>,
    /// The bytes that have arrived since the last credit.
    uncredited_bytes: usize,
}

impl PendingRequests {
    pub fn load(&self) -> Load {
        Load { requests: self.proposals + self.bytes_by_call.len(), query_bytes: self.query_bytes }
    }

    /// Checks received requests, and counts those that need an answer.
    pub fn count_requests(&mut self, body: &[u8], weight_max: usize) -> Result<(), WireError> {
        self.uncredited_bytes = self.uncredited_bytes.saturating_add(body.len());
        let mut weight = body.len();
        for request in read_requests(body) {
            weight += REQUEST_WEIGHT;
            if weight > weight_max {
                return Err(WireError::TooHeavy { limit: weight_max });
            }
            match request? {
                ClientRequest::Propose { .. } | ClientRequest::ProposeUnchecked { .. } => self.proposals += 1,
                ClientRequest::Ask { call, ask: ClientRead::Wait { .. }, .. } if self.waits.len() < WAITS_MAX => {
                    self.waits.insert(call);
                }
                ClientRequest::Ask { call, ask, .. } => self.insert_call(call, &ask),
                ClientRequest::Cancel { call } => drop(self.remove_call(call)),
                _ => {}
            }
        }
        Ok(())
    }

    /// Records that the answered request is no longer pending. Returns `false` if the client has cancelled the call.
    pub fn count_answer(&mut self, answer: &Reply<'_>) -> bool {
        match answer {
            Reply::Outcome { .. } | Reply::WithoutResult { .. } | Reply::Refused { .. } | Reply::Declined { .. } => {
                self.proposals = self.proposals.saturating_sub(1);
            }
            Reply::Answered { call, .. } if call & DEFERRED_BIT != 0 => {
                return self.bytes_by_call.contains_key(&(call & !DEFERRED_BIT));
            }
            Reply::Answered { call, .. } | Reply::Failed { call, .. } => return self.remove_call(*call),
            // Proposals of an expired session are never answered.
            Reply::Expired => self.proposals = 0,
            _ => {}
        }
        true
    }

    /// The credit that is due, in bytes. A full channel gets none.
    pub fn take_credit(&mut self, requests_max: usize) -> Option<usize> {
        let is_due = self.uncredited_bytes >= CREDIT_BYTES_MIN && !self.load().fills(1, requests_max);
        is_due.then(|| std::mem::take(&mut self.uncredited_bytes))
    }

    fn insert_call(&mut self, call: u64, ask: &ClientRead<'_>) {
        let bytes = match ask {
            ClientRead::Query { is_stale: true, payload, .. } => payload.len(),
            _ => 0,
        };
        self.query_bytes = self.query_bytes + bytes - self.bytes_by_call.insert(call, bytes).unwrap_or(0);
    }

    /// Returns whether the call was pending.
    fn remove_call(&mut self, call: u64) -> bool {
        self.bytes_by_call.remove(&call).inspect(|bytes| self.query_bytes -= bytes).is_some()
            || self.waits.remove(&call)
    }
}
