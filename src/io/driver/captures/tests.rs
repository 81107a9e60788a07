//! Tests of the threads that write snapshot files.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use super::*;
use crate::engine::MAIN_LOG;
use crate::storage::snapshot::{SnapshotName, SnapshotReceiver};
use crate::test_log::TestLog;

const DEADLINE: Duration = Duration::from_secs(20);

/// Sends a message for each wake-up.
struct ChannelWaker(Mutex<Sender<()>>);

impl Wake for ChannelWaker {
    fn wake(&self) {
        let _ = self.0.lock().send(());
    }
}

fn waker() -> (ChannelWaker, Receiver<()>) {
    let (sender, receiver) = channel();
    (ChannelWaker(Mutex::new(sender)), receiver)
}

/// A store whose writer waits for a `Permit` before each chunk. The permit says whether it writes, fails or panics.
struct Store {
    permits: Mutex<Receiver<Permit>>,
    written: Arc<Mutex<Vec<Vec<u8>>>>,
}

enum Permit {
    Write,
    Fail,
    Panic,
}

struct SharedStore(Arc<Store>);

impl SnapshotStore for SharedStore {
    fn create(&self, head: &Head) -> Result<Box<dyn SnapshotWriter>, StorageError> {
        Ok(Box::new(Writer { store: self.0.clone(), head: head.clone() }))
    }

    fn receive(&self, _: &SnapshotName) -> Result<Box<dyn SnapshotReceiver>, StorageError> {
        unimplemented!()
    }

    fn open(&self, _: &SnapshotName) -> Result<Arc<dyn SnapshotFile>, StorageError> {
        unimplemented!()
    }

    fn retain(&self, _: &[SnapshotName]) -> Result<(), StorageError> {
        unimplemented!()
    }
}

struct Writer {
    store: Arc<Store>,
    head: Head,
}

impl SnapshotWriter for Writer {
    fn write_chunk(&mut self, chunk: &[u8]) -> Result<(), StorageError> {
        match self.store.permits.lock().recv_timeout(DEADLINE).unwrap_or(Permit::Write) {
            Permit::Write => self.store.written.lock().push(chunk.to_vec()),
            Permit::Fail => return Err(StorageError::Failed { reason: "by the test".into() }),
            Permit::Panic => panic!("by the test"),
        }
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<Arc<dyn SnapshotFile>, StorageError> {
        let Head { group, index, term, .. } = self.head;
        let name = SnapshotName { group, index, term, bytes: 0, checksum: 0 };
        Ok(Arc::new(File { name, head: self.head }))
    }
}

#[derive(Debug)]
struct File {
    name: SnapshotName,
    head: Head,
}

impl SnapshotFile for File {
    fn name(&self) -> &SnapshotName {
        &self.name
    }

    fn head(&self) -> &Head {
        &self.head
    }

    fn read_at(&self, _: u64, _: usize) -> Result<Vec<u8>, StorageError> {
        unimplemented!()
    }

    fn chunks(self: Arc<Self>) -> Box<dyn Iterator<Item = Result<Vec<u8>, StorageError>> + Send> {
        unimplemented!()
    }
}

struct Fixture {
    captures: Captures,
    woken: Receiver<()>,
    permits: Sender<Permit>,
    written: Arc<Mutex<Vec<Vec<u8>>>>,
    store: Weak<Store>,
    log: TestLog,
}

impl Fixture {
    fn new() -> Self {
        let (permits, receiver) = channel();
        let written = Arc::new(Mutex::new(Vec::new()));
        let store = Arc::new(Store { permits: Mutex::new(receiver), written: written.clone() });
        let (driver, woken) = waker();
        let weak = Arc::downgrade(&store);
        let log = TestLog::default();
        let captures = Captures::new(1, Arc::new(SharedStore(store)), Box::new(driver), log.dispatch());
        Self { captures, woken, permits, written, store: weak, log }
    }

