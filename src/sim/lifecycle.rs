//! Starts and ends processes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::clock::{Time, MS, SECOND};
use super::event::{MachineEvent, Stopped};
use super::groups::OwnGroups;
use super::machine::{Application, ApplicationQueues, Persister, PlannedEnd, Process, ProcessNetwork, Seen};
use super::members::KnownVoters;
use super::network::{MachineId, PeerConnections, Place};
use super::plan::{Crash, HEALED};
use super::state::ApplicationState;
use super::world::{ScheduledEvent, World};
use crate::driver::options::Joins;
use crate::driver::persister::{gather, Persisted};
use crate::driver::start::{resume, Resumed};
use crate::driver::{Listen, NodeOptions};
use crate::engine::{Origin, BOOTSTRAP, FIRST_GROUP};
use crate::node::gate::Gate;
use crate::node::identity::{self, StartNonces};
use crate::node::AdminFrom;
use crate::node::{Node, NodeSettings, Replica};
use crate::port::results::Results;
use crate::port::Ended;
use crate::storage::StorageError;
use crate::transport::common::process::EXIT_WAIT;
use crate::transport::{Gate as _, Hello, NetworkEvent};

impl World {
    /// Starts a process, unless one runs already or the start was postponed.
    pub(super) fn start(&mut self, machine: MachineId) {
        let at = &mut self.machines[machine];
        if at.process.is_some() || !at.runs || at.starts_at.is_none_or(|time| time > self.now) {
            return;
        }
        at.starts_at = None;
        at.faults.is_off = false;
        at.incarnation += 1;
        self.figures.starts += 1;
        let place = Place { machine, incarnation: at.incarnation };
        // The list of members matters only until the cluster is formed. After that, the log contains the members.
        let wrong = at.launch.wrong_members.take();
        let is_wrong = wrong.is_some();
        match self.resume(place, wrong) {
            Ok(mut process) => {
                for peer in process.network.addresses.keys().copied().collect::<Vec<_>>() {
                    process.network.peers.entry(peer).or_default().dialling = true;
                    let at = self.now + self.rng.u64(0..10 * MS);
                    self.schedule(at, ScheduledEvent::Dial(place, peer));
                }
                let at = self.now + self.rng.u64(0..SECOND);
                self.schedule(at, ScheduledEvent::Read(place));
                if self.plan.lock_ttl.is_some() && machine < self.plan.machines() {
                    self.schedule(at, ScheduledEvent::Locks(place));
                }
                self.machines[machine].process = Some(process);
                if let Some(guest) = &mut self.guest {
                    guest.start(self.now, machine);
                }
                self.wake(machine, self.now);
            }
            Err(_) if is_wrong => {
                self.ended(machine, &Stopped::WrongMembers);
                self.start_again(machine, SECOND);
            }
            Err(reason) => self.ended(machine, &Stopped::ByItself(reason)),
        }
    }

