//! The persist thread, which writes the log. It takes its whole queue as one atomic batch, fsyncs it once, and reports
//! what is durable.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::app_channel::measures::Histogram;
use crate::monitor::Monitor;
use crate::mutants::{self, Mutant};
use crate::node::{DurableWrites, WriteTask};
use crate::storage::snapshot::SnapshotName;
use crate::storage::{GroupWrite, LogStats, LogWriter, StorageError, WriteBatch};
use crate::system::descriptors;
use crate::system::panics::message_of;

/// What has become durable since the last report.
#[derive(Default)]
pub struct PersistReport {
    /// The Readies of raft-rs, and the node records (what a data directory stores about its node), that are durable.
    pub durable: DurableWrites,
    /// The error with which the log failed. After it, nothing is reported as durable any more.
    pub failure: Option<StorageError>,
    /// The snapshots that the log names, and whose files were not found.
    pub missing_snapshots: Vec<SnapshotName>,
    /// The log's statistics after the last write.
    pub figures: LogStats,
    /// The durations of all fsyncs since the start.
    pub fsyncs: Histogram,
}

#[derive(Default)]
struct TaskQueue {
    tasks: Vec<WriteTask>,
    stop: Option<PersisterEnd>,
    /// Whether the thread sleeps. A notification is a system call, even while the thread is busy.
    is_awaited: bool,
}

/// How the thread ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PersisterEnd {
    /// It writes what is queued, and closes the log properly.
    Clean,
    /// It writes nothing more, and leaves the files as they are.
    Abandoned,
}

struct PersisterState {
    queue: Monitor<TaskQueue>,
    report: Mutex<PersistReport>,
    /// When the current write or maintenance of the log began; `None` while the thread is idle.
    busy_since: Mutex<Option<Instant>>,
    driver: Arc<Notify>,
}

/// The driver's handle on the persist thread.
pub struct Persister {
    shared: Arc<PersisterState>,
    thread: Option<JoinHandle<()>>,
}

