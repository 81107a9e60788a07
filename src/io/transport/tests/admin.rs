//! Connections from operators' tools, such as the command line. Some tests play the tool frame by frame, and others use
//! the real one, `ToolCall`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::*;
use crate::messages::Release;
use crate::messages::admin::Join;
use crate::messages::admin::{
    AdminOperation, AdminRequest, Answer, MemberChanges, Problem, ProblemKind, REQUEST_BYTES_MAX, Response, Status,
    decode_response, encode_request,
};
use crate::transport::admin::client::{CallError, ToolCall};

/// The Hello of a tool.
fn tool() -> Hello {
    let blank = hello(0, 0, 0);
    Hello { identity: 0, nonce: 0, role: Role::Admin, advertise: String::new(), bootstrap: Vec::new(), ..blank }
}

fn request(number: u64) -> Vec<u8> {
    encode_request(&AdminRequest { number, timeout_ms: 5000, ask: Some(AdminOperation::Snapshot(())) }).unwrap()
}

fn answer(number: u64) -> Response {
    Response { number, answer: Some(Answer::Snapshot(number * 100)) }
}

/// A frame of that kind and body.
fn frame(kind: FrameKind, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let start = begin(&mut bytes, PROTOCOL_VERSION, kind, 0);
    bytes.extend_from_slice(body);
    end(&mut bytes, start, usize::MAX).unwrap();
    bytes
}

impl RawConnection {
    /// A tool after its handshake.
    async fn tool(to: &Node) -> Self {
        let (this, kind, _) = Self::handshake_with(to, tool()).await;
        assert_eq!(kind, FrameKind::Welcome);
        this
    }

    async fn write(&mut self, bytes: &[u8]) {
        with_deadline("writing", self.0.write_all(bytes)).await.unwrap();
    }

    async fn response(&mut self) -> Response {
        let (kind, body) = self.read_frame(PROTOCOL_VERSION).await;
        assert_eq!(kind, FrameKind::AdminResponse);
        decode_response(&body).unwrap()
    }

    /// Waits for the refusal, which must be the next frame.
    async fn refusal(&mut self) -> Refusal {
        let last_frame = self.ended().await;
        assert_eq!(last_frame[5], FrameKind::Refuse as u8);
        decode_refusal(&last_frame[HEADER_LEN..]).unwrap()
    }
}

impl Node {
    pub(super) async fn next_tool_request(&mut self) -> (u64, AdminRequest) {
        self.until("a request", |event| match event {
            NetworkEvent::ToolRequest { connection, request } => Some((connection, request)),
            _ => None,
        })
        .await
    }

    async fn tool_disconnected(&mut self) -> u64 {
        self.until("a tool that left", |event| match event {
            NetworkEvent::ToolDisconnected { connection } => Some(connection),
            _ => None,
        })
        .await
    }
}

#[test]
fn requests_in_flight_are_answered_in_any_order() {
    run(async {
        let mut node = NodeConfig::new(1).node();
        let mut tool = RawConnection::tool(&node).await;
        let both = [request(7), request(8)].concat();
        tool.write(&both).await;
        let (connection, first) = node.next_tool_request().await;
        let (same, second) = node.next_tool_request().await;
        assert_eq!((connection, first.number, second.number, first.timeout_ms), (same, 7, 8, 5000));
        node.network.answer(connection, &answer(8));
        assert_eq!(tool.response().await, answer(8));
        node.network.answer(connection, &answer(7));
        assert_eq!(tool.response().await, answer(7));
        tool.write(&request(9)).await;
        assert_eq!(node.next_tool_request().await.1.number, 9);
    });
}

