//! Whether a majority of the voters is reachable, and the sentence that explains it to an operator.

use std::collections::BTreeSet;

use crate::engine::NodeId;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterReachability {
    pub voters: BTreeSet<NodeId>,
    reached: BTreeSet<NodeId>,
}

impl VoterReachability {
    /// Calls `is_reached` for each of these voters.
    pub fn of(voters: impl Iterator<Item = NodeId>, is_reached: impl Fn(NodeId) -> bool) -> Self {
        let voters = voters.collect::<BTreeSet<_>>();
        let reached = voters.iter().copied().filter(|id| is_reached(*id)).collect();
        Self { voters, reached }
    }

    pub fn reached_count(&self) -> usize {
        self.reached.len()
    }

    pub fn has_majority(&self) -> bool {
        self.reached.len() > self.voters.len() / 2
    }

    /// The reason for refusing a change from these voters to `after`, whose majority is not reachable.
    pub fn refusal_reason(&self, after: &Self) -> String {
        let nodes = |ids: Vec<&NodeId>| match ids.as_slice() {
            [id] => format!("node {id}"),
            ids => format!("nodes {}", ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")),
        };
        let removed = self.voters.difference(&after.voters).collect::<Vec<_>>();
        let change = if removed.is_empty() { "after this".to_owned() } else { format!("without {}", nodes(removed)) };
        let missing = after.voters.difference(&after.reached).collect::<Vec<_>>();
        let them = if missing.len() == 1 { "it" } else { "them" };
        let missing = nodes(missing);
        format!(
            "{} of {} voters are reachable; {change}, {} of {} would be: no majority, so the cluster would lose its \
             quorum. Restart {missing}, or remove {them} first; force makes the change anyway",
            self.reached.len(),
            self.voters.len(),
            after.reached.len(),
            after.voters.len(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_has_numbers() {
        let reached = |id| id != 3;
        let before = VoterReachability::of([1, 2, 3].into_iter(), reached);
        let after = VoterReachability::of([1, 3].into_iter(), reached);
        assert!(before.has_majority() && !after.has_majority());
        let text = before.refusal_reason(&after);
        assert!(
            text.starts_with("2 of 3 voters are reachable; without node 2, 1 of 2 would be: no majority"),
            "{text}"
        );
        assert!(text.contains("Restart node 3"), "{text}");
        assert!(VoterReachability::of([1, 2].into_iter(), reached).has_majority());
    }
}
