//! The nodes of real applications.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use prost::Message as _;

use super::keepalives::{Keepalives, SimulatedTransport};
use super::loopback::Injected;
use super::{Host, HostedEvent, Owner, address};
use crate::app_channel::{AppChannel, Completion, Exclusion, Fatal, Status, Wake};
use crate::checkers::event::StopReason;
use crate::driver::NodeOptions;
use crate::driver::start::{Resumed, StartError, resume};
use crate::engine::{GroupId, MAIN_LOG};
use crate::messages::client::Reply;
use crate::node::application::channels::{AppChannelService, AppChannels};
use crate::node::identity::node_record::{self, NodeRecord, StartNonces};
use crate::node::{APPLY_BATCH_BYTES, BootstrapGuard, Node, Output, Replica};
use crate::world::World;
use crate::world::disk::Disk;
use crate::world::machine::{Process, StorageImage};
use crate::world::network::{MachineId, ProcessId};
use crate::world::trace::hash_of;

/// This empty file in the real data directory stands for the log on the simulated disk. So an application that moves
/// or deletes its node's files finds an empty disk.
const LOG_FILE: &str = "log";

/// What a process has if its application is a real one.
pub struct HostedNode {
    /// The real directory that stands for its simulated disk.
    pub data_dir: Option<PathBuf>,
    pub app_channels: AppChannels,
    pub dispatch: tracing::Dispatch,
    pub(super) owner: Owner,
    pub(super) keepalives: Keepalives,
    pub(super) injected: Option<Injected>,
    _work_mark: Arc<dyn Send + Sync>,
}

impl Process {
    /// Calls `serve` if the application is a real one.
    pub(crate) fn serve_app_channels<T>(&mut self, serve: impl FnOnce(AppChannelService<'_>) -> T) -> Option<T> {
        let hosted = self.hosted.as_mut()?;
        let network = &SimulatedTransport(self.network.routes(), &hosted.keepalives);
        Some(serve(AppChannelService { app_channels: &mut hosted.app_channels, node: &mut self.node, network }))
    }
}

impl Host {
    /// Starts a node for the process `owner`, as `driver::spawn` does, and returns its application channel. If it
    /// cannot start, that channel gets `Completion::Stopped` with the reason.
    pub fn start_node(&mut self, owner: Owner, options: &NodeOptions, application: Box<dyn Wake>) -> AppChannel {
        let _logging = tracing::dispatcher::set_default(&options.dispatch);
        let owner = Owner { machine: self.place_on_loopback(options).unwrap_or(owner.machine), ..owner };
        let applied = options.durable_applied.map_or(0, |(index, _)| index);
        let status = Status { id: options.id, role: "forming", ..Status::default() };
        let app_channel =
            self.0.new_app_channel(applied, status, (HostedEvent::NodeCalled, owner.machine), application);
        let fatal = match self.0.take_disk(owner.machine, options) {
            Err(reason) => Fatal { is_misconfigured: true, ..Fatal::new(reason) },
            Ok(()) => match self.0.start_hosted(owner, options, &app_channel) {
                Ok(()) => return app_channel,
                Err(error) => Fatal { is_misconfigured: error.is_misconfiguration(), ..Fatal::new(error.to_string()) },
            },
        };
        app_channel.completions.push(&mut vec![Completion::Stopped { fatal: Some(fatal) }]);
        app_channel
    }

