//! Pending calls that are not proposals. The host, the node that serves this client, forgets them when the connection
//! ends, so they are sent again to each new host.

use std::collections::BTreeMap;

use crate::engine::command::CommandKind;
use crate::port::{ClaimId, Token, WatchUntil};
use crate::transport::client::messages::{request_bytes_max, ClientRead, ClientRequest};

/// What a call asks of the host: a [`ClientRead`] that owns its data.
#[derive(Debug)]
pub enum Question {
    Barrier,
    Range { after: u64, max_bytes: u64 },
    WatchClaim { claim: ClaimId, until: WatchUntil },
    WatchHolders { name: String, seen: Vec<u64> },
    Query { kind: CommandKind, is_stale: bool, payload: Vec<u8> },
    Locks { most: u64, name: String },
}

impl Question {
    fn ask(&self) -> ClientRead<'_> {
        match self {
            Self::Barrier => ClientRead::Barrier,
            Self::Range { after, max_bytes } => ClientRead::Range { after: *after, max_bytes: *max_bytes },
            Self::WatchClaim { claim, until } => ClientRead::WatchClaim { claim: *claim, until: *until },
            Self::WatchHolders { name, seen } => ClientRead::WatchHolders { name, seen: seen.clone() },
            Self::Query { kind, is_stale, payload } => ClientRead::Query { kind: *kind, is_stale: *is_stale, payload },
            Self::Locks { most, name } => ClientRead::Locks { most: *most, name },
        }
    }

    /// Whether the call waits for an event that other processes cause.
    pub fn is_watch(&self) -> bool {
        matches!(self, Self::WatchClaim { .. } | Self::WatchHolders { .. })
    }
}

/// A call without an answer.
#[derive(Debug)]
pub struct PendingCall {
    /// The application's token.
    pub token: Token,
    pub deadline_ns: u64,
    pub question: Question,
}

/// All pending calls, by number.
#[derive(Debug)]
pub struct Calls {
    last_number: u64,
    pending: BTreeMap<u64, PendingCall>,
    /// Number of the first call that was not sent on this connection.
    first_unsent: u64,
    /// Calls before `first_unsent` that were skipped, because they ask for a list of locks. Older hosts do not support
    /// that, so these calls are sent only once the host reports that it does.
    held_back: Vec<u64>,
    /// No deadline is earlier than this.
    next_deadline_ns: u64,
}

impl Default for Calls {
    fn default() -> Self {
        Self {
            last_number: 0,
            pending: BTreeMap::new(),
            first_unsent: 1,
            held_back: Vec::new(),
            next_deadline_ns: u64::MAX,
        }
    }
}

impl Calls {
    pub fn push(&mut self, call: PendingCall) {
        self.last_number += 1;
        self.next_deadline_ns = self.next_deadline_ns.min(call.deadline_ns);
        self.pending.insert(self.last_number, call);
    }

    pub fn take(&mut self, number: u64) -> Option<PendingCall> {
        self.pending.remove(&number)
    }

