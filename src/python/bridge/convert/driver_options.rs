//! `Start`: which driver a node or client runs, with its options.

use crate::app_channel::AppChannel;
use crate::driver::{NodeOptions, client};

/// The driver that a `DriverHandle` runs. The options are boxed to keep `DriverHandle` small: each further Raft group
/// has a `DriverHandle` too, which starts no driver and needs no options.
pub enum Start {
    /// A node of a cluster.
    Node(Box<NodeOptions>),
    /// The echo driver for tests and benchmarks, which answers proposals without Raft.
    #[cfg(feature = "echo")]
    Echo(Box<NodeOptions>),
    /// A client of a cluster.
    Client(Box<client::ClientOptions>),
    /// A client that shares the thread of another driver. The second value is that driver's application channel.
    SharedThreadClient(Box<client::ClientOptions>, Box<AppChannel>),
}
