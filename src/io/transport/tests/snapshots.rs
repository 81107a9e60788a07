//! Transfers of snapshots over loopback, and their faults. A node in these tests is only a `Network`, the transport
//! layer. Only tests of timeouts wait for time to pass.

use std::collections::BTreeSet;

use prost::Message as _;
use raft::eraftpb::{MessageType, Snapshot, SnapshotMetadata};

use super::proxy::{self, ProxyFault, ProxyFaults};
use super::test_store::TestFile;
use super::*;
use crate::engine::GroupId;
use crate::storage;
use crate::storage::snapshot::{Head, SnapshotFile, SnapshotForm, SnapshotName};
use crate::transport::snapshots::frames::{
    BEGIN_BYTES_MAX, PIECE_BYTES_MAX, PIECE_HEADER_LEN, decode_begin, decode_offset, encode_begin, encode_data,
    encode_done, encode_offset, encode_wait,
};

const PIECE: usize = 50;
const PIECE_FRAME: usize = HEADER_LEN + PIECE_HEADER_LEN + PIECE;
const OFFSET_FRAME: usize = HEADER_LEN + 8;

fn snapshot_message(from: NodeId, to: NodeId, term: u64, name: &SnapshotName) -> Message {
    let metadata = SnapshotMetadata { index: name.index, term: name.term, ..SnapshotMetadata::default() };
    let snapshot = Snapshot { data: name.encode_to_vec(), metadata: Some(metadata) };
    Message {
        msg_type: MessageType::MsgSnapshot as i32,
        from,
        to,
        term,
        snapshot: Some(snapshot),
        ..Message::default()
    }
}

/// A node with small pieces, and a rate that does not delay the test.
fn fast_config(id: NodeId) -> NodeConfig {
    let mut start = NodeConfig::new(id);
    start.options.snapshot_bytes_per_s = 1 << 40;
    start.options.snapshot_piece_bytes = PIECE;
    start
}

impl Node {
    pub(super) fn send_file(&mut self, to: NodeId, file: &Arc<TestFile>) {
        self.send_file_in_term(to, 5, file);
    }

    /// Sends `file` as the leader of that term.
    fn send_file_in_term(&mut self, to: NodeId, term: u64, file: &Arc<TestFile>) {
        let message = snapshot_message(self.id, to, term, file.name());
        self.network.send_snapshot(to, 1, &message, Arc::clone(file) as Arc<dyn SnapshotFile>);
    }

    pub(super) async fn sent(&mut self) -> (NodeId, u64, Result<(), String>) {
        self.until("SnapshotSent", |event| match event {
            NetworkEvent::SnapshotSent { to, group: 1, index, outcome } => Some((to, index, outcome)),
            _ => None,
        })
        .await
    }

    async fn received(&mut self) -> (NodeId, GroupId, Message, Arc<dyn SnapshotFile>) {
        self.until("SnapshotReceived", |event| match event {
            NetworkEvent::SnapshotReceived { from, group, message, file } => Some((from, group, *message, file)),
            _ => None,
        })
        .await
    }

    /// Checks that this file was received, in one event.
    pub(super) async fn receives(&mut self, from: NodeId, file: &TestFile) {
        let (sender, group, message, received) = self.received().await;
        assert_eq!((sender, group, &message), (from, 1, &snapshot_message(from, self.id, 5, file.name())));
        let bytes = received.read_at(0, usize::MAX).unwrap();
        assert!(received.name() == file.name() && bytes == file.bytes, "another file came");
    }

    /// The remaining events about snapshots.
    fn take_snapshot_events(&mut self) -> Vec<NetworkEvent> {
        self.events.take(&mut self.batch);
        self.seen.extend(self.batch.drain(..));
        let is_about = |event: &NetworkEvent| {
            matches!(event, NetworkEvent::SnapshotSent { .. } | NetworkEvent::SnapshotReceived { .. })
        };
        self.seen.drain(..).filter(is_about).collect()
    }
}

/// Node 1 reaches node 2 through a proxy.
async fn through_proxy(one: NodeConfig, two: NodeConfig) -> (Node, Node, ProxyFaults) {
    let (mut one, two) = (one.node(), two.node());
    let faults = ProxyFaults::default();
    let at = proxy::start_proxy(two.network.local_address(), faults.clone()).await;
    one.network.set_peer(2, &at.to_string());
    one.up(2).await;
    (one, two, faults)
}

impl RawConnection {
    /// Dials to send a snapshot.
    async fn for_snapshot(to: &Node, from: NodeId) -> Self {
        let (this, kind, body) =
            Self::handshake_with(to, Hello { role: Role::Snapshot, ..hello(from, to.id, 1) }).await;
        assert_eq!(kind, FrameKind::Welcome, "{:?}", decode_refusal(&body));
        this
    }

    /// Announces that file as the leader of term 5.
    async fn begin(to: &Node, from: NodeId, name: &SnapshotName) -> Self {
        let mut this = Self::for_snapshot(to, from).await;
        this.send_frame(&encode_begin(1, &snapshot_message(from, to.id, 5, name)).unwrap()).await;
        this
    }

    async fn send_frame(&mut self, frame: &[u8]) {
        self.0.write_all(frame).await.unwrap();
    }

    async fn offset(&mut self) -> u64 {
        let (kind, body) = self.read_frame(PROTOCOL_VERSION).await;
        assert_eq!(kind, FrameKind::SnapshotOffset, "{:?}", decode_refusal(&body));
        decode_offset(&body).unwrap()
    }

