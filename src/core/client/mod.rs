//! A client: a process that is not a node, but uses the cluster as a node does.
//!
//! This is a state machine: calls, answers and the time go in, and dials, requests and completions come out. One node
//! of the cluster, the client's *host*, proposes the client's commands, and the host's application computes the
//! results. The client keeps each call until it has an outcome. If the host changes, the client sends all pending calls
//! to the new one, in order. Replicas know the client's session and skip duplicate commands.
//!
//! | file | content |
//! |---|---|
//! | `settings`, `status` | the client's settings, and its status |
//! | `session` | [`Client`], and the rounds of its loop |
//! | `answers` | handles the host's answers |
//! | `hibernation` | ends the session of an unused group, and opens the next one |
//! | `failover` | a worker uses other members while its own node cannot serve it |
//! | `own_cluster` | skips the nodes of another cluster that has the same name, and follows a restored one |
//! | `running_queries` | stays at the host that is running one of this client's queries |
//! | `leaderless` | defers proposals while the host knows no leader |
//! | `first_command` | keeps the commands for a newly added state machine while the host would hold them |
//! | `sessionless` | stale queries while there is no session |
//! | `deliveries` | the results and other completions for the application |
//! | `link` | connections to hosts |
//! | `hosts` | which node to dial next, and when |
//! | `proposals`, `calls` | pending proposals, and other pending calls |
//! | `in_flight` | how many of them may be sent |

mod answers;
mod calls;
mod deliveries;
mod failover;
mod first_command;
mod hibernation;
mod hosts;
mod in_flight;
mod leaderless;
mod link;
mod own_cluster;
mod proposals;
mod running_queries;
mod session;
mod sessionless;
mod settings;
mod status;
#[cfg(test)]
mod tests;

pub use self::link::{Connection, DialError, LinkEvent, LinkId, ReachedNode};
pub use self::session::{Client, HEARTBEATS_PER_TIMEOUT};
pub use self::settings::ClientSettings;
pub use self::status::initial_status;
