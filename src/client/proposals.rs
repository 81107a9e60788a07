//! A client's pending proposals, in order.

use std::collections::VecDeque;

use crate::engine::command::Command;
use crate::engine::WINDOW;
use crate::port::Token;

/// A proposal without an outcome.
#[derive(Debug)]
pub struct PendingProposal {
    /// The number by which the application identifies the call.
    pub token: Token,
    /// The command. Its header stays empty, because the node that serves this client creates one.
    pub command: Command,
    pub deadline_ns: u64,
    /// How often it was sent: once on each connection.
    pub attempts: u32,
}

/// All pending proposals, with consecutive numbers.
#[derive(Debug)]
pub struct Proposals {
    /// Number of the first pending proposal.
    first: u64,
    /// The proposals from `first` on; `None` for those with an outcome.
    pending: VecDeque<Option<PendingProposal>>,
    count: usize,
    /// Number of the first proposal that was not sent on this connection.
    first_unsent: u64,
    /// No deadline is earlier than this.
    next_deadline_ns: u64,
}

impl Default for Proposals {
    fn default() -> Self {
        Self { first: 1, pending: VecDeque::new(), count: 0, first_unsent: 1, next_deadline_ns: u64::MAX }
    }
}

impl Proposals {
    pub fn push(&mut self, proposal: PendingProposal) {
        self.next_deadline_ns = self.next_deadline_ns.min(proposal.deadline_ns);
        self.pending.push_back(Some(proposal));
        self.count += 1;
    }

    pub fn len(&self) -> usize {
        self.count
    }

    /// All proposals below this number have an outcome.
    pub fn floor(&self) -> u64 {
        self.first
    }

    /// Removes and returns a proposal, because it has an outcome.
    pub fn take(&mut self, number: u64) -> Option<PendingProposal> {
        let at = usize::try_from(number.checked_sub(self.first)?).ok()?;
        let taken = self.pending.get_mut(at)?.take()?;
        self.count -= 1;
        self.trim();
        Some(taken)
    }

    /// Removes the slots of proposals with an outcome from the front.
    fn trim(&mut self) {
        while let Some(None) = self.pending.front() {
            self.pending.pop_front();
            self.first += 1;
        }
        self.first_unsent = self.first_unsent.max(self.first);
    }

    /// The next proposal to send on this connection, with its number. Marks it as sent.
    pub fn send_next(&mut self) -> Option<(u64, &PendingProposal)> {
        while self.has_unsent() {
            let number = self.first_unsent;
            let at = usize::try_from(number - self.first).ok()?;
            if self.pending.get(at)?.is_none() {
                self.first_unsent += 1;
                continue;
            }
            self.first_unsent += 1;
            let proposal = self.pending.get_mut(at)?.as_mut()?;
            proposal.attempts += 1;
            return Some((number, proposal));
        }
        None
    }

    /// Whether [`Self::send_next`] may have a proposal to send. It can still return `None`, if the unsent proposals all
    /// have an outcome already. Only the first [`WINDOW`] numbers from the oldest pending proposal count: replicas
    /// remember no more, so later proposals must wait.
    pub fn has_unsent(&self) -> bool {
        self.first_unsent < self.first + (self.pending.len() as u64).min(WINDOW)
    }

    /// Marks all proposals as not sent, because there is a new connection.
    pub fn mark_all_unsent(&mut self) {
        self.first_unsent = self.first;
    }

    /// Removes and returns the proposals for which `predicate` is true.
    pub fn take_where(&mut self, predicate: impl Fn(&PendingProposal) -> bool) -> Vec<PendingProposal> {
        let matching = self.pending.iter_mut().filter(|slot| slot.as_ref().is_some_and(&predicate));
        let taken: Vec<_> = matching.filter_map(Option::take).collect();
        self.count -= taken.len();
        self.trim();
        taken
    }

    /// Removes and returns the proposals that have timed out.
    pub fn take_timed_out(&mut self, now_ns: u64) -> Vec<PendingProposal> {
        if now_ns < self.next_deadline_ns {
            return Vec::new();
        }
        let timed_out = self.take_where(|proposal| proposal.deadline_ns <= now_ns);
        let deadlines = self.pending.iter().flatten().map(|proposal| proposal.deadline_ns);
        self.next_deadline_ns = deadlines.min().unwrap_or(u64::MAX);
        timed_out
    }

    /// When to call [`Self::take_timed_out`] again.
    pub fn next_deadline_ns(&self) -> u64 {
        self.next_deadline_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pending_proposal(token: Token, deadline_ns: u64) -> PendingProposal {
        PendingProposal { token, command: Command::new(b""), deadline_ns, attempts: 0 }
    }

    fn sent(proposals: &mut Proposals) -> Vec<u64> {
        std::iter::from_fn(|| proposals.send_next().map(|(number, _)| number)).collect()
    }

    #[test]
    fn each_proposal_is_sent_once_per_connection_and_in_order() {
        let mut proposals = Proposals::default();
        (10..14).for_each(|token| proposals.push(pending_proposal(token, 9)));
        assert_eq!(sent(&mut proposals), [1, 2, 3, 4]);
        assert_eq!(proposals.take(2).map(|it| it.token), Some(11));
        assert!(proposals.take(2).is_none() && proposals.take(9).is_none() && proposals.take(0).is_none());
        assert_eq!((proposals.floor(), proposals.len()), (1, 3), "proposal 1 is still pending");
        proposals.push(pending_proposal(14, 9));
        assert!(proposals.has_unsent());
        assert_eq!(sent(&mut proposals), [5]);
        proposals.mark_all_unsent();
        assert_eq!(sent(&mut proposals), [1, 3, 4, 5]);
        assert!(!proposals.has_unsent());
        assert_eq!(proposals.take(1).map(|it| it.attempts), Some(2));
        assert_eq!(proposals.floor(), 3);
    }

    #[test]
    fn timed_out_proposals_are_returned_once_and_advance_the_floor() {
        let mut proposals = Proposals::default();
        [5, 7, 5, u64::MAX].into_iter().for_each(|deadline| proposals.push(pending_proposal(deadline, deadline)));
        assert_eq!(proposals.next_deadline_ns(), 5);
        assert!(proposals.take_timed_out(4).is_empty());
        assert_eq!(proposals.take_timed_out(5).len(), 2);
        assert_eq!((proposals.floor(), proposals.next_deadline_ns()), (2, 7));
        assert_eq!(proposals.take_timed_out(7).len(), 1);
        assert_eq!((proposals.floor(), proposals.next_deadline_ns(), proposals.len()), (4, u64::MAX, 1));
    }
}
