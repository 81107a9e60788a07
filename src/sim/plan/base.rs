//! The plan of the first edition, to which later editions add: the cluster, its settings, and the common faults.
//!
//! Plans are drawn by numbered *editions* of the rules. A recorded seed must keep its plan, so the order and the number
//! of the random draws here must not change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;

use super::faults::{Crash, Fault, Forgery, ScheduledFault, Target, scheduled};
use super::membership::draw_bootstrap_faults;
use super::{FAULTS_END_AT, Plan, THINK_MAX, pick};
use crate::node::{AdminFrom, Tuning};
use crate::workloads::groups::PAUSE;
use crate::world::clock::{MS, SECOND, Time};
use crate::world::costs::Bandwidth;

const FORGERIES: [Forgery; 6] = [
    Forgery::Gap,
    Forgery::LostLog,
    Forgery::UnknownEntries,
    Forgery::StaleReject,
    Forgery::Empty,
    Forgery::OldCommand,
];

const FAULT_KINDS: u32 = 19;

impl Plan {
    /// Draws the plan of `seed`. `nodes` overrides the size of the cluster.
    pub(super) fn first_edition(seed: u64, nodes: Option<usize>) -> Self {
        let mut rng = Rng::with_seed(seed);
        let drawn = *pick(&mut rng, &[3, 3, 5, 5, 5, 4, 7]);
        let nodes = nodes.unwrap_or(drawn);
        let tuning = draw_tuning(&mut rng);
        let latency_max = *pick(&mut rng, &[MS, 5 * MS, 20 * MS]);
        let fsync_max = *pick(&mut rng, &[MS, 5 * MS, 30 * MS]);
        Self {
            seed,
            edition: 1,
            nodes,
            spares: 0,
            tuning,
            clients: rng.usize(1..=3),
            think_time: *pick(&mut rng, &[50 * MS, 150 * MS, THINK_MAX]),
            padding: *pick(&mut rng, &[0, 0, 100, 2000]),
            batch_bytes: *pick(&mut rng, &[1, 500, 1 << 18]),
            latency: (MS / 10, latency_max),
            fsync: (MS / 10, fsync_max),
            disk_bandwidth: Bandwidth::default(),
            link_bandwidth: Bandwidth::default(),
            is_idle: false,
            uses_files: rng.u32(0..3) == 0,
            lock_ttl: None,
            idle_periods: Vec::new(),
            remotes: 0,
            remote_clocks: Vec::new(),
            loses_answers: false,
            keyed_percent: 0,
            fenced_percent: 0,
            shards: 0,
            entry_limits: BTreeMap::new(),
            cannot_dial: BTreeSet::new(),
            groups: 0,
            group_pause: PAUSE,
            replicas: 0,
            group_lock_ttl: None,
            session_ttl: 0,
            takes_snapshots: false,
            has_durable_state: false,
            takes_metadata_snapshots: false,
            has_spare_disks: false,
            has_install_faults: false,
            has_change_faults: false,
            has_names: false,
            loses_first_disk: false,
            has_shared_seed: false,
            has_duplicates: false,
            has_short_read_deadlines: false,
            detects_process_ends: false,
            sees_exits: false,
            checks_replays: false,
            has_replaceable_damage: false,
            applies_in_steps: false,
            fails_replicas: false,
            has_node_sessions: false,
            only_faulty: None,
            uses_tools: false,
            releases_locks_of_clients: false,
            keeps_leader: false,
            scaling: None,
            move_time: 0,
            has_slow_snapshots: false,
            commit_within: None,
            faults: draw_faults(&mut rng, nodes),
        }
    }
}

