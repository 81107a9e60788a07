//! Decides which node to dial next, and when. The node that serves the client is its *host*.

use std::time::Duration;

use crate::backoff::Backoff;
use crate::engine::NodeId;
use crate::messages::Address;

/// Bounds of the backoff after all addresses were tried and no node was reached.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The longest backoff of a client that is not used. There may be thousands, for groups whose nodes are down.
const UNUSED_BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Bounds of the backoff between attempts to reach the leader, while another node is the host.
const LEADER_BACKOFF_MIN: Duration = Duration::from_secs(1);
const LEADER_BACKOFF_MAX: Duration = Duration::from_secs(60);

/// How long the client avoids a node whose application has hung, even if that node is the leader.
const AVOID_DURATION: Duration = Duration::from_secs(60);

/// The time after which a host's application counts as hung doubles this many times.
const HANG_DOUBLINGS_MAX: u32 = 4;

/// After a connection that has lasted this long, the next host is dialled without backoff.
const STABLE_CONNECTION_MIN: Duration = Duration::from_secs(1);

/// The most addresses that a client keeps, including those that nodes have sent.
const ADDRESSES_MAX: usize = 64;

/// A *round* is one attempt at each known address. After this many failed rounds, the client also tries the addresses
/// of the cluster's members, as its last host has reported them.
const ROUNDS_BEFORE_MEMBERS: usize = 10;

/// The nodes that a client knows. All times are those of [`ClockReading::uptime`](crate::node::ClockReading::uptime).
pub struct Hosts {
    /// The addresses that the application has given, then those that nodes have sent, oldest first.
    addresses: Vec<Address>,
    /// How many of `addresses` the application has given.
    given_count: usize,
    /// The position in `addresses` of the next address to dial.
    next: usize,
    /// Failed attempts to connect since the last host was lost.
    failed_attempts: usize,
    backoff: Backoff,
    due: Duration,
    /// The leader and its address, if the client should switch to the leader.
    leader: Option<(NodeId, Address)>,
    leader_backoff: Backoff,
    leader_due: Duration,
    /// The node whose application hung, and until when it is avoided.
    avoided: Option<(NodeId, Duration)>,
    /// How many applications have hung, each while the one before was avoided.
    hangs: u32,
}

impl Hosts {
    /// `seed` decides the jitter of the backoff.
    pub fn new(addresses: Vec<Address>, seed: u64, now: Duration) -> Self {
        Self {
            given_count: addresses.len(),
            addresses,
            next: 0,
            failed_attempts: 0,
            backoff: Backoff::new(BACKOFF_MIN, BACKOFF_MAX, seed),
            due: now,
            leader: None,
            leader_backoff: Backoff::new(LEADER_BACKOFF_MIN, LEADER_BACKOFF_MAX, !seed),
            leader_due: now,
            avoided: None,
            hangs: 0,
        }
    }

    /// When to dial the next address.
    pub fn next_dial_at(&self) -> Duration {
        self.due
    }

    /// As [`Self::next_dial_at`], for a client that is not used: its backoff keeps doubling.
    pub fn next_unused_dial_at(&self) -> Duration {
        match self.failed_attempts / self.addresses.len().max(1) {
            0 => self.due,
            rounds => self.due + UNUSED_BACKOFF_MAX.min(BACKOFF_MIN * (1 << rounds.min(16))),
        }
    }

    /// The next address, in turn. Skips `except`, the address of the current host.
    pub fn next_address(&mut self, except: Option<&Address>) -> Option<Address> {
        let found = (0..self.addresses.len()).map(|step| (self.next + step) % self.addresses.len());
        let at = found.into_iter().find(|at| self.addresses.get(*at) != except)?;
        self.next = (at + 1) % self.addresses.len();
        self.addresses.get(at).cloned()
    }

    /// Adds addresses that a node has sent, if they are new. If the list is full, they replace the oldest addresses
    /// that nodes have sent.
    pub fn add_addresses(&mut self, addresses: impl IntoIterator<Item = Address>) {
        for address in addresses {
            if self.given_count >= ADDRESSES_MAX || self.addresses.contains(&address) {
                continue;
            }
            if self.addresses.len() >= ADDRESSES_MAX {
                self.addresses.remove(self.given_count);
            }
            self.addresses.push(address);
        }
    }

    /// Lets the next attempt begin at once, at the first address that the application has given.
    pub fn begin_with_first(&mut self, now: Duration) {
        (self.next, self.due) = (0, now);
    }

    /// Keeps only the addresses that the application has given.
    pub fn forget_added(&mut self) {
        self.addresses.truncate(self.given_count);
    }

