//! What only the nodes, clients and tools of release 0.6.0 need. No stored data depends on it.
//!
//! Delete this module, and its callers' calls, when [`Release::OLDEST_PEER`] is raised.

use std::borrow::Cow;

use crate::messages::admin::{Answer, Problem, ProblemKind, Response};
use crate::messages::client::{ReadFailure, Reply};
use crate::messages::release::{Capabilities, Capability, Release};
use crate::state::command::{self, Command};

/// The release of a sender whose Hello ends before that field. It has no capabilities.
pub(crate) const RELEASE: Release = Release(0, 6, 0);

/// The value of a reserved byte in a Hello. Without it, 0.6.0 would take the sender for a node that cannot vote on the
/// outcome of an upgrade, and would decide that alone (rule E19).
pub(crate) const JOINS_BALLOTS: u8 = 1;

/// A bit in the `max_bytes` of a [`ClientRead::Range`](crate::messages::client::ClientRead::Range). Without it, a host
/// of 0.6.0 leaves the state machine's versions out of its answer. Its clients always set it.
pub(crate) const WANTS_VERSIONS: u64 = 1 << 62;

/// Returns `reply` in the form that a client with these capabilities can read.
pub fn reply_for(client: Capabilities, reply: Reply<'_>) -> Reply<'_> {
    match reply {
        Reply::NoGroup { problem: ReadFailure::NoReplica, reason, addresses }
            if !client.has(Capability::NoReplicaCode) =>
        {
            Reply::NoGroup { problem: ReadFailure::Elsewhere, reason, addresses }
        }
        Reply::Open { session, applied, payload_bytes_max, .. } if !client.has(Capability::SessionLineage) => {
            Reply::Open { session, applied, payload_bytes_max, lineage: 0 }
        }
        reply => reply,
    }
}

/// Returns `command` in the form that a host with these capabilities can read.
pub(crate) fn command_for(host: Capabilities, command: &Command) -> Cow<'_, Command> {
    let mut command = Cow::Borrowed(command);
    if !host.has(Capability::Stamps) && command.needs_gate() {
        command.to_mut().downgrade();
    }
    command
}

/// Returns the refusal that a tool with these capabilities gets in place of `response`, if it has entries that the tool
/// cannot read. `aioraft log` of 0.6.0 would leave them out without a word.
pub fn refusal_for(tool: Capabilities, response: &Response) -> Option<Response> {
    let Some(Answer::LogPage(page)) = &response.answer else { return None };
    let is_stamped = |data: &[u8]| command::decode(data).is_ok() && command::level_of(data) > 0;
    if tool.has(Capability::Stamps) || !page.entries.iter().any(|entry| is_stamped(&entry.data)) {
        return None;
    }
    let reason =
        format!("the log has entries that only aioraft {} or later can read: upgrade this command", Release::OWN);
    Some(Response {
        number: response.number,
        answer: Some(Answer::Problem(Problem::new(ProblemKind::Refused, reason))),
    })
}

/// Whether a [`Reply::NoGroup`] from a host with these capabilities stands for [`ReadFailure::NoReplica`], although it
/// has another code. Clients of 0.6.0 look for the same phrases, so `test_matched_texts.py` pins them.
pub(crate) fn says_no_replica(host: Capabilities, reason: &str) -> bool {
    let phrases = ["has no copy", "has moved", "has stopped, because"];
    !host.has(Capability::NoReplicaCode) && phrases.iter().any(|phrase| reason.contains(phrase))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::command::{CommandKind, KEY_LEN, REQUEST_DIGEST_LEN};

    #[test]
    fn r1_only_a_host_that_reads_it_gets_the_digest_of_a_request() {
        let body = [[1; REQUEST_DIGEST_LEN].as_slice(), &[2; KEY_LEN], b"payload"].concat();
        let request = Command::of(CommandKind::Request, &body);
        let older = Command::of(CommandKind::Keyed, &body[REQUEST_DIGEST_LEN..]);
        assert_eq!(*command_for(Capabilities::NONE, &request), older);
        assert_eq!(*command_for(Capabilities::default(), &request), request);
    }

    #[test]
    fn only_a_missing_moved_or_failed_replica_is_recognized_by_its_reason() {
        let lasting = [
            "node 2 has no copy of the group",
            "the group has moved to other nodes",
            "the node's copy of the group has stopped, because its code raised KeyError",
        ];
        for reason in lasting {
            assert!(says_no_replica(Capabilities::NONE, reason), "{reason}");
            assert!(!says_no_replica(Capabilities::default(), reason), "a newer host sends the code");
        }
        for reason in ["the node's copy of the group has stopped", "the event loop of node 2 hangs"] {
            assert!(!says_no_replica(Capabilities::NONE, reason), "{reason}");
        }
    }
}
