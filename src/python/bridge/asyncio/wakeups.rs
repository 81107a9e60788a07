//! `Wakeups`: resumes many tasks in one callback of the event loop, and flushes their next calls.
//!
//! asyncio loses a callback if a signal handler raises just before the callback begins. Here that would strand all those
//! tasks, or every later proposal. So the work waits in a queue, and the loop's callback has only the number of a
//! *round*. It does all work up to that round, including that of a lost callback. If no further round is scheduled, a
//! timer does the rest.

use std::cell::Cell;
use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use pyo3::prelude::*;
use pyo3::types::IntoPyDict;
use pyo3::{PyTraverseError, PyVisit};

use super::task_future::TaskFuture;
use crate::bridge::process::clock::now_ns;
use crate::exit::PythonCall;
use crate::interrupts;
use crate::once::intern;

/// The longest time until the work of a lost callback is scheduled again.
pub(super) const LOST_CALLBACK_DELAY: Duration = Duration::from_millis(200);

/// One timer covers the rounds that are scheduled in this time after it was set. It fires well after the last of them.
const COVERED_NS: u64 = LOST_CALLBACK_DELAY.as_nanos() as u64 / 2;

thread_local! {
    /// The address of the event loop in whose callback this thread resumes tasks; otherwise 0.
    static RESUMING_LOOP: Cell<usize> = const { Cell::new(0) };
}

/// Whether the caller is a task that [`Wakeups`] has resumed on this loop. The loop is then running, and no call of its
/// Python code is needed to find that out.
#[inline]
pub fn is_resumed_on(event_loop: &Py<PyAny>) -> bool {
    RESUMING_LOOP.get() == event_loop.as_ptr().addr()
}

/// A callback of the event loop, which does the queued work in order. A node or client shares it with its groups.
#[pyclass(frozen, module = "aioraft._core")]
pub struct Wakeups {
    event_loop: Py<PyAny>,
    /// See [`TaskFuture::resume`].
    any_resolved: Py<PyAny>,
    /// A simulated loop loses no callbacks, and a timer would change what a seed stands for.
    is_simulated: bool,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    /// Each piece of work, after its round.
    work: VecDeque<(u64, Work)>,
    last_round: u64,
    /// Until this time, a new round needs no new timer.
    covered_until_ns: u64,
}

enum Work {
    Resume(Py<TaskFuture>),
    Call(Py<PyAny>),
}

impl Wakeups {
    /// An empty queue. `any_resolved` is a resolved asyncio future of this loop.
    pub fn new(event_loop: &Bound<'_, PyAny>, any_resolved: Py<PyAny>, is_simulated: bool) -> Self {
        Self { event_loop: event_loop.clone().unbind(), any_resolved, is_simulated, queue: Mutex::default() }
    }

    /// As `loop.call_soon`, but `callback` runs even if a signal handler raises. It must not use context variables.
    pub fn call_soon(this: &Bound<'_, Self>, callback: Py<PyAny>) -> PyResult<()> {
        let round = Self::begin_round(this)?;
        this.get().push(round, Work::Call(callback));
        Ok(())
    }

    /// Schedules an empty round, and returns its number. The caller adds work to it before it runs.
    fn begin_round(this: &Bound<'_, Self>) -> PyResult<u64> {
        let mut queue = this.get().queue.lock();
        queue.last_round += 1;
        let round = queue.last_round;
        let covered_until_ns = queue.covered_until_ns;
        drop(queue);
        if !this.get().is_simulated && now_ns() >= covered_until_ns {
            Self::set_timer(this)?;
        }
        Self::schedule(this, round)?;
        Ok(round)
    }

    fn schedule(this: &Bound<'_, Self>, round: u64) -> PyResult<()> {
        let _call = PythonCall::begin();
        let py = this.py();
        let event_loop = this.get().event_loop.bind(py);
        interrupts::retry(py, || event_loop.call_method1(intern!(py, "call_soon"), (this, round))).map(drop)
    }

    #[cold]
    fn set_timer(this: &Bound<'_, Self>) -> PyResult<()> {
        let _call = PythonCall::begin();
        let py = this.py();
        this.get().queue.lock().covered_until_ns = now_ns().saturating_add(COVERED_NS);
        interrupts::retry(py, || {
            // With an empty context, the timer keeps none of the caller's context variables alive.
            let keywords = [("context", py.import("contextvars")?.call_method0("Context")?)].into_py_dict(py)?;
            let arguments = (LOST_CALLBACK_DELAY.as_secs_f64(), this.getattr("_schedule_rest")?);
            this.get().event_loop.call_method(py, "call_later", arguments, Some(&keywords)).map(drop)
        })
    }

