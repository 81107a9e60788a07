//! The [`spans`] of one replica that last for several rounds.

use tracing::Span;

use crate::engine::{CallEnd, Effect, GroupId, Leadership, Token};
use crate::spans;

#[derive(Default)]
pub(in crate::node) struct OpenSpans {
    election: Option<Span>,
    /// The oldest comes first, because the node's own calls share a token.
    changes: Vec<(Token, Span)>,
}

impl OpenSpans {
    /// Opens the span of a call with this many membership changes. A span ends when it is dropped, and counts as a
    /// success only after `spans::succeed`.
    pub fn begin_change(&mut self, group: GroupId, token: Token, changes: usize) {
        let span = spans::change_members(group, changes);
        if !span.is_disabled() {
            self.changes.push((token, span));
        }
    }

    /// Begins and ends spans by an effect of the replica's engine.
    pub fn follow(&mut self, group: GroupId, effect: &Effect) {
        match *effect {
            Effect::Leadership(Leadership { leader: None, .. }) => {
                self.election.get_or_insert_with(|| spans::election(group));
            }
            Effect::Leadership(Leadership { term, leader: Some(leader), .. }) => {
                if let Some(span) = self.election.take() {
                    spans::succeed(span.record("term", term).record("leader", leader));
                }
            }
            Effect::Ended(token, CallEnd::Failed(_)) => drop(self.take_change(token)),
            Effect::Ended(token, CallEnd::Changed { .. }) | Effect::AppliedWithoutResult { token, .. } => {
                if let Some(span) = self.take_change(token) {
                    spans::succeed(&span);
                }
            }
            _ => {}
        }
    }

    fn take_change(&mut self, token: Token) -> Option<Span> {
        let at = self.changes.iter().position(|(open, _)| *open == token)?;
        Some(self.changes.remove(at).1)
    }
}
