//! The tokio tasks of a node's network. None of them outlives the network.

use std::cell::{Cell, RefCell};
use std::future::Future;

use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet};

#[derive(Default)]
pub(in crate::transport) struct Tasks {
    tasks: RefCell<JoinSet<()>>,
    stopped: Cell<bool>,
}

impl Tasks {
    /// Starts a task. Returns `None` if the network has ended.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) -> Option<AbortHandle> {
        if self.stopped.get() {
            return None;
        }
        let mut tasks = self.tasks.borrow_mut();
        while tasks.try_join_next().is_some() {}
        Some(tasks.spawn_local(task))
    }

    /// Runs blocking work on one of tokio's threads, and waits for it. The network's shutdown also waits for it.
    /// Returns `None` if the work panicked or the network has ended.
    pub async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        if self.stopped.get() {
            return None;
        }
        let (done, result) = oneshot::channel();
        {
            let mut tasks = self.tasks.borrow_mut();
            while tasks.try_join_next().is_some() {}
            tasks.spawn_blocking(move || {
                // This fails if the waiting task has ended.
                let _ = done.send(work());
            });
        }
        result.await.ok()
    }

    /// Ends all tasks, and refuses new ones.
    pub fn stop(&self) {
        self.stopped.set(true);
        self.tasks.borrow_mut().abort_all();
    }

    pub fn are_stopped(&self) -> bool {
        self.stopped.get()
    }

    /// The tasks, to be awaited after [`Self::stop`].
    pub fn take(&self) -> JoinSet<()> {
        self.tasks.take()
    }
}
