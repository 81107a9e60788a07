//! Which features and faults a seed draws, in each edition of the rules.

use fastrand::Rng;

use super::faults::{Fault, scheduled};
use super::leadership::add_transfers;
use super::membership::{draw_faults_between_stages, draw_split_bootstrap};
use super::{FAULTS_END_AT, Plan, THINK_MAX, pick};
use crate::workloads::groups::BUSY_PAUSE;
use crate::world::clock::{MS, SECOND, Time};

/// The edition of the rules by which plans are drawn now. A change that draws something new must increase it, and draw
/// from a random generator of its own: then a seed in the corpus (`tests/corpus.txt`, seeds that once failed) still
/// stands for the plan with which it failed.
pub const EDITION: u32 = 49;

/// In most runs, all clients together make about this many calls per second, because more calls would leave less time
/// for other seeds.
const CALLS_PER_SECOND: Time = 40;

impl Plan {
    /// Draws the plan of `seed` by the rules of `edition`. `nodes` is set only for a *guest*, a user's state machine,
    /// whose plans lack most of the later features.
    pub(super) fn of(seed: u64, edition: u32, nodes: Option<usize>) -> Self {
        let has_guest = nodes.is_some();
        let stream = |number: u64| Rng::with_seed(seed ^ 0x5eed_0000_0000_0000 ^ number);
        // Returns the random generator `number` with a probability of `1 / one_in`. Returns `None` for plans with a
        // guest, and for editions before `since`.
        let rare = |since: u32, number: u64, one_in: u32| {
            let mut rng = stream(number);
            (edition >= since && !has_guest && rng.u32(0..one_in) == 0).then_some(rng)
        };
        let mut plan = Self { edition, ..Self::first_edition(seed, nodes) };
        plan.sort_faults();
        if edition >= 16 && !has_guest {
            plan.limit_slow_runs(&mut stream(0x12));
        }
        if let Some(mut rng) = rare(2, 0x02, 8) {
            plan.nodes = *pick(&mut rng, &[3, 3, 5]);
            plan.faults = if rng.u32(0..3) == 0 {
                draw_faults_between_stages(&mut rng, plan.nodes)
            } else {
                draw_split_bootstrap(&mut rng, plan.nodes)
            };
        }
        if edition >= 3 {
            plan.draw_snapshots(&mut stream(0x03));
        }
        if let Some(mut rng) = rare(5, 0x05, 4) {
            plan.draw_install_faults(&mut rng);
        }
        if edition >= 4 {
            add_transfers(&mut stream(0x04), plan.nodes, &mut plan.faults);
        }
        let mut rng = stream(0x06);
        if edition >= 6 && !has_guest && rng.bool() {
            plan.draw_changes(&mut rng);
            let mut rng = stream(0x08);
            if edition >= 8 && rng.bool() {
                plan.draw_names(&mut rng);
            }
            if edition >= 8 && rng.u32(0..4) == 0 {
                let at = rng.u64(12 * SECOND..FAULTS_END_AT - 12 * SECOND);
                let survivor = rng.usize(0..plan.machines());
                plan.faults.push(scheduled(at, Fault::LoseQuorum { survivor }));
            }
        }
        if edition >= 7 && plan.has_install_faults {
            plan.draw_bursts(&mut stream(0x07));
        }
        if edition >= 7 && plan.spares > 0 {
            // With small messages, of which only two may be in flight, a new node would not catch up before the run
            // ends.
            plan.tuning.max_inflight_messages = plan.tuning.max_inflight_messages.max(16);
        }
        if let Some(mut rng) = rare(9, 0x09, 3) {
            match plan.spares {
                0 => plan.draw_old_disk(&mut rng),
                _ => plan.draw_crashes_during_removals(&mut rng),
            }
        }
        let mut rng = stream(0x0a);
        if edition >= 10 && !has_guest {
            match rng.u32(0..12) {
                0 => plan.draw_late_answers(&mut rng),
                1 => plan.draw_slow_transfer_targets(&mut rng),
                _ => {}
            }
        }
        if let Some(mut rng) = rare(11, 0x0b, 3) {
            plan.draw_locks(&mut rng);
        }
        let mut rng = stream(0x0d);
        if let Some(ttl) = plan.lock_ttl
            && edition >= 12
            && rng.u32(0..3) > 0
        {
            plan.draw_gaps(&mut rng, ttl);
        }
        let mut rng = stream(0x0e);
        // Plans with idle periods get no clients without a replica: nodes renew the sessions of such clients, so the
        // cluster would never be idle.
        if edition >= 13 && !has_guest && plan.idle_periods.is_empty() && rng.bool() {
            plan.draw_remotes(&mut rng);
        }
        let mut rng = stream(0x0f);
        if edition >= 13 && plan.spares > 0 && plan.idle_periods.is_empty() && rng.u32(0..8) == 0 {
            plan.draw_sole_voter_crashes(&mut rng);
        } else if edition >= 13 && !has_guest && rng.u32(0..12) == 0 {
            plan.draw_empty_messages(&mut rng);
        }
        let is_small = (plan.spares, plan.remotes) == (0, 0);
        if let Some(mut rng) = rare(14, 0x10, if edition >= 16 { 12 } else { 3 })
            && is_small
        {
            plan.draw_long_isolated_leader(&mut rng);
        }
        if let Some(mut rng) = rare(15, 0x11, 5) {
            plan.keyed_percent = *pick(&mut rng, &[10, 50]);
        }
        if let Some(mut rng) = rare(34, 0x7f, 2) {
            plan.fenced_percent = *pick(&mut rng, &[10, 50]);
        }
        if edition >= 17 && stream(0x13).u32(0..8) > 0 {
            let callers = (plan.machines() * plan.clients) as Time;
            plan.think_time = plan.think_time.max((callers * SECOND / CALLS_PER_SECOND).min(THINK_MAX));
        }
        let mut rng = stream(0x14);
        if edition >= 18 && rng.u32(0..4) == 0 {
            plan.draw_dead_connections(&mut rng);
        }
        if let Some(mut rng) = rare(18, 0x15, 5) {
            let at = rng.u64(SECOND..FAULTS_END_AT - 2 * SECOND);
            plan.faults.push(scheduled(at, Fault::MoveAll { down: rng.u64(1..2000) * MS }));
        }
        if let Some(mut rng) = rare(18, 0x17, 6) {
            plan.draw_entry_limits(&mut rng);
        }
        if let Some(mut rng) = rare(18, 0x18, 4)
            && plan.spares == 0
            && plan.idle_periods.is_empty()
        {
            plan.draw_lost_answers(&mut rng);
        }
        if let Some(mut rng) = rare(19, 0x19, 6)
            && plan.spares == 0
        {
            plan.draw_one_way_dialling(&mut rng);
        }
        plan.detects_process_ends = edition >= 20;
        plan.sees_exits = rare(27, 0x27, 2).is_some();
        // Work under a lock then goes on until its lease ends, even if its process has ended (rule L4).
        plan.tuning.release_locks_on_exit = plan.sees_exits || rare(29, 0x29, 2).is_none();
        let is_simple = plan.idle_periods.is_empty() && plan.cannot_dial.is_empty();
        if let Some(mut rng) = rare(20, 0x20, 6)
            && is_simple
            && plan.spares == 0
        {
            plan.draw_brief_leader_faults(&mut rng);
        }
        if let Some(mut rng) = rare(22, 0x21, 3)
            && is_simple
        {
            plan.draw_groups(&mut rng);
        }
        let mut rng = stream(0x23);
        if edition >= 23 && plan.groups > 0 && rng.bool() {
            plan.replicas = *pick(&mut rng, &[1, 2, 3]);
        }
        if rare(24, 0x24, 3).is_some() && plan.groups > 1 {
            plan.group_pause = BUSY_PAUSE;
        }
        if is_simple && plan.spares == 0 && !plan.keeps_leader {
            if let Some(mut rng) = rare(25, 0x25, 6) {
                plan.faults.clear();
                plan.draw_late_answers(&mut rng);
            } else if let Some(mut rng) = rare(25, 0x26, 6) {
                plan.draw_compacted_calls(&mut rng);
            }
        }
        let lost_groups = rare(31, 0x46, 12).filter(|_| is_simple && plan.spares == 0 && !plan.keeps_leader);
        let loses_groups = lost_groups.is_some();
        if let Some(mut rng) = lost_groups {
            plan.draw_lost_groups(&mut rng);
        }
        plan.checks_replays = plan.takes_snapshots && plan.idle_periods.is_empty() && rare(30, 0x30, 2).is_some();
        plan.applies_in_steps = rare(32, 0x46, if plan.checks_replays { 2 } else { 10 }).is_some();
        let may_move = plan.groups > 0 && !plan.keeps_leader && !loses_groups;
        if let Some(mut rng) = rare(31, 0x45, 3)
            && may_move
        {
            plan.draw_locks_in_moving_groups(&mut rng);
        }
        if let Some(mut rng) = rare(31, 0x41, 5) {
            (plan.uses_tools, plan.releases_locks_of_clients) = (true, rng.bool());
        }
        if let Some(mut rng) = rare(31, 0x42, 6) {
            plan.draw_bandwidths(&mut rng);
        }
        if let Some(mut rng) = rare(33, 0x50, 2) {
            plan.tuning.log_bytes = *pick(&mut rng, &[1000, 6000]);
        }
        plan.has_spare_disks = rare(34, 0x70, 4).is_some() && !plan.has_install_faults;
        plan.takes_metadata_snapshots = rare(34, 0x71, 5).is_some();
        plan.has_durable_state |= plan.takes_metadata_snapshots;
        if let Some(mut rng) = rare(40, 0xa1, 3)
            && plan.takes_snapshots
        {
            plan.draw_retention(&mut rng);
        }
        if let Some(mut rng) = rare(43, 0xc6, 3)
            && !plan.has_install_faults
        {
            plan.tuning.catch_up_entries = *pick(&mut rng, &[100, 1000]);
        }
        if let Some(mut rng) = rare(45, 0xd1, 4)
            && is_simple
            && !plan.keeps_leader
            && !loses_groups
        {
            plan.draw_changing_addresses(&mut rng);
        }
        if let Some(mut rng) = rare(46, 0xe1, 5)
            && is_simple
            && !plan.keeps_leader
            && !loses_groups
        {
            plan.draw_duplicates(&mut rng);
        }
        // These plans have nothing of the above, because any other fault or caller would change what is counted.
        let plain = |nodes| Self { edition, uses_files: false, ..Self::first_edition(seed, Some(nodes)) };
        if let Some(mut rng) = rare(31, 0x43, 20) {
            plan = plain(3);
            plan.draw_load(&mut rng);
        } else if let Some(mut rng) = rare(31, 0x44, 30) {
            plan = plain(*pick(&mut rng, &[3, 5]));
            plan.draw_idleness(&mut rng);
        } else if let Some(mut rng) = rare(33, 0x5a, 20) {
            plan = plain(*pick(&mut rng, &[4, 5]));
            plan.draw_moving_and_failing_replicas(&mut rng);
        } else if let Some(mut rng) = rare(35, 0x6a, 12) {
            plan = plain(3);
            plan.draw_scaling(&mut rng);
            if let Some(mut rng) = rare(38, 0x9d, 2) {
                plan.draw_slow_moves(&mut rng);
            }
        } else if let Some(mut rng) = rare(36, 0x7e, 20) {
            plan = plain(*pick(&mut rng, &[3, 5]));
            plan.draw_shards(&mut rng);
        } else if let Some(mut rng) = rare(37, 0x7f, 40) {
            plan = plain(3);
            plan.draw_skipped_time(&mut rng);
        } else if let Some(mut rng) = rare(38, 0x8a, 16) {
            plan = plain(3);
            plan.draw_returning_seeds(&mut rng);
        } else if let Some(mut rng) = rare(39, 0x9e, 12) {
            plan = plain(*pick(&mut rng, &[3, 3, 5]));
            plan.draw_partial_failures(&mut rng);
        } else if let Some(mut rng) = rare(41, 0xb1, 100) {
            plan = plain(*pick(&mut rng, &[3, 3, 5]));
            plan.draw_partial_partition(&mut rng);
        } else if let Some(mut rng) = rare(41, 0xb2, 100) {
            plan = plain(5);
            plan.draw_clones(&mut rng);
        } else if let Some(mut rng) = rare(42, 0xb3, 60) {
            plan = plain(*pick(&mut rng, &[3, 3, 5]));
            plan.draw_stalls(&mut rng);
        } else if let Some(mut rng) = rare(44, 0xb4, 80) {
            plan = plain(*pick(&mut rng, &[3, 3, 5]));
            plan.draw_common_stall(&mut rng);
        } else if let Some(mut rng) = rare(46, 0xe0, 50) {
            plan = plain(*pick(&mut rng, &[3, 5, 5, 5]));
            plan.draw_deposed_leaders(&mut rng);
        } else if let Some(mut rng) = rare(47, 0xe3, 3)
            && plan.uses_files
        {
            plan = plain(*pick(&mut rng, &[3, 5, 5]));
            plan.draw_damage(&mut rng);
        } else if let Some(mut rng) = rare(48, 0xf1, 60) {
            plan = plain(3);
            plan.draw_lost_first_disk(&mut rng);
        } else if let Some(mut rng) = rare(48, 0xf2, 4)
            && plan.remotes > 0
        {
            plan.draw_foreign_clusters(&mut rng);
        } else if let Some(mut rng) = rare(49, 0xf3, 20) {
            plan = plain(*pick(&mut rng, &[3, 3, 5]));
            plan.draw_damaged_snapshots(&mut rng);
        }
        if let Some(mut rng) = rare(47, 0xe2, 3) {
            plan.draw_remote_clocks(&mut rng);
        }
        // Editions before 4 keep the faults during the cluster's formation in the order in which they were drawn.
        if edition >= 4 {
            plan.sort_faults();
        }
        plan
    }

