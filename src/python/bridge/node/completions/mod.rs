//! Dispatches *completions* on the event loop's thread: applies entries and resolves futures. Completions are the
//! messages of the driver, the node's main loop on another thread. They arrive through the application channel.
//!
//! Each call of [`run`] is a *slice*. It ends after about its length, so that the loop's other tasks run in between.
//! The loop calls [`run`] when the waker is set, which usually means that a file descriptor is readable. If completions
//! are left, the waker stays set.
//!
//! | module | what it does |
//! |---|---|
//! | `apply` | applies committed entries to the state machine |
//! | `proposal_results` | passes their results to the calls that proposed them |
//! | `call_results` | ends all other calls with the driver's answer |
//! | `waiters` | resolves the calls that wait for an applied index, a leader, or capacity |
//! | `snapshots`, `upgrades` | takes and restores snapshots; runs version upgrades |
//! | `pauses` | decides what is handled while a thread or a snapshot works on the state machine |
//! | `slice`, `backlog`, `rearm` | times a slice, keeps what is left, and schedules the next one |

mod apply;
mod backlog;
mod call_results;
mod pauses;
mod proposal_results;
mod rearm;
mod slice;
mod snapshots;
mod upgrades;
mod waiters;

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::time::Duration;

use pyo3::prelude::*;

pub use self::backlog::Backlog;
use self::pauses::is_about_node;
use self::slice::Slice;
use super::handle::DriverHandle;
use crate::app_channel::{AppChannel, ApplicationAnswer, CallEnd, Completion, ReplayRequest, Request, Token, Work};
use crate::bridge::asyncio::wakeups::Resolver;
use crate::bridge::calls::fresh_entries::FreshEntries;
use crate::bridge::convert::{group_rows, lock_rows};
use crate::bridge::state_machine::query_caller::QueryCaller;
use crate::bridge::state_machine::snapshot_reader::Restoring;
use crate::bridge::state_machine::{self, ApplyFailed};
use crate::interrupts;

/// The maximum number of answers about locks in one slice. After an outage thousands can come at once. The time limit
/// is not enough for them: a task needs thirty times as long to handle an answer as the slice needs to deliver it.
const ANSWERS_PER_SLICE: u32 = 64;

/// Handles one slice of the driver's completions. Returns whether the loop's tasks must run before the next slice, and
/// only errors that the event loop must raise, such as KeyboardInterrupt. The caller provides an [`interrupts::scope`].
pub fn run(this: &Bound<'_, DriverHandle>, length: Duration) -> PyResult<bool> {
    let handle = this.get();
    let Some(app_channel) = handle.app_channel.get() else { return Ok(false) };
    // A slice is already running if `apply` runs another event loop, which then calls this function. The outer call
    // handles the completions.
    if handle.callbacks.is_dispatching.swap(true, Ordering::Relaxed) {
        return Ok(false);
    }
    let fresh_entries = handle.state.lock().fresh_entries.take();
    let done = Dispatcher {
        handle,
        app_channel,
        slice: Slice::new(length),
        ends_turn: false,
        fresh_entries,
        resolved_count: 0,
        resolver: Resolver::default(),
        lock_answers: 0,
        client_answers: Vec::new(),
    }
    .run(this);
    handle.callbacks.is_dispatching.store(false, Ordering::Relaxed);
    done
}

/// The state of one slice.
struct Dispatcher<'a> {
    handle: &'a DriverHandle,
    app_channel: &'a AppChannel,
    slice: Slice,
    ends_turn: bool,
    /// Taken from the state for this slice.
    fresh_entries: Option<FreshEntries>,
    /// The number of proposals, reads and `DriverHandle.wait_capacity` calls that this slice has ended. Their tasks may
    /// call again.
    resolved_count: usize,
    resolver: Resolver,
    lock_answers: u32,
    /// Results and answers for this node's clients.
    client_answers: Vec<ApplicationAnswer>,
}

