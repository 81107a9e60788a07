//! When a node campaigns, and when it does not.

use raft::eraftpb::{ConfChange, ConfChangeType};

use super::*;

const ELECTION_TIMEOUT_MS: u64 = ELECTION_TICKS as u64 * TICK_NS / 1_000_000;

#[test]
fn a_node_that_comes_back_from_a_partition_does_not_raise_the_term() {
    let mut world = TestCluster::led_by(1, 3);
    let term = world.machine(1).engine.status().term;
    world.isolate(3);
    world.tick(10 * ELECTION_TICKS);
    assert_eq!(world.machine(3).engine.status().role, "pre-candidate");
    world.heal();
    world.tick(4 * ELECTION_TICKS);
    for id in 1..=3 {
        assert_eq!(world.machine(id).leadership.leader, Some(1), "node {id}");
        assert_eq!(world.machine(id).engine.status().term, term, "node {id}");
    }
}

#[test]
fn only_the_first_leader_is_elected_without_an_election_timeout() {
    let mut world = TestCluster::new(3);
    world.tick(2);
    assert_eq!(world.machine(1).leadership.leader, Some(1));
    world.isolate(1);
    while world.machine(1).leadership.leader.is_some() {
        world.tick(1);
    }
    for _ in 1..ELECTION_TICKS - 1 {
        world.machine(1).engine.handle_tick();
        world.poll(1);
        assert_eq!(world.machine(1).engine.status().role, "follower", "node 1 now waits for an election timeout");
    }
}

/// Milliseconds until another node than `old_leader` leads. No clock ticks meanwhile.
fn ms_until_new_leader(world: &mut TestCluster, old_leader: NodeId) -> u64 {
    for ms in 0..10 * ELECTION_TIMEOUT_MS {
        world.settle();
        if world.machines.iter().any(|(id, machine)| *id != old_leader && machine.leadership.leading_from.is_some()) {
            return ms;
        }
        world.now.boottime_ns += 1_000_000;
    }
    panic!("no node leads: {:?}", world.machine(2).engine.status());
}

#[test]
fn a_leader_whose_process_has_ended_is_replaced_without_an_election_timeout() {
    for nodes in [3, 5] {
        let mut world = TestCluster::led_by(1, nodes);
        let (term, vote) = (world.machine(2).engine.raw.raft.term, world.machine(2).engine.raw.raft.vote);
        world.isolate(1);
        world.propose(2, 7, b"on its way");
        world.poll(2);
        for id in 2..=nodes {
            let engine = &mut world.machine(id).engine;
            engine.handle_disconnected(1);
            assert!(!engine.handle_peer_process_ended(if id == 2 { 3 } else { 2 }), "that peer does not lead");
            assert!(engine.handle_peer_process_ended(1));
        }
        assert_eq!((world.machine(2).engine.raw.raft.term, world.machine(2).engine.raw.raft.vote), (term, vote));
        let took_ms = ms_until_new_leader(&mut world, 1);
        assert!(took_ms < ELECTION_TIMEOUT_MS, "{took_ms} ms with {nodes} nodes");
        world.settle();
        assert!(world.machine(2).resolved.contains_key(&7), "the pending proposal survives the failover");
    }
}

/// The process of node 1, the leader, ends. Each message takes `latency_ms`, and each follower detects the end after a
/// random time of up to `detection_ms`. Returns the milliseconds until there is another leader, and how many terms that
/// took.
fn run_failover(world: &mut TestCluster, latency_ms: u64, detection_ms: u64, rng: &mut fastrand::Rng) -> (u64, u64) {
    let term = world.machine(2).engine.status().term;
    world.isolate(1);
    let mut followers = world.machines.keys().copied().filter(|id| *id != 1).collect::<Vec<_>>();
    let detections = followers.iter().map(|id| (*id, rng.u64(0..=detection_ms))).collect::<Vec<_>>();
    let mut in_flight = VecDeque::new();
    for ms in 0..ELECTION_TIMEOUT_MS {
        for (id, _) in detections.iter().filter(|(_, at)| *at == ms) {
            world.machine(*id).engine.handle_disconnected(1);
            assert!(world.machine(*id).engine.handle_peer_process_ended(1));
        }
        while in_flight.front().is_some_and(|(due, _)| *due <= ms) {
            let (_, (from, to, packet)) = in_flight.pop_front().unwrap();
            world.deliver(from, to, packet);
        }
        rng.shuffle(&mut followers);
        for id in &followers {
            world.poll(*id);
            world.sync(*id);
            world.poll(*id);
            if let Some(leader) = world.machine(*id).leadership.leader.filter(|leader| *leader != 1) {
                return (ms, world.machine(leader).engine.status().term - term);
            }
        }
        in_flight.extend(world.network.drain(..).map(|packet| (ms + latency_ms, packet)));
        world.now.boottime_ns += 1_000_000;
    }
    panic!("no follower leads: {:?}", world.machine(2).engine.status());
}

#[test]
fn followers_of_an_ended_leader_do_not_split_the_votes() {
    let mut rng = fastrand::Rng::with_seed(7);
    for nodes in [3, 5] {
        for _ in 0..50 {
            let mut world = TestCluster::led_by(1, nodes);
            let (latency_ms, detection_ms) = (rng.u64(0..5), rng.u64(0..5));
            let (took_ms, terms) = run_failover(&mut world, latency_ms, detection_ms, &mut rng);
            assert_eq!(terms, 1, "{latency_ms} ms for a message, {detection_ms} ms until all have noticed");
            // Four messages, each of which is handled a millisecond after it has arrived.
            assert!(
                took_ms <= detection_ms + 4 * (latency_ms + 1),
                "{took_ms} ms with {latency_ms} and {detection_ms}"
            );
        }
    }
}

