//! Runs the blocking work of a driver's tasks on a pool of threads.
//!
//! tokio's own pool panics if the operating system refuses its first thread, as at a container's limit on PIDs. With
//! this one, the task waits until a thread can be started.

use std::cell::Cell;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, Instant};
use std::{io, thread};

use tokio::sync::oneshot;

use super::panics::message_of;
use crate::monitor::Monitor;

/// Limits the threads that hang in name lookups, or on a disk.
const THREADS_MAX: usize = 512;
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(50);

thread_local! {
    static POOL: Pool = Pool::default();
}

type Job = Box<dyn FnOnce() + Send>;

/// Runs `work` on another thread. Once it is queued there, it runs even if this future is dropped. Its panic continues
/// in the calling task.
pub async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, receiver) = oneshot::channel();
    let mut job = new_job(work, sender);
    while let Err(refused) = POOL.with(|pool| pool.submit(job)) {
        job = refused;
        tokio::time::sleep(RETRY_DELAY).await;
    }
    match receiver.await {
        Ok(Ok(result)) => result,
        Ok(Err(panic)) => resume_unwind(panic),
        Err(lost) => resume_unwind(Box::new(lost.to_string())),
    }
}

/// Starts `work` on another thread, and does not wait for it. Drops it if no thread can be started.
pub fn try_start(work: impl FnOnce() + Send + 'static) {
    let (sender, _) = oneshot::channel();
    drop(POOL.with(|pool| pool.submit(new_job(work, sender))));
}

fn new_job<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
    sender: oneshot::Sender<thread::Result<T>>,
) -> Job {
    Box::new(move || {
        let outcome = catch_unwind(AssertUnwindSafe(work));
        if let Err(Err(panic)) = sender.send(outcome) {
            tracing::error!("cancelled work panicked; please report this: {}", message_of(panic.as_ref()));
        }
    })
}

/// The pool of one driver. Dropping it does not wait for its threads, because a name lookup can hang.
#[derive(Default)]
struct Pool {
    queue: Arc<Monitor<Queue>>,
    has_warned: Cell<bool>,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    threads: usize,
    busy_threads: usize,
    is_closed: bool,
}

impl Pool {
    /// Queues a job, or returns it if it needs a thread that cannot be started.
    fn submit(&self, job: Job) -> Result<(), Job> {
        let mut queue = self.queue.lock();
        let has_free_thread = queue.threads > queue.busy_threads + queue.jobs.len();
        if !has_free_thread && queue.threads < THREADS_MAX {
            if let Err(error) = self.start_thread() {
                if !self.has_warned.replace(true) {
                    tracing::warn!(
                        "cannot start a thread ({error}), so name lookups and snapshot transfers wait: raise the \
                         limit on threads (TasksMax, ulimit -u)"
                    );
                }
                return Err(job);
            }
            queue.threads += 1;
            self.has_warned.set(false);
        }
        queue.jobs.push_back(job);
        drop(queue);
        self.queue.notify_one();
        Ok(())
    }

    fn start_thread(&self) -> io::Result<()> {
        let queue = Arc::clone(&self.queue);
        let dispatch = tracing::dispatcher::get_default(Clone::clone);
        let work = move || tracing::dispatcher::with_default(&dispatch, || run_jobs(&queue));
        thread::Builder::new().name("aioraft-io".to_owned()).spawn(work).map(drop)
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.queue.lock().is_closed = true;
        self.queue.notify();
    }
}

fn run_jobs(shared: &Monitor<Queue>) {
    let mut queue = wait_for_job(shared, shared.lock());
    while let Some(job) = queue.jobs.pop_front() {
        queue.busy_threads += 1;
        drop(queue);
        job();
        queue = shared.lock();
        queue.busy_threads -= 1;
        queue = wait_for_job(shared, queue);
    }
    queue.threads -= 1;
}

/// Waits until the queue has a job, or this thread is no longer needed.
fn wait_for_job<'a>(shared: &Monitor<Queue>, mut queue: MutexGuard<'a, Queue>) -> MutexGuard<'a, Queue> {
    let idle_since = Instant::now();
    while queue.jobs.is_empty() && !queue.is_closed {
        let Some(remaining) = IDLE_TIMEOUT.checked_sub(idle_since.elapsed()) else { break };
        queue = shared.wait(queue, Some(remaining));
    }
    queue
}