    /// Waits for the refusal.
    async fn refused(&mut self) -> Refusal {
        loop {
            match self.read_frame(PROTOCOL_VERSION).await {
                (FrameKind::Refuse, body) => return decode_refusal(&body).unwrap(),
                (FrameKind::SnapshotOffset | FrameKind::SnapshotWait, _) => {}
                (other, _) => panic!("{other:?} instead of a refusal"),
            }
        }
    }

    /// Accepts a connection as node 2, in this role.
    async fn answer(listener: &tokio::net::TcpListener, wanted: Role, role: Role) -> Self {
        loop {
            let (stream, _) = with_deadline("a dialer", listener.accept()).await.unwrap();
            let mut this = Self(stream);
            let (kind, body) = this.read_frame(HANDSHAKE_FORMAT).await;
            let theirs = decode_offer(kind, &body).unwrap().hello;
            // Connections for other roles are dropped.
            if theirs.role == wanted {
                let offer = HandshakeOffer::new(Hello { role, ..hello(2, theirs.from, 1) });
                this.send_frame(&encode_offer(FrameKind::Welcome, &offer).unwrap()).await;
                return this;
            }
        }
    }
}

#[test]
fn a_snapshot_arrives_whole_and_disturbs_no_route() {
    run(async {
        let mut two = fast_config(2);
        two.options.inbound_per_peer_max = 1;
        let (mut one, mut two) = pair(fast_config(1), two).await;
        let file = TestFile::of(70, 1234);
        one.send_file(2, &file);
        two.receives(1, &file).await;
        assert_eq!(one.sent().await, (2, 70, Ok(())));
        assert_eq!(two.store.written(), 1234);
        two.send_now(1, 1);
        one.send_now(2, 2);
        one.raft(2, 1).await;
        two.raft(1, 1).await;
        for node in [&mut one, &mut two] {
            node.events.take(&mut node.batch);
            let others: Vec<_> = node.seen.drain(..).chain(node.batch.drain(..)).collect();
            assert!(
                !others
                    .iter()
                    .any(|event| matches!(event, NetworkEvent::Down { .. } | NetworkEvent::SnapshotSent { .. })),
                "{others:?}"
            );
        }
    });
}

#[test]
fn a_snapshot_crosses_from_one_directory_to_another() {
    run(async {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (from, to) = (storage::disk::open(from.path()).unwrap(), storage::disk::open(to.path()).unwrap());
        let head = Head { group: 1, index: 70, term: 3, form: SnapshotForm::Chunks, meta: b"meta".to_vec() };
        let mut writer = from.snapshots.create(&head).unwrap();
        let chunks: Vec<_> = (0..9).map(|n| vec![n; 700]).collect();
        chunks.iter().for_each(|chunk| writer.write_chunk(chunk).unwrap());
        let file = writer.finish().unwrap();
        let mut one = fast_config(1).node();
        let mut two = fast_config(2).node_with(Arc::clone(&to.snapshots));
        let faults = ProxyFaults::default();
        let at = proxy::start_proxy(two.network.local_address(), faults.clone()).await;
        one.network.set_peer(2, &at.to_string());
        for cut in [100, 1000, 3000] {
            faults.add(ProxyFault::Cut(cut));
        }
        one.network.send_snapshot(2, 1, &snapshot_message(1, 2, 5, file.name()), Arc::clone(&file));
        let (_, _, _, received) = two.received().await;
        assert_eq!(one.sent().await, (2, 70, Ok(())));
        assert_eq!(faults.connections(), 4);
        assert_eq!((received.name(), received.head()), (file.name(), &head));
        let read: Result<Vec<_>, _> = Arc::clone(&received).chunks().collect();
        assert_eq!(read.unwrap(), chunks);
        assert_eq!(to.snapshots.open(file.name()).unwrap().head(), &head);
    });
}

#[test]
fn a_file_that_is_there_already_is_not_sent_again() {
    run(async {
        let (mut one, mut two) = pair(fast_config(1), fast_config(2)).await;
        let file = TestFile::of(70, 1234);
        for _ in 0..2 {
            one.send_file(2, &file);
            two.receives(1, &file).await;
            assert_eq!(one.sent().await, (2, 70, Ok(())));
        }
        assert_eq!(two.store.written(), 1234);
    });
}

