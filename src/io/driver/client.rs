//! Runs a [`Client`] on real clocks and sockets. The application talks to it through the same kind of application
//! channel ([`AppChannel`]) as to a node.
//!
//! | file | content |
//! |---|---|
//! | `options` | the client's options |
//! | `pool`, `connection` | the connections to nodes, which the clients on one thread share |
//! | `channel` | one client's share of a connection |

mod channel;
mod connection;
mod options;
mod pool;
#[cfg(test)]
mod tests;

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};

use self::channel::Channel;
pub use self::options::ClientOptions;
use super::thread::{self, SpawnError, SpawnOptions, Spawned};
use crate::app_channel::{AppChannel, Fatal, InboxBatch, Request, Status, UnstartedClient, Wake};
use crate::client::{Client, DialError, LinkEvent, LinkId, ReachedNode, initial_status};
pub use crate::messages::Address;
use crate::node::ClockReading;
use crate::system::clock;
use crate::system::nonces::jitter_seed;
use crate::system::panics::until_task_panics;
use crate::transport::Resolver;
pub use crate::transport::client::dialer::ClientDialer;

/// How long a closing client tries to close its session on the host.
const CLOSE_SESSION_TIMEOUT: Duration = Duration::from_millis(200);

/// Starts a client on a new thread. When the client has a session, the application gets
/// [`Listening`](crate::app_channel::Completion::Listening). Until then the client continues to try. It stops by itself
/// only if all nodes refuse its first session because the client is misconfigured, or if its group was removed
/// ([`Stopped`](crate::app_channel::Completion::Stopped)).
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
    thread::spawn(start, |app_channel, wake| async {
        prefetch_names(&options.addresses);
        let driver = ClientDriver::new(options, None, app_channel, wake);
        until_task_panics(driver.run()).await.unwrap_or_else(|panic| Some(Fatal::new(panic.to_string())))
    })
}

/// Begins to look up all names at once. A client dials one address at a time, so slow lookups would otherwise add up.
fn prefetch_names(addresses: &[Address]) {
    for address in addresses {
        if let Address::Tcp(name) = address {
            Resolver::system().prefetch(name);
        }
    }
}

/// As [`spawn`], but for a group, and for the thread of a node or of another client, whose status is `home`. The caller
/// must send the [`UnstartedClient`] to that thread.
pub fn create_unstarted(
    options: ClientOptions,
    home: Arc<Mutex<Status>>,
    application: Box<dyn Wake>,
) -> (AppChannel, UnstartedClient) {
    thread::create_unstarted(initial_status(), application, |app_channel, wake| {
        ClientDriver::new(options, Some(home), app_channel, wake).run()
    })
}

type Dialled = Result<(ReachedNode, Channel), DialError>;

/// The loop of a client.
struct ClientDriver {
    client: Client<Channel>,
    /// For the client of a group: the status of the node or client that has opened it.
    home: Option<Arc<Mutex<Status>>>,
    app_channel: AppChannel,
    wake: Arc<Notify>,
    inbox: InboxBatch,
    dialer: ClientDialer,
    /// The current attempt to connect.
    dialling: Option<Pin<Box<dyn Future<Output = Dialled>>>>,
    /// The instant from which [`ClockReading::uptime`] counts.
    started: Instant,
}

impl ClientDriver {
    fn new(
        options: ClientOptions,
        home: Option<Arc<Mutex<Status>>>,
        app_channel: AppChannel,
        wake: Arc<Notify>,
    ) -> Self {
        let started = Instant::now();
        let client = Client::new(options.settings(), jitter_seed(), read_clocks(started));
        Self {
            client,
            home,
            app_channel,
            wake,
            inbox: InboxBatch::default(),
            dialer: options.dialling,
            dialling: None,
            started,
        }
    }

    /// Runs until the client is closed. Returns the reason if it cannot start, or if its group was removed.
    async fn run(mut self) -> Option<Fatal> {
        loop {
            self.round();
            self.deliver();
            if self.client.is_over() {
                break;
            }
            self.wait().await;
        }
        let host = match self.client.finish() {
            Ok(host) => host,
            Err(fatal) => return Some(fatal),
        };
        self.deliver();
        if let Some(connection) = host {
            // If this fails, the session expires.
            let _ = timeout(CLOSE_SESSION_TIMEOUT, connection.disconnect()).await;
        }
        None
    }

    fn round(&mut self) {
        self.app_channel.inbox.take(&mut self.inbox);
        let requests = self.inbox.requests.drain(..).filter_map(|request| match request {
            Request::Client(other) => {
                other.start();
                None
            }
            request => Some(request),
        });
        if let Some(home) = &self.home {
            self.client.learn_addresses(|| home.lock());
        }
        let now = read_clocks(self.started);
        let unapplied_bytes = self.app_channel.completions.unapplied_bytes();
        if let Some(address) = self.client.round(now, self.inbox.proposals.drain(..), requests, unapplied_bytes) {
            let is_of_group = self.home.is_some();
            let trusts_address = self.client.trusts_addresses();
            self.dialling =
                Some(Box::pin(pool::open_channel(self.dialer.clone(), address, is_of_group, trusts_address)));
        }
    }

    /// Passes the status, and all results and completions, to the application.
    fn deliver(&mut self) {
        self.client.update_status(|| self.app_channel.status.lock());
        self.app_channel.completions.push(self.client.completions());
    }

    /// Waits until the next round is due.
    async fn wait(&mut self) {
        let until = self.started + self.client.next_timer();
        let wake = Arc::clone(&self.wake);
        let has_more = self.client.has_more();
        tokio::select! {
            biased;
            () = poll_fn(|context| self.poll_network(context)) => {}
            () = tokio::task::yield_now(), if has_more => {}
            () = wake.notified() => {}
            () = sleep_until(until) => {}
        }
    }

    /// Ready when the client has handled an event of a connection or the end of a dial, or may send more.
    fn poll_network(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let unapplied_bytes = self.app_channel.completions.unapplied_bytes();
        for id in LinkId::ALL {
            let Some((connection, may_read)) = self.client.connection(id, unapplied_bytes) else { continue };
            let (has_written, polled) = connection.poll(may_read, context);
            if has_written {
                self.client.handle_link(read_clocks(self.started), id, LinkEvent::Written);
            }
            if let Poll::Ready(event) = polled {
                self.client.handle_link(read_clocks(self.started), id, event);
                return Poll::Ready(());
            }
        }
        let Some(dial) = &mut self.dialling else { return Poll::Pending };
        dial.as_mut().poll(context).map(|dialled| {
            self.dialling = None;
            self.client.handle_dialled(read_clocks(self.started), dialled);
        })
    }
}

fn read_clocks(started: Instant) -> ClockReading {
    ClockReading { uptime: started.elapsed(), clock: clock::now() }
}