#[test]
fn a_tool_is_neither_a_peer_nor_a_route() {
    run(async {
        let (mut one, mut two) = pair(NodeConfig::new(1), NodeConfig::new(2)).await;
        let mut tool = RawConnection::tool(&one).await;
        tool.write(&request(1)).await;
        let (connection, _) = one.next_tool_request().await;
        assert!(!one.network.is_connected(0));
        assert!(!one.network.send(0, |batch| batch.bootstrap(b"form")));
        one.network.answer(connection, &answer(1));
        tool.response().await;
        drop(tool);
        one.tool_disconnected().await;
        two.send_now(1, 5);
        // A tool has the node id 0. No Up, Down or Refused event for that id may come before node 2's message.
        let events = with_deadline("a message", async {
            let mut events = Vec::new();
            loop {
                match one.next().await {
                    NetworkEvent::Raft { .. } => return events,
                    other => events.push(other),
                }
            }
        });
        let events = events.await;
        let is_about_node_0 = |event: &NetworkEvent| {
            matches!(
                event,
                NetworkEvent::Up { peer: 0, .. }
                    | NetworkEvent::Down { peer: 0, .. }
                    | NetworkEvent::Refused { peer: 0, .. }
            )
        };
        assert!(!events.iter().any(is_about_node_0), "{events:?}");
    });
}

#[test]
fn a_refused_tool_gets_the_reason() {
    run(async {
        let mut node = NodeConfig::new(1).node();
        let cases = [
            (Hello { cluster: "other".into(), ..tool() }, RefusalCode::Cluster, "\"other\""),
            (Hello { to: 2, ..tool() }, RefusalCode::WrongNode, "node 2"),
            (Hello { from: 3, ..tool() }, RefusalCode::Malformed, "not a node"),
        ];
        for (hello, code, expected) in cases {
            let (_, kind, body) = RawConnection::handshake_with(&node, hello).await;
            let refusal = decode_refusal(&body).unwrap();
            assert_eq!((kind, refusal.code), (FrameKind::Refuse, code));
            assert!(refusal.reason.contains(expected), "{refusal}");
        }
        let mut welcome = RawConnection::tool(&node).await;
        welcome.write(&request(1)).await;
        node.next_tool_request().await;
    });
}

#[test]
fn an_invalid_frame_ends_its_connection_with_a_reason_and_other_tools_continue() {
    run(async {
        let mut node = NodeConfig::new(1).node();
        let mut other = RawConnection::tool(&node).await;
        let mut huge = request(1);
        huge[..4].copy_from_slice(&(REQUEST_BYTES_MAX as u32 + 1).to_le_bytes());
        let mut flipped = request(1);
        *flipped.last_mut().unwrap() ^= 1;
        let mut unknown = request(1);
        unknown[5] = 99;
        let mut version = request(1);
        version[4] = 9;
        let garbage = [0xff; 20];
        let mut checked = crc32fast::hash(&garbage).to_le_bytes().to_vec();
        checked.extend(garbage);
        let cases = [
            (huge, "65537"),
            (flipped, "checksum"),
            (unknown, "unknown kind 99"),
            (version, "version 9"),
            (frame(FrameKind::AdminRequest, b""), "checksum"),
            (frame(FrameKind::AdminRequest, &checked), "damaged"),
            (frame(FrameKind::AdminResponse, &checked), "AdminResponse"),
            (frame(FrameKind::Raft, b""), "Raft"),
            (frame(FrameKind::Propose, b""), "Propose"),
            (frame(FrameKind::Formation, b"form"), "Formation"),
            (frame(FrameKind::SnapshotBegin, b""), "SnapshotBegin"),
            (frame(FrameKind::Hello, b""), "Hello"),
        ];
        for (bytes, expected) in cases {
            let mut broken = RawConnection::tool(&node).await;
            broken.write(&bytes).await;
            let refusal = broken.refusal().await;
            assert_eq!(refusal.code, RefusalCode::Malformed);
            assert!(refusal.reason.contains(expected), "{refusal} instead of {expected}");
            other.write(&request(3)).await;
            let (connection, _) = node.next_tool_request().await;
            node.network.answer(connection, &answer(3));
            assert_eq!(other.response().await, answer(3));
        }
    });
}