    fn resume(&mut self, place: Place, wrong: Option<BTreeMap<u64, String>>) -> Result<Box<Process>, String> {
        let (machine, id) = (place.machine, self.machines[place.machine].node);
        let kept = self.machines[machine].storage.kept.clone();
        let listed = wrong.unwrap_or_else(|| self.machines[machine].launch.listed.clone());
        let mut opened = self.machines[machine].storage.disk.open().map_err(|error| error.to_string())?;
        opened.snapshots = self.machines[machine].storage.snapshots.clone();
        let mut drawn = StartNonces { identity: self.rng.u128(..), nonce: self.rng.u64(..), seed: self.rng.u64(..) };
        // An existing data directory keeps its identity.
        let is_new = !opened.node_records.contains_key(identity::KEY);
        let joins = self.machines[machine].launch.joins.clone();
        let joins = joins.map(|Joins { name, identity }| Joins { name, identity: identity.filter(|_| is_new) });
        drawn.identity = joins.as_ref().and_then(|joins| joins.identity).unwrap_or(drawn.identity);
        let name = joins.as_ref().map(|joins| joins.name.clone());
        let mut tuning = self.plan.tuning.clone();
        tuning.max_entry_bytes = self.plan.entry_limits.get(&machine).copied().unwrap_or(tuning.max_entry_bytes);
        let options = NodeOptions {
            id,
            members: listed.clone(),
            cluster: "simulated".into(),
            data_dir: None,
            listen: Listen::Address(String::new()),
            advertise: None,
            tuning,
            takes_snapshots: self.plan.takes_snapshots && self.guest.is_none(),
            has_objects: false,
            client_socket: None,
            durable_applied: kept.as_ref().map(|kept| kept.through),
            logger: slog::Logger::root(slog::Discard, slog::o!()),
            dispatch: tracing::Dispatch::none(),
            metadata: None,
            joins,
            faults: None,
        };
        let group = opened.groups.get(&FIRST_GROUP);
        let (begin, end) = group.map_or((BOOTSTRAP, 0), |state| (state.truncated, state.last_index));
        let log = opened.reader.entries(FIRST_GROUP, begin.0 + 1, end + 1, u64::MAX);
        let log = log.map_err(|error| error.to_string())?;
        let Resumed { engine, groups, writer, members, .. } =
            resume(&options, opened, &drawn).map_err(|error| error.to_string())?;
        let (state, applied) =
            kept.map_or((ApplicationState::default(), BOOTSTRAP.0), |kept| (kept.state, kept.through.0));
        let application = Application { state, applied, read_through: BOOTSTRAP.0, ..Application::default() };
        let boot = members.borrow().record.boot;
        self.trace.note(self.now, &[9, machine as u64, boot, end], || {
            format!("node {id} starts on machine {machine}: boot {boot}, log through {end}")
        });
        self.report(machine, &MachineEvent::Started { begin, log: &log, application: applied });
        let addresses = members.borrow().dialled(&listed);
        let gate = Gate::new(members.clone(), Arc::default(), AdminFrom::Localhost);
        let results = Arc::<Results>::default();
        let replica = Replica::new(engine, results.clone(), self.plan.batch_bytes);
        let (session_ttl_min, load_warm_up) = (Duration::ZERO, Duration::from_secs(3));
        let settings = NodeSettings { session_ttl_min, load_warm_up, ..options.for_node() };
        let node = Node::new(settings, replica, groups, members, self.moment(machine));
        Ok(Box::new(Process {
            place,
            id,
            name,
            node,
            network: ProcessNetwork {
                gate,
                addresses,
                peers: BTreeMap::new(),
                occurred: Vec::new(),
                outbox: Vec::new(),
            },
            persister: Persister {
                writer,
                tasks: Vec::new(),
                queue: Vec::new(),
                writing: None,
                answer: Persisted::default(),
            },
            listed,
            queues: ApplicationQueues {
                inbox: Default::default(),
                completions: Vec::new(),
                captured: Vec::new(),
                results,
            },
            seen: Seen::default(),
            planned_end: PlannedEnd { crash: None, down: SECOND },
            application,
            groups: OwnGroups::default(),
            rounds: 0,
        }))
    }

    /// A batch was written, or the write failed.
    pub(super) fn written(&mut self, place: Place) {
        self.with(place, |world, process| {
            world.finish_write(place.machine, process);
            world.begin_write(place.machine, process);
        });
        self.wake_soon(place.machine);
    }

    fn finish_write(&mut self, machine: MachineId, process: &mut Process) {
        let Some(gathered) = process.persister.writing.take() else { return };
        let persister = &mut process.persister;
        if persister.answer.failure.is_some() {
            return;
        }
        let written = match self.machines[machine].faults.disk_fails {
            true => Err(StorageError::Failed { reason: "the schedule says so".into() }),
            false => persister.writer.write(gathered.batch),
        };
        let maintains = self.rng.u32(0..4) == 0;
        let written = written.and_then(|()| if maintains { persister.writer.maintain().map(drop) } else { Ok(()) });
        let answer = &mut persister.answer;
        match written {
            Ok(()) => answer.durable.merge(gathered.durable),
            Err(error) => answer.failure = Some(error),
        }
    }

    /// A process crashes between two steps.
    pub(super) fn crash(&mut self, machine: MachineId, mut process: Box<Process>, kind: Crash) {
        // The messages of the interrupted round may have been sent already: a real node that has many messages sends
        // them before the round ends.
        if self.rng.bool() {
            self.flush(&mut process);
        }
        self.crash_disk(machine, &mut process, kind == Crash::PowerLoss);
        if kind == Crash::PowerLoss {
            self.machines[machine].clock.reboot(&mut self.rng);
            self.machines[machine].faults.is_off = true;
        }
        self.leave(machine, process, kind == Crash::PowerLoss, &Stopped::Crashed);
    }

    fn crash_disk(&mut self, machine: MachineId, process: &mut Process, power_fails: bool) {
        let persister = &mut process.persister;
        let writing = persister.writing.take().map(|gathered| gathered.batch);
        self.machines[machine].storage.disk.crash(persister.writer.as_mut(), writing, power_fails, &mut self.rng);
    }

    /// A node stops because its engine or its disk has failed.
    pub(super) fn stop(&mut self, machine: MachineId, mut process: Box<Process>, why: &Stopped) {
        process.node.finish(false);
        self.carry_out_last(machine, &mut process);
        // A node is right to stop if it detects that its disk was wiped, rolled back or copied.
        let is_found_out = self.machines[machine].is_written_off && matches!(why, Stopped::ByItself(_));
        self.leave(machine, process, false, if is_found_out { &Stopped::FoundOut } else { why });
    }