    /// Adds the addresses to which a node has redirected the client. Those that the application has given too are
    /// dialled next, unless this round has tried them. The others keep their turn, because they may be unreachable.
    pub fn follow_redirect(&mut self, targets: Vec<Address>) {
        if let Some(untried) = self.addresses.get_mut(self.next..self.given_count) {
            untried.sort_by_key(|address| !targets.contains(address));
        }
        self.add_addresses(targets);
    }

    /// Whether the members that the last host has reported should be tried, since all known addresses have failed. The
    /// members' addresses may be unreachable, for example from outside a private network. So the client waits for
    /// [`ROUNDS_BEFORE_MEMBERS`] rounds. It waits for only one if `addresses` already has an address that a node sent.
    pub fn needs_members(&self) -> bool {
        let rounds = if self.addresses.len() > self.given_count { 1 } else { ROUNDS_BEFORE_MEMBERS };
        self.failed_attempts >= rounds * self.addresses.len()
    }

    /// Records a failed attempt. After a round in which all addresses have failed, begins a backoff and returns true.
    pub fn record_failure(&mut self, now: Duration) -> bool {
        self.failed_attempts += 1;
        let is_round_over = self.failed_attempts.is_multiple_of(self.addresses.len().max(1));
        if is_round_over {
            self.due = now + self.backoff.next_delay();
        }
        is_round_over
    }

    /// Records the loss of a host that was connected since the time `since`. After a short connection the backoff keeps
    /// growing, so that a node that accepts and drops connections causes no busy loop.
    pub fn record_host_lost(&mut self, since: Duration, now: Duration) {
        self.failed_attempts = 0;
        if now.saturating_sub(since) >= STABLE_CONNECTION_MIN {
            self.backoff.reset();
            self.due = now;
        } else {
            self.due = now + self.backoff.next_delay();
        }
    }

    /// Sets the leader that the client should switch to, and its address; `None` if the client should keep its host.
    pub fn set_leader(&mut self, leader: Option<(NodeId, Address)>, now: Duration) {
        if self.leader != leader {
            let is_leader = |avoided: &(NodeId, Duration)| leader.as_ref().is_some_and(|(id, _)| *id == avoided.0);
            let avoided_until = self.avoided.filter(is_leader).map(|(_, until)| until);
            self.leader_backoff.reset();
            // Two nodes may each name the other as the leader. The backoff limits how often the client switches.
            let earliest = self.leader_due.clamp(now, now + LEADER_BACKOFF_MIN);
            self.leader_due = avoided_until.map_or(earliest, |until| until.max(earliest));
            self.leader = leader;
        }
    }

    /// Records that the application of a node hangs. For a while, the client does not switch to it as the leader.
    pub fn avoid(&mut self, host: NodeId, now: Duration) {
        self.hangs = (self.recent_hangs(now) + 1).min(HANG_DOUBLINGS_MAX);
        self.avoided = Some((host, now + AVOID_DURATION));
    }

    /// After how long an application counts as hung: `first`, doubled for each that has hung lately. A slow query
    /// that its host does not report (rule H5) would otherwise block each host in turn, and never be answered.
    pub fn hang_timeout(&self, first: Duration, now: Duration) -> Duration {
        first * (1 << self.recent_hangs(now))
    }

    /// Lets the next hang count as the first.
    pub fn forget_hangs(&mut self) {
        self.avoided = None;
    }

    /// How many applications have hung in a row; 0 once the last one is no longer avoided.
    fn recent_hangs(&self, now: Duration) -> u32 {
        self.avoided.filter(|(_, until)| now < *until).map_or(0, |_| self.hangs)
    }

    /// Whether an address has failed since the last host was lost.
    pub fn has_any_failed(&self) -> bool {
        self.failed_attempts > 0
    }

    /// Whether all addresses have failed since the last host was lost.
    pub fn have_all_failed(&self) -> bool {
        self.failed_attempts >= self.addresses.len()
    }

    /// When to dial [`Self::leader`]; `None` if the client should keep its host.
    pub fn next_leader_dial_at(&self) -> Option<Duration> {
        self.leader.as_ref().map(|_| self.leader_due)
    }