    /// Passes all calls that were not sent on this connection yet to `put`. Calls that list the holders of locks are
    /// held back until the host is known to support them (`lists_locks`). Removes and returns calls that are longer
    /// than `bytes_max`, with their length.
    pub fn send(
        &mut self,
        now_ns: u64,
        bytes_max: usize,
        lists_locks: bool,
        mut put: impl FnMut(&ClientRequest<'_>),
    ) -> Vec<(usize, PendingCall)> {
        let mut too_long = Vec::new();
        let held_back = if lists_locks { std::mem::take(&mut self.held_back) } else { Vec::new() };
        let held_back = held_back.iter().filter_map(|number| self.pending.get_key_value(number));
        for (number, call) in held_back.chain(self.pending.range(self.first_unsent..)) {
            if !lists_locks && matches!(call.question, Question::Locks { .. }) {
                self.held_back.push(*number);
                continue;
            }
            let timeout_ms = match call.deadline_ns {
                u64::MAX => u64::MAX,
                deadline_ns => deadline_ns.saturating_sub(now_ns).div_ceil(1_000_000),
            };
            let request = ClientRequest::Ask { call: *number, timeout_ms, ask: call.question.ask() };
            match request.size() {
                bytes if bytes > bytes_max => too_long.push((bytes, *number)),
                _ => put(&request),
            }
        }
        self.first_unsent = self.last_number + 1;
        too_long.into_iter().filter_map(|(bytes, number)| Some((bytes, self.pending.remove(&number)?))).collect()
    }

    /// Passes the stale queries with numbers above `after` to `put`. A host answers these without a session. Returns
    /// the number of the last call.
    pub fn send_stale_queries(&self, after: u64, mut put: impl FnMut(&ClientRequest<'_>)) -> u64 {
        for (number, call) in self.pending.range(after.saturating_add(1)..) {
            let request = ClientRequest::Ask { call: *number, timeout_ms: u64::MAX, ask: call.question.ask() };
            // The host's limit is not known yet. Longer queries wait for the session.
            if matches!(call.question, Question::Query { is_stale: true, .. }) && request.size() <= request_bytes_max(0)
            {
                put(&request);
            }
        }
        self.last_number
    }

    /// Marks all calls as not sent, because there is a new connection.
    pub fn mark_all_unsent(&mut self) {
        self.held_back.clear();
        self.first_unsent = 1;
    }

    /// Removes and returns the calls for which `predicate` is true, with their numbers.
    pub fn take_where(&mut self, predicate: impl Fn(&PendingCall) -> bool) -> Vec<(u64, PendingCall)> {
        let numbers: Vec<_> =
            self.pending.iter().filter(|(_, call)| predicate(call)).map(|(number, _)| *number).collect();
        numbers.into_iter().filter_map(|number| Some((number, self.pending.remove(&number)?))).collect()
    }

    /// Removes and returns the calls that have timed out, with their numbers.
    pub fn take_timed_out(&mut self, now_ns: u64) -> Vec<(u64, PendingCall)> {
        if now_ns < self.next_deadline_ns {
            return Vec::new();
        }
        let timed_out = self.take_where(|call| call.deadline_ns <= now_ns);
        self.next_deadline_ns = self.pending.values().map(|call| call.deadline_ns).min().unwrap_or(u64::MAX);
        timed_out
    }

    /// When to call [`Self::take_timed_out`] again.
    pub fn next_deadline_ns(&self) -> u64 {
        self.next_deadline_ns
    }

    /// Whether there are calls that a host should answer without waiting for other processes. A closing client waits
    /// for them.
    pub fn expects_answers(&self) -> bool {
        self.pending.values().any(|call| !call.question.is_watch())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_queries_go_only_to_hosts_that_support_them() {
        let mut calls = Calls::default();
        let locks = Question::Locks { most: 5, name: String::new() };
        for (token, question) in [(1, locks), (2, Question::Barrier)] {
            calls.push(PendingCall { token, deadline_ns: u64::MAX, question });
        }
        let mut sent = |lists_locks| {
            let mut numbers = Vec::new();
            let too_long = calls.send(0, usize::MAX, lists_locks, |request| match request {
                ClientRequest::Ask { call, .. } => numbers.push(*call),
                other => panic!("{other:?}"),
            });
            assert!(too_long.is_empty());
            numbers
        };
        assert_eq!(sent(false), [2], "an older build treats a lock query as a protocol error");
        assert_eq!(sent(false), [0; 0]);
        assert_eq!(sent(true), [1]);
        assert_eq!(sent(true), [0; 0]);
        calls.mark_all_unsent();
        let mut again = 0;
        assert!(calls.send(0, usize::MAX, true, |_| again += 1).is_empty());
        assert_eq!(again, 2);
    }
}
