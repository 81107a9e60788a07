//! Retransmission: decides which overdue commands a follower sends to the leader again.
//!
//! A connection delivers in order, and its end is reported. So an overdue command almost always waits for a slow disk
//! or link, which a duplicate would slow down further. As in TCP, a command counts as lost if one that was sent later
//! has been applied. While nothing is applied, only the oldest command is sent again, as a *probe*.

/// The backoff between two probes doubles this many times.
const DOUBLINGS_MAX: u32 = 4;

/// What the answers to a node's commands show about those without an answer.
#[derive(Debug, Default)]
pub(super) struct Retransmitter {
    /// The ticks without an answer after which the first probe is sent.
    timeout_ticks: u64,
    /// No probe is sent before this tick.
    next_probe: u64,
    /// Probes since the last answer.
    probes: u32,
    /// When the newest applied command was sent, among those that were sent once.
    answered_sent_ns: u64,
    /// The last applied command was sent more than once. If nothing is applied after it, its first transmission was
    /// lost, and the commands after that too.
    is_loss_likely: bool,
}

impl Retransmitter {
    pub fn new(timeout_ticks: u64) -> Self {
        Self { timeout_ticks, ..Self::default() }
    }

    /// The leader has answered, or there is a new leader or connection.
    pub fn reset(&mut self) {
        self.next_probe = 0;
        self.probes = 0;
    }

    /// A command that was last sent at `sent_ns` was applied at tick `now`. If it `was_resent`, it is unknown which
    /// transmission has arrived, so `sent_ns` proves nothing about other commands.
    pub fn record_applied(&mut self, sent_ns: u64, was_resent: bool, now: u64) {
        self.next_probe = now + self.timeout_ticks;
        self.probes = 0;
        self.is_loss_likely = was_resent;
        if !was_resent {
            self.answered_sent_ns = self.answered_sent_ns.max(sent_ns);
        }
    }

    /// Takes the overdue commands, as (number, time of sending), and returns the numbers of those to send again.
    /// `overdue` must be in the order of the numbers, and `now` is a tick.
    pub fn choose_lost(&mut self, overdue: &[(u64, u64)], now: u64) -> Vec<u64> {
        let mut probes = 0;
        if now >= self.next_probe && !overdue.is_empty() {
            probes = if std::mem::take(&mut self.is_loss_likely) { overdue.len() } else { 1 };
            self.probes = (self.probes + 1).min(DOUBLINGS_MAX);
            self.next_probe = now + (self.timeout_ticks << self.probes);
        }
        let lost =
            overdue.iter().enumerate().filter(|(at, (_, sent_ns))| *at < probes || *sent_ns < self.answered_sent_ns);
        lost.map(|(_, (number, _))| *number).collect()
    }
}
