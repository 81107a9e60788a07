//! Starting and closing, and the callbacks that the event loop runs in between.

use std::sync::Arc;

use pyo3::exceptions::{PyBaseException, PyValueError};
use pyo3::prelude::*;

use super::DriverHandle;
use super::checks::refusal_error;
use crate::app_channel::{Fatal, Request, Wake};
use crate::bridge::asyncio::loop_waker::LoopWakerHandle;
use crate::bridge::asyncio::time_budget::SliceEnd;
use crate::bridge::convert::driver_options::Start;
use crate::bridge::convert::errors::{self, RaftError};
use crate::bridge::convert::settings::duration;
use crate::bridge::node::lifecycle::{Phase, Refusal};
use crate::bridge::node::{completions, groups};
use crate::bridge::process::clock::{instant, now_ns};
use crate::bridge::state_machine::entry::Entry;
use crate::bridge::test_doubles::simulated_hosts;
use crate::driver::client;
use crate::driver::thread::{SpawnError, Spawned};
use crate::exit::PythonCall;
use crate::hints::{FutureOf, Nothing};
use crate::interrupts;

#[pymethods]
impl DriverHandle {
    /// Start the driver, the thread that runs the node. The future resolves with the bound "host:port" once the node
    /// listens. It fails with `FatalError`, for example if the log cannot be opened, or `ConfigError`, for example if
    /// the directory belongs to another node. Raises RaftError if the node was started before. Cancelling does not stop
    /// the start; `close` does.
    fn start<'py>(slf: &Bound<'py, Self>) -> PyResult<FutureOf<'py, String>> {
        let py = slf.py();
        let this = slf.get();
        this.check_loop(py)?;
        let future = this.futures.create(py)?;
        this.logs.refresh_levels(py)?;
        let options = this.state.lock().lifecycle.options.take();
        let Some(options) = options else {
            this.check_running(py)?;
            return Err(RaftError::new_err("the node has been started already: start it once"));
        };
        // From now on the event loop calls `_dispatch` whenever the driver has completions.
        this.watch(slf)?;
        if let Some((host, number)) = &this.host {
            host.get().groups.add(*number, slf.clone().unbind());
        }
        let spawned = match start_driver(options, Box::new(LoopWakerHandle(Arc::clone(&this.waker)))) {
            Ok(spawned) => spawned,
            Err(error) => {
                return interrupts::scope(|| {
                    this.unwatch(py);
                    this.state.lock().lifecycle.set_phase(Phase::Stopped);
                    Err(errors::of_start(py, &Fatal::new(error.to_string())))
                });
            }
        };
        // The driver watches the application from its first progress on (rule H4).
        spawned.app_channel.activity.advance();
        // `options` can be taken only once, so the application channel was not set before.
        let _ = this.app_channel.set(spawned.app_channel);
        let mut state = this.state.lock();
        state.lifecycle.thread = spawned.thread;
        state.lifecycle.set_phase(Phase::Running);
        state.lifecycle.start_waiter = Some(future.clone().unbind());
        drop(state);
        Ok(future.into())
    }

    /// For clients: the application no longer waits for `start`, so a refusal by all nodes must not stop the client.
    fn keep_dialling(&self) {
        if let Some(app_channel) = self.app_channel.get() {
            app_channel.inbox.request(Request::KeepDialling);
        }
    }

    /// Announce that `close` follows. From now on, a call fails with `NodeClosedError` if it cannot succeed because
    /// other nodes have closed. Does nothing if the node does not run.
    fn prepare_to_close(&self, py: Python<'_>) -> PyResult<()> {
        self.check_loop(py)?;
        if let Ok(app_channel) = self.running_channel(py) {
            app_channel.inbox.request(Request::PrepareToClose);
        }
        Ok(())
    }

    /// Stop the node. A leader first transfers leadership, which takes at most half of `drain`. Pending calls get
    /// `drain` seconds to end, then fail with `NodeClosedError`. The future resolves when the driver's thread has
    /// ended, and never fails. May be called again; a shorter `drain` replaces the first. Never blocks. After `drain`
    /// seconds the node applies no more entries. If `apply` calls this with 0, the current entry is the last one.
    #[pyo3(signature = (drain: "float"))]
    fn close<'py>(slf: &Bound<'py, Self>, drain: f64) -> PyResult<FutureOf<'py, Nothing>> {
        let py = slf.py();
        let this = slf.get();
        this.check_loop(py)?;
        let drain = duration(drain).ok_or_else(|| {
            PyValueError::new_err(format!("drain = {drain}: it must be a number of seconds, not negative"))
        })?;
        let future = this.futures.create(py)?;
        let until = instant().checked_add(drain);
        let mut state = this.state.lock();
        if state.lifecycle.phase() == Phase::New
            || (state.lifecycle.phase() == Phase::Stopped && state.lifecycle.thread.is_none())
        {
            state.lifecycle.set_phase(Phase::Stopped);
            let unused = state.lifecycle.options.take();
            drop(state);
            drop(unused);
            this.futures.resolve(py, &future, py.None());
            return Ok(future.into());
        }
        state.lifecycle.close_waiters.push(future.clone().unbind());
        let is_sooner = state.lifecycle.drain_until.is_none_or(|set| until.is_some_and(|until| until < set));
        let must_request_close =
            state.lifecycle.phase() == Phase::Running || (state.lifecycle.phase() == Phase::Closing && is_sooner);
        if must_request_close {
            state.lifecycle.set_phase(Phase::Closing);
            state.lifecycle.drain_until = until;
        }
        // A closing node no longer acts as the leader, so its leader-only tasks must learn of that now.
        let has_leadership_changed =
            state.leadership.resign(this.app_channel.get().map_or(0, |app_channel| app_channel.cursor.applied()));
        drop(state);
        interrupts::scope(|| {
            if has_leadership_changed {
                this.resolve_leadership_waiters(py);
            }
            if must_request_close {
                this.request_close(drain);
            }
            Ok(future.into())
        })
    }

    /// Why the node accepts no more calls: a `FatalError` if it stopped by itself, a `NodeClosedError` if it was
    /// closed, None before.
    #[getter]
    fn stopped(&self, py: Python<'_>) -> PyResult<Option<Py<PyBaseException>>> {
        self.check_owner()?;
        let state = self.state.lock();
        if let Some((_, error)) = &state.lifecycle.failure {
            return Ok(Some(error.clone_ref(py)));
        }
        let is_closed = state.lifecycle.phase() == Phase::Stopped;
        drop(state);
        if !is_closed {
            return Ok(None);
        }
        interrupts::scope(|| Ok(Some(interrupts::build_error(py, || refusal_error(Refusal::Closed)).into_value(py))))
    }

    /// Handle the driver's completions: committed entries and the results of calls. Called by the event loop.
    fn _dispatch(slf: &Bound<'_, Self>) -> PyResult<()> {
        // The interpreter's exit waits for each `PythonCall`. Once it does, no new slice may begin.
        let Some(_call) = PythonCall::begin_unless_exit_waits() else { return Ok(()) };
        let handle = slf.get();
        handle.check_owner()?;
        // `share` chooses how long this slice of work may block the event loop.
        let length = handle.state.lock().share.begin(now_ns());
        interrupts::scope(|| {
            let main_log = completions::run(slf, length);
            let other_groups = groups::dispatch(slf, length);
            handle.end_slice();
            // Join the driver's thread even after an error, because this may be the loop's last call of `_dispatch`.
            main_log.and(other_groups).and(Self::reap_if_stopped(slf))
        })
    }

    /// For nodes: entries wait from now on (rule C10), because a thread applies `slow_write`. Without one, the database
    /// runs a checkpoint, or lacks file descriptors.
    #[pyo3(signature = (slow_write: "Entry | None" = None))]
    fn pause_entries(&self, slow_write: Option<&Entry>) {
        if let Some(app_channel) = self.app_channel.get() {
            app_channel.activity.begin_pause(slow_write.map(Entry::plain_index));
            self.waker.wake();
        }
    }

    /// For nodes: the slow write is about to commit. Clients' queries wait until `resume_entries` (rule C12).
    fn pause_queries(&self) {
        self.state.lock().is_committing_slow_write = true;
    }

    /// For nodes: end `pause_entries` and `pause_queries`.
    fn resume_entries(&self) {
        self.state.lock().is_committing_slow_write = false;
        if let Some(app_channel) = self.app_channel.get() {
            app_channel.activity.end_pause();
            self.waker.wake();
        }
    }

    /// Whether the node still applies entries: it has not failed, and the `drain` timeout of `close` has not passed.
    #[getter]
    fn is_applying(&self) -> bool {
        !self.has_stopped_applying()
    }

    /// Have the event loop call `_dispatch` again. Called when the thread of a restore has ended.
    #[pyo3(signature = (_ended: "object"))]
    fn _resume(&self, _ended: &Bound<'_, PyAny>) {
        self.waker.wake();
    }

    /// Join the driver's thread once it has ended. Called by the event loop until then.
    fn _reap(slf: &Bound<'_, Self>) -> PyResult<()> {
        let _call = PythonCall::begin();
        slf.get().check_owner()?;
        interrupts::scope(|| Self::reap(slf))
    }
}

