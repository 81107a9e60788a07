//! Reports that a new node claims the name of a running member.
//!
//! The cluster refuses such a node, but lets it replace the member as soon as that stops. A rollout relies on this. If
//! the name was copied by mistake, the member loses its place at its next restart, so the operator must know before.

use std::collections::BTreeMap;
use std::time::Duration;

use super::auto_changes::NAME_KEY;
use crate::engine::NodeId;
use crate::messages::wire::printable;
use crate::node::{Node, Routes};

/// A claim is reported once it has lasted this long. Until then, the member may have ended unnoticed.
const CONFIRMED_AFTER: Duration = Duration::from_secs(3);

/// A claim ends if it is not repeated for this long. The claimant may wait for unreachable seeds in between.
const EXPIRES_AFTER: Duration = Duration::from_secs(15);

/// The refused requests of one node to join under a member's name.
struct Claim {
    /// The address that it advertises.
    address: String,
    first_at: Duration,
    last_at: Duration,
}

/// The claims that this node has refused, by the member that has the name.
#[derive(Default)]
pub(in crate::node) struct NameClaims(BTreeMap<NodeId, Claim>);

impl Node {
    /// The node at `address` was refused, because the running `member` has its name.
    pub(in crate::node) fn record_name_claim(&mut self, member: NodeId, address: &str) {
        let now = self.now.uptime;
        let first_at = self.name_claims.0.get(&member).map_or(now, |claim| claim.first_at);
        self.name_claims.0.insert(member, Claim { address: printable(address), first_at, last_at: now });
    }

    /// Ends outdated claims, reports the others to the peers, and warns if this node's own name is claimed.
    pub(in crate::node) fn tick_name_claims(&mut self, routes: &dyn Routes) {
        let me = self.id;
        let now = self.now.uptime;
        let claims = &mut self.name_claims.0;
        claims.retain(|member, claim| {
            now < claim.last_at + EXPIRES_AFTER && (*member == me || routes.is_connected(*member))
        });
        let confirmed = claims.iter().filter(|(_, claim)| claim.last_at >= claim.first_at + CONFIRMED_AFTER);
        self.groups.status_reports.set_name_claims(confirmed.map(|(id, claim)| (*id, claim.address.clone())).collect());

        let Some(address) = self.groups.status_reports.name_claims().remove(&me) else { return };
        if let Some(warning) = self.describe_name_claim(me, &address)
            && self.may_log("name claimed")
        {
            tracing::warn!(node = me, "{warning}");
        }
    }

    /// Describes the claims that this node or a peer has refused; `None` if there are none.
    pub(in crate::node) fn describe_name_claims(&self) -> Option<String> {
        let claims = self.groups.status_reports.name_claims();
        let sentences = claims.iter().filter_map(|(member, address)| self.describe_name_claim(*member, address));
        sentences.reduce(|first, second| format!("{first}; {second}"))
    }

    fn describe_name_claim(&self, member: NodeId, address: &str) -> Option<String> {
        let name = self.replica.engine.membership().members.get(&member)?.metadata.get(NAME_KEY)?;
        Some(format!(
            "a second node, which advertises {}, claims the name {name:?} of node {member}, and will replace that node \
             as soon as it stops or restarts: unless that is intended, stop the second node, or give it another name",
            printable(address)
        ))
    }
}
