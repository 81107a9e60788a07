//! Passes the panic of a task to the driver on the same thread, which stops with that reason.
//!
//! tokio only stores a panic in the task's handle. A node would run on without the task, and for example never dial a
//! peer again. So every task whose handle is not awaited must be [`supervised`].

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::{Poll, Waker};

thread_local! {
    static FIRST_PANIC: RefCell<Option<TaskPanic>> = const { RefCell::new(None) };
    static DRIVER: Cell<Option<Waker>> = const { Cell::new(None) };
}

/// A task has panicked with this message.
#[derive(Debug, thiserror::Error)]
#[error("a background task panicked, so its node or client stops; please report this: {0}")]
pub struct TaskPanic(String);

/// The message of a panic.
pub fn message_of(panic: &(dyn Any + Send)) -> &str {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    formatted.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no reason given")
}

/// Wraps a task, so that its panic ends [`until_task_panics`].
pub fn supervised(task: impl Future<Output = ()>) -> impl Future<Output = ()> {
    // An `async fn` that pins its argument would need the task's memory twice.
    let mut task = Box::pin(task);
    poll_fn(move |context| {
        catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(context))).unwrap_or_else(|panic| {
            report(TaskPanic(message_of(panic.as_ref()).to_owned()));
            Poll::Ready(())
        })
    })
}

fn report(panic: TaskPanic) {
    match DRIVER.take() {
        Some(driver) => {
            FIRST_PANIC.set(Some(panic));
            driver.wake();
        }
        // The driver is stopping already.
        None => tracing::error!("{panic}"),
    }
}

/// Runs the loop of this thread's driver.
///
/// # Errors
/// A [`supervised`] task of this thread has panicked.
pub async fn until_task_panics<T>(driver: impl Future<Output = T>) -> Result<T, TaskPanic> {
    let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    DRIVER.set(Some(waker));
    let mut driver = pin!(driver);
    let outcome = poll_fn(|context| match FIRST_PANIC.take() {
        Some(panic) => Poll::Ready(Err(panic)),
        None => driver.as_mut().poll(context).map(Ok),
    })
    .await;
    DRIVER.set(None);
    outcome
}