impl DriverHandle {
    /// Records what a call of `_dispatch` has left, which determines the length of the next one.
    fn end_slice(&self) {
        let Some(app_channel) = self.app_channel.get() else { return };
        let groups_have_work = self.groups.has_work();
        let backlog_bytes =
            app_channel.completions.unapplied_bytes() + app_channel.completions.unapplied_bytes_of_groups();
        let mut state = self.state.lock();
        let is_paused = app_channel.activity.pause().is_some() || state.backlog.live_snapshot.is_some();
        let end = if !groups_have_work && is_paused {
            SliceEnd::Paused
        } else if groups_have_work || !state.backlog.is_empty() {
            SliceEnd::WorkLeft {
                at_ns: now_ns(),
                backlog_bytes,
                is_backlog_full: app_channel.completions.has_withheld(),
            }
        } else {
            SliceEnd::Finished
        };
        state.share.end(end);
    }
}

/// Starts the driver's thread. `application` wakes the event loop when the driver has completions.
fn start_driver(start: Start, application: Box<dyn Wake>) -> Result<Spawned, SpawnError> {
    if simulated_hosts::is_simulated() {
        let app_channel =
            simulated_hosts::start(start, application).ok_or_else(|| std::io::Error::other("its world has ended"))?;
        return Ok(Spawned { app_channel, thread: None });
    }
    match start {
        Start::Node(options) => crate::driver::spawn(*options, application),
        #[cfg(feature = "echo")]
        Start::Echo(options) => crate::bridge::test_doubles::echo_driver::spawn(*options, application),
        Start::Client(options) => client::spawn(*options, application),
        Start::SharedThreadClient(options, home) => {
            let (app_channel, client) = client::create_unstarted(*options, home.status, application);
            home.inbox.request(Request::Client(client));
            Ok(Spawned { app_channel, thread: None })
        }
    }
}