    fn push(&self, round: u64, work: Work) {
        self.queue.lock().work.push_back((round, work));
    }

    /// Removes the first piece of work, unless it belongs to a later round.
    fn pop_through(&self, round: u64) -> Option<Work> {
        let mut queue = self.queue.lock();
        if queue.work.front()?.0 > round {
            return None;
        }
        queue.work.pop_front().map(|(_, work)| work)
    }
}

#[pymethods]
impl Wakeups {
    /// Do the work of `round` and of all earlier rounds.
    fn __call__(slf: &Bound<'_, Self>, round: u64) -> PyResult<()> {
        let py = slf.py();
        let this = slf.get();
        let _resuming = Resuming::begin(&this.event_loop);
        while let Some(work) = this.pop_through(round) {
            let done = match work {
                Work::Resume(future) => TaskFuture::resume(&future.into_bound(py), this.any_resolved.bind(py)),
                Work::Call(callback) => callback.into_bound(py).call0().map(drop),
            };
            if done.is_err() {
                // A task has raised KeyboardInterrupt or SystemExit, which stops the loop. The loop may run again.
                return done.and(interrupts::scope(|| Self::schedule(slf, round)));
            }
        }
        Ok(())
    }

    /// The timer's callback: schedule all queued work once more. A round that is not lost runs before that.
    fn _schedule_rest(slf: &Bound<'_, Self>) -> PyResult<()> {
        let queue = slf.get().queue.lock();
        if queue.work.is_empty() {
            return Ok(());
        }
        let round = queue.last_round;
        drop(queue);
        interrupts::scope(|| Self::schedule(slf, round))
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        visit.call(&self.event_loop)?;
        visit.call(&self.any_resolved)?;
        // Skipping a locked `queue` is safe: the garbage collector sees fewer references, and so only collects less.
        let Some(queue) = self.queue.try_lock() else { return Ok(()) };
        queue.work.iter().try_for_each(|(_, work)| match work {
            Work::Resume(future) => visit.call(future),
            Work::Call(callback) => visit.call(callback),
        })
    }

    fn __clear__(&self) {
        let work = self.queue.try_lock().map(|mut queue| std::mem::take(&mut queue.work));
        drop(work);
    }
}

/// Sets [`RESUMING_LOOP`] until it is dropped.
struct Resuming {
    previous: usize,
}

impl Resuming {
    fn begin(event_loop: &Py<PyAny>) -> Self {
        Self { previous: RESUMING_LOOP.replace(event_loop.as_ptr().addr()) }
    }
}

impl Drop for Resuming {
    fn drop(&mut self) {
        RESUMING_LOOP.set(self.previous);
    }
}

/// Resolves several futures during one callback of their loop. Their tasks resume together, in one later callback.
#[derive(Default)]
pub enum Resolver {
    /// No future is resolved yet.
    #[default]
    Unused,
    /// This round of [`Wakeups`] is scheduled on the loop, and will resume all the tasks.
    Together(u64),
    /// The loop is in debug mode, in which it logs slow callbacks by name. So each task gets its own callback.
    Separately,
}

impl Resolver {
    /// Resolves `future`, unless its task has cancelled it.
    pub fn resolve(
        &mut self,
        wakeups: &Bound<'_, Wakeups>,
        future: &Bound<'_, TaskFuture>,
        result: Bound<'_, PyAny>,
    ) -> PyResult<()> {
        if !future.get().set_result(result.unbind()) {
            return Ok(());
        }
        if let Self::Unused = self {
            // After an error in the loop's code, the task must still be resumed.
            *self = Self::begin(wakeups).or_else(|error| {
                TaskFuture::schedule(future)?;
                Err(error)
            })?;
        }
        match self {
            Self::Together(round) => wakeups.get().push(*round, Work::Resume(future.clone().unbind())),
            Self::Unused | Self::Separately => TaskFuture::schedule(future)?,
        }
        Ok(())
    }

    /// Begins a round, unless the loop is in debug mode.
    fn begin(wakeups: &Bound<'_, Wakeups>) -> PyResult<Self> {
        let py = wakeups.py();
        let event_loop = wakeups.get().event_loop.bind(py);
        if interrupts::retry(py, || event_loop.call_method0(intern!(py, "get_debug"))?.is_truthy())? {
            return Ok(Self::Separately);
        }
        Wakeups::begin_round(wakeups).map(Self::Together)
    }
}