    /// The leader's address, if an attempt to reach it is due. Schedules the next attempt.
    pub fn leader_to_dial(&mut self, now: Duration) -> Option<Address> {
        if now < self.leader_due {
            return None;
        }
        let (_, leader) = self.leader.clone()?;
        self.leader_due = now + self.leader_backoff.next_delay();
        Some(leader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(count: usize, now: Duration) -> Hosts {
        Hosts::new((0..count).map(|at| Address::Tcp(at.to_string())).collect(), 1, now)
    }

    fn tcp(name: &str) -> Option<Address> {
        Some(Address::Tcp(name.into()))
    }

    #[test]
    fn new_addresses_take_the_place_of_old_ones_but_not_of_given_ones() {
        let mut hosts = hosts(2, Duration::ZERO);
        hosts.add_addresses((2..100).map(|at| Address::Tcp(at.to_string())));
        let known = (0..ADDRESSES_MAX).filter_map(|_| hosts.next_address(None)).collect::<Vec<_>>();
        let expected = [0, 1].into_iter().chain(38..100).filter_map(|at| tcp(&at.to_string())).collect::<Vec<_>>();
        assert_eq!(known, expected);
    }

    #[test]
    fn a_redirect_to_given_addresses_is_followed_at_once_and_no_address_loses_its_turn() {
        let mut hosts = hosts(5, Duration::ZERO);
        assert_eq!(hosts.next_address(None), tcp("0"));
        hosts.follow_redirect(["9", "4", "0", "3"].into_iter().filter_map(tcp).collect());
        assert_eq!([(); 6].map(|()| hosts.next_address(None)), ["3", "4", "1", "2", "9", "0"].map(tcp));
    }

    #[test]
    fn other_members_are_tried_at_once_if_one_was_reached() {
        let now = Duration::ZERO;
        let mut hosts = hosts(1, now);
        let rounds = |hosts: &mut Hosts| (1..).find(|_| hosts.record_failure(now) && hosts.needs_members());
        assert_eq!(rounds(&mut hosts), Some(ROUNDS_BEFORE_MEMBERS));
        hosts.record_host_lost(now, now);
        hosts.add_addresses(tcp("1"));
        assert_eq!(rounds(&mut hosts), Some(2), "both have failed");
    }

    #[test]
    fn all_addresses_are_tried_in_turn_before_a_backoff() {
        let now = Duration::ZERO;
        let mut hosts = hosts(3, now);
        for name in ["0", "1", "2"] {
            assert_eq!((hosts.next_address(None), hosts.next_dial_at()), (tcp(name), now));
            assert_eq!(hosts.record_failure(now), name == "2");
        }
        assert!(hosts.next_dial_at() > now);
        assert_eq!(hosts.next_address(None), tcp("0"));
        assert_eq!(hosts.next_address(tcp("1").as_ref()), tcp("2"), "1 is the current host");
    }

    #[test]
    fn a_short_lived_connection_is_followed_by_a_backoff() {
        let now = Duration::ZERO;
        let mut hosts = hosts(1, now);
        hosts.record_host_lost(now, now + STABLE_CONNECTION_MIN / 2);
        assert!(hosts.next_dial_at() > now + STABLE_CONNECTION_MIN / 2);
        hosts.record_host_lost(now, now + STABLE_CONNECTION_MIN);
        assert_eq!(hosts.next_dial_at(), now + STABLE_CONNECTION_MIN);
        assert_eq!(hosts.next_address(tcp("0").as_ref()), None, "there is no other");
    }

    #[test]
    fn each_application_that_hangs_gives_the_next_one_more_time() {
        let (now, first) = (Duration::ZERO, Duration::from_secs(2));
        let mut hosts = hosts(3, now);
        for expected_s in [2, 4, 8, 16, 32, 32] {
            assert_eq!(hosts.hang_timeout(first, now).as_secs(), expected_s);
            hosts.avoid(1, now);
        }
        assert_eq!(hosts.hang_timeout(first, now + AVOID_DURATION), first);
    }

    #[test]
    fn a_leader_that_is_not_reached_is_tried_less_and_less() {
        let now = Duration::ZERO;
        let mut hosts = hosts(1, now);
        assert_eq!((hosts.next_leader_dial_at(), hosts.leader_to_dial(now)), (None, None));
        let leader = |id: NodeId| tcp(&id.to_string()).map(|address| (id, address));
        hosts.set_leader(leader(7), now);
        assert_eq!(hosts.leader_to_dial(now), tcp("7"));
        assert_eq!(hosts.leader_to_dial(now), None);
        hosts.set_leader(leader(7), now);
        assert!(hosts.next_leader_dial_at() > Some(now), "the same leader again does not reset the backoff");
        let now = now + LEADER_BACKOFF_MIN;
        hosts.set_leader(leader(8), now);
        assert_eq!(hosts.leader_to_dial(now), tcp("8"));
        hosts.set_leader(leader(9), now);
        assert_eq!((hosts.leader_to_dial(now), hosts.leader_to_dial(now + LEADER_BACKOFF_MIN)), (None, tcp("9")));
        let now = now + 3 * LEADER_BACKOFF_MIN;
        hosts.avoid(7, now);
        hosts.set_leader(leader(7), now);
        assert_eq!((hosts.leader_to_dial(now), hosts.leader_to_dial(now + AVOID_DURATION)), (None, tcp("7")));
    }
}
