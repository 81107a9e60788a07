//! The tokio tasks of a node's network. None of them outlives the network.

use std::cell::{Cell, RefCell};
use std::future::Future;

use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use crate::system::blocking;
use crate::system::panics::supervised;

#[derive(Default)]
pub(in crate::transport) struct Tasks {
    tasks: RefCell<JoinSet<()>>,
    /// Has a receiver for each piece of blocking work that has not ended.
    blocking_work: watch::Sender<()>,
    stopped: Cell<bool>,
}

impl Tasks {
    /// Starts a task, whose panic stops the node. Returns `None` if the network has ended.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) -> Option<AbortHandle> {
        if self.stopped.get() {
            return None;
        }
        let mut tasks = self.tasks.borrow_mut();
        while tasks.try_join_next().is_some() {}
        Some(tasks.spawn_local(supervised(task)))
    }

    /// Runs blocking work on another thread, and waits for it. The network's shutdown also waits for it.
    /// Returns `None` if the network has ended.
    pub async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        if self.stopped.get() {
            return None;
        }
        let in_progress = self.blocking_work.subscribe();
        // The result may keep the data directory locked. If this task has ended, it is dropped before `in_progress`.
        let (result, _) = blocking::run(move || (work(), in_progress)).await;
        Some(result)
    }

    /// Ends all tasks, and refuses new ones.
    pub fn stop(&self) {
        self.stopped.set(true);
        self.tasks.borrow_mut().abort_all();
    }

    pub fn are_stopped(&self) -> bool {
        self.stopped.get()
    }

    /// Waits for the tasks and their blocking work. Call this after [`Self::stop`].
    pub async fn join(&self) {
        let mut tasks = self.tasks.take();
        tasks.shutdown().await;
        self.blocking_work.closed().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::panics::until_task_panics;

    #[tokio::test]
    async fn a_panic_of_a_network_task_reaches_the_driver() {
        let tasks = Tasks::default();
        let driver = until_task_panics(async {
            tasks.spawn(async { panic!("by the test") });
            tokio::time::sleep(std::time::Duration::from_secs(20)).await;
        });
        let panic = tokio::task::LocalSet::new().run_until(driver).await.unwrap_err();
        assert!(panic.to_string().contains("by the test"));
    }
}
