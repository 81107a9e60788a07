//! Decides which node to dial next, and when. The node that serves the client is its *host*.

use std::time::Duration;

use tokio::time::Instant;

use super::options::Address;
use crate::engine::NodeId;
use crate::transport::Pause;

/// Pauses after all addresses were tried and no node was reached.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Pauses between attempts to reach a leader, while another node is host.
const LEADER_PAUSE_MIN: Duration = Duration::from_secs(1);
const LEADER_PAUSE_MAX: Duration = Duration::from_secs(60);

/// How long a node is avoided after its application hung, even if it leads.
const AVOIDED: Duration = Duration::from_secs(60);

/// After a connection that has lasted this long, the next host is dialled without a pause.
const STABLE: Duration = Duration::from_secs(1);

/// The most addresses that a client keeps, including those that nodes have sent.
const ADDRESSES_MAX: usize = 64;

/// After this many rounds in which all addresses have failed, the members that the last host has reported are tried
/// too.
const ROUNDS_BEFORE_MEMBERS: usize = 10;

/// The nodes that a client knows.
pub struct Hosts {
    /// The addresses that the application has given, then those that nodes have sent, oldest first.
    addresses: Vec<Address>,
    given: usize,
    next: usize,
    /// Failed attempts since the last host.
    failed: usize,
    pause: Pause,
    due: Instant,
    /// The leader and its address, if the client is to change to it.
    leader: Option<(NodeId, Address)>,
    leader_pause: Pause,
    leader_due: Instant,
    /// The node whose application hung, and until when it is avoided.
    avoided: Option<(NodeId, Instant)>,
}

impl Hosts {
    pub fn new(addresses: Vec<Address>, now: Instant) -> Self {
        Self {
            given: addresses.len(),
            addresses,
            next: 0,
            failed: 0,
            pause: Pause::new(PAUSE_MIN, PAUSE_MAX),
            due: now,
            leader: None,
            leader_pause: Pause::new(LEADER_PAUSE_MIN, LEADER_PAUSE_MAX),
            leader_due: now,
            avoided: None,
        }
    }

    /// When to dial the next address.
    pub fn due(&self) -> Instant {
        self.due
    }

    /// The next address, in turn. Skips `except`, the address of the current host.
    pub fn next(&mut self, except: Option<&Address>) -> Option<Address> {
        let found = (0..self.addresses.len()).map(|step| (self.next + step) % self.addresses.len());
        let at = found.into_iter().find(|at| self.addresses.get(*at) != except)?;
        self.next = (at + 1) % self.addresses.len();
        self.addresses.get(at).cloned()
    }

    /// Adds addresses that a node has sent, if they are new. If the list is full, they replace the oldest addresses
    /// that nodes have sent.
    pub fn learn(&mut self, addresses: impl IntoIterator<Item = Address>) {
        for address in addresses {
            if self.given >= ADDRESSES_MAX || self.addresses.contains(&address) {
                continue;
            }
            if self.addresses.len() >= ADDRESSES_MAX {
                self.addresses.remove(self.given);
            }
            self.addresses.push(address);
        }
    }

    /// Whether the members that the last host has reported should be tried, since all known addresses have failed. The
    /// members' addresses may be unreachable, for example from outside a private network. So the client waits for
    /// [`ROUNDS_BEFORE_MEMBERS`] rounds, or for one if it has already learned an address.
    pub fn needs_members(&self) -> bool {
        let rounds = if self.addresses.len() > self.given { 1 } else { ROUNDS_BEFORE_MEMBERS };
        self.failed >= rounds * self.addresses.len()
    }

    /// Records a failed attempt. After a round in which all addresses have failed, begins a pause and returns true.
    pub fn failed(&mut self, now: Instant) -> bool {
        self.failed += 1;
        let is_round_over = self.failed % self.addresses.len().max(1) == 0;
        if is_round_over {
            self.due = now + self.pause.next();
        }
        is_round_over
    }

    /// Records the loss of a host that was connected since the time `since`.
    pub fn lost(&mut self, since: Instant, now: Instant) {
        self.failed = 0;
        if now.duration_since(since) >= STABLE {
            self.pause.reset();
            self.due = now;
        } else {
            self.due = now + self.pause.next();
        }
    }

    /// Sets the leader and its address, if the client is to change to it.
    pub fn follow(&mut self, leader: Option<(NodeId, Address)>, now: Instant) {
        if self.leader != leader {
            let is_leader = |avoided: &(NodeId, Instant)| leader.as_ref().is_some_and(|(id, _)| *id == avoided.0);
            let avoided_until = self.avoided.filter(is_leader).map(|(_, until)| until);
            self.leader_pause.reset();
            // Two nodes may each name the other as the leader. The pause limits how often the client switches.
            let soon = self.leader_due.clamp(now, now + LEADER_PAUSE_MIN);
            self.leader_due = avoided_until.map_or(soon, |until| until.max(soon));
            self.leader = leader;
        }
    }