    fn begin(&self) -> Arc<dyn Capture> {
        self.captures.begin(MAIN_LOG, 7, 3, b"meta".to_vec())
    }

    fn permit(&self, permits: usize) {
        (0..permits).for_each(|_| self.permits.send(Permit::Write).unwrap());
    }

    /// Waits for the outcome, and checks that there is only one.
    fn outcome(&self) -> Result<Arc<dyn SnapshotFile>, String> {
        let mut outcomes = Vec::new();
        while outcomes.is_empty() || !self.captures.is_idle() {
            self.woken.recv_timeout(DEADLINE).unwrap();
            outcomes.extend(self.captures.take_outcomes());
        }
        assert_eq!(outcomes.len(), 1, "{outcomes:?}");
        let CaptureOutcome { index, result, .. } = outcomes.remove(0);
        assert_eq!(index, 7);
        result
    }

    fn failure(&self) -> String {
        self.outcome().unwrap_err()
    }
}

#[test]
fn chunk_boundaries_and_the_head_are_preserved() {
    let fixture = Fixture::new();
    fixture.permit(3);
    let capture = fixture.begin();
    capture.open(SnapshotForm::Chunks);
    for chunk in ["one", "", "three"] {
        assert!(capture.write(Box::new(chunk)));
    }
    capture.finish();
    assert!(capture.is_over());
    let file = fixture.outcome().unwrap();
    let head = Head { group: MAIN_LOG, index: 7, term: 3, form: SnapshotForm::Chunks, meta: b"meta".to_vec() };
    assert_eq!(file.head(), &head);
    assert_eq!(*fixture.written.lock(), [&b"one"[..], b"", b"three"]);
}

#[test]
fn a_single_value_is_split_into_chunks() {
    let fixture = Fixture::new();
    fixture.permit(6);
    let value: Vec<u8> = (0..5 * CHUNK_BYTES + 1).map(|at| (at % 251) as u8).collect();
    let capture = fixture.begin();
    capture.open(SnapshotForm::Bytes);
    assert!(!capture.write(Box::new(value.clone())), "there is no room for more");
    capture.finish();
    fixture.outcome().unwrap();
    assert_eq!(fixture.written.lock().len(), 6);
    assert_eq!(fixture.written.lock().concat(), value);
}

#[test]
fn the_queue_is_bounded_also_with_many_small_pieces() {
    for (size, most) in [(1 << 20, 4), (0, QUEUE_BYTES_MAX / PIECE_OVERHEAD_BYTES)] {
        let fixture = Fixture::new();
        let capture = fixture.begin();
        capture.open(SnapshotForm::Chunks);
        let mut pieces = 1;
        while capture.write(Box::new(vec![0; size])) {
            pieces += 1;
        }
        assert!(pieces <= most, "{pieces} of {size} bytes");
        assert!(!capture.has_capacity());
        let (application, wakeups) = waker();
        assert!(capture.wake_on_capacity(Arc::new(application)));
        wakeups.try_recv().unwrap_err();
        fixture.permit(pieces);
        wakeups.recv_timeout(DEADLINE).unwrap();
        assert!(capture.has_capacity());
        capture.wait_for_room();
        capture.finish();
        fixture.outcome().unwrap();
    }
}

#[test]
fn a_blocked_producer_continues_after_a_failure() {
    let fixture = Fixture::new();
    let capture = fixture.begin();
    capture.open(SnapshotForm::Chunks);
    assert!(!capture.write(Box::new(vec![0; QUEUE_BYTES_MAX])));
    let waiting = {
        let capture = capture.clone();
        std::thread::spawn(move || capture.wait_for_room())
    };
    capture.fail("enough");
    waiting.join().unwrap();
    fixture.permit(1);
    assert!(fixture.failure().ends_with("the node continues: enough"));
}

#[test]
fn every_kind_of_failure_gives_exactly_one_outcome() {
    type Failure = fn(&Fixture, Arc<dyn Capture>);
    let failures: [Failure; 8] = [
        |_, capture| capture.fail("said so"),
        |_, capture| drop(capture),
        |fixture, _| fixture.captures.abandon(),
        |_, capture| {
            capture.open(SnapshotForm::Chunks);
            drop(capture);
        },
        |fixture, capture| {
            capture.open(SnapshotForm::Chunks);
            fixture.captures.abandon();
            capture.fail("again");
        },
        |fixture, capture| {
            fixture.permits.send(Permit::Fail).unwrap();
            capture.open(SnapshotForm::Chunks);
            capture.write(Box::new("x"));
            capture.finish();
            // Dropping the capture would make it fail before the writer's error does.
            std::mem::forget(capture);
        },
        |fixture, capture| {
            fixture.permits.send(Permit::Panic).unwrap();
            capture.open(SnapshotForm::Chunks);
            capture.write(Box::new("x"));
            std::mem::forget(capture);
        },
        |fixture, capture| {
            fixture.permits.send(Permit::Fail).unwrap();
            capture.open(SnapshotForm::Bytes);
            capture.write(Box::new(vec![0; 10 * CHUNK_BYTES]));
            capture.finish();
            fixture.captures.abandon();
        },
    ];
    for fail in failures {
        let fixture = Fixture::new();
        fail(&fixture, fixture.begin());
        let failure = fixture.failure();
        assert!(failure.starts_with("the snapshot of index 7 failed, and the node continues: "), "{failure}");
    }
}

#[test]
fn an_ended_capture_accepts_and_drops_pieces() {
    let fixture = Fixture::new();
    let capture = fixture.begin();
    capture.fail("said so");
    fixture.failure();
    capture.open(SnapshotForm::Chunks);
    let piece = Arc::new(vec![0; QUEUE_BYTES_MAX]);
    struct Shared(Arc<Vec<u8>>);
    impl AsRef<[u8]> for Shared {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    assert!(capture.write(Box::new(Shared(piece.clone()))));
    assert_eq!(Arc::strong_count(&piece), 1);
    assert!(capture.has_capacity());
    capture.finish();
    assert!(fixture.captures.take_outcomes().is_empty());
    assert!(fixture.captures.is_idle());
}

#[test]
fn a_capture_that_outlives_its_node_does_not_keep_the_store_open() {
    let fixture = Fixture::new();
    let (kept, finished) = (fixture.begin(), fixture.begin());
    kept.open(SnapshotForm::Chunks);
    finished.open(SnapshotForm::Chunks);
    finished.finish();
    fixture.captures.abandon();
    while !fixture.captures.is_idle() {
        fixture.woken.recv_timeout(DEADLINE).unwrap();
    }
    assert_eq!(fixture.store.strong_count(), 0);
    assert!(fixture.captures.take_outcomes().iter().all(|outcome| outcome.result.is_err()));
}

#[test]
fn errors_of_the_disk_are_logged_and_the_end_of_the_node_is_not() {
    for (node_ends, lines) in [(false, 1), (true, 0)] {
        let fixture = Fixture::new();
        fixture.permits.send(Permit::Fail).unwrap();
        if node_ends {
            fixture.captures.abandon();
        }
        let capture = fixture.begin();
        capture.open(SnapshotForm::Chunks);
        capture.write(Box::new("x"));
        capture.finish();
        fixture.failure();
        assert_eq!(fixture.log.lines("the snapshot of index 7 failed").len(), lines, "the node ends: {node_ends}");
    }
}

#[test]
fn the_end_of_the_node_ends_unfinished_captures() {
    let Fixture { captures, permits, .. } = Fixture::new();
    let capture = captures.begin(MAIN_LOG, 7, 3, Vec::new());
    capture.open(SnapshotForm::Chunks);
    drop(captures);
    drop(permits);
    assert!(capture.is_over());
    assert!(capture.has_capacity());
}
