//! The application channels of all groups. An *application channel* has the queues between the driver and a group's
//! application (its state machine and callers). All groups share the driver's thread and its wake-ups.

mod listed;
mod status;

use std::cell::Cell;
use std::collections::BTreeMap;

pub use self::status::Transport;
use self::status::{GroupStatusVersion, StatusState};
use crate::app_channel::measures::Histogram;
use crate::app_channel::{AppChannel, Completion, Fatal, InboxBatch, Listing, Request};
use crate::engine::{Fault, GroupId, MAIN_LOG};
use crate::node::Node;
use crate::storage::LogStats;

/// The application channels of the groups that an application uses.
pub struct AppChannels {
    /// The main log's application channel, which also has the node's status.
    main_log: AppChannel,
    reported: StatusState,
    app_channels: BTreeMap<GroupId, GroupChannel>,
    /// The groups with messages for their applications.
    to_push: Vec<GroupId>,
    /// Swapped with the main log's inbox, to reuse the memory. Other groups keep none: thousands may be idle.
    spare_inbox: InboxBatch,
}

struct GroupChannel {
    app_channel: AppChannel,
    status_version: Cell<Option<GroupStatusVersion>>,
    /// Messages to the application, which gets them at the end of the round (one iteration of the driver's loop).
    completions: Vec<Completion>,
}

impl AppChannels {
    /// The application channels of a node whose application has opened no other group yet.
    pub fn new(main_log: AppChannel) -> Self {
        let (reported, app_channels, to_push, spare_inbox) = Default::default();
        let mut all = Self { main_log: main_log.clone(), reported, app_channels, to_push, spare_inbox };
        all.insert(MAIN_LOG, main_log);
        all
    }

    /// The main log's application channel.
    pub fn main_log(&self) -> &AppChannel {
        &self.main_log
    }

    /// Sets the figures of the log, for the next status.
    pub fn record_log(&mut self, figures: LogStats, fsyncs: Histogram) {
        self.reported.log = figures;
        self.reported.measured.fsync = fsyncs;
    }

    /// Causes the whole status to be rewritten at the end of the round.
    pub fn outdate_status(&mut self) {
        self.reported.is_stale = true;
    }

    /// Adds a group's application channel.
    fn insert(&mut self, group: GroupId, app_channel: AppChannel) {
        self.app_channels
            .insert(group, GroupChannel { app_channel, status_version: Cell::default(), completions: Vec::new() });
    }

    /// A group's application channel.
    pub fn get(&self, group: GroupId) -> Option<&AppChannel> {
        self.app_channels.get(&group).map(|it| &it.app_channel)
    }

    /// Whether this round has completions for a group's application.
    pub fn has_completions(&self, group: GroupId) -> bool {
        self.app_channels.get(&group).is_some_and(|it| !it.completions.is_empty())
    }

    /// Queues a completion, which the group's application gets at the end of the round.
    pub fn deliver(&mut self, group: GroupId, completion: Completion) {
        if let Some(app_channel) = self.app_channels.get_mut(&group) {
            if app_channel.completions.is_empty() {
                self.to_push.push(group);
            }
            app_channel.completions.push(completion);
        }
    }

    /// Sends the round's completions to the applications.
    pub fn push(&mut self) {
        for group in self.to_push.drain(..) {
            if let Some(GroupChannel { app_channel, completions, .. }) = self.app_channels.get_mut(&group) {
                // The buffer is freed, not reused, because thousands of groups may be idle.
                app_channel.completions.push(&mut std::mem::take(completions));
            }
        }
    }

    /// Closes a group's application channel, and sends `Completion::Stopped` to its application.
    pub fn close(&mut self, group: GroupId, reason: Option<Fatal>) {
        if let Some(app_channel) = self.app_channels.remove(&group) {
            app_channel.stop(reason);
        }
    }

    /// Closes the application channels of all groups, because the node has ended. The main log's application learns
    /// that last, when the driver's thread ends.
    pub fn close_all(&mut self, fatal: Option<&Fatal>) {
        // That can take seconds. Meanwhile the node must not look like one that works: its ended groups refuse no
        // build, so the application would record a refused one as ready (rule E21).
        self.main_log.status.lock().leader = None;
        for (_, app_channel) in self.app_channels.split_off(&(MAIN_LOG + 1)) {
            app_channel.stop(fatal.cloned());
        }
        self.push();
    }
}

impl GroupChannel {
    fn stop(mut self, fatal: Option<Fatal>) {
        self.completions.push(Completion::Stopped { fatal });
        self.app_channel.completions.push(&mut self.completions);
    }
}

/// Serves a node's application channels: passes their calls to the node, and publishes its status in them.
pub struct AppChannelService<'a> {
    /// The application channels.
    pub app_channels: &'a mut AppChannels,
    /// Their node.
    pub node: &'a mut Node,
    /// The node's connections.
    pub network: &'a dyn Transport,
}