#[test]
fn a_transfer_resumes_after_a_disconnect_between_or_within_frames() {
    run(async {
        let (mut one, mut two, faults) = through_proxy(fast_config(1), fast_config(2)).await;
        let begin = encode_begin(1, &snapshot_message(1, 2, 5, TestFile::of(1, 230).name())).unwrap().len();
        let mut cuts = vec![ProxyFault::Cut(1), ProxyFault::Cut(begin / 2)];
        // Four full pieces, and one of 30 bytes.
        for piece in 0..5 {
            let boundary = begin + piece * PIECE_FRAME;
            let length = if piece == 4 { PIECE_FRAME - 20 } else { PIECE_FRAME };
            cuts.extend(
                [0, 1, HEADER_LEN, HEADER_LEN + 3, length - 1].map(|within| ProxyFault::Cut(boundary + within)),
            );
        }
        let all_passed = ProxyFault::Cut(begin + 5 * PIECE_FRAME - 20);
        cuts.push(all_passed);
        for answer in 0..6 {
            cuts.extend(
                [1, HEADER_LEN, OFFSET_FRAME].map(|within| ProxyFault::CutAnswers(answer * OFFSET_FRAME + within)),
            );
        }
        cuts.push(ProxyFault::CutAnswers(6 * OFFSET_FRAME + 1));
        for (index, cut) in cuts.iter().enumerate() {
            let file = TestFile::of(index as u64 + 1, 230);
            faults.add(*cut);
            one.send_file(2, &file);
            assert_eq!(one.sent().await, (2, index as u64 + 1, Ok(())), "{cut:?}");
            two.receives(1, &file).await;
            // If the receiver's confirmation was lost, the sender retries, and the receiver reports the snapshot again.
            for event in two.take_snapshot_events() {
                assert!(
                    matches!(event, NetworkEvent::SnapshotReceived { file: again, .. } if again.name() == file.name())
                );
                assert!(matches!(cut, ProxyFault::CutAnswers(_)) || *cut == all_passed, "{cut:?}");
            }
            assert_eq!(faults.connections(), 2, "{cut:?}");
        }
        // No byte was written twice.
        assert_eq!(two.store.written(), 230 * cuts.len() as u64);
        assert_eq!(two.store.max_open_files(), 1);
    });
}

#[test]
fn repeated_breaks_lose_only_the_data_in_transit() {
    run(async {
        let (mut one, mut two, faults) = through_proxy(fast_config(1), fast_config(2)).await;
        let file = TestFile::of(7, 2000);
        let begin = encode_begin(1, &snapshot_message(1, 2, 5, file.name())).unwrap().len();
        for cut in 0..30 {
            faults.add(ProxyFault::Cut(begin + PIECE_FRAME + cut));
        }
        one.send_file(2, &file);
        two.receives(1, &file).await;
        assert_eq!(one.sent().await, (2, 7, Ok(())));
        assert_eq!((two.store.written(), faults.connections()), (2000, 31));
        assert!(one.take_snapshot_events().is_empty() && two.take_snapshot_events().is_empty());
    });
}

#[test]
fn corruption_in_transit_is_detected_at_any_byte_and_never_delivered() {
    run(async {
        let mut receiver = fast_config(2);
        // With a damaged length, the receiver waits for data that never arrives.
        receiver.options.silence_timeout = Duration::from_millis(150);
        let (mut one, mut two, faults) = through_proxy(fast_config(1), receiver).await;
        let begin = encode_begin(1, &snapshot_message(1, 2, 5, TestFile::of(1, 120).name())).unwrap().len();
        let all = begin + 2 * PIECE_FRAME + HEADER_LEN + PIECE_HEADER_LEN + 20;
        for at in 0..all {
            let file = TestFile::of(at as u64 + 1, 120);
            faults.add(ProxyFault::Flip(at, at as u32 % 8));
            one.send_file(2, &file);
            assert_eq!(one.sent().await, (2, at as u64 + 1, Ok(())), "byte {at}");
            two.receives(1, &file).await;
            assert!(faults.connections() >= 2, "damage at byte {at} went unnoticed");
        }
        assert!(two.take_snapshot_events().is_empty());
    });
}

#[test]
fn a_file_with_a_wrong_checksum_or_length_fails_with_the_reason() {
    run(async {
        let (mut one, mut two) = pair(fast_config(1), fast_config(2)).await;
        let right = TestFile::of(70, 500);
        let wrong = Arc::new(TestFile::new(*right.name(), TestFile::of(71, 500).bytes.clone()));
        one.send_file(2, &wrong);
        let (_, _, outcome) = one.sent().await;
        assert!(
            outcome
                .as_ref()
                .is_err_and(|reason| reason.contains("node 2 refused it") && reason.contains("it is damaged"))
        );
        let short = Arc::new(TestFile::new(*right.name(), right.bytes[..400].to_vec()));
        one.send_file(2, &short);
        let (_, _, outcome) = one.sent().await;
        assert!(outcome.as_ref().is_err_and(|reason| reason.contains("ends at 400")), "{outcome:?}");
        assert!(two.take_snapshot_events().is_empty());
    });
}

#[test]
fn only_a_different_snapshot_replaces_the_transfer_in_progress() {
    run(async {
        let (mut one, mut two) = pair(fast_config(1), fast_config(2)).await;
        let (first, second) = (TestFile::of(70, 500), TestFile::of(80, 500));
        two.store.block_writes(true);
        one.send_file(2, &first);
        wait_for_blocked_writes(&two, 1).await;
        // Sending the same snapshot again changes nothing: its transfer is in progress.
        one.send_file(2, &first);
        one.send_file(2, &second);
        one.send_file(2, &second);
        let (to, index, outcome) = one.sent().await;
        assert_eq!((to, index), (2, 70));
        assert!(outcome.is_err_and(|reason| reason.contains("index 80 takes its place")));
        two.store.block_writes(false);
        // Node 2 may have received all of the first snapshot already, so skip an event for that one.
        two.until("the second", |event| match event {
            NetworkEvent::SnapshotReceived { file, .. } if file.name() == second.name() => Some(()),
            _ => None,
        })
        .await;
        assert_eq!(one.sent().await, (2, 80, Ok(())));
        assert!(one.take_snapshot_events().is_empty());
        assert_eq!(two.store.max_open_files(), 1);
    });
}

