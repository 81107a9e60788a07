//! Wakes the event loop from any thread, without the GIL.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use aioraft_io::monitor::Monitor;
use parking_lot::Mutex;
use pyo3::prelude::*;

use super::descriptor::Descriptor;
use super::wakeups::LOST_CALLBACK_DELAY;
use crate::app_channel::Wake;
use crate::exit::attach;
use crate::once::intern;

/// The groups that have completions to handle, by the numbers of their `DriverHandle`s.
pub type WokenGroups = Mutex<BTreeSet<u64>>;

/// The simulated descriptors that have become readable.
pub type Readable = Arc<Mutex<Vec<i32>>>;

/// Has an event loop handle the completions of a node or client soon. Any thread may call it. The arguments are the
/// node or client, and its loop.
pub type ScheduleThreadsafe = fn(&Bound<'_, PyAny>, &Bound<'_, PyAny>) -> PyResult<()>;

/// Makes the event loop call `DriverHandle._dispatch`, which handles the node's completions: committed entries and call
/// results.
///
/// Loops without `add_reader` get a thread that calls `call_soon_threadsafe`. Only that thread takes the GIL, so
/// the callers of [`Self::wake`] do not need it.
pub struct LoopWaker {
    target: Target,
    thread: OnceLock<Arc<WakerThread>>,
}

enum Target {
    /// A file descriptor for `loop.add_reader`, which is readable while the waker is set.
    Descriptor(Descriptor),
    /// The same in a simulated process. Its loop calls the reader once for each time that it is added to the list.
    Simulated(i32, Readable),
    /// For a group: the number of its `DriverHandle`, and the node's waker and set of woken groups. The node's
    /// `_dispatch` handles the completions of the groups in that set.
    OfGroup(u64, Arc<LoopWaker>, Arc<WokenGroups>),
}

impl LoopWaker {
    /// A waker that is not set.
    pub fn new() -> io::Result<Self> {
        Ok(Self { target: Target::Descriptor(Descriptor::new()?), thread: OnceLock::new() })
    }

    /// A waker in a simulated process. It adds the descriptor `number` to `readable` to wake the loop.
    pub fn simulated(number: i32, readable: Readable) -> Self {
        Self { target: Target::Simulated(number, readable), thread: OnceLock::new() }
    }

    /// A waker for a group. It wakes the loop through the waker of its node.
    pub fn of_group(number: u64, node: Arc<Self>, woken: Arc<WokenGroups>) -> Self {
        Self { target: Target::OfGroup(number, node, woken), thread: OnceLock::new() }
    }

    /// The descriptor to watch. The waker of a group has none.
    pub fn fd(&self) -> Option<i32> {
        match &self.target {
            Target::Descriptor(descriptor) => Some(descriptor.fd()),
            Target::Simulated(number, _) => Some(*number),
            Target::OfGroup(..) => None,
        }
    }

    /// Makes the loop call `_dispatch` soon. Repeated calls are cheap.
    pub fn wake(&self) {
        match (&self.target, self.thread.get()) {
            (_, Some(thread)) => thread.wake(),
            (Target::Descriptor(descriptor), None) => descriptor.set(),
            (Target::Simulated(number, readable), None) => readable.lock().push(*number),
            (Target::OfGroup(number, node, woken), None) => {
                woken.lock().insert(*number);
                node.wake();
            }
        }
    }

    /// As [`Self::wake`], for log records. In a simulation they wait for the next completion, so that the log level does
    /// not change what a seed stands for.
    pub fn wake_for_logs(&self) {
        if !self.is_simulated() {
            self.wake();
        }
    }

    /// Whether the loop belongs to a simulated process.
    pub fn is_simulated(&self) -> bool {
        match &self.target {
            Target::OfGroup(_, node, _) => node.is_simulated(),
            own => matches!(own, Target::Simulated(..)),
        }
    }

    /// Clears the waker. Call this on the loop's thread, before the last check of the queues.
    pub fn clear(&self) {
        match (&self.target, self.thread.get()) {
            (_, Some(thread)) => thread.state.lock().repeat_after = None,
            (Target::Descriptor(descriptor), None) => descriptor.clear(),
            (Target::Simulated(..) | Target::OfGroup(..), None) => {}
        }
    }