impl Persister {
    /// Starts the thread, which notifies `driver` of each report.
    pub fn start(
        writer: Box<dyn LogWriter>,
        driver: Arc<Notify>,
        name: String,
        dispatch: tracing::Dispatch,
    ) -> std::io::Result<Self> {
        let shared = Arc::new(PersisterState {
            queue: Monitor::default(),
            report: Mutex::new(PersistReport { figures: writer.stats(), ..Default::default() }),
            busy_since: Mutex::new(None),
            driver,
        });
        let thread_state = Arc::clone(&shared);
        let thread = std::thread::Builder::new().name(name).spawn(move || {
            let _logging = tracing::dispatcher::set_default(&dispatch);
            let state = Arc::clone(&thread_state);
            descriptors::allow_waiting(move || state.queue.lock().stop.is_none());
            run(writer, &thread_state);
        })?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Queues these tasks in order, and empties `tasks`.
    pub fn write(&self, tasks: &mut Vec<WriteTask>) {
        if tasks.is_empty() {
            return;
        }
        let mut queue = self.shared.queue.lock();
        queue.tasks.append(tasks);
        let must_wake = std::mem::take(&mut queue.is_awaited);
        drop(queue);
        if must_wake {
            self.shared.queue.notify();
        }
    }

    /// Returns what has become durable since the last call.
    pub fn take_report(&self) -> PersistReport {
        let mut report = self.shared.report.lock();
        let PersistReport { figures, fsyncs, .. } = *report;
        std::mem::replace(&mut *report, PersistReport { figures, fsyncs, ..Default::default() })
    }

    /// How long the current write or maintenance of the log has lasted.
    pub fn busy_for(&self) -> Duration {
        self.shared.busy_since.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Asks the thread to end. Only the first request counts.
    pub fn stop(&mut self, end: PersisterEnd) {
        self.shared.queue.lock().stop.get_or_insert(end);
        self.shared.queue.notify();
    }

    /// Whether the thread has ended, which frees the data directory.
    pub fn is_stopped(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }
}

impl Drop for Persister {
    fn drop(&mut self) {
        self.stop(PersisterEnd::Clean);
    }
}

fn run(mut writer: Box<dyn LogWriter>, shared: &PersisterState) {
    let mut maintenance_in = Some(Duration::ZERO);
    loop {
        let (tasks, stop) = next_tasks(shared, maintenance_in);
        if stop == Some(PersisterEnd::Abandoned) {
            writer.abandon();
            shared.driver.notify_one();
            return;
        }
        *shared.busy_since.lock() = Some(Instant::now());
        let outcome = write_and_maintain(writer.as_mut(), tasks, shared);
        report_shortage(writer.as_ref(), shared);
        report_missing_snapshots(writer.as_mut(), shared);
        *shared.busy_since.lock() = None;
        match outcome {
            Ok(next) => maintenance_in = next,
            // A failed write or fsync leaves the disk in an unknown state. So nothing is reported as durable any more,
            // even if a later write would succeed.
            Err(error) => {
                shared.report.lock().failure = Some(error);
                shared.driver.notify_one();
                writer.abandon();
                return;
            }
        }
        if stop.is_some() {
            drop(writer);
            shared.driver.notify_one();
            return;
        }
    }
}

/// Returns the time until the next maintenance. A panic is an error, or the node would wait for its writes for ever.
fn write_and_maintain(
    writer: &mut dyn LogWriter,
    tasks: Vec<WriteTask>,
    shared: &PersisterState,
) -> Result<Option<Duration>, StorageError> {
    let work = AssertUnwindSafe(|| {
        if !tasks.is_empty() {
            write(writer, tasks, shared)?;
        }
        writer.maintain()
    });
    catch_unwind(work).unwrap_or_else(|panic| {
        let reason = format!("its thread panicked; please report this: {}", message_of(panic.as_ref()));
        Err(StorageError::Failed { reason })
    })
}

/// Reports at once that the disk is almost full, even if nothing is being written.
fn report_shortage(writer: &dyn LogWriter, shared: &PersisterState) {
    let figures = writer.stats();
    let mut report = shared.report.lock();
    // A purge may have deleted files.
    report.figures.bytes = figures.bytes;
    if figures.compaction_requests > report.figures.compaction_requests {
        report.figures = figures;
        drop(report);
        shared.driver.notify_one();
    }
}

fn report_missing_snapshots(writer: &mut dyn LogWriter, shared: &PersisterState) {
    let missing = writer.take_missing_snapshots();
    if !missing.is_empty() {
        shared.report.lock().missing_snapshots = missing;
        shared.driver.notify_one();
    }
}

/// Waits for tasks, a stop, or the log's next maintenance.
fn next_tasks(shared: &PersisterState, maintenance_in: Option<Duration>) -> (Vec<WriteTask>, Option<PersisterEnd>) {
    let mut queue = shared.queue.lock();
    if queue.tasks.is_empty() && queue.stop.is_none() {
        queue.is_awaited = true;
        queue = shared.queue.wait(queue, maintenance_in);
        queue.is_awaited = false;
    }
    (std::mem::take(&mut queue.tasks), queue.stop)
}

/// Tasks that are written and reported together.
#[derive(Default)]
pub struct TaskBatch {
    /// The batch to write.
    pub batch: WriteBatch,
    /// What is durable once it is written.
    pub durable: DurableWrites,
}

/// Combines these tasks into one batch, in order.
pub fn batch_tasks(mut tasks: Vec<WriteTask>) -> TaskBatch {
    if mutants::on(Mutant::PersistOutOfOrder) {
        tasks.reverse();
    }
    let mut gathered = TaskBatch::default();
    for task in tasks {
        gathered.durable.add(&task);
        let batch = &mut gathered.batch;
        match task {
            WriteTask::Ready(group, persist) => {
                batch.sync |= persist.sync;
                batch.groups.push(persist.into_write(group));
            }
            WriteTask::NodeRecord { record, .. } => {
                batch.sync = true;
                batch.node_records.push(record);
            }
            WriteTask::RemoveGroup(group) => {
                batch.sync = true;
                batch.groups.push(GroupWrite { group, is_removed: true, ..GroupWrite::default() });
            }
        }
    }
    gathered
}

fn write(writer: &mut dyn LogWriter, tasks: Vec<WriteTask>, shared: &PersisterState) -> Result<(), StorageError> {
    let TaskBatch { batch, durable } = batch_tasks(tasks);
    writer.write(batch)?;
    let mut report = shared.report.lock();
    report.durable.merge(durable);
    let figures = writer.stats();
    if figures.fsyncs > report.figures.fsyncs {
        report.fsyncs.observe(u64::try_from(figures.last_fsync.as_nanos()).unwrap_or(u64::MAX));
    }
    report.figures = figures;
    drop(report);
    shared.driver.notify_one();
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};
    use std::time::Instant;

    use super::*;
    use crate::engine::{MAIN_LOG, PersistRequest};
    use crate::node::DurableReadies;

    /// A log that passes each batch to the test, which determines the outcome of the write.
    struct ScriptedWriter {
        batches: Sender<WriteBatch>,
        outcomes: Receiver<Result<(), StorageError>>,
    }

    impl LogWriter for ScriptedWriter {
        fn write(&mut self, batch: WriteBatch) -> Result<(), StorageError> {
            self.batches.send(batch).unwrap();
            self.outcomes.recv_timeout(Duration::from_secs(20)).unwrap()
        }

        fn maintain(&mut self) -> Result<Option<Duration>, StorageError> {
            Ok(None)
        }

        fn abandon(self: Box<Self>) {}

        fn stats(&self) -> LogStats {
            LogStats::default()
        }
    }

    struct Rig {
        persister: Persister,
        batches: Receiver<WriteBatch>,
        outcomes: Sender<Result<(), StorageError>>,
    }

    impl Rig {
        fn new() -> Self {
            let ((batch_sender, batches), (outcomes, outcome_receiver)) = (channel(), channel());
            let writer = Box::new(ScriptedWriter { batches: batch_sender, outcomes: outcome_receiver });
            let driver = Arc::new(Notify::new());
            let persister = Persister::start(writer, driver, "test".into(), tracing::Dispatch::none()).unwrap();
            Self { persister, batches, outcomes }
        }

        fn write(&self, tasks: impl IntoIterator<Item = WriteTask>) {
            self.persister.write(&mut tasks.into_iter().collect());
        }

        /// The next batch that the log must write.
        fn next_batch(&self) -> WriteBatch {
            self.batches.recv_timeout(Duration::from_secs(20)).unwrap()
        }

        /// Waits for the next report of durable data or of a failure.
        fn report(&self) -> PersistReport {
            let deadline = Instant::now() + Duration::from_secs(20);
            loop {
                let report = self.persister.take_report();
                if report.durable != DurableWrites::default() || report.failure.is_some() {
                    return report;
                }
                assert!(Instant::now() < deadline, "no report");
                std::thread::yield_now();
            }
        }

        fn wait_until_stopped(&self) {
            let deadline = Instant::now() + Duration::from_secs(20);
            while !self.persister.is_stopped() {
                assert!(Instant::now() < deadline, "the thread goes on");
                std::thread::yield_now();
            }
        }
    }

    fn ready(number: u64, sync: bool) -> WriteTask {
        WriteTask::Ready(MAIN_LOG, PersistRequest { number, sync, ..Default::default() })
    }

    /// The highest numbers of a Ready of the main log, and of a node record, that are durable.
    fn numbers(report: &PersistReport) -> (Option<u64>, Option<u64>) {
        (report.durable.groups.get(&MAIN_LOG).map(|readies| readies.through), report.durable.node_record)
    }

    fn record(number: u64) -> WriteTask {
        WriteTask::NodeRecord { number, record: (vec![], vec![]) }
    }

    #[test]
    fn p1_one_task_that_needs_an_fsync_syncs_its_whole_batch_and_nothing_is_reported_earlier() {
        let rig = Rig::new();
        for (tasks, sync, reported) in [
            (vec![ready(1, true)], true, (Some(1), None)),
            (vec![ready(2, false)], false, (Some(2), None)),
            (vec![ready(3, false), ready(4, true), ready(5, false)], true, (Some(5), None)),
            (vec![record(6)], true, (None, Some(6))),
            (vec![record(7), ready(8, false)], true, (Some(8), Some(7))),
        ] {
            let groups = tasks.iter().filter(|task| matches!(task, WriteTask::Ready(..))).count();
            rig.write(tasks);
            let batch = rig.next_batch();
            assert_eq!((batch.sync, batch.groups.len()), (sync, groups), "{reported:?}");
            let early = rig.persister.take_report();
            assert_eq!(numbers(&early), (None, None), "{reported:?}");
            rig.outcomes.send(Ok(())).unwrap();
            let report = rig.report();
            assert_eq!(numbers(&report), reported);
        }
    }

    #[test]
    fn a_panic_of_the_thread_is_reported_as_a_failure() {
        let mut rig = Rig::new();
        // The writer panics once its channel is disconnected.
        rig.outcomes = channel().0;
        rig.write([ready(1, true)]);
        assert!(rig.report().failure.unwrap().to_string().contains("Disconnected"));
    }

    #[test]
    fn groups_share_a_batch_and_their_readies_are_reported_separately() {
        let rig = Rig::new();
        let of = |group, number| WriteTask::Ready(group, PersistRequest { number, sync: true, ..Default::default() });
        rig.write([of(1, 7), of(2, 3), of(1, 8)]);
        assert_eq!(rig.next_batch().groups.iter().map(|write| write.group).collect::<Vec<_>>(), [1, 2, 1]);
        rig.outcomes.send(Ok(())).unwrap();
        let durable = |through| DurableReadies { through, ..DurableReadies::default() };
        assert_eq!(rig.report().durable.groups, [(1, durable(8)), (2, durable(3))].into());
    }

    #[test]
    fn after_a_failure_nothing_is_reported_any_more() {
        let rig = Rig::new();
        rig.write([ready(1, true)]);
        rig.next_batch();
        rig.write([ready(2, true), record(1)]);
        rig.outcomes.send(Err(StorageError::Failed { reason: "no space".into() })).unwrap();
        // The next write would succeed. The thread may have ended before, so sending can fail.
        let _ = rig.outcomes.send(Ok(()));
        let report = rig.report();
        assert_eq!(numbers(&report), (None, None));
        assert!(report.failure.unwrap().to_string().contains("no space"));
        rig.write([ready(3, false)]);
        rig.wait_until_stopped();
        let report = rig.persister.take_report();
        assert_eq!(numbers(&report), (None, None));
        assert!(rig.batches.try_recv().is_err(), "nothing may be written after a failure");
    }

    #[test]
    fn queued_tasks_are_written_before_a_clean_stop() {
        let mut rig = Rig::new();
        rig.outcomes.send(Ok(())).unwrap();
        rig.outcomes.send(Ok(())).unwrap();
        rig.write([ready(1, true)]);
        rig.persister.stop(PersisterEnd::Clean);
        rig.wait_until_stopped();
        assert_eq!(numbers(&rig.persister.take_report()).0, Some(1));
    }

    #[test]
    fn an_abandoned_log_is_not_written_any_more() {
        let mut rig = Rig::new();
        rig.write([ready(1, true)]);
        rig.next_batch();
        rig.write([ready(2, true)]);
        rig.persister.stop(PersisterEnd::Abandoned);
        rig.outcomes.send(Ok(())).unwrap();
        rig.wait_until_stopped();
        assert!(rig.batches.try_recv().is_err());
        assert_eq!(numbers(&rig.persister.take_report()).0, Some(1), "the write in progress must be finished");
    }
}
