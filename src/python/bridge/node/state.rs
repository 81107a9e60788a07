//! All mutable state of a `DriverHandle`, behind one lock that only threads with the GIL take.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use pyo3::PyTraverseError;
use pyo3::prelude::*;

use super::completions::Backlog;
use super::lifecycle::Lifecycle;
use crate::app_channel::{ClaimAnswer, Proposal, Request, Token};
use crate::bridge::asyncio::futures::Future;
use crate::bridge::asyncio::time_budget::Share;
use crate::bridge::calls::cursor_waiters::CursorWaiters;
use crate::bridge::calls::fresh_entries::FreshEntries;
use crate::bridge::calls::leadership::ObservedLeadership;
use crate::bridge::calls::outbox::Outbox;
use crate::bridge::calls::pending::{Call, PendingCalls, Waiter};
use crate::bridge::calls::stats::{CallOutcome, CallStats};
use crate::bridge::convert::errors::PendingOutcome;
use crate::bridge::state_machine::snapshot_writer::Capture;

/// A call that waits until the application has applied an index.
pub struct CursorWaiter {
    /// Its future.
    pub future: Future,
    /// The result once the index is applied.
    pub result: CursorResult,
}

/// The result of a call that has waited for the application.
pub enum CursorResult {
    /// For a read barrier: its read index, and the time at which it began.
    Barrier(u64, u64),
    /// For a call without a result: its future resolves with None.
    Nothing,
    /// For a reader of `commits()`: the commands after this index, if they are among the [`FreshEntries`].
    EntriesAfter(u64),
    /// For a call about locks, timers or groups: the cluster's answer.
    ClaimAnswer(ClaimAnswer),
}

/// The mutable state of a `DriverHandle`.
#[derive(Default)]
pub struct State {
    /// Whether the node runs, and the calls of `start` and `close`.
    pub lifecycle: Lifecycle,
    /// Calls that wait for a completion of the driver.
    pub calls: PendingCalls,
    /// Proposals to be sent to the driver.
    pub outbox: Outbox<Proposal>,
    /// The same for the reads of tasks.
    pub read_outbox: Outbox<Request>,
    /// Calls that wait for capacity to propose, in order.
    pub capacity_waiters: VecDeque<Future>,
    /// Calls that wait for the application's applied index.
    pub cursor_waiters: CursorWaiters<CursorWaiter>,
    /// Set while a reader of `commits()` is among them.
    pub fresh_entries: Option<FreshEntries>,
    /// See `DriverHandle.timestamp`.
    pub timestamp_ns: u64,
    /// The alarm of the replicated objects, and that of the scheduled command. The driver has the earlier one.
    pub alarms_ns: [Option<u64>; 2],
    /// The last known leadership.
    pub leadership: ObservedLeadership,
    /// Calls that wait for a change of the leadership. Each change gives `DriverHandle.leadership` a new version
    /// number, and each call waits for a later version than the one that it has seen.
    pub leadership_waiters: CursorWaiters<CursorWaiter>,
    /// Calls that wait until a snapshot that is being written has space for another chunk.
    pub capture_space_waiters: Vec<(Py<Capture>, Future)>,
    /// Completions that are left for the next time slice of [`super::completions`].
    pub backlog: Backlog,
    /// Decides the length of those slices.
    pub share: Share,
    /// Whether a thread is committing a slow write, so that the state may be ahead of the applied index (rule C12).
    pub is_committing_slow_write: bool,
    /// Counters for `Node.metrics`.
    pub stats: CallStats,
    /// In a replica of a group: where its calls are counted for the node's metrics too.
    pub node_stats: Option<Arc<Mutex<CallStats>>>,
    /// The last [`Completion::ReadableFrom`](crate::app_channel::Completion::ReadableFrom).
    pub readable_from: Option<u64>,
}

impl State {
    /// Removes the waiter of `token`, whose call ended at `now_ns`, and counts the call.
    pub fn end_waiter(&mut self, token: Token, outcome: CallOutcome, now_ns: u64) -> Option<Waiter> {
        let waiter = self.calls.take(token)?;
        self.stats.record_call(&waiter, outcome, now_ns);
        if let Some(stats) = &self.node_stats {
            stats.lock().record_call(&waiter, outcome, now_ns);
        }
        Some(waiter)
    }

    /// Removes and returns the futures of the pending calls when the node stops, each with its known outcome. Those of
    /// `close` and of snapshots that wait for buffer space stay, because the caller ends them in another way.
    pub fn take_futures(&mut self) -> Vec<(Future, PendingOutcome)> {
        let mut futures: Vec<(Future, PendingOutcome)> = Vec::new();
        for waiter in self.calls.waiters.take_all() {
            match waiter {
                Waiter::Call(future, Call::Proposal(_) | Call::Change | Call::ClaimAnswer) => {
                    futures.push((future, PendingOutcome::Unknown))
                }
                Waiter::Call(future, _) => futures.push((future, PendingOutcome::NoProposal)),
                // An item of `propose_many` has no future of its own. The caller ends its list.
                Waiter::Item { .. } => (),
            }
        }
        self.stats.unknown += self.calls.pending as u64;
        self.calls.pending = 0;
        self.calls.pending_bytes = 0;
        futures.extend(self.capacity_waiters.drain(..).map(|future| (future, PendingOutcome::NotCommitted)));
        self.fresh_entries = None;
        let waiting = self.cursor_waiters.take_all().into_iter().chain(self.leadership_waiters.take_all());
        futures.extend(waiting.map(|waiter| match waiter.result {
            CursorResult::ClaimAnswer(_) => (waiter.future, PendingOutcome::Unknown),
            CursorResult::Barrier(..) | CursorResult::Nothing | CursorResult::EntriesAfter(_) => {
                (waiter.future, PendingOutcome::NoProposal)
            }
        }));
        futures.extend(self.lifecycle.start_waiter.take().map(|future| (future, PendingOutcome::NoProposal)));
        futures
    }

    /// For the garbage collector.
    pub fn traverse(&self, visit: pyo3::PyVisit<'_>) -> Result<(), PyTraverseError> {
        self.calls.waiters.iter().filter_map(Waiter::future).try_for_each(|future| visit.call(future))?;
        for list in self.calls.lists.iter() {
            visit.call(&list.future)?;
            list.results.iter().flatten().try_for_each(|result| visit.call(result))?;
        }
        self.capacity_waiters.iter().try_for_each(|future| visit.call(future))?;
        let mut waiting = self.cursor_waiters.iter().chain(self.leadership_waiters.iter());
        waiting.try_for_each(|waiter| visit.call(&waiter.future))?;
        self.capture_space_waiters.iter().try_for_each(|(_, future)| visit.call(future))?;
        self.lifecycle
            .start_waiter
            .iter()
            .chain(&self.lifecycle.close_waiters)
            .try_for_each(|future| visit.call(future))?;
        self.lifecycle.failure.iter().try_for_each(|(_, error)| visit.call(error))
    }
}