impl AppChannelService<'_> {
    /// Passes the calls of all applications to the node. With `is_hung`, a test pretends that their event loop hangs.
    ///
    /// # Errors
    /// The log cannot be read.
    pub fn pass_calls(&mut self, is_hung: bool) -> Result<(), Fault> {
        if !is_hung {
            // The watchdog detects a stall by comparing these samples of what the event loop is running.
            self.node.handle_activity(self.app_channels.main_log.activity.sample());
        }
        // `woken_groups` has the groups whose application channels need attention. Take this set before the node's main
        // inbox. The request that opens the channel of such a group is then in that inbox, or has been handled already.
        // In the other order, the group's channel could still be unknown, and its calls would be skipped.
        let woken = std::mem::take(&mut *self.app_channels.main_log.woken_groups.lock());
        self.take_inbox(MAIN_LOG, is_hung)?;
        woken.into_iter().try_for_each(|group| self.take_inbox(group, is_hung))
    }

    /// Adds the channel of an application that begins to use a group. If the node refuses the group, stops that channel
    /// instead.
    fn open_group(&mut self, group: GroupId, app_channel: AppChannel, takes_snapshots: bool) {
        let cursor = app_channel.cursor.clone();
        let results = app_channel.results.clone();
        match self.node.open_group(group, cursor, results, takes_snapshots, self.network.routes()) {
            Ok(()) => {
                // If the group still has an earlier application's channel, that application must stop first.
                self.app_channels.close(group, Some(Fatal::replica_moved()));
                self.app_channels.insert(group, app_channel);
            }
            Err(reason) => app_channel.completions.push(&mut vec![Completion::Stopped { fatal: Some(reason) }]),
        }
    }

    /// Passes the proposals and requests in a group's inbox to the node.
    fn take_inbox(&mut self, group: GroupId, is_hung: bool) -> Result<(), Fault> {
        let is_main_log = group == MAIN_LOG;
        let mut inbox =
            if is_main_log { std::mem::take(&mut self.app_channels.spare_inbox) } else { InboxBatch::default() };
        let Some(app_channel) = self.app_channels.get(group) else { return Ok(()) };
        app_channel.inbox.take(&mut inbox);
        self.node.handle_calls(group, inbox.proposals.drain(..), [], self.network.routes())?;
        for request in inbox.requests.drain(..) {
            match request {
                Request::ReportDifference { peer, difference } if is_main_log => {
                    match difference {
                        Some(difference) => self.app_channels.reported.differences.insert(peer, difference),
                        None => self.app_channels.reported.differences.remove(&peer),
                    };
                    self.app_channels.reported.is_stale = true;
                }
                Request::ReportStanding { standing, summary } => {
                    self.app_channels.reported.standing = standing;
                    self.app_channels.reported.divergence_summary = summary;
                    self.app_channels.reported.is_stale = true;
                }
                Request::ReportUnswitched { logs } => self.app_channels.reported.unswitched_logs = logs,
                Request::ReportMemory { memory, trouble } => {
                    self.network.report_memory(*memory);
                    self.app_channels.reported.memory_trouble = trouble;
                    // A timer of the event loop sends these reports.
                    if !is_hung {
                        self.node.handle_application_heartbeat();
                    }
                }
                Request::ReportStateMachine(mut report) => {
                    // These three fields go to the peers. The status later gets them back, combined with the peers'
                    // own.
                    self.node.groups.status_reports.set_schedule_trouble(report.schedule_trouble.take());
                    self.node.groups.status_reports.set_snapshot_trouble(report.snapshot_trouble.take());
                    self.node.groups.status_reports.set_sqlite_release(report.sqlite_releases.remove(&self.node.id));
                    self.node.progress_watchdog.migrations.clone_from(&report.migrations);
                    self.app_channels.reported.machine = Some(*report);
                }
                // This is the client of a group, which shares this node's thread.
                Request::Client(client) => client.start(),
                Request::OpenGroup { group, app_channel, takes_snapshots } => {
                    self.open_group(group, app_channel, takes_snapshots)
                }
                request => self.node.handle_calls(group, [], [request], self.network.routes())?,
            }
        }
        for listing in inbox.listings.drain(..) {
            let answer = match listing {
                Listing::Groups(listing) => {
                    let (groups, found) = self.node.list_groups(&listing);
                    Completion::Groups { token: listing.token, groups, found }
                }
                Listing::Locks(token, most) => Completion::GroupLocks(token, self.node.group_locks(most, "")),
                Listing::Timers(token, most) => Completion::Timers(token, self.node.timers(most)),
            };
            self.app_channels.deliver(group, answer);
        }
        if is_main_log {
            self.app_channels.spare_inbox = inbox;
        }
        Ok(())
    }

    /// Sets when the application of a group must wake this thread, and updates the group's status. `has_withheld` says
    /// that the driver holds entries back until the application has applied the earlier ones.
    pub fn update_group_channel(&self, group: GroupId, has_withheld: bool) {
        let Some(app_channel) = self.app_channels.app_channels.get(&group) else { return };
        // Each setter returns true if the application may have got there already, without waking this thread. The
        // driver then wakes itself in the application's place.
        let has_reached = app_channel.app_channel.cursor.set_awaited(self.node.next_awaited_index(group));
        let has_applied_all = app_channel.app_channel.completions.set_withheld(has_withheld);
        if has_reached || has_applied_all {
            self.app_channels.main_log.woken_groups.lock().insert(group);
            self.app_channels.main_log.inbox.wake_driver();
        }
        // The main log's status is the node's, which is updated at the end of the round.
        if group != MAIN_LOG {
            self.update_group_status(group, app_channel);
        }
    }
}