impl Dispatcher<'_> {
    /// Runs the slice. All three steps run even if the state machine fails, so that the backlog and the waker stay
    /// consistent.
    fn run(mut self, this: &Bound<'_, DriverHandle>) -> PyResult<bool> {
        let py = this.py();
        let mut backlog = std::mem::take(&mut self.handle.state.lock().backlog);

        // 1. Apply entries, and end calls.
        let handled = self.unless_it_panics(|dispatcher| dispatcher.receive_and_handle(this, &mut backlog));
        let mut stopped = handled.or_else(|failed| self.handle.stop(py, &mut backlog, failed));
        self.notify_driver();

        // 2. Wake the calls that have waited for this progress.
        let has_more_waiters = match self.unless_it_panics(|dispatcher| Ok(dispatcher.finish(py))) {
            Ok(has_more) => has_more,
            Err(failed) => {
                stopped = stopped.and(self.handle.stop(py, &mut backlog, failed));
                false
            }
        };

        // 3. Prepare for the next calls of the resumed tasks, and for the next slice.
        let expects_more = self.resolved_count > 1;
        let mut state = self.handle.state.lock();
        state.fresh_entries = self.fresh_entries.take();
        // If several tasks resume, the outboxes batch their next calls. Each returns true if that needs a new flush.
        let must_flush_proposals = state.outbox.after_dispatch(expects_more);
        let must_flush_reads = state.read_outbox.after_dispatch(expects_more);
        drop(state);
        if must_flush_proposals || must_flush_reads {
            self.reported(py, self.handle.schedule_flush(this));
        }
        self.rearm(this, backlog, has_more_waiters)?;
        let elapsed_ns = self.slice.elapsed_ns();
        self.handle.state.lock().stats.record_dispatch(elapsed_ns);

        stopped?;
        Ok(self.ends_turn)
    }

    /// Handles urgent completions, and then the backlog. New completions normally wait in the channel until the backlog
    /// is empty. While a thread works on the state machine they are fetched at once, because some may overtake the
    /// entries that wait for it.
    fn receive_and_handle(&mut self, this: &Bound<'_, DriverHandle>, backlog: &mut Backlog) -> Result<(), ApplyFailed> {
        let py = this.py();
        self.handle_urgent(py);
        if backlog.is_empty() {
            self.app_channel.completions.take(&mut backlog.completions);
        } else if backlog.awaits_thread(py) {
            self.handle_beside_thread(py, backlog);
            return Ok(());
        } else if self.must_entries_wait(backlog) {
            self.receive(backlog);
            self.abandon_slow_write_if_stopped(backlog);
        }
        self.check_live_snapshot(py, backlog);
        self.handle_backlog(this, backlog)
    }

    /// Sends the driver the answers for its clients, or wakes it if it waits for the applied index.
    fn notify_driver(&mut self) {
        if !self.client_answers.is_empty() {
            self.app_channel.inbox.request(Request::ApplicationAnswers(std::mem::take(&mut self.client_answers)));
        } else if self.app_channel.cursor.is_awaited() {
            self.app_channel.inbox.wake_driver();
        }
    }

    /// Turns a panic of `step` into a failure, which stops the node. The slice must reach its end even then: otherwise
    /// it would lose the backlog, and leave the waker set while no later slice may run.
    ///
    /// A panic in a method that `apply` calls also arrives here, because PyO3 resumes it behind the Python frames.
    fn unless_it_panics<T>(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<T, ApplyFailed>,
    ) -> Result<T, ApplyFailed> {
        let outcome = catch_unwind(AssertUnwindSafe(|| step(self)));
        outcome.unwrap_or_else(|panic| Err(self.handle.state_machine.panic_error(panic.as_ref())))
    }

    /// Appends new completions to the ones that wait. Returns whether there were any.
    fn receive(&self, backlog: &mut Backlog) -> bool {
        let mut arrived = VecDeque::new();
        self.app_channel.completions.take(&mut arrived);
        let has_received = !arrived.is_empty();
        backlog.completions.append(&mut arrived);
        has_received
    }

    /// Handles the backlog in order, until it is empty or the slice is over.
    fn handle_backlog(&mut self, this: &Bound<'_, DriverHandle>, backlog: &mut Backlog) -> Result<(), ApplyFailed> {
        loop {
            // Clients' queries were deferred while the state could not be shown, as before the check of a replay.
            if !backlog.deferred_queries.is_empty() && !self.is_state_hidden() {
                backlog.resume_deferred_queries();
            }
            if !backlog.early_queries.is_empty() && self.has_caught_up(backlog) {
                backlog.resume_early_queries();
            }
            if self.slice.is_over {
                return Ok(());
            }
            // During a pause, entries wait, and only completions that may overtake them are handled.
            let next = if self.must_entries_wait(backlog) {
                self.next_during_pause(backlog).and_then(|position| backlog.completions.remove(position))
            } else if let Some(restoring) = backlog.restoring.take() {
                backlog.restoring = self.restore(this, restoring)?;
                continue;
            } else if backlog.batch.is_some() {
                self.continue_batch(this.py(), backlog)?;
                continue;
            } else {
                backlog.completions.pop_front()
            };
            let Some(completion) = next else { return Ok(()) };
            self.slice.step();
            if !matches!(completion, Completion::Apply { .. } | Completion::Ended(_, CallEnd::Barrier(_))) {
                // Tasks must resume in the order in which their calls have ended. A `Resolver` resumes its tasks
                // together, so later proposals need a new one: otherwise they would overtake this completion.
                self.resolver = Resolver::default();
            }
            self.handle_completion(this, completion, backlog)?;
        }
    }

    /// Handles one completion. Entries and a restore may take several slices, so their rest goes into `backlog`.
    fn handle_completion(
        &mut self,
        this: &Bound<'_, DriverHandle>,
        completion: Completion,
        backlog: &mut Backlog,
    ) -> Result<(), ApplyFailed> {
        let py = this.py();
        match completion {
            Completion::Apply { entries, through, bytes } => self.begin_batch(backlog, entries, through, bytes),
            Completion::LogReplaced => self.restart_cursor(py),
            Completion::Ended(token, CallEnd::Failed(failure)) => self.fail(py, token, failure),
            Completion::Ended(token, CallEnd::Barrier(index)) => self.handle_read_index(py, token, index),
            Completion::Ended(token, CallEnd::Answered { index, answer }) => {
                self.handle_claim_answer(py, token, index, answer);
                self.lock_answers += 1;
                self.slice.is_over |= self.lock_answers == ANSWERS_PER_SLICE;
            }
            Completion::Range { token, result, versions } => self.handle_range(py, token, result, &versions),
            Completion::Leadership(newest) => self.handle_leadership(py, newest),
            Completion::Listening { address } => {
                let start_waiter = self.handle.state.lock().lifecycle.start_waiter.take();
                if let Some(future) = start_waiter {
                    self.handle.futures.resolve(py, future.bind(py), address.to_string());
                }
            }
            Completion::Upgrade(step) => self.take_upgrade_step(py, step, backlog)?,
            // This is the record of the last run, which comes before any entry. A build that is too old for the state's
            // version stops here.
            Completion::Replay { record, snapshot, version, unconfirmed_upgrade } => {
                self.handle.state_machine.check_version(record.versions.newest())?;
                self.handle.state_machine.versions.continue_with(&record.versions, version, unconfirmed_upgrade);
                self.handle.state_machine.replay.begin(py, *record, snapshot)?;
            }
            Completion::ReadableFrom(index) => self.handle.state.lock().readable_from = Some(index),
            // A client without a session can reach a new replica. Its checks and waits need a session, and so come later.
            query @ Completion::Query { .. } if !self.has_caught_up(backlog) && !is_about_node(&query) => {
                backlog.keep_early_query(query);
            }
            // The state is hidden until a replay is checked, an upgrade is confirmed, or a slow write is committed.
            query @ (Completion::Query { .. } | Completion::Check { .. } | Completion::Wait { .. })
                if self.must_defer(&query) =>
            {
                backlog.deferred_queries.push(query)
            }
            // The client no longer waits for this query.
            Completion::Query { caller, .. } if caller.strong_count() == 0 => {}
            Completion::Query { token, kind, payload, caller: call, deadline_ns } => {
                let apply_guard = self.enter_apply(Work::ClientQuery(token));
                let outcome =
                    self.handle.state_machine.query(py, kind, &payload, QueryCaller { token, call, deadline_ns })?;
                drop(apply_guard);
                self.answer_client(token, outcome);
            }
            Completion::Check { token, payloads } => {
                let admits = self.handle.state_machine.admits(py, payloads)?;
                self.answer_client(token, Some(vec![u8::from(admits)]));
            }
            Completion::Wait { token, payload, caller: call } => self.handle.state_machine.wait(
                this.as_any(),
                QueryCaller { token, call, deadline_ns: u64::MAX },
                payload,
            )?,
            Completion::Capture(capture) => self.capture(this, capture, backlog)?,
            Completion::Restore { file, source } => {
                backlog.restoring = self.restore(this, Box::new(Restoring::new(file, source)))?;
            }
            Completion::Ended(token, CallEnd::Snapshot(index)) => self.end_call(py, token, self.handle.qualify(index)),
            Completion::Ended(token, CallEnd::Transferred(leader)) => self.end_call(py, token, leader),
            Completion::Ended(token, CallEnd::Changed { index, ids }) => {
                self.end_call(py, token, (self.handle.qualify(index), ids))
            }
            Completion::Locks { token, held, now_ns } => self.end_call(py, token, lock_rows::rows(held, now_ns)),
            Completion::GroupLocks(token, list) => self.end_call(py, token, lock_rows::group_rows(list)),
            Completion::Timers(token, timers) => self.end_call(py, token, lock_rows::timer_rows(timers)),
            Completion::Groups { token, groups, found } => {
                self.end_call(py, token, (group_rows::rows(groups), found));
            }
            Completion::GroupAdded { group, kind, name, is_here, is_leaving } => {
                let change = (group, Some(kind), Some(name), is_here, is_leaving);
                self.handle.groups.report_change(py, change).map_err(group_change_error)?;
                self.slice.read_clock();
            }
            Completion::GroupRebuilt { group } => {
                self.handle.groups.report_rebuilt(py, group).map_err(group_change_error)?
            }
            Completion::GroupRemoved { group } => {
                self.handle.groups.report_change(py, (group, None, None, false, false)).map_err(group_change_error)?
            }
            Completion::Stopped { fatal } => self.handle.handle_stopped(py, fatal),
        }
        Ok(())
    }

    /// Queues the answer to a client's query or check. `None` says that a thread is running the query, and that its
    /// answer follows.
    fn answer_client(&mut self, token: Token, answer: Option<Vec<u8>>) {
        self.client_answers.push(ApplicationAnswer { token, index: self.app_channel.cursor.applied(), answer });
        self.slice.read_clock();
    }

    /// Reports the error of something that fails only if memory is exhausted, or if a signal handler raises.
    fn reported<T>(&self, py: Python<'_>, result: PyResult<T>) -> Option<T> {
        result.map_err(|error| interrupts::report(py, error, None)).ok()
    }

    /// Ends the slice, and lets the loop's tasks run before any further one.
    fn end_turn(&mut self) {
        self.ends_turn = true;
        self.slice.is_over = true;
    }
}

