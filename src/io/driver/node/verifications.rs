//! Verifies the files of snapshots on other threads (rule D11).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;

use crate::storage::snapshot::{SnapshotName, SnapshotStore, find_damage};
use crate::system::blocking;
use crate::system::panics::supervised;

/// How many files are read at a time. When a peer disconnects, the transfers of thousands of groups can fail at once.
const CONCURRENT_MAX: usize = 8;

pub(super) struct Verifications {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

struct Shared {
    store: Arc<dyn SnapshotStore>,
    driver: Arc<Notify>,
    permits: Semaphore,
    is_cancelled: AtomicBool,
    outcomes: Mutex<Vec<(SnapshotName, Option<String>)>>,
}

impl Verifications {
    /// Verifications of the files in `store`. `driver` is notified of each outcome.
    pub fn new(store: Arc<dyn SnapshotStore>, driver: Arc<Notify>) -> Self {
        let shared = Shared {
            store,
            driver,
            permits: Semaphore::new(CONCURRENT_MAX),
            is_cancelled: AtomicBool::new(false),
            outcomes: Mutex::default(),
        };
        Self { shared: Arc::new(shared), tasks: JoinSet::new() }
    }

    pub fn begin(&mut self, name: SnapshotName) {
        while self.tasks.try_join_next().is_some() {}
        self.tasks.spawn_local(supervised(verify(Arc::clone(&self.shared), name)));
    }

    /// Takes the snapshots that were verified since the last call, each with its damage.
    pub fn take_outcomes(&self) -> Vec<(SnapshotName, Option<String>)> {
        std::mem::take(&mut *self.shared.outcomes.lock())
    }

    /// Cancels all verifications, and waits for their threads, which keep the data directory locked.
    pub async fn cancel(&mut self) {
        self.shared.is_cancelled.store(true, Ordering::Relaxed);
        self.shared.permits.close();
        while self.tasks.join_next().await.is_some() {}
    }
}

async fn verify(shared: Arc<Shared>, name: SnapshotName) {
    let Ok(_permit) = shared.permits.acquire().await else { return };
    let on_thread = Arc::clone(&shared);
    let damage = blocking::run(move || find_damage(on_thread.store.as_ref(), &name, &on_thread.is_cancelled)).await;
    shared.outcomes.lock().push((name, damage));
    shared.driver.notify_one();
}