    /// Whether the loop calls `_dispatch` repeatedly until the waker is cleared. If not, an unfinished dispatch must
    /// schedule the next one.
    pub fn is_level_triggered(&self) -> bool {
        !self.has_thread() && matches!(self.target, Target::Descriptor(_))
    }

    /// Whether [`Self::use_thread`] was called.
    pub fn has_thread(&self) -> bool {
        self.thread.get().is_some()
    }

    /// Uses a thread in place of the descriptor. It calls `schedule(target(), event_loop)` once for all wake-ups since
    /// its last call. `target` is a weak reference, so that the thread keeps only the loop alive.
    pub fn use_thread(&self, event_loop: Py<PyAny>, target: Py<PyAny>, schedule: ScheduleThreadsafe) -> io::Result<()> {
        let thread = Arc::new(WakerThread::default());
        if self.thread.set(Arc::clone(&thread)).is_ok() {
            std::thread::Builder::new()
                .name("aioraft-waker".to_owned())
                .spawn(move || run_thread(&thread, event_loop, target, schedule))?;
        }
        Ok(())
    }

    /// Ends the thread of [`Self::use_thread`], without waiting for it.
    pub fn close(&self) {
        if let Some(thread) = self.thread.get() {
            thread.state.lock().is_closed = true;
            thread.state.notify();
        }
    }
}

/// Wraps a [`LoopWaker`] as the [`Wake`] trait object that the driver takes.
pub struct LoopWakerHandle(pub Arc<LoopWaker>);

impl Wake for LoopWakerHandle {
    fn wake(&self) {
        self.0.wake();
    }
}

#[derive(Default)]
struct WakerThread {
    state: Monitor<WakerThreadState>,
}

#[derive(Default)]
struct WakerThreadState {
    is_woken: bool,
    /// Set until the waker is cleared. asyncio loses a callback if a signal handler raises just before it begins, so the
    /// last wake-up is repeated after this time. The time doubles, because the loop may be blocked or stopped.
    repeat_after: Option<Duration>,
    is_closed: bool,
}

impl WakerThread {
    fn wake(&self) {
        let mut state = self.state.lock();
        state.is_woken = true;
        state.repeat_after = Some(LOST_CALLBACK_DELAY);
        drop(state);
        self.state.notify();
    }

    /// Waits for a wake-up, or for the time to repeat one. Returns false once the waker is closed.
    fn wait(&self) -> bool {
        let mut state = self.state.lock();
        let began_at = Instant::now();
        while !state.is_woken && !state.is_closed {
            let time_left = state.repeat_after.map(|delay| delay.saturating_sub(began_at.elapsed()));
            if time_left == Some(Duration::ZERO) {
                state.repeat_after = state.repeat_after.map(|delay| delay.saturating_mul(2));
                break;
            }
            state = self.state.wait(state, time_left);
        }
        state.is_woken = false;
        !state.is_closed
    }
}

/// The body of the thread that `LoopWaker::use_thread` starts.
fn run_thread(thread: &WakerThread, event_loop: Py<PyAny>, target: Py<PyAny>, schedule: ScheduleThreadsafe) {
    while thread.wait() {
        // This is `None` if the interpreter is exiting, and an error if the loop was closed or the `DriverHandle` is
        // gone. The thread ends in both cases.
        let is_closed = attach(|py| -> PyResult<bool> {
            let target = target.bind(py).call0()?;
            schedule(&target, event_loop.bind(py))?;
            // A loop that closes during that call may keep the callback, and so this thread would keep the
            // `DriverHandle`.
            event_loop.bind(py).call_method0(intern!(py, "is_closed"))?.is_truthy()
        });
        if !matches!(is_closed, Some(Ok(false))) {
            break;
        }
    }
    let mut references = Some((event_loop, target));
    attach(|_| drop(references.take()));
    // If the interpreter is gone, these references cannot be released.
    std::mem::forget(references);
}
