//! Completes a node's messages to clients with the results of the application and the addresses of nodes.

use crate::app_channel::results::{CommandOutcome, Results};
use crate::engine::{GroupId, NodeId};
use crate::messages::client::Reply;
use crate::node::main_loop::output::ToClient;
use crate::node::{Node, Routes};

impl Node {
    /// Calls `send` with the reply that `answer` stands for. `results_of` returns the results of a group, or `None` if
    /// the group has no application any more.
    pub fn with_reply<'a>(
        &self,
        answer: &ToClient,
        routes: &dyn Routes,
        results_of: impl FnOnce(GroupId) -> Option<&'a Results>,
        send: impl FnOnce(Reply<'_>),
    ) {
        let address_of = |member: NodeId| match member == self.id {
            true => self.own_address(routes),
            false => self.address_of(member, routes),
        };
        let reply = match answer {
            ToClient::Result { group, client, number, applied_by } => {
                let Some(results) = results_of(*group) else { return };
                return results.get(*client, *number, |found| {
                    send(match found {
                        // An empty outcome means that the application could not encode the result.
                        Some(CommandOutcome { index, outcome, .. }) if !outcome.is_empty() => {
                            Reply::Outcome { number: *number, index: *index, outcome }
                        }
                        _ => Reply::WithoutResult { number: *number, index: *applied_by },
                    });
                });
            }
            ToClient::Open { session, applied, payload_bytes_max } => Reply::Open {
                session: *session,
                applied: *applied,
                payload_bytes_max: *payload_bytes_max,
                lineage: self.members.borrow().lineage(),
            },
            ToClient::Expired => Reply::Expired,
            ToClient::Outcome { number, index, outcome } => Reply::Outcome { number: *number, index: *index, outcome },
            ToClient::Refused { number, is_unsent, reason } => {
                Reply::Refused { number: *number, is_unsent: *is_unsent, reason }
            }
            ToClient::Answered { call, index, answer } => Reply::Answered { call: *call, index: *index, answer },
            ToClient::Failed { call, problem, reason } => Reply::Failed { call: *call, problem: *problem, reason },
            ToClient::Declined { number } => Reply::Declined { number: *number },
            ToClient::Checking => Reply::Checking,
            ToClient::Applied(index) => Reply::Applied(*index),
            ToClient::Leadership { term, leader } => {
                let address = if *leader == 0 { String::new() } else { address_of(*leader) };
                return send(Reply::Leadership { term: *term, leader: *leader, address: &address });
            }
            ToClient::NoGroup { problem, reason, hosts } => {
                let addresses = hosts.iter().map(|host| address_of(*host));
                let addresses = addresses.filter(|address| !address.is_empty()).collect::<Vec<_>>().join("\n");
                return send(Reply::NoGroup { problem: *problem, reason, addresses: &addresses });
            }
        };
        send(reply);
    }
}