    /// What the node with this data directory has stored about itself on its simulated disk, if anything. This stands
    /// in for `driver::inspect::stored_node_record`.
    pub fn node_record(&self, machine: usize, dir: &Path) -> Option<NodeRecord> {
        let machine = match &self.0.hosting.as_ref()?.loopback {
            Some(loopback) => *loopback.machines.get(dir)?,
            None => machine,
        };
        match &self.0.machines[machine].storage.disk {
            Disk::Batches(disk) if dir.join(LOG_FILE).exists() => {
                NodeRecord::read(&disk.node_record(node_record::KEY)?).ok()
            }
            _ => None,
        }
    }
}

impl World {
    /// Checks that a node with these options can start on the machine. Empties the simulated disk, unless the real data
    /// directory has `LOG_FILE`.
    fn take_disk(&mut self, machine: MachineId, options: &NodeOptions) -> Result<(), String> {
        if self.machines[machine].process.is_some() {
            return Err("a node runs on this simulated machine already: use Node.from_env, or aioraft.connect".into());
        }
        // Peers can reach a node only at its machine's simulated address.
        if options.members.len() > 1 && options.advertise != Some(self.address(machine)) {
            return Err(format!(
                "this simulated machine is {}: use Node(**process.settings), or Node.from_env",
                address(machine)
            ));
        }
        if options.data_dir.as_ref().is_some_and(|dir| dir.join(LOG_FILE).exists()) {
            return Ok(());
        }
        self.machines[machine].storage.restore_image(StorageImage::default());
        let Some(dir) = &options.data_dir else { return Ok(()) };
        std::fs::create_dir_all(dir)
            .and_then(|()| std::fs::write(dir.join(LOG_FILE), b""))
            .map_err(|error| format!("{} cannot be used: {error}", dir.display()))
    }

    /// Opens the machine's log, and starts a process whose node serves `app_channel`.
    fn start_hosted(
        &mut self,
        owner: Owner,
        options: &NodeOptions,
        app_channel: &AppChannel,
    ) -> Result<(), StartError> {
        let machine = &mut self.machines[owner.machine];
        (machine.node, machine.faults.is_off) = (options.id, false);
        machine.start_count += 1;
        let pid = ProcessId { machine: owner.machine, start_number: machine.start_count };
        let mut opened = machine.storage.disk.open(options.tuning.retention)?;
        opened.snapshots = machine.storage.snapshots.clone();
        let reader = Arc::clone(&opened.reader);
        let identity = options.joins.as_ref().and_then(|joins| joins.identity).unwrap_or_else(|| self.rng.u128(..));
        let nonces = StartNonces { identity, nonce: self.rng.u64(..), seed: self.rng.u64(..) };
        let Resumed { engine, groups, writer, members, .. } = resume(options, opened, &nonces)?;

        // A work mark lives while work under a node's locks may go on (rule L4). If an earlier node's mark on this
        // machine is still alive, the new node records that its previous start lingers.
        let work_mark = Arc::new(()) as Arc<dyn Send + Sync>;
        let marks = &mut self.hosting().work_marks;
        marks.retain(|(_, mark)| mark.strong_count() > 0);
        if marks.iter().any(|(earlier, _)| earlier.machine == owner.machine) {
            let record = &mut members.borrow_mut().record;
            record.lingering_boot = record.lingering_boot.max(record.boot - 1);
        }
        marks.push((owner, app_channel.work_mark.get_or_init(|| Arc::downgrade(&work_mark)).clone()));

        let replica = Replica::new(engine, app_channel.results.clone(), APPLY_BATCH_BYTES);
        let mut settings = options.node_settings();
        // There is nothing to listen for before the world's first cluster, and tests need not spend that time.
        if settings.bootstrap_guard == BootstrapGuard::ListensFirst && self.bootstrap.stages == 0 {
            settings.bootstrap_guard = BootstrapGuard::NoWait;
        }
        let mut node =
            Node::new(settings, replica, app_channel.cursor.clone(), groups, members, self.clock_reading(pid.machine));
        node.handle_disk_usage(0, u64::MAX);
        let mut process =
            Process::new(pid, options, node, (writer, reader), app_channel.cursor.clone(), app_channel.results.clone());
        let mut app_channels = AppChannels::new(app_channel.clone());
        app_channels.deliver(MAIN_LOG, Completion::Listening { address: self.hosting().address(pid.machine) });
        let dispatch = options.dispatch.clone();
        let keepalives = Keepalives::default();
        process.hosted = Some(HostedNode {
            app_channels,
            dispatch,
            owner,
            keepalives,
            injected: Injected::of(options),
            data_dir: options.data_dir.clone(),
            _work_mark: work_mark,
        });
        process.serve_app_channels(|mut service| service.publish_status());
        // The simulated transport takes its intervals from the plan.
        self.plan.tuning = options.tuning.clone();
        self.figures.starts += 1;
        self.dial_peers(&mut process);
        self.machines[pid.machine].process = Some(Box::new(process));
        self.wake_soon(pid.machine);
        Ok(())
    }

