//! Peers with several known addresses.

use super::*;

/// These addresses, in the order in which they are tried.
fn addresses(all: &[&str]) -> Addresses {
    let sources = [Source::Configured, Source::RaftLog, Source::Reported, Source::Persisted];
    let mut known = Addresses::default();
    all.iter().zip(sources).rev().for_each(|(address, source)| {
        known.learn(source, address);
    });
    known
}

#[test]
fn a_peer_is_found_at_any_of_its_addresses_whatever_is_at_the_others() {
    run(async {
        let (mut one, mut two, other) =
            (NodeConfig::new(1).node(), NodeConfig::new(2).node(), NodeConfig::new(3).node());
        // This listener accepts connections, but never answers.
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let silent = silent.local_addr().map(|address| (address.to_string(), silent)).unwrap();
        let own = one.address();
        one.network.set_peer(2, addresses(&[&silent.0, &own, &other.address(), &two.address()]));
        let started_at = Instant::now();
        one.up(2).await;
        two.up(1).await;
        assert!(started_at.elapsed() < NetworkOptions::default().handshake_timeout, "the silent address held it up");
        assert_eq!(one.network.last_dialled_address(2), Some(two.address()));
        assert_eq!(one.network.address_of(2), Some(two.address()), "it is tried there first from now on");
    });
}

#[test]
fn the_error_of_an_unreachable_peer_lists_every_address_tried() {
    run(async {
        let (mut one, other) = (NodeConfig::new(1).node(), NodeConfig::new(3).node());
        let closed_port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        one.network.set_peer(2, addresses(&[&closed_port, &other.address()]));
        with_deadline("trouble", async {
            while one.network.dial_error(2).is_none() {
                tokio::task::yield_now().await;
            }
        })
        .await;
        let dial_error = one.network.dial_error(2).unwrap();
        for part in [format!("connecting to {closed_port} failed"), format!("at {}, ", other.address())] {
            assert!(dial_error.contains(&part), "{dial_error}");
        }
        one.events.take(&mut one.batch);
        let is_refusal = |event: &NetworkEvent| matches!(event, NetworkEvent::Refused { .. });
        assert!(!one.batch.iter().any(is_refusal), "another node at an old address is not reported");
    });
}

#[test]
fn a_new_address_is_tried_at_once_and_known_addresses_are_kept() {
    run(async {
        let mut one = NodeConfig::new(1);
        (one.options.redial_min, one.options.redial_max) = (DEADLINE * 10, DEADLINE * 10);
        let (mut one, two) = (one.node(), NodeConfig::new(2).node());
        let closed_port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        one.network.set_peer(2, &closed_port);
        with_deadline("trouble", async {
            while one.network.dial_error(2).is_none() {
                tokio::task::yield_now().await;
            }
        })
        .await;
        one.network.learn_address(2, Source::Reported, &two.address());
        one.up(2).await;
        one.network.learn_address(2, Source::Advertised, &closed_port);
        assert_eq!(one.network.address_of(2), Some(closed_port));
        assert_eq!(one.network.last_dialled_address(2), Some(two.address()));
    });
}

#[test]
fn a_refusal_is_not_hidden_by_another_ip_address_of_the_name() {
    run(async {
        let (mut one, two) = (NodeConfig::new(1), NodeConfig::new(2).node());
        two.peer_admission.refused.borrow_mut().push(1);
        let closed_port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let endpoints = vec![two.network.local_address(), closed_port];
        one.options.resolver = Resolver::new(move |_| Ok(endpoints.clone()));
        let mut one = one.node();
        one.network.set_peer(2, "two.example:7400");
        assert!(one.refused_by_them().await.contains("node 1 is not a member"));
    });
}

#[test]
fn a_peer_is_reached_although_each_lookup_takes_longer_than_an_attempt_waits() {
    run(async {
        let mut one = NodeConfig::new(1);
        let two = NodeConfig::new(2).node();
        let endpoint = two.network.local_address();
        let connect_timeout = Duration::from_millis(100);
        one.options.connect_timeout = connect_timeout;
        // Each attempt begins after the previous one's lookup has ended.
        one.options.redial_min = 4 * connect_timeout;
        one.options.redial_max = 4 * connect_timeout;
        one.options.resolver = Resolver::new(move |_| {
            std::thread::sleep(2 * connect_timeout);
            Ok(vec![endpoint])
        });
        let mut one = one.node();
        one.network.set_peer(2, "two.example:7400");
        one.up(2).await;
    });
}