/// Stops the node because Python was interrupted while it followed a change of the groups. The change may be half done,
/// and calls to a group without its replica would wait for ever.
fn group_change_error(interrupt: PyErr) -> ApplyFailed {
    let message = "a change of this node's groups was interrupted, so this node has stopped: start it again";
    ApplyFailed { message: message.into(), cause: Some(interrupt), stop: None }
}

impl DriverHandle {
    /// Stops the node after its state machine has failed: every call fails, and the driver is asked to end.
    fn stop(&self, py: Python<'_>, backlog: &mut Backlog, failed: ApplyFailed) -> PyResult<()> {
        let cause = failed.cause;
        // `run` returns KeyboardInterrupt and SystemExit to the event loop, which raises them as from any other
        // callback.
        let loop_error = cause.as_ref().filter(|it| interrupts::stops_event_loop(py, it)).map(|it| it.clone_ref(py));
        backlog.batch = None;
        if let Some(app_channel) = self.app_channel.get() {
            // Only the exception's type leaves the process: its text may quote a command.
            let raised = || Some(format!("its code raised {}", state_machine::class_name(py, cause.as_ref()?)));
            // `failed.stop` is the record of where and why the application has stopped, which the node stores.
            let words = failed.stop.as_ref().map(|stop| stop.reason.clone()).or_else(raised);
            let reports = [
                failed.stop.map(|stop| ReplayRequest::Stopped(*stop)),
                words.map(|cause| ReplayRequest::Failed { cause }),
            ];
            reports.into_iter().flatten().for_each(|report| app_channel.inbox.request(Request::Replay(report)));
        }
        self.fail(py, failed.message, cause);
        loop_error.map_or(Ok(()), Err)
    }
}
