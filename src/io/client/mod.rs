//! A client: a process that is not a node, but uses the cluster as a node does.
//!
//! The application talks to a client through the same kind of queues ([`Port`]) as to a node. One node of the cluster,
//! the client's *host*, proposes the client's commands, and the host's application computes the results. The client
//! keeps each call until it has an outcome. If the host changes, the client sends all pending calls to the new one, in
//! order. Replicas know the client's session and skip repeated commands.
//!
//! | file | content |
//! |---|---|
//! | [`options`] | the client's options |
//! | `session` | the client's loop |
//! | `answers` | handles the host's answers |
//! | `deliveries` | the results and other completions for the application |
//! | `link` | connections to hosts |
//! | `hosts` | which node to dial next, and when |
//! | `proposals`, `calls` | pending proposals, and other pending calls |
//! | `in_flight` | how many of them may be sent |

mod answers;
mod calls;
mod deliveries;
mod hosts;
mod in_flight;
mod link;
pub mod options;
mod proposals;
mod session;
#[cfg(test)]
mod tests;

pub use self::options::{Address, ClientDialer, ClientOptions};
use crate::driver::thread::{self, SpawnError, SpawnOptions, Spawned};
use crate::port::UnstartedClient;
use crate::port::{Port, Status, Wake};

/// Starts a client on a new thread. When the client has a session, the application gets
/// [`Listening`](crate::port::Completion::Listening). Until then the client continues to try. It stops by itself only
/// if all nodes refuse its first session because the client is misconfigured, or if its group was removed
/// ([`Stopped`](crate::port::Completion::Stopped)).
///
/// # Errors
/// The operating system cannot start a thread.
pub fn spawn(options: ClientOptions, application: Box<dyn Wake>) -> Result<Spawned, SpawnError> {
    let start = SpawnOptions {
        what: "client",
        name: "aioraft-client".to_owned(),
        dispatch: options.dispatch.clone(),
        applied: 0,
        status: initial_status(),
        application,
    };
    thread::spawn(start, |port, wake| session::Client::new(options, port, wake).run())
}

/// As [`spawn`], but for the thread of a node or of another client. The caller must send the [`UnstartedClient`] to
/// that thread.
pub fn create_unstarted(options: ClientOptions, application: Box<dyn Wake>) -> (Port, UnstartedClient) {
    thread::create_unstarted(initial_status(), application, |port, wake| {
        session::Client::new(options, port, wake).run()
    })
}

fn initial_status() -> Status {
    Status { role: "client", ..Status::default() }
}
