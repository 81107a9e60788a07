//! The clients of real applications. Each is a remote client, with connections of its own.
//!
//! A `remote` is an index into the world's clients without a replica, and a *wire* is a connection of such a client to
//! a node.

use std::sync::Arc;

use tracing::dispatcher::DefaultGuard;

use super::{Host, HostedEvent, Owner};
use crate::app_channel::{AppChannel, Completion, Fatal, Wake};
use crate::client::initial_status;
use crate::driver::client::ClientOptions;
use crate::messages::NetworkEvent;
use crate::remote_clients::Remote;
use crate::remote_clients::round::{RemoteEvent, RunningClient};
use crate::world::clock::{MS, Time};
use crate::world::network::{ConnectionId, MachineId};
use crate::world::{ScheduledEvent, World};

/// The state of a remote client while it runs for a real application.
pub(crate) struct HostedClient {
    owner: Owner,
    app_channel: AppChannel,
    /// For the client of a group: the application channel of the node or client that has opened it.
    home: Option<AppChannel>,
    options: ClientOptions,
}

impl HostedClient {
    /// Takes the application's calls. Until the result is dropped, the application gets what is logged.
    pub fn begin_round(&self, running: &mut RunningClient) -> DefaultGuard {
        self.app_channel.inbox.take(&mut running.inbox);
        running.unapplied_bytes = self.app_channel.completions.unapplied_bytes();
        // The home knows the current nodes, which may all have been replaced while this client was idle.
        if let Some(home) = &self.home {
            running.client.learn_addresses(|| home.status.lock());
        }
        tracing::dispatcher::set_default(&self.options.dispatch)
    }

    /// Passes the status and all completions to the application.
    pub fn deliver(&self, running: &mut RunningClient) {
        running.client.update_status(|| self.app_channel.status.lock());
        self.app_channel.completions.push(running.client.completions());
    }
}

impl Host {
    /// Starts a client for the process `owner`, as `driver::client::spawn` does, and returns its application channel.
    /// `home` is the channel of a node or client whose thread it would share: it ends when that one does.
    pub fn start_client(
        &mut self,
        owner: Owner,
        options: ClientOptions,
        home: Option<AppChannel>,
        application: Box<dyn Wake>,
    ) -> AppChannel {
        let remote = self.0.callers.remotes.all.len();
        let settings = options.settings();
        let app_channel = self.0.new_app_channel(0, initial_status(), (HostedEvent::ClientCalled, remote), application);
        self.0.callers.remotes.all.push(Remote::hosted(HostedClient {
            owner,
            app_channel: app_channel.clone(),
            home,
            options,
        }));
        self.0.start_client(remote, settings);
        app_channel
    }
}

impl World {
    /// The machine of a real application's client. Other remote clients have none.
    pub(crate) fn machine_of_remote(&self, remote: usize) -> Option<MachineId> {
        Some(self.callers.remotes.all[remote].hosted.as_ref()?.owner.machine)
    }

    fn clients_where(&self, predicate: impl Fn(&HostedClient) -> bool) -> Vec<usize> {
        let all = &self.callers.remotes.all;
        (0..all.len()).filter(|remote| all[*remote].hosted.as_ref().is_some_and(&predicate)).collect()
    }

    fn remove_client(&mut self, remote: usize) -> Option<HostedClient> {
        std::mem::take(&mut self.callers.remotes.all[remote]).hosted
    }

    pub(crate) fn end_hosted_client(&mut self, remote: usize, fatal: Option<Fatal>) {
        if let Some(client) = self.remove_client(remote) {
            self.stop_app_channel(&client.app_channel, fatal);
        }
    }

    /// Sends the last completion of a node or client, after those of the clients that would share its thread.
    pub(super) fn stop_app_channel(&mut self, app_channel: &AppChannel, fatal: Option<Fatal>) {
        for remote in
            self.clients_where(|it| it.home.as_ref().is_some_and(|home| Arc::ptr_eq(&home.inbox, &app_channel.inbox)))
        {
            let reason = "this client shares the thread of a node or client that has stopped";
            self.end_hosted_client(remote, Some(Fatal::new(reason.to_owned())));
            // The client has dropped its connections, and this closes them at their nodes.
            self.send_to_hosts(remote);
        }
        app_channel.completions.push(&mut vec![Completion::Stopped { fatal }]);
    }

    /// Ends the clients of a process that is gone. A node on its machine sees that it has exited (rule L3). With
    /// `silently`, as after a power loss, their connections only fall silent.
    pub(super) fn kill_clients(&mut self, owner: Owner, silently: bool) {
        for remote in self.clients_where(|it| it.owner == owner) {
            let connections = self.wires_where(|wire| wire.remote == remote);
            if silently {
                connections.iter().for_each(|connection| self.silence_wire(*connection));
            }
            // Only a client that has identified its process lets a node on its machine watch for the exit.
            let is_marked = self.remove_client(remote).is_some_and(|it| it.options.dialling.sends_process_mark);
            for connection in connections.into_iter().filter(|_| !silently) {
                let Some(wire) = self.callers.remotes.wires.remove(&connection) else { continue };
                let exit = (is_marked && wire.host.machine == owner.machine)
                    .then_some(NetworkEvent::ClientExited { connection });
                for event in [NetworkEvent::ClientDisconnected { connection }].into_iter().chain(exit) {
                    self.schedule(
                        wire.arrivals.0.max(self.now + MS),
                        ScheduledEvent::Arrival(wire.host, Box::new(event)),
                    );
                }
            }
        }
    }

    /// A connection carries nothing any more, until its pings time out (`driver::client::connection`).
    pub(crate) fn silence_wire(&mut self, connection: ConnectionId) {
        let remotes = &mut self.callers.remotes;
        let Some(remote) = remotes.wires.get(&connection).map(|wire| wire.remote) else { return };
        remotes.broken.insert(connection);
        let timeout =
            remotes.all[remote].hosted.as_ref().map_or(0, |it| it.options.dialling.silence_timeout.as_nanos());
        self.schedule(
            self.now + timeout as Time,
            ScheduledEvent::Remote(remote, Box::new(RemoteEvent::Closed(connection))),
        );
    }
}
