//! Detecting whether a peer's process has ended, or only its connection.

use std::net::SocketAddr;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::spawn_local;

use super::*;

/// What the proxy does with new connections.
#[derive(Clone, Copy, PartialEq)]
enum Does {
    Forward,
    HangUp,
    /// Accepts them and does nothing, like a machine whose process is suspended.
    Nothing,
}

/// A proxy in front of a node.
struct Proxy {
    at: SocketAddr,
    does: watch::Sender<Does>,
    dialled: Rc<Notify>,
}

impl Proxy {
    async fn before(target: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let ((does, receiver), dialled) = (watch::channel(Does::Forward), Rc::new(Notify::new()));
        let notify = Rc::clone(&dialled);
        spawn_local(async move {
            let mut kept = Vec::new();
            while let Ok((dialer, _)) = listener.accept().await {
                let does = *receiver.borrow();
                match does {
                    Does::Forward => drop(spawn_local(forward(dialer, target, receiver.clone()))),
                    Does::HangUp => drop(dialer),
                    Does::Nothing => kept.push(dialer),
                }
                notify.notify_one();
            }
        });
        Self { at, does, dialled }
    }

    /// Breaks all connections, and changes what happens to new ones.
    fn turn_to(&self, does: Does) {
        self.does.send_replace(does);
    }
}

async fn forward(mut dialer: TcpStream, target: SocketAddr, mut receiver: watch::Receiver<Does>) {
    receiver.mark_unchanged();
    let Ok(mut acceptor) = TcpStream::connect(target).await else { return };
    tokio::select! {
        _ = copy_bidirectional(&mut dialer, &mut acceptor) => {}
        _ = receiver.changed() => {}
    }
}

/// Settings of a node that dials once after a connection has ended, and never again.
fn dials_once(id: NodeId) -> Start {
    let mut start = Start::new(id);
    (start.options.redial_min, start.options.redial_max) = (DEADLINE * 10, DEADLINE * 10);
    start.options.stable_after = Duration::ZERO;
    start
}

async fn ended(node: &mut Node, peer: NodeId) {
    let mut is_down = false;
    node.until("the process's end", |event| match event {
        NetworkEvent::Down { peer: other, .. } if other == peer => {
            is_down = true;
            None
        }
        NetworkEvent::Up { peer: other, .. } if other == peer => panic!("it is up again"),
        NetworkEvent::Ended { peer: other } if other == peer => Some(()),
        _ => None,
    })
    .await;
    assert!(is_down, "its connections end first");
}

#[test]
fn a_process_that_is_gone_is_noticed_at_once() {
    run(async {
        let (mut one, two) = pair(dials_once(1), Start::new(2)).await;
        two.stop().await;
        ended(&mut one, 2).await;
    });
}

#[test]
fn a_process_that_runs_has_not_ended_whatever_becomes_of_its_connections() {
    run(async {
        let mut start = Start::new(1);
        start.options.handshake_timeout = Duration::from_millis(100);
        let (mut one, two) = (start.node(), Start::new(2).node());
        let proxy = Proxy::before(two.network.local_address()).await;
        one.network.set_peer(2, &proxy.at.to_string());
        one.up(2).await;
        // Its only connection is reset; a proxy closes all connections; the process is suspended.
        for (does, attempts) in [(Does::Forward, 1), (Does::HangUp, 4), (Does::Nothing, 2)] {
            proxy.turn_to(does);
            one.down(2).await;
            for _ in 0..attempts {
                soon("an attempt", proxy.dialled.notified()).await;
            }
            if does != Does::Forward {
                proxy.turn_to(Does::Forward);
            }
            one.until("another connection", |event| match event {
                NetworkEvent::Ended { .. } => panic!("it runs"),
                NetworkEvent::Up { peer: 2, .. } => Some(()),
                _ => None,
            })
            .await;
        }
        two.stop().await;
    });
}

#[test]
fn a_node_that_closes_or_is_started_again_has_ended_though_it_was_never_dialled() {
    run(async {
        let (mut one, mut two) = (dials_once(1).node(), Start::new(2).node());
        let nowhere = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        one.network.set_peer(2, &nowhere);
        two.network.set_peer(1, &one.address());
        one.up(2).await;
        soon("the end", two.network.disconnect()).await;
        two.stop().await;
        ended(&mut one, 2).await;

        for boot in [2, 3] {
            let mut next = Start { boot, ..Start::new(2) }.node();
            next.network.set_peer(1, &one.address());
            if boot == 3 {
                ended(&mut one, 2).await;
            }
            assert_eq!(one.up(2).await.0.boot, boot);
            next.stop().await;
        }
    });
}