#[test]
fn the_follower_with_the_longest_log_does_not_wait_for_its_turn() {
    let mut world = TestCluster::led_by(1, 3);
    world.blocked_links.insert((1, 2));
    world.propose(1, 7, b"reaches node 3 only");
    world.run_until_idle();
    let (took_ms, terms) = run_failover(&mut world, 1, 0, &mut fastrand::Rng::with_seed(7));
    assert_eq!((world.machine(3).leadership.leader, terms), (Some(3), 1));
    assert!(took_ms < 10, "{took_ms}");
}

/// Lets almost an election timeout pass, in which followers would campaign if their leader's process had ended. Returns
/// all roles that the nodes had.
fn pass_time(world: &mut TestCluster) -> BTreeSet<&'static str> {
    let mut roles = BTreeSet::new();
    for ms in 1..ELECTION_TIMEOUT_MS {
        world.now.boottime_ns += 1_000_000;
        world.settle();
        if ms * 1_000_000 % TICK_NS == 0 {
            world.machines.values_mut().for_each(|machine| machine.engine.handle_tick());
        }
        roles.extend(world.machines.values().map(|machine| machine.engine.status().role));
    }
    roles
}

#[test]
fn a_follower_wrong_about_its_leaders_end_does_not_depose_it() {
    let mut world = TestCluster::led_by(1, 3);
    let term = world.machine(1).engine.status().term;
    assert!(world.machine(3).engine.handle_peer_process_ended(1));
    assert!(pass_time(&mut world).contains("pre-candidate"), "it has asked for votes");
    for id in 1..=3 {
        let status = world.machine(id).engine.status();
        assert_eq!((status.leader, status.term), (Some(1), term), "node {id}");
    }
}

#[test]
fn broken_connections_to_the_leader_do_not_start_an_early_election() {
    let mut world = TestCluster::led_by(1, 3);
    world.isolate(1);
    for id in 2..=3 {
        world.machine(id).engine.handle_disconnected(1);
    }
    let roles = pass_time(&mut world);
    assert!(!roles.contains("pre-candidate"), "{roles:?}");
    world.heal();
    world.tick(2);
    assert_eq!(world.machine(2).leadership.leader, Some(1));
}

#[test]
fn idle_ticks_have_no_effects() {
    let mut world = TestCluster::led_by(1, 3);
    world.tick(4);
    let now = world.now;
    for id in 1..=3 {
        let mut slept = 0;
        for _ in 0..4 * ELECTION_TICKS {
            let engine = &mut world.machine(id).engine;
            for _ in 0..engine.idle_ticks() {
                engine.handle_tick();
                assert!(engine.poll(now).unwrap().is_empty(), "node {id} after {slept} ticks");
                slept += 1;
            }
            world.tick(1);
        }
        assert!(slept > ELECTION_TICKS, "node {id} never sleeps: {slept}");
    }
    world.isolate(2);
    world.tick(ELECTION_TICKS);
    assert_eq!(world.machine(2).engine.idle_ticks(), 0, "an election comes next");
    world.propose(3, 1, b"waits");
    assert_eq!(world.machine(3).engine.idle_ticks(), 0, "a call waits");
}

#[test]
fn a_node_that_may_not_vote_does_not_campaign() {
    let mut world = TestCluster::new(3);
    let demotion = ConfChange { change_type: ConfChangeType::AddLearnerNode as i32, node_id: 1, ..Default::default() };
    let engine = &mut world.machine(1).engine;
    engine.raw.apply_conf_change(&demotion).unwrap();
    for _ in 0..4 * ELECTION_TICKS {
        world.machine(1).engine.handle_tick();
        world.poll(1);
    }
    assert_eq!(world.machine(1).engine.status().role, "follower");
    assert!(world.network.is_empty(), "{:?}", world.network);
}

/// Node 1 of three, which campaigns only after an election timeout.
fn engine(seed: u64) -> Engine {
    let settings = EngineSettings { seed, ..settings(1, 1, &[1, 2, 3]) };
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    Engine::new(&settings, opening(bootstrap()), storage::memory::open().reader, &logger).unwrap()
}

/// The election timeouts that a node draws in successive terms.
fn timeouts(seed: u64) -> Vec<usize> {
    let mut engine = engine(seed);
    let mut drawn = Vec::new();
    for term in 5..30 {
        // Another node's request for a vote makes raft-rs draw a new random timeout.
        let mut message = Message { from: 2, to: 1, term, ..Default::default() };
        message.set_msg_type(raft::eraftpb::MessageType::MsgRequestVote);
        engine.handle_message(2, message).unwrap();
        engine.handle_tick();
        engine.poll(Now::default()).unwrap();
        engine.handle_persisted(u64::MAX);
        drawn.push(engine.raw.raft.randomized_election_timeout());
    }
    drawn
}

#[test]
fn election_timeouts_are_drawn_from_the_seed_alone() {
    let drawn = timeouts(7);
    assert!(drawn.iter().all(|ticks| (ELECTION_TICKS..2 * ELECTION_TICKS).contains(ticks)), "{drawn:?}");
    assert!(drawn.iter().collect::<BTreeSet<_>>().len() > 4, "{drawn:?}");
    assert_eq!(drawn, timeouts(7));
    assert_ne!(drawn, timeouts(8));
}

#[test]
fn a_node_without_a_leader_campaigns_when_its_drawn_time_is_over() {
    for seed in 0..20 {
        let mut engine = engine(seed);
        let mut ticks = 0;
        while engine.status().role == "follower" {
            engine.handle_tick();
            ticks += 1;
            engine.poll(Now::default()).unwrap();
        }
        assert!((ELECTION_TICKS..2 * ELECTION_TICKS).contains(&ticks), "seed {seed}: {ticks}");
    }
}