async fn wait_for_blocked_writes(node: &Node, count: usize) {
    with_deadline("blocked writes", async {
        while node.store.blocked_writes() != count {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

#[test]
fn a_leader_in_a_new_term_continues_its_transfer() {
    run(async {
        let (mut one, mut two) = pair(fast_config(1), fast_config(2)).await;
        let file = TestFile::of(70, 500);
        two.store.block_writes(true);
        one.send_file_in_term(2, 5, &file);
        wait_for_blocked_writes(&two, 1).await;
        one.send_file_in_term(2, 6, &file);
        two.store.block_writes(false);
        // The whole file may already have been sent with the message of term 5, so skip an event for that message.
        let message = snapshot_message(1, 2, 6, file.name());
        two.until("the new message", |event| match event {
            NetworkEvent::SnapshotReceived { message: received, .. } => (*received == message).then_some(()),
            _ => None,
        })
        .await;
        assert_eq!(one.sent().await, (2, 70, Ok(())));
        assert!(one.take_snapshot_events().is_empty());
        assert_eq!(two.store.written(), 500);
        assert_eq!(two.store.max_open_files(), 1);
    });
}

#[test]
fn a_receiver_that_cannot_accept_a_snapshot_refuses_it_with_the_reason() {
    run(async {
        let (mut one, mut two) = pair(fast_config(1), fast_config(2)).await;
        let file = TestFile::of(70, 500);
        let unwanted = Refusal::new(RefusalCode::Formation, "node 2 is not formed");
        two.peer_admission.snapshot_refusal.borrow_mut().replace(unwanted);
        one.send_file(2, &file);
        let (_, _, outcome) = one.sent().await;
        assert!(outcome.is_err_and(|reason| reason == "node 2 refused it: node 2 is not formed"));
        two.peer_admission.snapshot_refusal.borrow_mut().take();
        two.store.fail("the disk is full");
        one.send_file(2, &file);
        let (_, _, outcome) = one.sent().await;
        assert!(outcome.is_err_and(|reason| reason.contains("the disk is full")));
        assert!(two.take_snapshot_events().is_empty() && two.store.is_empty());
        assert!(one.network.is_connected(2) && two.network.is_connected(1));
    });
}

/// The engine sends a snapshot again as soon as its transfer has failed. So the transport delays the report of the
/// failure. Otherwise a receiver with a full disk would be sent the snapshot many times a second.
#[test]
fn a_snapshot_that_cannot_be_stored_is_sent_again_only_after_a_backoff() {
    run(async {
        let mut one = fast_config(1);
        one.options.redial_max = Duration::from_millis(400);
        let (mut one, two) = pair(one, fast_config(2)).await;
        two.store.fail("the disk is full");
        let begin = Instant::now();
        one.send_file(2, &TestFile::of(70, 500));
        let (_, _, outcome) = one.sent().await;
        assert!(outcome.is_err() && begin.elapsed() >= Duration::from_millis(400));
    });
}

#[test]
fn a_disk_failure_during_a_transfer_ends_it_with_the_reason() {
    run(async {
        let (mut one, two) = pair(fast_config(1), fast_config(2)).await;
        two.store.block_writes(true);
        one.send_file(2, &TestFile::of(70, 500));
        wait_for_blocked_writes(&two, 1).await;
        two.store.fail("the disk is full");
        two.store.block_writes(false);
        let (_, _, outcome) = one.sent().await;
        assert!(outcome.is_err_and(|reason| reason.contains("the disk is full")));
    });
}

#[test]
fn a_refused_peer_can_send_no_snapshot() {
    run(async {
        let one = fast_config(1).node();
        let snapshot = |hello| Hello { role: Role::Snapshot, ..hello };
        for (theirs, code) in [
            (snapshot(Hello { cluster: "other".into(), ..hello(2, 1, 1) }), RefusalCode::Cluster),
            (snapshot(hello(2, 3, 1)), RefusalCode::WrongNode),
            (snapshot(hello(1, 1, 1)), RefusalCode::SelfConnection),
        ] {
            let (_, kind, body) = RawConnection::handshake_with(&one, theirs).await;
            assert_eq!((kind, decode_refusal(&body).unwrap().code), (FrameKind::Refuse, code));
        }
        one.peer_admission.refused.borrow_mut().push(2);
        let (_, kind, body) = RawConnection::handshake_with(&one, snapshot(hello(2, 1, 1))).await;
        assert_eq!((kind, decode_refusal(&body).unwrap().code), (FrameKind::Refuse, RefusalCode::NotAMember));
    });
}

#[test]
fn a_refused_sender_gets_the_reason() {
    run(async {
        let (mut one, two) = (fast_config(1).node(), NodeConfig { cluster: "other", ..fast_config(2) }.node());
        one.network.set_peer(2, &two.address());
        one.send_file(2, &TestFile::of(70, 500));
        let (_, _, outcome) = one.sent().await;
        assert!(outcome.is_err_and(|reason| reason.contains("belongs to cluster \"test\", not \"other\"")));
    });
}

#[test]
fn an_acceptor_that_knows_no_snapshots_is_refused_by_the_sender() {
    run(async {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut one = fast_config(1).node();
        one.network.set_peer(2, &listener.local_addr().unwrap().to_string());
        one.send_file(2, &TestFile::of(70, 500));
        let mut peer = RawConnection::answer(&listener, Role::Snapshot, Role::Peer).await;
        let (kind, body) = peer.read_frame(HANDSHAKE_FORMAT).await;
        assert_eq!((kind, decode_refusal(&body).unwrap().code), (FrameKind::Refuse, RefusalCode::Role));
        let (_, _, outcome) = one.sent().await;
        assert!(outcome.is_err_and(|reason| reason.contains("of role Snapshot, not Peer")));
    });
}

#[test]
fn a_transfer_without_progress_fails_with_its_last_error() {
    run(async {
        let mut start = fast_config(1);
        start.options.snapshot_progress_timeout = Duration::from_millis(500);
        let mut one = start.node();
        let file = TestFile::of(70, 500);
        // No process listens there.
        let closed_port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        one.network.set_peer(2, &closed_port.to_string());
        one.send_file(2, &file);
        let (_, _, outcome) = one.sent().await;
        let reason = outcome.err().unwrap();
        assert!(reason.contains("500ms") && reason.contains(&closed_port.to_string()), "{reason}");
        // The listener accepts the connection and reads, but never answers.
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        one.network.set_peer(2, &listener.local_addr().unwrap().to_string());
        one.send_file(2, &file);
        let _silent = RawConnection::answer(&listener, Role::Snapshot, Role::Snapshot).await;
        assert!(one.sent().await.2.is_err_and(|reason| reason.contains("500ms")));
        // No address of node 9 is known.
        one.send_file(9, &file);
        assert!(one.sent().await.2.is_err_and(|reason| reason.contains("no address of node 9")));
        assert!(one.take_snapshot_events().is_empty());
    });
}

#[test]
fn a_connection_that_hangs_is_replaced_by_another_one() {
    run(async {
        let (mut start, mut other) = (fast_config(1), fast_config(2));
        start.options.silence_timeout = Duration::from_millis(200);
        // Only the sender detects the stalled connection.
        other.options.silence_timeout = DEADLINE * 3;
        let (mut one, mut two, faults) = through_proxy(start, other).await;
        let file = TestFile::of(70, 500);
        faults.add(ProxyFault::Stall(250));
        one.send_file(2, &file);
        two.receives(1, &file).await;
        assert_eq!(one.sent().await, (2, 70, Ok(())));
        assert!(faults.connections() >= 2);
        assert_eq!(two.store.written(), 500);
    });
}

#[test]
fn the_sender_waits_for_a_slow_receiver() {
    run(async {
        let (mut start, mut other) = (fast_config(1), fast_config(2));
        for options in [&mut start.options, &mut other.options] {
            options.silence_timeout = Duration::from_millis(600);
            options.snapshot_progress_timeout = Duration::from_secs(1);
            options.snapshot_piece_bytes = 1 << 20;
        }
        let (mut one, mut two) = pair(start, other).await;
        let file = TestFile::of(70, 24 << 20); // more than the system's buffers take
        two.store.block_writes(true);
        one.send_file(2, &file);
        wait_for_blocked_writes(&two, 1).await;
        // Longer than every timeout.
        tokio::time::sleep(Duration::from_secs(2)).await;
        two.store.block_writes(false);
        two.receives(1, &file).await;
        assert_eq!(one.sent().await, (2, 70, Ok(())));
        assert_eq!(two.store.transfers_begun(), 1, "the sender did not reconnect");
    });
}

#[test]
fn the_outcome_of_each_transfer_is_reported_once() {
    run(async {
        let (mut one, two) = pair(fast_config(1), fast_config(2)).await;
        let file = TestFile::of(70, 500);
        two.store.block_writes(true);
        one.send_file(2, &file);
        wait_for_blocked_writes(&two, 1).await;
        one.network.remove_peer(2);
        assert!(one.sent().await.2.is_err_and(|reason| reason.contains("removed")));
        one.network.set_peer(2, &two.address());
        one.send_file(2, &file);
        with_deadline("the end of all connections", one.network.disconnect()).await;
        assert!(one.sent().await.2.is_err_and(|reason| reason.contains("is closing")));
        one.send_file(2, &file);
        assert!(one.sent().await.2.is_err_and(|reason| reason.contains("is closing")));
        one.network.shutdown();
        one.send_file(2, &file);
        two.store.block_writes(false);
        assert!(one.take_snapshot_events().is_empty());
        one.stop().await;
        two.stop().await;
    });
}

#[test]
fn a_removed_peers_snapshot_is_not_accepted() {
    run(async {
        let (mut one, mut two) = pair(fast_config(1), fast_config(2)).await;
        two.store.block_writes(true);
        one.send_file(2, &TestFile::of(70, 500));
        wait_for_blocked_writes(&two, 1).await;
        two.peer_admission.refused.borrow_mut().push(1);
        two.network.remove_peer(1);
        two.store.block_writes(false);
        assert!(one.sent().await.2.is_err_and(|reason| reason.contains("not a member")));
        assert!(two.take_snapshot_events().is_empty());
    });
}

#[test]
fn nothing_is_sent_faster_than_the_rate() {
    run(async {
        let rate = 400_000;
        let start = |id| {
            let mut start = NodeConfig::new(id);
            start.options.snapshot_bytes_per_s = rate;
            start
        };
        let (mut one, mut two, mut three) = (start(1).node(), start(2).node(), start(3).node());
        one.network.set_peer(2, &two.address());
        one.network.set_peer(3, &three.address());
        let (file, started_at) = (TestFile::of(70, 100_000), Instant::now());
        // Both transfers share one rate.
        one.send_file(2, &file);
        one.send_file(3, &file);
        two.receives(1, &file).await;
        three.receives(1, &file).await;
        // The limiter allows a burst of 50 ms. It also delays a piece (`rate / 16` bytes) only for the bytes before it,
        // so the last piece of each transfer is not counted.
        let least = (200_000.0 - 2.0 * rate as f64 / 16.0) / rate as f64 - 0.05;
        assert!(started_at.elapsed().as_secs_f64() >= least, "{:?} is less than {least} s", started_at.elapsed());
    });
}

#[test]
fn ordinary_messages_go_on_while_a_large_file_is_sent() {
    run(async {
        let mut start = fast_config(1);
        start.options.snapshot_piece_bytes = PIECE_BYTES_MAX;
        let (mut one, mut two) = pair(start, fast_config(2)).await;
        let file = TestFile::of(70, 24 << 20);
        one.send_file(2, &file);
        let mut took = Vec::new();
        let mut is_sent = false;
        while !is_sent {
            let started_at = Instant::now();
            one.send_now(2, took.len() as u64);
            two.raft(1, 1).await;
            two.send_now(1, took.len() as u64);
            one.until("the answer", |event| match event {
                NetworkEvent::Raft { .. } => Some(()),
                NetworkEvent::SnapshotSent { outcome, .. } => {
                    assert_eq!(outcome, Ok(()));
                    is_sent = true;
                    None
                }
                _ => None,
            })
            .await;
            took.push(started_at.elapsed());
        }
        took.sort_unstable();
        let (median, longest) = (took[took.len() / 2], took[took.len() - 1]);
        println!("{} round trips meanwhile: median {median:?}, longest {longest:?}", took.len());
        assert!(took.len() >= 20, "only {} round trips", took.len());
        assert!(median < Duration::from_millis(50) && longest < Duration::from_secs(2), "{median:?}, {longest:?}");
    });
}

#[test]
fn a_sender_that_breaks_the_protocol_is_refused_and_costs_little() {
    run(async {
        let (mut one, mut two) = pair(fast_config(1), fast_config(2)).await;
        let name = *TestFile::of(70, 500).name();
        let begin = |message: &Message| encode_begin(1, message).unwrap();
        let good = snapshot_message(3, 1, 5, &name);
        let renamed = |name: SnapshotName| snapshot_message(3, 1, 5, &name);
        let mut contradictory = good.clone();
        contradictory.snapshot.get_or_insert_default().metadata.get_or_insert_default().index = 71;
        let mut huge = begin(&good);
        huge[..4].copy_from_slice(&u32::MAX.to_le_bytes());
        let mut damaged = begin(&good);
        damaged[40] ^= 1;
        let mut other_group = begin(&good);
        other_group[6] = 2;
        let beginnings = [
            (huge, RefusalCode::Malformed, "4294967295"),
            (damaged, RefusalCode::Malformed, "checksum"),
            (other_group, RefusalCode::Malformed, "group 2"),
            (begin(&contradictory), RefusalCode::Malformed, "index 71"),
            (begin(&Message { from: 2, ..good.clone() }), RefusalCode::WrongNode, "from node 2"),
            (begin(&Message { to: 2, ..good.clone() }), RefusalCode::WrongNode, "to node 2"),
            (begin(&Message { msg_type: 3, ..good.clone() }), RefusalCode::Malformed, "not a MsgSnapshot"),
            (begin(&Message { snapshot: None, ..good.clone() }), RefusalCode::Malformed, "no snapshot"),
            (
                begin(&renamed(SnapshotName { bytes: u64::MAX, ..name })),
                RefusalCode::Malformed,
                "18446744073709551615 bytes",
            ),
            (begin(&renamed(SnapshotName { bytes: 0, ..name })), RefusalCode::Malformed, "0 bytes"),
            (encode_data(1, 0, b"some").unwrap(), RefusalCode::Malformed, "SnapshotData"),
            (encode_done(1), RefusalCode::Malformed, "SnapshotDone"),
            (vec![0xff; 200], RefusalCode::Malformed, "announced"),
            (b"GET / HTTP/1.1\r\n\r\n".to_vec(), RefusalCode::Malformed, "announced"),
        ];
        for (bytes, code, expected) in beginnings {
            let mut sender = RawConnection::for_snapshot(&one, 3).await;
            sender.send_frame(&bytes).await;
            let refusal = sender.refused().await;
            assert!(refusal.code == code && refusal.reason.contains(expected), "{refusal:?} instead of {expected}");
        }
        let data = |offset, bytes: &[u8]| encode_data(1, offset, bytes).unwrap();
        let mut huge = data(0, b"some");
        huge[..4].copy_from_slice(&(1_u32 << 20).to_le_bytes());
        let mut other_group = data(0, b"some");
        other_group[6] = 2;
        let mut damaged = data(0, b"some");
        damaged[HEADER_LEN + PIECE_HEADER_LEN] ^= 1;
        let mut empty = data(0, b"");
        empty.truncate(HEADER_LEN + PIECE_HEADER_LEN);
        let pieces = [
            (huge, "1048576"),
            (other_group, "SnapshotData"),
            (damaged, "checksum"),
            (empty, "contains no data"),
            (data(1, b"some"), "offset 1 instead of 0"),
            (data(u64::MAX, b"some"), "instead of 0"),
            (data(0, &[0; 501]), "beyond the 500 bytes"),
            (begin(&good), "SnapshotBegin"),
            (encode_offset(1, 5), "SnapshotOffset"),
            (vec![0; 200], "version 0"),
        ];
        for (bytes, expected) in pieces {
            let mut sender = RawConnection::begin(&one, 3, &name).await;
            assert_eq!(sender.offset().await, 0);
            sender.send_frame(&bytes).await;
            let refusal = sender.refused().await;
            assert_eq!(refusal.code, RefusalCode::Malformed);
            assert!(refusal.reason.contains(expected), "{refusal:?} instead of {expected}");
        }
        assert!(one.store.is_empty() && one.store.written() == 0);
        // With a whole file of random data, the checksum is wrong at the end.
        let mut sender = RawConnection::begin(&one, 3, &name).await;
        assert_eq!(sender.offset().await, 0);
        sender.send_frame(&data(0, &[7; 500])).await;
        assert!(sender.refused().await.reason.contains("it is damaged"));
        assert!(one.take_snapshot_events().is_empty());
        two.send_now(1, 1);
        assert_eq!(one.raft(2, 1).await[0].index, 1);
    });
}

#[test]
fn a_silent_or_slow_sender_is_dropped() {
    run(async {
        let mut start = fast_config(1);
        start.options.silence_timeout = Duration::from_millis(300);
        let one = start.node();
        let name = *TestFile::of(70, 500).name();
        let begin = encode_begin(1, &snapshot_message(2, 1, 5, &name)).unwrap();
        let mut silent = RawConnection::for_snapshot(&one, 2).await;
        assert!(silent.ended().await.is_empty());
        let mut half = RawConnection::for_snapshot(&one, 2).await;
        half.send_frame(&begin[..begin.len() - 1]).await;
        assert!(half.ended().await.is_empty());
        let mut idle = RawConnection::begin(&one, 2, &name).await;
        assert_eq!(idle.offset().await, 0);
        assert!(idle.ended().await.is_empty());
        // A frame that arrives byte by byte does not extend the timeout.
        let mut slow = RawConnection::begin(&one, 2, &name).await;
        assert_eq!(slow.offset().await, 0);
        let frame = encode_data(1, 0, &[1; 100]).unwrap();
        let mut taken = 0;
        while taken < frame.len() && slow.0.write_all(&frame[taken..=taken]).await.is_ok() {
            taken += 1;
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
        assert!(taken < frame.len(), "the receiver waited for the whole frame");
        assert!(one.store.is_empty());
    });
}

#[test]
fn a_newer_connection_of_the_same_peer_replaces_a_half_dead_one() {
    run(async {
        let mut one = fast_config(1).node();
        let file = TestFile::of(70, 500);
        let mut first = RawConnection::begin(&one, 2, file.name()).await;
        assert_eq!(first.offset().await, 0);
        first.send_frame(&encode_data(1, 0, &file.bytes[..200]).unwrap()).await;
        assert_eq!(first.offset().await, 200);
        one.store.block_writes(true);
        first.send_frame(&encode_data(1, 200, &file.bytes[200..300]).unwrap()).await;
        wait_for_blocked_writes(&one, 1).await;
        // The piece that is being written is completed, then the transfer continues after it.
        let mut second = RawConnection::begin(&one, 2, file.name()).await;
        first.ended().await;
        one.store.block_writes(false);
        assert_eq!(second.offset().await, 300);
        second.send_frame(&encode_data(1, 300, &file.bytes[300..]).unwrap()).await;
        assert_eq!(second.offset().await, 500);
        assert_eq!(second.read_frame(PROTOCOL_VERSION).await, (FrameKind::SnapshotDone, vec![]));
        one.receives(2, &file).await;
        assert_eq!((one.store.max_open_files(), one.store.written()), (1, 500));
    });
}

#[test]
fn the_leader_of_the_later_term_sends_its_snapshot() {
    run(async {
        let one = fast_config(1).node();
        let file = TestFile::of(70, 500);
        let mut leader = RawConnection::for_snapshot(&one, 2).await;
        leader.send_frame(&encode_begin(1, &snapshot_message(2, 1, 8, file.name())).unwrap()).await;
        assert_eq!(leader.offset().await, 0);
        let mut previous = RawConnection::for_snapshot(&one, 3).await;
        previous.send_frame(&encode_begin(1, &snapshot_message(3, 1, 7, file.name())).unwrap()).await;
        let refusal = previous.refused().await;
        assert!(refusal.code == RefusalCode::Snapshot && refusal.reason.contains("node 2"), "{refusal:?}");
        let mut next = RawConnection::for_snapshot(&one, 3).await;
        next.send_frame(&encode_begin(1, &snapshot_message(3, 1, 9, file.name())).unwrap()).await;
        assert_eq!(next.offset().await, 0);
        leader.ended().await;
        assert_eq!(one.store.max_open_files(), 1);
    });
}

#[test]
fn snapshots_of_many_groups_take_turns() {
    run(async {
        let (mut one, mut two) = pair(fast_config(1), fast_config(2)).await;
        for group in 2..=21 {
            let file = TestFile::in_group(group, 70, 5_000);
            let message = snapshot_message(1, 2, 5, file.name());
            one.network.send_snapshot(2, group, &message, file as Arc<dyn SnapshotFile>);
        }
        let mut groups = BTreeSet::new();
        while groups.len() < 20 {
            groups.insert(two.received().await.1);
        }
        assert!(two.store.max_open_files() <= 2, "{} at once", two.store.max_open_files());
        assert_eq!(two.store.written(), 20 * 5_000);
    });
}

#[test]
fn connections_for_snapshots_are_bounded_for_each_peer() {
    run(async {
        let mut start = fast_config(1);
        start.options.inbound_per_peer_max = 2;
        let one = start.node();
        let mut connections = Vec::new();
        for _ in 0..10 {
            connections.push(RawConnection::for_snapshot(&one, 2).await);
        }
        for connection in &mut connections[..8] {
            connection.ended().await;
        }
        let mut last = connections.pop().unwrap();
        last.send_frame(&encode_begin(1, &snapshot_message(2, 1, 5, TestFile::of(70, 500).name())).unwrap()).await;
        assert_eq!(last.offset().await, 0);
    });
}

#[test]
fn a_receiver_that_breaks_the_protocol_does_no_harm() {
    run(async {
        let mut start = fast_config(1);
        start.options.snapshot_progress_timeout = Duration::from_millis(500);
        let mut one = start.node();
        let file = TestFile::of(70, 500);
        let mut huge = encode_done(1);
        huge[..4].copy_from_slice(&u32::MAX.to_le_bytes());
        let mut back = encode_offset(1, 100);
        back.extend(encode_offset(1, 50));
        let cases = [
            (huge, "4294967295"),
            (encode_offset(1, 501), "501 bytes of 500"),
            (encode_offset(2, 0), "group 2"),
            (back, "had 100 bytes"),
            (encode_done(1), "SnapshotDone"),
            (encode_data(1, 0, b"some").unwrap(), "SnapshotData"),
            (vec![0xff; 30], "announced"),
        ];
        for (bytes, expected) in cases {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            one.network.set_peer(2, &listener.local_addr().unwrap().to_string());
            one.send_file(2, &file);
            let mut answered = RawConnection::answer(&listener, Role::Snapshot, Role::Snapshot).await;
            answered.read_frame(HANDSHAKE_FORMAT).await;
            let (kind, body) = answered.read_frame(PROTOCOL_VERSION).await;
            assert_eq!(kind, FrameKind::SnapshotBegin);
            assert_eq!(decode_begin(1, &body).unwrap().name, *file.name());
            answered.send_frame(&bytes).await;
            answered.ended().await;
            // The sender's next connection gets no answer.
            let (_, _, outcome) = one.sent().await;
            let reason = outcome.err().unwrap();
            assert!(reason.contains("500ms") && reason.contains(expected), "{reason} instead of {expected}");
        }
    });
}

#[test]
fn a_message_that_names_another_file_is_not_sent() {
    run(async {
        let mut one = fast_config(1).node();
        let (file, other) = (TestFile::of(70, 500), TestFile::of(71, 500));
        let message = snapshot_message(1, 2, 5, other.name());
        one.network.send_snapshot(2, 1, &message, Arc::clone(&file) as Arc<dyn SnapshotFile>);
        assert!(one.sent().await.2.is_err_and(|reason| reason.contains("another file")));
        one.network.send_snapshot(2, 1, &Message::default(), Arc::clone(&file) as Arc<dyn SnapshotFile>);
        assert!(one.sent().await.2.is_err_and(|reason| reason.contains("not a MsgSnapshot")));
        let long = Message { context: vec![0; BEGIN_BYTES_MAX], ..snapshot_message(1, 2, 5, file.name()) };
        let two = fast_config(2).node();
        one.network.set_peer(2, &two.address());
        one.network.send_snapshot(2, 1, &long, file as Arc<dyn SnapshotFile>);
        assert!(one.sent().await.2.is_err_and(|reason| reason.contains("65536")));
    });
}

/// Two nodes, of which only the second can dial the other.
async fn one_way(one: NodeConfig, two: NodeConfig) -> (Node, Node) {
    let (mut one, mut two) = (one.node(), two.node());
    let closed_port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    one.network.set_peer(2, &closed_port.to_string());
    two.network.set_peer(1, &one.address());
    one.up(2).await;
    two.up(1).await;
    (one, two)
}

#[test]
fn a_receiver_that_cannot_be_dialled_dials_the_sender() {
    run(async {
        let (mut one, mut two) = one_way(fast_config(1), fast_config(2)).await;
        for (index, bytes) in [(70, 500), (71, 3 * PIECE_BYTES_MAX)] {
            let file = TestFile::of(index, bytes);
            one.send_file(2, &file);
            two.receives(1, &file).await;
            assert_eq!(one.sent().await, (2, index, Ok(())));
        }
        assert!(one.network.is_connected(2) && two.network.is_connected(1), "the peers stay connected");
    });
}

#[test]
fn a_reverse_connection_without_a_pending_snapshot_is_refused() {
    run(async {
        let (one, _two) = pair(fast_config(1), fast_config(2)).await;
        let mut dialer = RawConnection::for_snapshot(&one, 2).await;
        dialer.send_frame(&encode_wait(0)).await;
        let refusal = dialer.refused().await;
        assert!(refusal.reason.contains("no snapshot for node 2"), "{refusal}");
    });
}

#[test]
fn a_node_counts_as_unreachable_until_a_peer_dials_it() {
    run(async {
        let without_delay = |id| {
            let mut start = fast_config(id);
            start.options.unreachable_after = Duration::ZERO;
            start
        };
        let (mut one, two) = one_way(without_delay(1), without_delay(2)).await;
        assert!(two.network.is_unreachable());
        assert!(!one.network.is_unreachable(), "node 1 cannot dial, but it was dialled, so it is reachable");
        one.network.learn_address(2, Source::Advertised, &two.address());
        with_deadline("dialled", async {
            while two.network.is_unreachable() {
                tokio::task::yield_now().await;
            }
        })
        .await;
    });
}