#[test]
fn no_more_requests_are_read_than_may_be_in_flight() {
    run(async {
        let mut start = NodeConfig::new(1);
        start.options.admin_in_flight_max = 2;
        let mut node = start.node();
        let mut tool = RawConnection::tool(&node).await;
        let mut other = RawConnection::tool(&node).await;
        for number in 1..=4 {
            tool.write(&request(number)).await;
        }
        let (connection, _) = node.next_tool_request().await;
        assert_eq!(node.next_tool_request().await.1.number, 2);
        // If the node read more requests of the first tool, they would arrive during these exchanges with a second
        // tool.
        for number in 5..8 {
            other.write(&request(number)).await;
            let (connection, request) = node.next_tool_request().await;
            assert_eq!(request.number, number);
            node.network.answer(connection, &answer(number));
            other.response().await;
        }
        node.network.answer(connection, &answer(2));
        assert_eq!(tool.response().await, answer(2));
        assert_eq!(node.next_tool_request().await.1.number, 3);
    });
}

#[test]
fn the_answer_to_a_disconnected_tool_is_dropped() {
    run(async {
        let mut node = NodeConfig::new(1).node();
        let mut tool = RawConnection::tool(&node).await;
        tool.write(&request(1)).await;
        let (connection, _) = node.next_tool_request().await;
        drop(tool);
        assert_eq!(node.tool_disconnected().await, connection);
        node.network.answer(connection, &answer(1));
        let mut next = RawConnection::tool(&node).await;
        next.write(&request(2)).await;
        let (other, _) = node.next_tool_request().await;
        assert_ne!(other, connection);
        node.network.answer(other, &answer(2));
        assert_eq!(next.response().await, answer(2));
    });
}

#[test]
fn at_the_limit_an_idle_tool_is_disconnected_or_else_the_new_one_is_refused() {
    run(async {
        let mut start = NodeConfig::new(1);
        start.options.admin_connections_max = 2;
        let mut node = start.node();
        let mut first = RawConnection::tool(&node).await;
        let mut second = RawConnection::tool(&node).await;
        second.write(&request(1)).await;
        let (of_second, _) = node.next_tool_request().await;
        // The first tool has no pending request, so it is disconnected to free a slot.
        let mut third = RawConnection::tool(&node).await;
        third.write(&request(2)).await;
        let (of_third, _) = node.next_tool_request().await;
        assert_eq!(first.ended().await, b"");
        let mut fourth = RawConnection::tool(&node).await;
        let refusal = fourth.refusal().await;
        assert_eq!(refusal.code, RefusalCode::Busy);
        assert!(refusal.reason.contains("2 admin connections"), "{refusal}");
        node.network.answer(of_second, &answer(1));
        node.network.answer(of_third, &answer(2));
        assert_eq!((second.response().await, third.response().await), (answer(1), answer(2)));
        let mut fifth = RawConnection::tool(&node).await;
        fifth.write(&request(3)).await;
        node.next_tool_request().await;
    });
}

#[test]
fn an_idle_tool_is_disconnected_unless_it_has_a_pending_request() {
    run(async {
        let mut start = NodeConfig::new(1);
        start.options.admin_idle_timeout = Duration::from_millis(100);
        let mut node = start.node();
        let mut waiting = RawConnection::tool(&node).await;
        waiting.write(&request(1)).await;
        let (connection, _) = node.next_tool_request().await;
        let mut silent = RawConnection::tool(&node).await;
        let mut slow = RawConnection::tool(&node).await;
        slow.write(&request(2)[..10]).await;
        assert_eq!(silent.ended().await, b"");
        assert_eq!(slow.ended().await, b"");
        // By now `admin_idle_timeout` has also passed for the first tool. It is still connected, because its request is
        // pending.
        node.network.answer(connection, &answer(1));
        assert_eq!(waiting.response().await, answer(1));
        assert_eq!(waiting.ended().await, b"");
    });
}

#[test]
fn a_closing_node_lets_its_tools_read_their_answers() {
    run(async {
        let mut node = NodeConfig::new(1).node();
        let mut tool = RawConnection::tool(&node).await;
        let mut idle = RawConnection::tool(&node).await;
        tool.write(&request(1)).await;
        let (connection, _) = node.next_tool_request().await;
        node.network.answer(connection, &answer(1));
        let reading = async {
            assert_eq!(tool.response().await, answer(1));
            assert_eq!(tool.ended().await, b"");
            assert_eq!(idle.ended().await, b"");
            drop((tool, idle));
        };
        with_deadline("the disconnection", async { tokio::join!(node.network.disconnect(), reading) }).await;
        node.stop().await;
    });
}