    /// Avoids a node because its application hangs, even if it leads.
    pub fn avoid(&mut self, host: NodeId, now: Instant) {
        self.avoided = Some((host, now + AVOIDED));
    }

    /// When to dial [`Self::leader`]; `None` if the client is not to change to it.
    pub fn leader_due(&self) -> Option<Instant> {
        self.leader.as_ref().map(|_| self.leader_due)
    }

    /// The leader's address, if an attempt to reach it is due. Schedules the next attempt.
    pub fn leader(&mut self, now: Instant) -> Option<Address> {
        let (_, leader) = self.leader.clone().filter(|_| now >= self.leader_due)?;
        self.leader_due = now + self.leader_pause.next();
        Some(leader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(count: usize, now: Instant) -> Hosts {
        Hosts::new((0..count).map(|at| Address::Tcp(at.to_string())).collect(), now)
    }

    fn tcp(name: &str) -> Option<Address> {
        Some(Address::Tcp(name.into()))
    }

    #[test]
    fn new_addresses_take_the_place_of_old_ones_but_not_of_given_ones() {
        let mut hosts = hosts(2, Instant::now());
        hosts.learn((2..100).map(|at| Address::Tcp(at.to_string())));
        let known = (0..ADDRESSES_MAX).filter_map(|_| hosts.next(None)).collect::<Vec<_>>();
        let expected = [0, 1].into_iter().chain(38..100).filter_map(|at| tcp(&at.to_string())).collect::<Vec<_>>();
        assert_eq!(known, expected);
    }

    #[test]
    fn other_members_are_tried_at_once_if_one_was_reached() {
        let now = Instant::now();
        let mut hosts = hosts(1, now);
        let rounds = |hosts: &mut Hosts| (1..).find(|_| hosts.failed(now) && hosts.needs_members());
        assert_eq!(rounds(&mut hosts), Some(ROUNDS_BEFORE_MEMBERS));
        hosts.lost(now, now);
        hosts.learn(tcp("1"));
        assert_eq!(rounds(&mut hosts), Some(2), "both have failed");
    }

    #[test]
    fn all_are_tried_in_turn_without_a_pause_between() {
        let now = Instant::now();
        let mut hosts = hosts(3, now);
        for name in ["0", "1", "2"] {
            assert_eq!((hosts.next(None), hosts.due()), (tcp(name), now));
            assert_eq!(hosts.failed(now), name == "2");
        }
        assert!(hosts.due() > now);
        assert_eq!(hosts.next(None), tcp("0"));
        assert_eq!(hosts.next(tcp("1").as_ref()), tcp("2"), "1 is the one that there is");
    }

    #[test]
    fn a_host_that_goes_at_once_is_not_dialled_at_once() {
        let now = Instant::now();
        let mut hosts = hosts(1, now);
        hosts.lost(now, now + STABLE / 2);
        assert!(hosts.due() > now + STABLE / 2);
        hosts.lost(now, now + STABLE);
        assert_eq!(hosts.due(), now + STABLE);
        assert_eq!(hosts.next(tcp("0").as_ref()), None, "there is no other");
    }

    #[test]
    fn a_leader_that_is_not_reached_is_tried_less_and_less() {
        let now = Instant::now();
        let mut hosts = hosts(1, now);
        assert_eq!((hosts.leader_due(), hosts.leader(now)), (None, None));
        let leader = |id: NodeId| tcp(&id.to_string()).map(|address| (id, address));
        hosts.follow(leader(7), now);
        assert_eq!(hosts.leader(now), tcp("7"));
        assert_eq!(hosts.leader(now), None);
        hosts.follow(leader(7), now);
        assert!(hosts.leader_due() > Some(now), "it is the same one");
        let now = now + LEADER_PAUSE_MIN;
        hosts.follow(leader(8), now);
        assert_eq!(hosts.leader(now), tcp("8"));
        hosts.follow(leader(9), now);
        assert_eq!((hosts.leader(now), hosts.leader(now + LEADER_PAUSE_MIN)), (None, tcp("9")));
        let now = now + 3 * LEADER_PAUSE_MIN;
        hosts.avoid(7, now);
        hosts.follow(leader(7), now);
        assert_eq!((hosts.leader(now), hosts.leader(now + AVOIDED)), (None, tcp("7")));
    }
}