fn draw_tuning(rng: &mut Rng) -> Tuning {
    let heartbeat = rng.u64(40..120);
    let max_message_bytes = *pick(rng, &[500, 4000, 1 << 20]);
    Tuning {
        election_timeout: Duration::from_millis(heartbeat * rng.u64(5..11)),
        heartbeat_interval: Duration::from_millis(heartbeat),
        max_entry_bytes: 1 << 16,
        max_message_bytes,
        max_inflight_messages: *pick(rng, &[2, 16, 256]),
        max_uncommitted_bytes: *pick(rng, &[1 << 14, 1 << 26]).max(&max_message_bytes),
        max_unapplied_bytes: *pick(rng, &[1, 2000, 1 << 20]),
        entry_cache_bytes: *pick(rng, &[0, 1000, 1 << 20]),
        snapshot_entries: u64::MAX,
        snapshot_bytes: u64::MAX,
        snapshot_trail: 0,
        catch_up_entries: 0,
        log_bytes: 256 << 20,
        retention: None,
        remembered_retention_memory_bytes: None,
        snapshot_rate: 1 << 26,
        handshake_timeout: Duration::from_secs(5),
        max_clients: 4096,
        max_clients_per_address: 1024,
        insecure: false,
        admin_from: AdminFrom::Localhost,
        absence_timeout: Duration::from_secs(4),
        release_locks_on_exit: true,
        join_only: false,
    }
}

/// Draws a schedule with about a third of the kinds of faults. Some runs get only faults during the bootstrap.
fn draw_faults(rng: &mut Rng, nodes: usize) -> Vec<ScheduledFault> {
    let kinds = (0..FAULT_KINDS).filter(|_| rng.u32(0..3) == 0).collect::<Vec<_>>();
    let mut faults = Vec::new();
    if kinds.is_empty() {
        return faults;
    }
    if rng.u32(0..8) == 0 {
        return draw_bootstrap_faults(rng, nodes);
    }
    let count = *pick(rng, &[3, 8, 15, 30, 60]);
    // Some runs have faults from the beginning. In most, the cluster can form first.
    let begin = *pick(rng, &[0, SECOND, 3 * SECOND]);
    for _ in 0..count {
        let at = rng.u64(begin..FAULTS_END_AT - SECOND);
        let kind = kinds[rng.usize(0..kinds.len())];
        faults.push(scheduled(at, draw_fault(rng, kind, nodes, at)));
    }
    faults
}

/// Draws a fault of this `kind`, a number below `FAULT_KINDS`, that begins at the time `at`. Durations are squared, so
/// that short ones are more common.
pub(super) fn draw_fault(rng: &mut Rng, kind: u32, nodes: usize, at: Time) -> Fault {
    let machine = rng.usize(0..nodes);
    let other = (machine + rng.usize(1..nodes)) % nodes;
    let target = if rng.bool() { Target::LeaderOr(machine) } else { Target::Machine(machine) };
    let lasts = rng.u64(0..100).pow(2) * MS;
    let down = rng.u64(1..70).pow(2) * MS;
    match kind {
        0 | 1 => Fault::Crash { target, kind: Crash::PowerLoss, after: rng.u32(0..60), down },
        2 => Fault::Crash { target, kind: Crash::Kill, after: rng.u32(0..60), down },
        3 => Fault::Close { target, drain: rng.u64(0..2) * rng.u64(0..SECOND), down },
        4 => Fault::Pause { target, lasts },
        5 => Fault::BlockApplication { target, lasts },
        6 => Fault::Partition { mask: rng.u32(1..(1 << nodes) - 1), one_way: false, lasts },
        7 => Fault::Partition { mask: rng.u32(1..(1 << nodes) - 1), one_way: true, lasts },
        8 => Fault::Cut { from: machine, to: other, one_way: rng.bool(), lasts },
        9 => Fault::SlowLink { one: machine, other, delay: rng.u64(1..1000) * MS, lasts },
        10 => Fault::Loss { per_mille: *pick(rng, &[5, 50, 300]), lasts },
        11 => Fault::Break { one: machine, other },
        12 => Fault::SlowDisk { target, fsync: rng.u64(1..2000) * MS, lasts },
        13 => Fault::FailDisk { target, down },
        14 if rng.bool() => Fault::SetWallClock { target, by: rng.i64(-100..100) * SECOND as i64 },
        14 => Fault::Sleep { target, by: rng.u64(1..20) * SECOND },
        15 if rng.bool() => Fault::Wipe { target, down },
        15 => Fault::WrongMembers { target, fewer: rng.bool(), down },
        16 => Fault::RollBack { target, copied: rng.u64(0..=at), down },
        17 => Fault::Forge { from: machine, to: other, forgery: *pick(rng, &FORGERIES) },
        _ => Fault::Clone { target, copied: rng.u64(0..=at), lasts: lasts + SECOND },
    }
}
