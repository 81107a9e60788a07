//! Resolves the calls that wait for a condition: an applied index, a leadership change, or capacity for proposals.
//!
//! A *slice* is one bounded run of this work on the event loop. `qualify` adds the *epoch*, the count of the cluster's
//! recoveries, to an index (rule N1). `fresh_entries` keeps the entries that were just applied for readers that wait,
//! so that they need not read the log.

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;

use super::Dispatcher;
use crate::app_channel::{Failure, Leadership};
use crate::bridge::asyncio::wakeups::Resolver;
use crate::bridge::calls::stats::CallOutcome;
use crate::bridge::convert::errors;
use crate::bridge::node::claims;
use crate::bridge::node::handle::DriverHandle;
use crate::bridge::node::lifecycle::Phase;
use crate::bridge::node::state::{CursorResult, CursorWaiter};
use crate::bridge::process::clock::now_ns;
use crate::interrupts;

/// The maximum number of calls of `DriverHandle.wait_capacity` that one slice resolves. They wait until more proposals
/// may be pending.
const CAPACITY_WAITERS_PER_SLICE: usize = 256;

/// The maximum number of calls that one slice resolves because their index is applied. Thousands can wait for the same
/// entry.
const CURSOR_WAITERS_PER_SLICE: usize = 128;

/// The maximum number of log records that one slice passes to Python's `logging`.
const RECORDS_PER_SLICE: usize = 64;

impl Dispatcher<'_> {
    /// Resolves the calls that this slice has made ready. Returns whether some are left for the next slice.
    pub(super) fn finish(&mut self, py: Python<'_>) -> bool {
        let applied = self.app_channel.cursor.applied();
        // The application counts as the leader only once it has applied everything from before its term.
        let has_changed = self.handle.state.lock().leadership.refresh(applied);
        if has_changed {
            self.resolver = Resolver::default();
            self.handle.resolve_leadership_waiters(py);
        }
        let has_more = self.resolve_cursor_waiters(py, applied);
        self.handle.resume_captures(py);
        let has_more = self.resolve_capacity_waiters(py) || has_more;
        self.reported(py, self.handle.logs.refresh_levels(py));
        self.handle.logs.emit(py, RECORDS_PER_SLICE);
        has_more || !self.handle.logs.queue.is_empty()
    }

    /// Resolves calls that wait for the applied index. Returns whether some are left for the next slice.
    fn resolve_cursor_waiters(&mut self, py: Python<'_>, applied: u64) -> bool {
        for woken in 0.. {
            if woken == CURSOR_WAITERS_PER_SLICE {
                return true;
            }
            let reached = {
                let mut state = self.handle.state.lock();
                let reached = state.cursor_waiters.pop_reached(applied);
                if let Some(CursorWaiter { result: CursorResult::Barrier(_, begun_ns), .. }) = reached {
                    state.stats.record_read(begun_ns, CallOutcome::Done, self.slice.now_ns);
                }
                reached
            };
            let Some(CursorWaiter { future, result }) = reached else { break };
            let result = match result {
                CursorResult::Barrier(index, _) => self.handle.qualify(index).into_bound_py_any(py),
                CursorResult::Nothing => Ok(py.None().into_bound(py)),
                CursorResult::EntriesAfter(index) => {
                    let entries = self.fresh_entries.as_ref().and_then(|fresh| fresh.after(py, index));
                    entries.map(|entries| (entries, self.handle.qualify(applied))).into_bound_py_any(py)
                }
                CursorResult::ClaimAnswer(answer) => claims::to_python(py, answer),
            };
            self.end_in_order(future.into_bound(py), result);
        }
        // All readers have got the kept entries. An empty collection remains only if other readers still wait.
        self.fresh_entries = self.fresh_entries.take().and_then(|fresh| fresh.restart(applied));
        let expired = {
            let mut state = self.handle.state.lock();
            let expired = state.cursor_waiters.take_expired(now_ns);
            state.stats.unanswered += expired.len() as u64; // only barriers have a deadline
            expired
        };
        for waiter in expired {
            let reason = "this node has not applied everything up to the read index";
            let error =
                interrupts::build_error(py, || errors::of_read(Failure::TimedOutUnsent { reason: reason.into() }));
            self.handle.futures.fail(py, waiter.future.bind(py), error);
        }
        false
    }

    /// Resolves as many calls of `DriverHandle.wait_capacity` as there is capacity for proposals, in order. If the node
    /// is closing, fails them all. Returns whether another slice is needed.
    fn resolve_capacity_waiters(&mut self, py: Python<'_>) -> bool {
        let mut state = self.handle.state.lock();
        if state.capacity_waiters.is_empty() {
            return false;
        }
        if state.lifecycle.phase() != Phase::Running {
            let refused = std::mem::take(&mut state.capacity_waiters);
            drop(state);
            self.resolved_count += refused.len();
            for future in refused {
                self.handle.futures.fail(
                    py,
                    future.bind(py),
                    interrupts::build_error(py, || errors::closed_error(Some(false))),
                );
            }
            return false;
        }
        let settings = &self.handle.settings;
        let capacity = state.calls.capacity_left(settings.max_pending_proposals, settings.max_pending_bytes);
        let admitted: Vec<_> =
            (0..capacity.min(CAPACITY_WAITERS_PER_SLICE)).map_while(|_| state.capacity_waiters.pop_front()).collect();
        // A task whose call is resolved here might not propose, and then its capacity stays free. The next slice runs
        // after these tasks, and gives that capacity to other calls.
        let has_more = !state.capacity_waiters.is_empty() && capacity > 0;
        drop(state);
        self.resolved_count += admitted.len();
        self.handle.futures.resolve_all(py, admitted);
        has_more
    }

    /// Records a new term or leader, and wakes the calls that wait for it.
    pub(super) fn handle_leadership(&mut self, py: Python<'_>, newest: Leadership) {
        let applied = self.app_channel.cursor.applied();
        // Qualifying a fixed index before and after shows whether the new term begins another epoch.
        let qualified_before = self.handle.qualify(1);
        let has_changed = self.handle.state.lock().leadership.set(newest, applied);
        if self.handle.qualify(1) != qualified_before {
            self.wake_index_waiters(py);
        }
        if has_changed {
            self.handle.resolve_leadership_waiters(py);
        }
    }

    /// A client has moved to a cluster whose indexes begin again.
    pub(super) fn restart_cursor(&mut self, py: Python<'_>) {
        self.app_channel.cursor.restart();
        self.wake_index_waiters(py);
    }

    /// The epoch has changed, and with it the meaning of the indexes that `DriverHandle.wait_applied` waits for. So
    /// these calls resolve early, and their callers check again.
    fn wake_index_waiters(&mut self, py: Python<'_>) {
        let is_index_waiter = |index, waiter: &CursorWaiter| {
            index < u64::MAX && matches!(waiter.result, CursorResult::Nothing | CursorResult::EntriesAfter(_))
        };
        let waiting = self.handle.state.lock().cursor_waiters.take_where(is_index_waiter);
        self.fresh_entries = None;
        self.handle.futures.resolve_all(py, waiting.into_iter().map(|waiter| waiter.future));
    }
}

impl DriverHandle {
    /// Resolves calls that wait for a change of the leadership.
    pub(crate) fn resolve_leadership_waiters(&self, py: Python<'_>) {
        let waiting = self.state.lock().leadership_waiters.take_all();
        self.futures.resolve_all(py, waiting.into_iter().map(|waiter| waiter.future));
    }
}
