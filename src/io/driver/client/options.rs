//! The options of a client.

use std::time::Duration;

use crate::client::ClientSettings;
use crate::engine::GroupId;
use crate::messages::Address;
use crate::transport::client::dialer::ClientDialer;

/// The options of a client.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The addresses of nodes, at least one. The first node that answers becomes the *host*: it serves the client.
    pub addresses: Vec<Address>,
    /// How to connect to them.
    pub dialling: ClientDialer,
    /// After this time without a connection, the client's session expires: the outcome of its pending calls is unknown,
    /// and its locks are lost.
    pub session_ttl: Duration,
    /// The client does not move to the leader, because it asks about its host.
    pub keeps_host: bool,
    /// The group to use; `None` for the main log.
    pub group: Option<GroupId>,
    /// While the application has more bytes of results than this to process, the client reads nothing from its host.
    pub max_unapplied_bytes: usize,
    /// The receiver of the client's log events.
    pub dispatch: tracing::Dispatch,
}

impl ClientOptions {
    /// The options for a connection to `group`. It begins at `reached`, where the client that opens the group has its
    /// session: the nodes at the given addresses may be down, or may all have been replaced since.
    #[must_use]
    pub fn for_group(mut self, group: GroupId, reached: Option<Address>) -> Self {
        if let Some(reached) = reached {
            self.addresses.retain(|given| *given != reached);
            self.addresses.insert(0, reached);
        }
        Self { group: Some(group), ..self }
    }

    /// Returns the options on which the client's decisions depend.
    pub fn settings(&self) -> ClientSettings {
        let Self { session_ttl, keeps_host, group, max_unapplied_bytes, .. } = *self;
        let addresses = self.addresses.clone();
        let silence_timeout = self.dialling.silence_timeout;
        ClientSettings { addresses, silence_timeout, session_ttl, keeps_host, group, max_unapplied_bytes }
    }
}
