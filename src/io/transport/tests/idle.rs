//! Connections that are open but dead.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::spawn_local;

use super::*;
use crate::engine::Now;

const WALL_NS: u64 = 1_800_000_000;
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(50);

fn start(id: NodeId) -> NodeConfig {
    let mut start = NodeConfig::new(id);
    start.options.keepalive_interval = KEEPALIVE_INTERVAL;
    start.options.now = || Now { boottime_ns: 1, wall_ns: WALL_NS };
    start
}

/// A proxy in front of a node. It can stop forwarding on existing connections, while new ones work.
#[derive(Clone, Default)]
struct Tunnel(Rc<RefCell<Vec<watch::Sender<bool>>>>);

impl Tunnel {
    async fn in_front_of(&self, target: SocketAddr) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let this = self.clone();
        spawn_local(async move {
            while let Ok((dialer, _)) = listener.accept().await {
                let Ok(acceptor) = TcpStream::connect(target).await else { continue };
                let (is_dead, dead) = watch::channel(false);
                this.0.borrow_mut().push(is_dead);
                let ((from_dialer, to_dialer), (from_acceptor, to_acceptor)) =
                    (dialer.into_split(), acceptor.into_split());
                spawn_local(forward(from_dialer, to_acceptor, dead.clone()));
                spawn_local(forward(from_acceptor, to_dialer, dead));
            }
        });
        at
    }

    fn stall_all(&self) {
        self.0.borrow().iter().for_each(|is_dead| _ = is_dead.send(true));
    }
}

async fn forward(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, mut dead: watch::Receiver<bool>) {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let read = tokio::select! {
            biased;
            // The sockets stay open.
            _ = dead.wait_for(|is_dead| *is_dead) => return std::future::pending().await,
            read = from.read(&mut buffer) => read,
        };
        match read {
            Ok(count) if count > 0 && to.write_all(&buffer[..count]).await.is_ok() => {}
            _ => return,
        }
    }
}

#[test]
fn connections_that_carry_nothing_any_more_are_replaced() {
    run(async {
        let (mut one, mut two, tunnel) = (start(1).node(), start(2).node(), Tunnel::default());
        one.network.set_peer(2, &tunnel.in_front_of(two.network.local_address()).await.to_string());
        two.network.set_peer(1, &tunnel.in_front_of(one.network.local_address()).await.to_string());
        one.up(2).await;
        two.up(1).await;
        one.send_now(2, 1);
        two.raft(1, 1).await;
        tunnel.stall_all();
        // Both sides of both connections detect this independently.
        for (node, peer) in [(&mut one, 2), (&mut two, 1)] {
            let route = node.until("another connection", |event| match event {
                NetworkEvent::Rerouted { lost: true, .. } => Some("another one took over"),
                NetworkEvent::Down { reason, .. } if reason.contains("silent") => Some("all were dead"),
                _ => None,
            });
            if route.await == "all were dead" {
                node.up(peer).await;
            }
        }
        // A message may still be sent on a connection that the other side has closed.
        with_deadline("messages to arrive again", async {
            for index in 2.. {
                one.send(2, index, 10);
                two.send(1, index, 10);
                one.network.flush();
                two.network.flush();
                let both = async { tokio::join!(one.next(), two.next()) };
                if let Ok((NetworkEvent::Raft { .. }, NetworkEvent::Raft { .. })) =
                    timeout(KEEPALIVE_INTERVAL, both).await
                {
                    return;
                }
            }
        })
        .await;
    });
}

#[test]
fn a_silent_peer_is_disconnected_unless_its_build_sends_no_keepalive() {
    run(async {
        let mut node = start(1).node();
        let (mut older, ..) = RawConnection::handshake(&node, 2, 1).await;
        node.up(2).await;
        let keepalive_interval_ms = KEEPALIVE_INTERVAL.as_millis() as u32;
        let (mut silent_peer, _, welcome) =
            RawConnection::handshake_with(&node, Hello { keepalive_interval_ms, ..hello(3, 1, 1) }).await;
        assert_eq!(
            decode_offer(FrameKind::Welcome, &welcome).unwrap().hello.keepalive_interval_ms,
            keepalive_interval_ms
        );
        node.up(3).await;
        // The silent peer does not answer, but receives keepalive frames.
        assert_eq!(silent_peer.read_frame(PROTOCOL_VERSION).await, (FrameKind::Alive, WALL_NS.to_le_bytes().to_vec()));
        let reason = node.down(3).await;
        assert!(reason.starts_with("it is silent"), "{reason}");
        assert!(!node.network.is_connected(3));
        silent_peer.ended().await;
        // Peer 2 acts as an older build: its Hello has no keepalive interval. It stays connected although it is silent.
        // It gets no keepalive frames, because an older build does not know them and would close the connection.
        assert!(node.network.is_connected(2));
        node.send_now(2, 7);
        assert_eq!(older.read_frame(PROTOCOL_VERSION).await.0, FrameKind::Raft);
    });
}

#[test]
fn peers_that_send_no_messages_stay_connected() {
    run(async {
        let (mut one, mut two) = pair(start(1), start(2)).await;
        // A third node stays silent. Its disconnection shows that the keepalive timeout has passed.
        let keepalive_interval_ms = KEEPALIVE_INTERVAL.as_millis() as u32;
        let _third = RawConnection::handshake_with(&one, Hello { keepalive_interval_ms, ..hello(3, 1, 1) }).await;
        one.until("the third one's end", |event| match event {
            NetworkEvent::Down { peer: 3, .. } => Some(()),
            NetworkEvent::Down { peer, reason, .. } => panic!("{peer}: {reason}"),
            NetworkEvent::Rerouted { lost: true, .. } => panic!("a connection was lost"),
            _ => None,
        })
        .await;
        assert_eq!(one.network.traffic(2).epoch_ns, Some(WALL_NS as i64 - 1), "peer 2 has sent its wall time");
        one.send_now(2, 1);
        assert_eq!(two.raft(1, 1).await[0].index, 1);
    });
}
