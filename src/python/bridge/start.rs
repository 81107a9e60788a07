//! Starts the driver behind a `Core`: the thread that runs the node or client for that Python object.

use super::machines;
use crate::driver::client;
use crate::port::{Port, Request, Wake};

#[cfg(feature = "echo")]
use super::echo;

pub use crate::driver::options::JoinOptions;
pub use crate::driver::thread::{SpawnError, Spawned};
pub use crate::driver::{Listen, NodeOptions};
pub use crate::node::{AdminFrom, Tuning};
pub use crate::transport::tls::certificate::Rights;
pub use crate::transport::tls::TlsFiles;

/// The driver that a `Core` runs. The options are boxed to keep `Core` small: each further Raft group has a `Core` too,
/// which starts no driver and needs no options.
pub enum Start {
    /// A node of a cluster.
    Node(Box<NodeOptions>),
    /// The echo driver for tests and benchmarks, which answers proposals without Raft.
    #[cfg(feature = "echo")]
    Echo(Box<NodeOptions>),
    /// A client of a cluster.
    Client(Box<client::ClientOptions>),
    /// A client that shares the thread of another driver. The second value is that driver's port.
    SharedThreadClient(Box<client::ClientOptions>, Box<Port>),
}

/// Starts the driver's thread. `application` wakes the event loop when the driver has completions.
pub fn start(start: Start, application: Box<dyn Wake>) -> Result<Spawned, SpawnError> {
    if machines::is_simulated() {
        let port = machines::start(start, application).ok_or_else(|| std::io::Error::other("its world has ended"))?;
        return Ok(Spawned { port, thread: None });
    }
    match start {
        Start::Node(options) => crate::driver::spawn(*options, application),
        #[cfg(feature = "echo")]
        Start::Echo(options) => echo::spawn(*options, application),
        Start::Client(options) => client::spawn(*options, application),
        Start::SharedThreadClient(options, home) => {
            let (port, client) = client::create_unstarted(*options, home.status, application);
            home.inbox.request(Request::Client(client));
            Ok(Spawned { port, thread: None })
        }
    }
}
