//! Detecting whether a peer's process has ended, or only its connection.

use std::net::SocketAddr;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::spawn_local;

use super::*;

/// What the proxy does with new connections.
#[derive(Clone, Copy, PartialEq)]
enum ProxyMode {
    Forward,
    Close,
    /// Accepts them and does nothing, like a machine whose process is suspended.
    Stall,
}

/// A proxy in front of a node.
struct Proxy {
    at: SocketAddr,
    mode: watch::Sender<ProxyMode>,
    dialled: Rc<Notify>,
}

impl Proxy {
    async fn in_front_of(target: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let ((mode, receiver), dialled) = (watch::channel(ProxyMode::Forward), Rc::new(Notify::new()));
        let notify = Rc::clone(&dialled);
        spawn_local(async move {
            let mut stalled = Vec::new();
            while let Ok((dialer, _)) = listener.accept().await {
                let mode = *receiver.borrow();
                match mode {
                    ProxyMode::Forward => drop(spawn_local(forward(dialer, target, receiver.clone()))),
                    ProxyMode::Close => drop(dialer),
                    ProxyMode::Stall => stalled.push(dialer),
                }
                notify.notify_one();
            }
        });
        Self { at, mode, dialled }
    }

    /// Breaks all connections, and changes what happens to new ones.
    fn set_mode(&self, mode: ProxyMode) {
        self.mode.send_replace(mode);
    }
}

async fn forward(mut dialer: TcpStream, target: SocketAddr, mut receiver: watch::Receiver<ProxyMode>) {
    receiver.mark_unchanged();
    let Ok(mut acceptor) = TcpStream::connect(target).await else { return };
    tokio::select! {
        _ = copy_bidirectional(&mut dialer, &mut acceptor) => {}
        _ = receiver.changed() => {}
    }
}

/// Settings of a node that dials once after a connection has ended, and never again.
fn dials_once(id: NodeId) -> NodeConfig {
    let mut start = NodeConfig::new(id);
    (start.options.redial_min, start.options.redial_max) = (DEADLINE * 10, DEADLINE * 10);
    start.options.stable_after = Duration::ZERO;
    start
}

async fn wait_for_process_end(node: &mut Node, peer: NodeId) {
    let mut is_down = false;
    node.until("the process's end", |event| match event {
        NetworkEvent::Down { peer: other, .. } if other == peer => {
            is_down = true;
            None
        }
        NetworkEvent::Up { peer: other, .. } if other == peer => panic!("the peer has reconnected instead of ending"),
        NetworkEvent::ProcessEnded { peer: other } if other == peer => Some(()),
        _ => None,
    })
    .await;
    assert!(is_down, "`Down` must be reported before `ProcessEnded`");
}

#[test]
fn a_process_that_is_gone_is_noticed_at_once() {
    run(async {
        let (mut one, two) = pair(dials_once(1), NodeConfig::new(2)).await;
        two.stop().await;
        wait_for_process_end(&mut one, 2).await;
    });
}

#[test]
fn a_running_process_is_not_reported_as_ended_when_its_connections_fail() {
    run(async {
        let mut start = NodeConfig::new(1);
        start.options.handshake_timeout = Duration::from_millis(100);
        let (mut one, two) = (start.node(), NodeConfig::new(2).node());
        let proxy = Proxy::in_front_of(two.network.local_address()).await;
        one.network.set_peer(2, &proxy.at.to_string());
        one.up(2).await;
        // Three cases: the only connection is reset; a proxy closes all connections; the process is suspended.
        for (mode, attempts) in [(ProxyMode::Forward, 1), (ProxyMode::Close, 4), (ProxyMode::Stall, 2)] {
            proxy.set_mode(mode);
            one.down(2).await;
            for _ in 0..attempts {
                with_deadline("an attempt", proxy.dialled.notified()).await;
            }
            if mode != ProxyMode::Forward {
                proxy.set_mode(ProxyMode::Forward);
            }
            one.until("another connection", |event| match event {
                NetworkEvent::ProcessEnded { .. } => panic!("a running process was reported as ended"),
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
        let (mut one, mut two) = (dials_once(1).node(), NodeConfig::new(2).node());
        let closed_port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        one.network.set_peer(2, &closed_port);
        two.network.set_peer(1, &one.address());
        one.up(2).await;
        with_deadline("the end", two.network.disconnect()).await;
        two.stop().await;
        wait_for_process_end(&mut one, 2).await;

        for boot in [2, 3] {
            let mut next = NodeConfig { boot, ..NodeConfig::new(2) }.node();
            next.network.set_peer(1, &one.address());
            if boot == 3 {
                wait_for_process_end(&mut one, 2).await;
            }
            assert_eq!(one.up(2).await.0.boot, boot);
            next.stop().await;
        }
    });
}