/// Sends a request from a thread of its own, like a program without a tokio runtime.
fn ask(address: String, ask: AdminOperation, timeout: Duration) -> thread::JoinHandle<Result<Answer, CallError>> {
    let call = ToolCall { endpoint: None, address, cluster: "test".into(), ask, timeout, tls: None };
    thread::spawn(move || call.run(&AtomicBool::new(false)))
}

async fn join_thread<T: Send + 'static>(thread: thread::JoinHandle<T>) -> T {
    with_deadline("a thread", tokio::task::spawn_blocking(move || thread.join().unwrap())).await.unwrap()
}

/// Sends `operation` to a node that answers the handshake as a release before 0.6.0, and then closes the connection.
async fn ask_old_node(role: Role, operation: AdminOperation) -> CallError {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let caller = ask(listener.local_addr().unwrap().to_string(), operation, DEADLINE);
    let mut node = RawConnection(listener.accept().await.unwrap().0);
    node.read_frame(HANDSHAKE_FORMAT).await;
    let welcome = HandshakeOffer::new(Hello { role, release: Release::UNKNOWN, ..hello(1, 0, 1) });
    node.write(&encode_offer(FrameKind::Welcome, &welcome).unwrap()).await;
    node.0.shutdown().await.unwrap();
    join_thread(caller).await.unwrap_err()
}

fn join_at(address: &str) -> AdminOperation {
    AdminOperation::Join(Join { address: address.into(), ..Join::default() })
}

#[test]
fn r1_a_tool_refuses_a_node_before_the_previous_release() {
    run(async {
        let error = ask_old_node(Role::Admin, AdminOperation::Status(())).await;
        assert!(matches!(&error, CallError::Refused(refusal) if refusal.code == RefusalCode::Version), "{error}");
    });
}

#[test]
fn r1_a_new_node_does_not_join_an_old_cluster_but_learns_that_it_exists() {
    run(async {
        let error = ask_old_node(Role::Join, join_at("new:1")).await;
        assert!(matches!(&error, CallError::Problem(problem) if problem.kind() == ProblemKind::Refused), "{error}");
        let error = ask_old_node(Role::Join, join_at("")).await;
        assert!(matches!(error, CallError::Lost(_)), "the question must be sent: {error}");
    });
}

#[test]
fn r1_an_old_node_does_not_join_but_learns_that_the_cluster_exists() {
    run(async {
        let mut node = NodeConfig::new(1).node();
        let old = Hello { role: Role::Join, release: Release::UNKNOWN, ..tool() };
        let (mut joining, ..) = RawConnection::handshake_with(&node, old).await;
        for (number, address) in [(1, "old:1"), (2, "")] {
            let request = AdminRequest { number, timeout_ms: 5000, ask: Some(join_at(address)) };
            joining.write(&encode_request(&request).unwrap()).await;
        }
        let Some(Answer::Problem(problem)) = joining.response().await.answer else { panic!("it is not refused") };
        assert_eq!(problem.kind(), ProblemKind::Refused);
        assert!(problem.reason.contains("upgrade it"), "{}", problem.reason);
        assert_eq!(node.next_tool_request().await.1.number, 2, "only the question reaches the node");
    });
}

