//! Converts the outcomes of operators' requests for Python. Real and simulated nodes share this.

use std::collections::BTreeMap;

use pyo3::prelude::*;

use super::errors::AdminError;
use crate::ids::NodeId;
use crate::messages::admin::{Answer, Joined, Problem, ProblemKind};
use crate::transport::admin::client::CallError;

/// The result of `AdminClient.join`.
pub fn joined(answer: Result<Answer, CallError>) -> PyResult<(NodeId, BTreeMap<NodeId, String>)> {
    match answer.map_err(to_exception)? {
        Answer::Joined(Joined { id, members }) => Ok((id, members)),
        _ => Err(wrong_answer_error()),
    }
}

/// The exception for an answer of another kind than its request.
pub fn wrong_answer_error() -> PyErr {
    AdminError::new_err((
        "the node's answer does not match the request, which may have been carried out: check that before you retry",
        "unknown",
    ))
}

/// The exception for a failed request. Its arguments are the message, the kind of failure and, if a node has answered,
/// the id and the address of the leader that this node names, or None.
pub fn to_exception(error: CallError) -> PyErr {
    let message = error.to_string();
    match error {
        CallError::Unreachable(_) => AdminError::new_err((message, "unreachable")),
        CallError::Refused(_) => AdminError::new_err((message, "turned-away")),
        CallError::Lost(_) => AdminError::new_err((message, "lost")),
        CallError::Problem(problem) => {
            let kind = match problem.kind() {
                ProblemKind::Unknown => "unknown",
                // A request to join is refused for these two reasons if its id was removed, or if its build is older
                // than the state machine's version.
                ProblemKind::Refused if problem.is_retired => "retired",
                ProblemKind::Refused if problem.is_older_build => "older-build",
                ProblemKind::Refused => "refused",
                ProblemKind::NotLeader => "not-leader",
                ProblemKind::TimedOut => "timed-out",
                ProblemKind::Closed => "closed",
                ProblemKind::Unsupported => "unsupported",
                ProblemKind::Forming => "forming",
            };
            let Problem { leader, leader_address, .. } = problem;
            AdminError::new_err((message, kind, optional_id(leader), optional_id(leader).map(|_| leader_address)))
        }
    }
}

/// The id, or `None` for 0, which stands for no node in the admin protocol.
pub fn optional_id(id: NodeId) -> Option<NodeId> {
    Some(id).filter(|id| *id != 0)
}
