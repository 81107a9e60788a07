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

const DATE: u64 = 1_800_000_000;
const SPEAKS_EVERY: Duration = Duration::from_millis(50);

fn start(id: NodeId) -> Start {
    let mut start = Start::new(id);
    start.options.speaks_every = SPEAKS_EVERY;
    start.options.now = || Now { boottime_ns: 1, wall_ns: DATE };
    start
}

/// A proxy in front of a node. It can stop forwarding on existing connections, while new ones work.
#[derive(Clone, Default)]
struct Tunnel(Rc<RefCell<Vec<watch::Sender<bool>>>>);

impl Tunnel {
    async fn before(&self, target: SocketAddr) -> SocketAddr {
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

    fn kill_all(&self) {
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
        one.network.set_peer(2, &tunnel.before(two.network.local_address()).await.to_string());
        two.network.set_peer(1, &tunnel.before(one.network.local_address()).await.to_string());
        one.up(2).await;
        two.up(1).await;
        one.send_now(2, 1);
        two.raft(1, 1).await;
        tunnel.kill_all();
        // Both sides of both connections detect this independently.
        for (node, peer) in [(&mut one, 2), (&mut two, 1)] {
            let route = node.until("another connection", |event| match event {
                NetworkEvent::Routed { lost: true, .. } => Some("another one took over"),
                NetworkEvent::Down { reason, .. } if reason.contains("silent") => Some("all were dead"),
                _ => None,
            });
            if route.await == "all were dead" {
                node.up(peer).await;
            }
        }
        // A message may still be sent on a connection that the other side has closed.
        soon("messages to arrive again", async {
            for index in 2.. {
                one.send(2, index, 10);
                two.send(1, index, 10);
                one.network.flush();
                two.network.flush();
                let both = async { tokio::join!(one.next(), two.next()) };
                if let Ok((NetworkEvent::Raft { .. }, NetworkEvent::Raft { .. })) = timeout(SPEAKS_EVERY, both).await {
                    return;
                }
            }
        })
        .await;
    });
}

#[test]
fn a_peer_that_stands_still_is_silent_and_one_of_an_older_build_may_be() {
    run(async {
        let mut node = start(1).node();
        let (mut older, ..) = ByHand::handshake(&node, 2, 1).await;
        node.up(2).await;
        let speaks_every_ms = SPEAKS_EVERY.as_millis() as u32;
        let (mut stands_still, _, welcome) =
            ByHand::handshake_with(&node, Hello { speaks_every_ms, ..hello(3, 1, 1) }).await;
        assert_eq!(decode_offer(FrameKind::Welcome, &welcome).unwrap().hello.speaks_every_ms, speaks_every_ms);
        node.up(3).await;
        // It does not answer, but receives keepalive frames.
        assert_eq!(stands_still.read_frame(PROTOCOL_VERSION).await, (FrameKind::Alive, DATE.to_le_bytes().to_vec()));
        let reason = node.down(3).await;
        assert!(reason.starts_with("it is silent"), "{reason}");
        assert!(!node.network.connected(3));
        stands_still.ended().await;
        // An older build does not know this kind of frame, and would close the connection.
        assert!(node.network.connected(2));
        node.send_now(2, 7);
        assert_eq!(older.read_frame(PROTOCOL_VERSION).await.0, FrameKind::Raft);
    });
}

#[test]
fn peers_that_send_no_messages_stay_connected() {
    run(async {
        let (mut one, mut two) = pair(start(1), start(2)).await;
        // Meanwhile a third node, which is silent, is disconnected after that many rounds.
        let speaks_every_ms = SPEAKS_EVERY.as_millis() as u32;
        let _third = ByHand::handshake_with(&one, Hello { speaks_every_ms, ..hello(3, 1, 1) }).await;
        one.until("the third one's end", |event| match event {
            NetworkEvent::Down { peer: 3, .. } => Some(()),
            NetworkEvent::Down { peer, reason, .. } => panic!("{peer}: {reason}"),
            NetworkEvent::Routed { lost: true, .. } => panic!("a connection was lost"),
            _ => None,
        })
        .await;
        assert_eq!(one.network.traffic(2).epoch_ns, Some(DATE as i64 - 1), "it has sent its date");
        one.send_now(2, 1);
        assert_eq!(two.raft(1, 1).await[0].index, 1);
    });
}