    /// Makes runs with constant load or real files rare: each takes as long as several others, and finds no more bugs.
    fn limit_slow_runs(&mut self, rng: &mut Rng) {
        self.uses_files &= rng.bool();
        if rng.u32(0..8) > 0 {
            self.think_time = self.think_time.max(150 * MS);
        }
    }
}

#[cfg(all(test, feature = "mutants"))]
mod tests {
    use super::*;
    use crate::world::trace::hash_pair;

    /// A seed in the corpus keeps its plan, whatever later editions draw.
    #[test]
    fn an_edition_keeps_its_plans() {
        let drawn = |edition| {
            let plans = (0..200).map(|seed| Plan::of_edition(seed, edition));
            plans.fold(0, |sum, plan| {
                let sum = hash_pair(sum, (plan.nodes * 10 + plan.clients) as u64);
                let sum = if edition < 17 { sum } else { hash_pair(sum, plan.think_time) };
                plan.faults.iter().fold(sum, |sum, fault| hash_pair(sum, fault.at))
            })
        };
        assert_eq!((drawn(1), drawn(2)), (0xb459eed0f8dba80b, 0x9b62ac3fbbe5ea9b));
        assert_eq!(
            (drawn(3), drawn(4), drawn(5), drawn(6), drawn(7), drawn(8), drawn(9)),
            (
                drawn(2),
                0x00c66fb9b10e60f9,
                0x896d93506a4cbdf3,
                0xe863b044bae60b35,
                0xf13f60d2801fc9af,
                0xe5618d559e6e330a,
                0x78e36e22218d0530,
            ),
        );
        assert_eq!(drawn(10), 0x0f538f1e9af3d94f);
        assert_eq!((drawn(11), drawn(12)), (drawn(10), 0x296d3a5a391ba944));
        assert_eq!(drawn(13), 0x2590720255e785b1);
        assert_eq!((drawn(14), drawn(15)), (0xf606190d4bb8759f, drawn(14)));
        assert_eq!(drawn(16), 0x079ccb8197378d77);
        assert_eq!(drawn(17), 0x16c58f3910eeb2dd);
        assert_eq!(drawn(18), 0x80858fad0e3ac94f);
        assert_eq!(drawn(19), 0x5e31a9a41639a10a);
        assert_eq!(drawn(20), 0xeb3af03257dbe104);
        assert_eq!(drawn(21), drawn(20));
        assert_eq!(drawn(22), 0x82ef9b3c09190c36);
        assert_eq!(drawn(23), drawn(22));
        assert_eq!(drawn(24), drawn(22));
        assert_eq!(drawn(25), 0x919099561cd2a4aa);
        assert_eq!(drawn(26), drawn(25));
        assert_eq!(drawn(27), drawn(25));
        assert_eq!(drawn(28), drawn(25));
        assert_eq!(drawn(29), drawn(25));
        assert_eq!(drawn(30), drawn(25));
        assert_eq!(drawn(31), 0xa776f269c6405152);
        assert_eq!(drawn(32), 0x68002ab2955bd25a);
        assert_eq!(drawn(33), 0x39a99a663288b9da);
        assert_eq!(drawn(34), drawn(33));
        assert_eq!((drawn(35), drawn(36)), (0x531255cbf0c648a7, 0xcf0be1b8b1e0a306));
        assert_eq!(drawn(37), 0x3aa32d9648851452);
        assert_eq!(drawn(38), 0x515f474cc4d89b08);
        assert_eq!(drawn(39), 0xa4509f14bd3690f3);
        assert_eq!(drawn(40), drawn(39));
        assert_eq!(drawn(41), 0x78d4b3093b8ebabe);
        assert_eq!(drawn(42), 0xe7e8199012119909);
        assert_eq!(drawn(43), drawn(42));
        assert_eq!(drawn(44), 0x088675108043840d);
        assert_eq!(drawn(45), 0xef4be83db4164294);
        assert_eq!(drawn(46), 0x5390bb54e97a7db1);
        assert_eq!(drawn(47), 0xb21cfcff495d4dea);
        assert_eq!(drawn(48), 0xc0b8132e2b1c7453);
        assert_eq!(drawn(49), 0xd2e6c50c77a73a60);
        assert_eq!(EDITION, 49, "a new edition needs a line of its own here");
    }
}
