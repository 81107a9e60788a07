//! The clients' *waits*: queries that the application answers only once it has a change to report.

use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};

use super::ClientContext;
use crate::app_channel::Completion;
use crate::engine::Token;
use crate::messages::client::ReadFailure;

/// The memory that the waits of one client may take, and about what one takes in the application besides its query.
const CLIENT_BYTES_MAX: usize = 256 << 20;
const WAIT_BYTES: usize = 4 << 10;

/// The waits that the application has not answered.
#[derive(Default)]
pub(super) struct Waits {
    /// By connection and call number.
    tokens: BTreeMap<(u64, u64), Token>,
    /// The connection, call number and size of each, and what keeps its `caller` alive.
    calls: HashMap<Token, (u64, u64, usize, Arc<()>)>,
    bytes_by_connection: HashMap<u64, usize>,
}

impl Waits {
    /// Passes a wait to the application, in place of an earlier one with the same call number. Refuses it if the client
    /// has used up its memory limit.
    pub fn begin(&mut self, context: &mut ClientContext<'_>, connection: u64, call: u64, token: Token, query: &[u8]) {
        self.cancel(context, connection, call..=call);
        let bytes = WAIT_BYTES + query.len();
        let used = self.bytes_by_connection.get(&connection).unwrap_or(&0);
        if used + bytes > CLIENT_BYTES_MAX {
            let reason = format!(
                "this client's watches and waits take {} MiB of its node's memory: end some, or let tasks share one",
                CLIENT_BYTES_MAX >> 20
            );
            return context.fail_call(connection, call, ReadFailure::Refused, reason);
        }
        self.bytes_by_connection.insert(connection, used + bytes);
        self.tokens.insert((connection, call), token);
        // The application holds only the weak reference, so it sees at once when this wait is removed.
        let waiting = Arc::new(());
        let caller = Arc::downgrade(&waiting);
        self.calls.insert(token, (connection, call, bytes, waiting));
        context.deliver(Completion::Wait { token, payload: Some(query.to_vec()), caller });
    }

    /// Removes a wait, and returns its connection and call number.
    pub fn take(&mut self, token: Token) -> Option<(u64, u64)> {
        let (connection, call, bytes, _) = self.calls.remove(&token)?;
        self.tokens.remove(&(connection, call));
        let left = self.bytes_by_connection.remove(&connection).and_then(|used| used.checked_sub(bytes));
        self.bytes_by_connection.extend(left.filter(|left| *left > 0).map(|left| (connection, left)));
        Some((connection, call))
    }

    /// Ends a client's waits with these call numbers, also in the application. Returns whether there were any.
    pub fn cancel(&mut self, context: &mut ClientContext<'_>, connection: u64, calls: RangeInclusive<u64>) -> bool {
        let found = self.tokens.range((connection, *calls.start())..=(connection, *calls.end()));
        let tokens = found.map(|(_, token)| *token).collect::<Vec<_>>();
        for token in &tokens {
            self.take(*token);
            // A wait without a payload is a cancellation.
            context.deliver(Completion::Wait { token: *token, payload: None, caller: Weak::new() });
        }
        !tokens.is_empty()
    }
}
