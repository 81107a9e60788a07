//! Logs that retain compacted entries, and point-in-time backups (rules A1 to A3). An operator keeps some snapshots as
//! bases, and rolls one of them forward to a random point in time with the log of a random node.
//! `checkers::state::replica_agreement` compares the result with the state that the replicas had there.

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;

use crate::checkers::event::MachineEvent;
use crate::driver::point_in_time::roll_forward::{Base, PointInTime, PointInTimeError};
use crate::engine::{MAIN_LOG, ReplicatedState};
use crate::messages::admin::log::{FindLog, LogPage, LogRange, ReadLog};
use crate::messages::admin::{Problem, ProblemKind};
use crate::node::Node;
use crate::plan::{Plan, pick};
use crate::storage::snapshot::SnapshotFile;
use crate::storage::{OpenLog, Retention, tail};
use crate::transport::admin::client::CallError;
use crate::transport::admin::log::{GroupLog, LogSource};
use crate::workloads::application_state::ApplicationState;
use crate::workloads::objects::decode;
use crate::world::World;
use crate::world::network::ProcessId;

/// How many bases the operator keeps.
const BASES_MAX: usize = 4;

/// One in this many reads of `commits()` comes with a backup.
const BACKUP_EVERY: u32 = 4;

impl Plan {
    /// Lets the logs retain their entries: for the whole run, or within a limit that it passes.
    pub(crate) fn draw_retention(&mut self, rng: &mut Rng) {
        let duration = Duration::from_secs(*pick(rng, &[10, 3600]));
        self.tuning.retention =
            Some(Retention { duration, bytes: *pick(rng, &[100_000, u64::MAX]), memory_bytes: u64::MAX });
    }
}

/// The backups that the operator keeps.
pub(crate) struct PointInTimeBackups {
    rng: Rng,
    bases: Vec<Arc<dyn SnapshotFile>>,
}

impl PointInTimeBackups {
    pub fn new(plan: &Plan) -> Self {
        Self { rng: Rng::with_seed(plan.seed ^ 0x5eed_0000_0000_00a2), bases: Vec::new() }
    }

    /// Adds a base. If there are too many, it replaces a random one.
    fn keep(&mut self, base: Arc<dyn SnapshotFile>) {
        if self.bases.len() == BASES_MAX {
            self.bases.swap_remove(self.rng.usize(0..BASES_MAX));
        }
        self.bases.push(base);
    }

    /// Writes the snapshot of a random point in time; `None` if this node's log does not lead there.
    fn write(&mut self, node: &Node) -> Option<Arc<dyn SnapshotFile>> {
        let base = Arc::clone(self.rng.choice(&self.bases)?);
        let mut source = NodeAtOnce(node);
        let mut log = GroupLog::open(&mut source, MAIN_LOG).ok()??;
        let index = self.rng.u64(base.name().index..=log.range.end.max(base.name().index));
        // About half of the targets are given as a wall time: the moment just before the next entry after `index`.
        let point_in_time = match log.first_time((log.range.start.max(index) + 1)..=log.range.end) {
            Ok(Some(wall_ns)) if self.rng.bool() => PointInTime::Time(wall_ns - 1),
            _ => PointInTime::Index(index),
        };
        let base = Base::of_backup(base).expect("a node has written it");
        let cut = match base.cut(&mut log, point_in_time) {
            Err(PointInTimeError::OutOfReach(..) | PointInTimeError::Call(_)) => return None,
            cut => cut.expect("the log continues the base"),
        };
        let mut writer = OpenLog::in_memory().snapshots.create(&cut.head()).expect("memory has room");
        base.write_chunks(&mut log, &cut, writer.as_mut()).expect("the log has not changed");
        Some(writer.finish().expect("memory has room"))
    }
}

/// A node that answers while no time passes. So it cannot ask its leader.
struct NodeAtOnce<'a>(&'a Node);

impl LogSource for NodeAtOnce<'_> {
    fn find(&mut self, request: FindLog) -> Result<Option<LogRange>, CallError> {
        match request.asks_leader {
            true => Err(CallError::Problem(Problem::new(ProblemKind::TimedOut, "no time passes"))),
            false => self.0.log_range(request.group).map_err(CallError::Problem),
        }
    }

    fn read(&mut self, request: ReadLog) -> Result<LogPage, CallError> {
        self.0.log_page(request).map_err(CallError::Problem)
    }

    fn catch_up_timeout(&self) -> Duration {
        Duration::ZERO
    }
}

impl World {
    /// Sometimes keeps this process's snapshot as a base, or writes a point-in-time backup with its log.
    pub(crate) fn back_up_point_in_time(&mut self, pid: ProcessId) {
        let machine = &self.machines[pid.machine];
        let point_in_time_backups = &mut self.callers.point_in_time_backups;
        let Some(process) = &machine.process else { return };
        if point_in_time_backups.rng.u32(0..BACKUP_EVERY) > 0 {
            return;
        }
        if point_in_time_backups.bases.is_empty() || point_in_time_backups.rng.u32(0..8) == 0 {
            // With the index 0, any snapshot that has the application's state will do.
            let name = process.node.main_log().engine.backup_file(0);
            name.and_then(|name| machine.storage.snapshots.open(&name).ok())
                .into_iter()
                .for_each(|it| point_in_time_backups.keep(it));
            return;
        }
        let Some(file) = point_in_time_backups.write(&process.node) else { return };
        if point_in_time_backups.rng.u32(0..8) == 0 {
            point_in_time_backups.keep(Arc::clone(&file));
        }
        let mut state = ReplicatedState::decode(&file.head().meta).expect("it has just been encoded");
        // The replicas compute their digests from sorted ids, and this digest is compared with theirs.
        let conf = &mut state.conf_state;
        for ids in [&mut conf.voters, &mut conf.learners, &mut conf.voters_outgoing, &mut conf.learners_next] {
            ids.sort_unstable();
        }
        let engine = state.digest_with(&state.conf_state);
        let application = restore(&file).digest;
        self.figures.point_in_time_backups += 1;
        self.report(pid.machine, &MachineEvent::PointInTimeBackup { index: file.name().index, engine, application });
    }
}

/// Does what the application of a restored node would do.
fn restore(file: &Arc<dyn SnapshotFile>) -> ApplicationState {
    let chunks = tail::read_state(file).expect("the file is whole").expect("it has a base").chunks;
    let bytes = chunks.collect::<Result<Vec<_>, _>>().expect("the file is whole").concat();
    let mut state = ApplicationState::from_bytes(&bytes).expect("an application wrote it");
    let commands = tail::read_commands(file).flat_map(|batch| batch.expect("the file is whole"));
    // The simulated applications have no objects, and so get no notes.
    for applied in commands.filter(|applied| applied.command.header().kind.is_for_application()) {
        let answer = decode(applied.command.payload()).and_then(|(_, operation)| state.objects.act(operation));
        state.add_to_digest(&applied, answer);
    }
    state
}
