//! Starts the thread of a node or of a client. The thread runs the *driver*, the loop of that node or client. The
//! application talks to the driver through an application channel ([`AppChannel`]).

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;

use tokio::sync::Notify;
use tokio::task::LocalSet;

use crate::app_channel::{AppChannel, Completion, Completions, Fatal, Status, UnstartedClient, Wake};
use crate::system::panics::message_of;

/// A node or a client that is starting.
pub struct Spawned {
    /// The queues to and from its driver.
    pub app_channel: AppChannel,
    /// The driver's thread. It ends after [`Completion::Stopped`]. `None` for a client that runs on another driver's
    /// thread.
    pub thread: Option<JoinHandle<()>>,
}

/// The thread could not be started.
#[derive(Debug, thiserror::Error)]
#[error("the node's thread cannot be started: {0}")]
pub struct SpawnError(#[from] pub std::io::Error);

/// Wakes the driver's loop.
pub(crate) struct DriverWaker(pub(crate) Arc<Notify>);

impl Wake for DriverWaker {
    fn wake(&self) {
        self.0.notify_one();
    }
}

/// The parameters of [`spawn`].
pub struct SpawnOptions {
    /// `"node"` or `"client"`, for error messages.
    pub what: &'static str,
    /// The thread's name.
    pub name: String,
    /// The receiver of the thread's log events.
    pub dispatch: tracing::Dispatch,
    /// The index up to which the application has applied the log.
    pub applied: u64,
    /// The initial status.
    pub status: Status,
    /// Wakes the application.
    pub application: Box<dyn Wake>,
}

/// Runs the future that `run` returns on a new thread. That future is the driver, and is notified when its inbox is no
/// longer empty. A driver that stops by itself returns the reason, which the application gets in
/// [`Completion::Stopped`]. The application gets a reason after a panic, too.
///
/// # Errors
/// The operating system cannot start a thread.
pub fn spawn<F, R>(start: SpawnOptions, run: R) -> Result<Spawned, SpawnError>
where
    F: Future<Output = Option<Fatal>>,
    R: FnOnce(AppChannel, Arc<Notify>) -> F + Send + 'static,
{
    let SpawnOptions { what, name, dispatch, applied, status, application } = start;
    let (app_channel, wake) = new_app_channel(applied, status, application);
    let driver_channel = app_channel.clone();
    let thread = std::thread::Builder::new().name(name).spawn(move || {
        let _logging = tracing::dispatcher::set_default(&dispatch);
        let completions = driver_channel.completions.clone();
        let ended = catch_unwind(AssertUnwindSafe(|| block_on(what, || run(driver_channel, wake))));
        let fatal = ended.unwrap_or_else(|panic| {
            let reason = message_of(panic.as_ref());
            Some(Fatal::new(format!(
                "the {what}'s thread panicked, so this {what} stops; please report this: {reason}"
            )))
        });
        completions.push(&mut vec![Completion::Stopped { fatal }]);
    })?;
    Ok(Spawned { app_channel, thread: Some(thread) })
}

/// As [`spawn`], but on the thread of another driver. The caller must send the [`UnstartedClient`] to that driver.
pub fn create_unstarted<F, R>(status: Status, application: Box<dyn Wake>, run: R) -> (AppChannel, UnstartedClient)
where
    F: Future<Output = Option<Fatal>> + 'static,
    R: FnOnce(AppChannel, Arc<Notify>) -> F + Send + 'static,
{
    let (app_channel, wake) = new_app_channel(0, status, application);
    let driver_channel = app_channel.clone();
    let start = move || {
        let fatal = Some(Fatal::new("this client shares the thread of a node or client that has stopped".to_owned()));
        let stopped = StopGuard { completions: driver_channel.completions.clone(), fatal };
        tokio::task::spawn_local(async move {
            let mut stopped = stopped;
            let ended = tokio::task::spawn_local(run(driver_channel, wake)).await;
            stopped.fatal = ended.unwrap_or_else(|panic| Some(Fatal::new(format!("{panic}; please report this"))));
        });
    };
    (app_channel, UnstartedClient(Box::new(start)))
}

/// Sends [`Completion::Stopped`] when it is dropped, which also happens when the thread ends.
struct StopGuard {
    completions: Arc<Completions>,
    fatal: Option<Fatal>,
}

impl Drop for StopGuard {
    fn drop(&mut self) {
        self.completions.push(&mut vec![Completion::Stopped { fatal: self.fatal.take() }]);
    }
}

fn new_app_channel(applied: u64, status: Status, application: Box<dyn Wake>) -> (AppChannel, Arc<Notify>) {
    let wake = Arc::new(Notify::new());
    (AppChannel::new(applied, status, Box::new(DriverWaker(wake.clone())), application), wake)
}

fn block_on<F: Future<Output = Option<Fatal>>>(what: &str, run: impl FnOnce() -> F) -> Option<Fatal> {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return Some(Fatal::new(format!("the {what}'s runtime cannot be started: {error}"))),
    };
    // The future is large, and an unoptimised build would copy it into each of tokio's stack frames.
    LocalSet::new().block_on(&runtime, Box::pin(run()))
}