    /// Carries out an output that concerns a real application, and returns any other.
    pub(crate) fn carry_out_hosted(&mut self, process: &mut Process, output: Output) -> Option<Output> {
        let Some(HostedNode { app_channels, .. }) = &mut process.hosted else { return Some(output) };
        let machine = process.pid.machine;
        match output {
            Output::Deliver(group, completion) => {
                match &completion {
                    Completion::Leadership(leadership) if group == MAIN_LOG => {
                        self.report_leader(machine, process.id, leadership)
                    }
                    other => self.trace_entries(machine, group, other),
                }
                app_channels.deliver(group, completion);
            }
            Output::Capture { group, marker } => {
                app_channels.deliver(group, Completion::Capture(self.begin_capture(process.pid, group, &marker)))
            }
            Output::Restore(name) => {
                let file = self.machines[machine].storage.snapshots.open(&name).expect("the log names it");
                self.figures.restored += 1;
                app_channels.deliver(name.group, Completion::Restore { file, source: process.node.source_of(&name) });
            }
            Output::CloseGroup { group, reason } => app_channels.close(group, reason),
            // The application's status lists the members, so it must be built again.
            Output::MembersChanged => app_channels.outdate_status(),
            Output::AnswerTool(caller, answer) => self.answer_request(machine, caller.number, answer),
            Output::RefuseClient { connection, .. } => self.close_wire(connection, true),
            Output::AnswerStatus { group, connection, call } => {
                let status = process.serve_app_channels(|mut service| service.status_for_client(group, connection))?;
                let index = status.application_applied;
                let answer = &status.encode_to_vec();
                self.send_reply(connection, Reply::Answered { call, index, answer });
            }
            other => return Some(other),
        }
        None
    }

    /// Counts and records the entries that a real application gets, so that the trace's hash covers their payloads.
    fn trace_entries(&mut self, machine: MachineId, group: GroupId, completion: &Completion) {
        let Completion::Apply { entries, .. } = completion else { return };
        self.figures.applied += entries.len() as u64;
        for entry in entries {
            let payload = entry.command.payload();
            self.trace.note(self.now, &[70, group, entry.index, hash_of(payload)], || {
                format!("machine {machine} gets entry {} of group {group}: {}", entry.index, payload.escape_ascii())
            });
        }
    }

    /// Informs the application and the peers of a node that has ended, unless its process has crashed.
    pub(crate) fn end_hosted(&mut self, process: Process, why: &StopReason) {
        let Some(mut hosted) = process.hosted else { return };
        let excluded = |why: Exclusion| Fatal { exclusion: Some(why), ..Fatal::new(why.to_string()) };
        let fatal = match why {
            StopReason::Crashed => return,
            StopReason::Closed => None,
            StopReason::Removed(_) => Some(excluded(Exclusion::Removed)),
            StopReason::Superseded(_) => Some(excluded(Exclusion::Superseded)),
            StopReason::OutdatedBuild(reason) => Some(Fatal { is_build_outdated: true, ..Fatal::new(reason.clone()) }),
            other => Some(Fatal::new(format!("this node cannot continue: {other:?}"))),
        };
        // A node that has closed or was excluded says goodbye, so its peers see a clean end of the connection.
        let is_clean = fatal.as_ref().is_none_or(|fatal| fatal.exclusion.is_some());
        for other in self.machines.iter_mut().filter_map(|machine| machine.process.as_mut()) {
            if let Some(peer) = other.network.peers.get_mut(&process.id).filter(|peer| peer.route().is_some()) {
                peer.has_said_goodbye = is_clean && !self.network.is_blocked(process.pid.machine, other.pid.machine);
            }
        }
        hosted.app_channels.close_all(fatal.as_ref());
        self.stop_app_channel(hosted.app_channels.main_log(), fatal);
    }
}