    /// A node's disk has failed: the node answers no more calls, and does not touch its files.
    pub(super) fn stop_by_disk(&mut self, machine: MachineId, mut process: Box<Process>) {
        let asked_for = std::mem::take(&mut self.machines[machine].faults.disk_fails);
        self.crash_disk(machine, &mut process, true);
        let why = if asked_for { Stopped::DiskFailed } else { Stopped::ByItself("its log failed".into()) };
        self.stop(machine, process, &why);
    }

    /// A node stops because its application has closed it.
    pub(super) fn close_in_order(&mut self, machine: MachineId, mut process: Box<Process>) {
        let (node, routes) = process.parts();
        node.close(&routes);
        let is_poisoned = process.application.is_poisoned;
        self.end_in_order(machine, process, if is_poisoned { &Stopped::Crashed } else { &Stopped::Closed });
    }

    /// A node stops because it was removed, or because the cluster was recovered without it. Some of these nodes are
    /// started again, as a test.
    pub(super) fn end_for_good(&mut self, machine: MachineId, mut process: Box<Process>, ended: Ended) {
        let (node, routes) = process.parts();
        node.handle_ended(ended, &routes);
        let why = match ended {
            Ended::Removed => Stopped::Removed(process.id),
            Ended::Superseded => Stopped::Superseded(process.id),
        };
        self.machines[machine].runs = self.rng.bool();
        self.end_in_order(machine, process, &why);
    }

    fn end_in_order(&mut self, machine: MachineId, mut process: Box<Process>, why: &Stopped) {
        process.node.finish(true);
        process.node.record_at_end();
        self.carry_out_last(machine, &mut process);
        self.flush(&mut process);
        // The persist thread writes everything that it has received before it ends.
        self.finish_write(machine, &mut process);
        process.persister.queue.append(&mut process.persister.tasks);
        let rest = gather(std::mem::take(&mut process.persister.queue));
        let disk = &self.machines[machine].storage.disk;
        disk.begin(&rest.batch);
        if process.persister.answer.failure.is_none() && !self.machines[machine].faults.disk_fails {
            // If this write fails, the next start notices.
            let _ = process.persister.writer.write(rest.batch);
        }
        self.leave(machine, process, false, why);
    }

    /// A process has ended. It starts again after a while.
    fn leave(&mut self, machine: MachineId, process: Box<Process>, silently: bool, why: &Stopped) {
        self.drop_connections(&process, silently);
        if self.plan.sees_exits && !silently {
            self.report_exit(&process);
        }
        self.machines[machine].last_voters = KnownVoters::of(&process);
        let down = process.planned_end.down;
        drop(process);
        self.ended(machine, why);
        self.start_again(machine, down);
    }

    /// The other nodes learn that a process has exited (rule L3): some at once, and some after its node's next start.
    fn report_exit(&mut self, process: &Process) {
        let Hello { boot, nonce, .. } = process.network.gate.hello(0);
        let start = Origin { id: process.id, boot, nonce };
        let others = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        for place in others.filter(|other| other.id != start.id).map(|other| other.place).collect::<Vec<_>>() {
            let most = if self.rng.bool() { 5 * MS } else { EXIT_WAIT.as_nanos() as Time };
            let at = self.now + self.rng.u64(0..most);
            self.schedule(at, ScheduledEvent::Arrival(place, Box::new(NetworkEvent::Exited { start })));
        }
    }

    /// Carries out the last outputs of a node, and lets its application handle them. A scheduled crash no longer
    /// applies.
    fn carry_out_last(&mut self, machine: MachineId, process: &mut Process) {
        process.planned_end.crash = None;
        // Only a scheduled crash could interrupt `carry_out`.
        let _ = self.carry_out(machine, process);
        self.complete(process);
        if self.machines[machine].faults.blocked_until > self.now {
            // A blocked event loop ends calls late, although the node has answered them in time.
            self.report(machine, &MachineEvent::WasHeldUp);
        }
        self.drain(machine, process);
    }

    pub(super) fn start_again(&mut self, machine: MachineId, down: Time) {
        let healed = HEALED + self.rng.u64(0..SECOND);
        let at = if self.now >= HEALED { self.now + down.min(SECOND) } else { (self.now + down).min(healed) };
        self.start_at(machine, at);
    }

    /// The operating system closes the connections of a process that has ended. A machine without power sends nothing.
    fn drop_connections(&mut self, process: &Process, silently: bool) {
        let ids = process.network.peers.values().flat_map(PeerConnections::connections).collect::<Vec<_>>();
        for id in ids {
            let Some(connection) = self.wires.connections.get_mut(&id) else { continue };
            let end = connection.end_of(process.place);
            if !silently {
                self.hang_up(id, end);
                continue;
            }
            connection.open[end] = false;
            if connection.open[1 - end] {
                let at = self.now + self.rng.u64(SECOND..5 * SECOND);
                self.schedule(at, ScheduledEvent::Closed(id, 1 - end));
            } else {
                self.wires.connections.remove(&id);
            }
        }
    }
}