#[test]
fn the_client_receives_answers_and_problems() {
    run(async {
        let mut node = NodeConfig::new(1).node();
        let caller = ask(node.address(), AdminOperation::Status(()), DEADLINE);
        let (connection, AdminRequest { number, timeout_ms, ask: asked }) = node.next_tool_request().await;
        assert_eq!(asked, Some(AdminOperation::Status(())));
        assert!(timeout_ms <= 20_000 && timeout_ms > 10_000, "{timeout_ms}");
        let status = Answer::Status(Box::new(Status { id: 1, cluster: "test".into(), ..Status::default() }));
        // An answer with another request's number does not end the call.
        node.network.answer(connection, &answer(number + 1));
        node.network.answer(connection, &Response { number, answer: Some(status.clone()) });
        assert_eq!(join_thread(caller).await, Ok(status));

        let caller = ask(node.address(), AdminOperation::TransferLeader(2), DEADLINE);
        let (connection, AdminRequest { number, .. }) = node.next_tool_request().await;
        let problem = Problem { leader: 3, ..Problem::new(ProblemKind::NotLeader, "ask node 3") };
        node.network.answer(connection, &Response { number, answer: Some(Answer::Problem(problem.clone())) });
        assert_eq!(join_thread(caller).await, Err(CallError::Problem(problem)));
    });
}

#[test]
fn the_client_distinguishes_unsent_from_possibly_done_requests() {
    run(async {
        let mut node = NodeConfig::new(1).node();
        let wrong = ToolCall {
            endpoint: None,
            cluster: "other".into(),
            address: node.address(),
            ask: AdminOperation::Status(()),
            timeout: DEADLINE,
            tls: None,
        };
        let refused = join_thread(thread::spawn(move || wrong.run(&AtomicBool::new(false)))).await;
        assert!(
            matches!(&refused, Err(CallError::Refused(refusal)) if refusal.code == RefusalCode::Cluster),
            "{refused:?}"
        );

        let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let refused = join_thread(ask(closed, AdminOperation::Status(()), DEADLINE)).await;
        assert!(matches!(&refused, Err(CallError::Unreachable(text)) if text.contains("refused")), "{refused:?}");

        // The connection ends while the request is in flight.
        let caller = ask(node.address(), AdminOperation::Snapshot(()), DEADLINE);
        node.next_tool_request().await;
        node.stop().await;
        let lost = join_thread(caller).await;
        assert!(matches!(&lost, Err(CallError::Lost(text)) if text.contains("closed")), "{lost:?}");

        let large = AdminOperation::Change(MemberChanges { encoded: vec![0; REQUEST_BYTES_MAX] });
        let node = NodeConfig::new(1).node();
        let refused = join_thread(ask(node.address(), large, DEADLINE)).await;
        assert!(matches!(&refused, Err(CallError::Unreachable(text)) if text.contains("65536")), "{refused:?}");
    });
}

#[test]
fn the_client_detects_a_server_that_is_not_a_node() {
    run(async {
        for answer in [b"HTTP/1.1 400 Bad Request\r\n\r\n".as_slice(), b"", &[0; 64]] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let caller = ask(listener.local_addr().unwrap().to_string(), AdminOperation::Status(()), DEADLINE);
            let (mut stream, _) = with_deadline("a call", listener.accept()).await.unwrap();
            with_deadline("writing", stream.write_all(answer)).await.unwrap();
            drop(stream);
            let refused = join_thread(caller).await;
            let expected = "is it the port of an aioraft node?";
            assert!(matches!(&refused, Err(CallError::Unreachable(text)) if text.contains(expected)), "{refused:?}");
        }
    });
}

#[test]
fn a_call_ends_at_its_timeout_and_when_it_is_cancelled() {
    run(async {
        // This listener accepts connections, but never answers.
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let refused = join_thread(ask(address.clone(), AdminOperation::Status(()), Duration::from_millis(50))).await;
        assert!(matches!(&refused, Err(CallError::Unreachable(text)) if text.contains("in time")), "{refused:?}");

        let is_cancelled = Arc::new(AtomicBool::new(false));
        let (cancelled, call) = (
            Arc::clone(&is_cancelled),
            ToolCall {
                endpoint: None,
                address,
                cluster: "test".into(),
                ask: AdminOperation::Status(()),
                timeout: DEADLINE * 1000,
                tls: None,
            },
        );
        let caller = thread::spawn(move || call.run(&cancelled));
        is_cancelled.store(true, Ordering::Relaxed);
        let cancelled = join_thread(caller).await;
        assert!(matches!(&cancelled, Err(CallError::Unreachable(text)) if text.contains("abandoned")), "{cancelled:?}");
    });
}
