//! Tests of the simulator itself. Deliberate bugs test its checkers: `make sim-mutants`.

use std::collections::{BTreeSet, HashSet};
use std::mem::discriminant;
use std::process::ExitCode;
use std::time::Duration;

use super::checkers::skips::{Reason, SkipTotals};
use super::cli::shrink::shrink;
use super::cli::{SEEDS_PER_MUTANT, find_mutant, on_all_processors, run_seeds};
use super::faults::gray_failures::{FAULTS_BEGIN, STALL_LASTS};
use super::plan::{Fault, LAST_CALLS, Plan, Target, scheduled};
use super::run;
use super::workloads::groups::BUSY_PAUSE;
use super::world::clock::{ClientClock, MS, SECOND, Time};
use super::world::network::FIRST_REMOTE;
use super::world::{RunFigures, World};
use crate::engine::preferred_leader;
use crate::mutants::{Mutant, set as set_mutant};

/// The same fast allocator as in `main.rs`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How many rounds a test runs: few in `make test-slow`, more in `make nightly` (AIORAFT_NIGHTLY=1).
fn rounds<T>(few: T, nightly: T) -> T {
    if std::env::var_os("AIORAFT_NIGHTLY").is_some() { nightly } else { few }
}

/// `make sim` runs new ones. At night these are all the seeds that are tried on a deliberate bug: one that failed
/// without a bug would seem to find every bug.
#[test]
fn the_first_seeds_find_nothing() {
    assert_eq!(run_seeds(1, rounds(4, SEEDS_PER_MUTANT), Duration::from_secs(3600)), ExitCode::SUCCESS);
}

#[test]
fn a_seed_decides_everything() {
    for seed in 0..rounds(2, 50) {
        let plan = Plan::new(seed);
        let (one, other) = (run(&plan, false), run(&plan, false));
        assert_eq!((one.trace, one.figures), (other.trace, other.figures), "seed {seed}");
        assert_eq!(one.violation, other.violation, "seed {seed}");
        assert!(one.figures.events > 10_000, "seed {seed} exercises too little: {}", one.figures);
    }
}

/// `make test-slow` runs the newest seed of each edition, and the newest with each kind of fault.
#[test]
fn the_seeds_of_the_corpus_pass() {
    let lines = include_str!("tests/corpus.txt").lines().filter(|line| !line.starts_with('#'));
    let plans = lines.rev().map(|line| {
        let mut words = line.split_whitespace();
        let edition = words.next().and_then(|word| word.parse().ok()).expect("an edition");
        let seed = words.next().and_then(|word| word.parse().ok()).expect("a seed");
        Plan::of_edition(seed, edition)
    });
    let (mut editions, mut faults) = (HashSet::new(), HashSet::new());
    let is_chosen = |plan: &Plan| {
        let known = faults.len();
        faults.extend(plan.faults.iter().map(|it| discriminant(&it.fault)));
        rounds(editions.insert(plan.edition) || faults.len() > known, true)
    };
    on_all_processors(plans.filter(is_chosen), |plan| {
        let violation = run(&plan, false).violation;
        assert!(violation.is_none(), "seed {} of edition {}: {}", plan.seed, plan.edition, violation.unwrap());
    });
}

/// Two busy groups get their leaders on different nodes, even if both have the same preferred leader.
#[test]
fn the_leaders_of_busy_groups_go_to_different_nodes() {
    let mut shared_preferences = 0;
    for seed in 0..rounds(4, 8) {
        let plan = Plan { nodes: 3, uses_files: false, faults: Vec::new(), ..Plan::of_edition(seed, 1) };
        let mut world = World::new(&Plan { groups: 2, group_pause: BUSY_PAUSE, ..plan }, false);
        assert!(world.run().is_ok(), "seed {seed}");
        let node = &world.machines[0].process.as_ref().unwrap().node;
        let groups = node.main_log().engine.groups().iter().map(|(group, _)| group).collect::<Vec<_>>();
        let preferred = groups.iter().filter_map(|group| preferred_leader(*group, &[1, 2, 3])).collect::<BTreeSet<_>>();
        let leaders = groups.iter().filter_map(|group| node.group(*group)?.engine.leader().0).collect::<BTreeSet<_>>();
        assert_eq!((groups.len(), leaders.len()), (2, 2), "seed {seed}");
        shared_preferences += usize::from(preferred.len() == 1);
    }
    assert!(shared_preferences > 0, "no seed gave both groups the same preferred leader");
}

/// Checks that the faults have an effect: packets are lost and duplicated, and a client that switches to another
/// node really sends commands twice.
#[test]
fn packets_are_lost_late_and_duplicated_and_so_are_clients_commands() {
    /// The first seed in which remote clients (processes without a replica) use groups. About one seed in thirty does.
    const FIRST_SEED: u64 = 43;
    let mut total = RunFigures::default();
    for seed in FIRST_SEED..FIRST_SEED + 200 {
        total.add(&run(&Plan::new(seed), false).figures);
        let RunFigures {
            lost,
            late,
            duplicated,
            resent_commands,
            expired,
            leader_ends_detected,
            remote_calls_of_groups,
            hibernations,
            attached,
            ..
        } = total;
        if ![
            lost,
            late,
            duplicated,
            resent_commands,
            expired,
            leader_ends_detected,
            remote_calls_of_groups,
            hibernations,
            attached,
        ]
        .contains(&0)
        {
            return;
        }
    }
    panic!("one of these never happens: {total}");
}

/// Each kind of checker finds a deliberate bug. `make test-slow` tries only the first few. `make sim-mutants` tries all.
#[test]
fn deliberate_bugs_are_found() {
    let expected = [
        (Mutant::SkipSessionTable, "exactly once"),
        (Mutant::ResendProbes, "a catch-up sends few bytes twice"),
        (Mutant::TimedOutMeansNotCommitted, "reported outcomes are correct"),
        (Mutant::BarrierIgnoresCursor, "linearizability"),
        (Mutant::TimestampFromApplied, "time never runs back"),
        (Mutant::TimestampFromLastEntry, "time keeps pace"),
        (Mutant::CountTimeTwice, "time keeps pace"),
        (Mutant::SkipTimeForPeers, "time keeps pace"),
        (Mutant::SkipTimeWithoutRenewal, "one holder at a time"),
        (Mutant::LoseWaiters, "every await ends"),
        (Mutant::UnboundedSessions, "bounded memory"),
        (Mutant::ForgetSkipped, "commits() is what was applied"),
        (Mutant::CountLearnersVote, "the members are what the log says"),
        (Mutant::PromoteStaleLearner, "only voters count"),
        (Mutant::CloseWithoutHandOver, "the cluster follows its policy"),
        (Mutant::KeepLostVoters, "the cluster follows its policy"),
        (Mutant::IgnoreZones, "the cluster follows its policy"),
        (Mutant::IgnorePriority, "the cluster follows its policy"),
        (Mutant::ForgetAtOnce, "the cluster follows its policy"),
        (Mutant::TrustDuplicatedReads, "linearizability"),
        (Mutant::ReadBeforeOwnTerm, "a majority confirms a read"),
        (Mutant::ReadIgnoresOutgoingVoters, "a majority confirms a read"),
        (Mutant::ReadCountsLearner, "a majority confirms a read"),
        (Mutant::RecoverDropsTail, "a recovered cluster supersedes the former one"),
        (Mutant::ApplyDuplicates, "exactly once"),
        (Mutant::LoseClaimAnswers, "one holder at a time"),
        (Mutant::FenceCheckedEarly, "fences hold"),
        (Mutant::PresenceNeverReturns, "shards are shared evenly"),
        (Mutant::ShardsWithoutRemainder, "shards are shared evenly"),
        (Mutant::ShardsAllMove, "shards are shared evenly"),
        (Mutant::FreeShardsUnnoticed, "shards are shared evenly"),
        (Mutant::ForgetLostLeader, "no needless election"),
        (Mutant::RemoveWithoutSeal, "groups are isolated"),
        (Mutant::GroupsReuseIndexes, "groups are isolated"),
        (Mutant::RecoverReusesGroupIds, "groups are isolated"),
        (Mutant::ClientForgetsLostHost, "reported outcomes are correct"),
        (Mutant::ClientTrustsLastRefusal, "reported outcomes are correct"),
        (Mutant::DeclineRetriedCommands, "reported outcomes are correct"),
        (Mutant::ClientCloseMeansNotCommitted, "reported outcomes are correct"),
        (Mutant::ClientRetriesInNextSession, "exactly once"),
        (Mutant::ClientIgnoresRecovery, "a recovery ends sessions"),
        (Mutant::FreeEarlierLocks, "one holder at a time"),
        (Mutant::ReleaseTooEarly, "one holder at a time"),
        (Mutant::BackupWithoutReadIndex, "backups are not stale"),
        (Mutant::ResendOverdue, "one entry for a command"),
        (Mutant::IgnoreSendBudget, "an overload drains"),
        (Mutant::NeverHibernate, "idle groups rest"),
        (Mutant::HibernateOnlyWithAll, "idle groups rest"),
        (Mutant::NoLogBudget, "one budget for all logs"),
        (Mutant::CompactOnlyMainLog, "bounded logs"),
        (Mutant::WithdrawUnderLocks, "locks outlive moves"),
        (Mutant::NeverRebuild, "groups are isolated"),
        (Mutant::RestartClaimNumbers, "one holder at a time"),
    ];
    let missed = parking_lot::Mutex::new(Vec::new());
    on_all_processors(expected.into_iter().take(rounds(6, usize::MAX)), |(mutant, checker)| {
        if find_mutant(mutant, Some(checker), SEEDS_PER_MUTANT).is_none() {
            missed.lock().push((mutant, checker));
        }
    });
    assert_eq!(missed.into_inner(), []);
}

#[test]
fn m5_v4_seeds_return_to_their_cluster_and_get_its_votes() {
    let returns = |plan: &Plan| plan.faults.iter().any(|it| matches!(it.fault, Fault::SeedReturns { .. }));
    let scaled = (1..).map(Plan::new).filter(|plan| plan.scaling.is_some());
    let failed = scaled.take(rounds(1, 200)).filter_map(|it| Some((it.seed, run(&it, false).violation?)));
    assert_eq!(failed.collect::<Vec<_>>(), []);
    let bugs = [
        (Mutant::BootstrapBesideCluster, "there is one cluster"),
        (Mutant::BootstrapWithoutListening, "there is one cluster"),
        (Mutant::SeedsCloseAtOnce, "the cluster follows its policy"),
        (Mutant::VotesNeverReturn, "the cluster follows its policy"),
    ];
    for (mutant, checker) in bugs.into_iter().take(rounds(1, 4)) {
        set_mutant(Some(mutant));
        let plans = (1..=SEEDS_PER_MUTANT).map(Plan::new).filter(returns);
        let is_found = plans.filter_map(|it| run(&it, false).violation).any(|it| it.checker == checker);
        set_mutant(None);
        assert!(is_found, "{mutant:?}");
    }
}

/// Runs plans of one kind, which must pass, and must show each of these bugs as a second cluster.
fn assert_one_cluster(is_chosen: fn(&Plan) -> bool, bugs: &[Mutant]) {
    let plans = || (1..).map(Plan::new).filter(is_chosen);
    on_all_processors(plans().take(rounds(2, 200)), |plan| {
        let violation = run(&plan, false).violation;
        assert!(violation.is_none(), "seed {}: {violation:?}", plan.seed);
    });
    for mutant in bugs {
        set_mutant(Some(*mutant));
        let mut violations = plans().take(10).filter_map(|plan| run(&plan, false).violation);
        let is_found = violations.any(|violation| violation.checker == "there is one cluster");
        set_mutant(None);
        assert!(is_found, "{mutant:?}");
    }
}

#[test]
fn m5_a_first_node_that_has_lost_its_disk_bootstraps_no_second_cluster() {
    let bugs = [Mutant::BootstrapBesideCluster, Mutant::BootstrapWithoutListening];
    assert_one_cluster(|plan| plan.loses_first_disk, &bugs);
}

#[test]
fn m11_clients_do_not_use_another_cluster_at_their_addresses() {
    let has_foreign_cluster = |plan: &Plan| plan.faults.iter().any(|it| matches!(it.fault, Fault::ForeignCluster(_)));
    assert_one_cluster(has_foreign_cluster, &[Mutant::ClientUsesAnyCluster]);
}

#[test]
fn m10_members_find_each_other_through_their_seed_after_their_addresses_have_changed() {
    let plans = || (1..).map(Plan::new).filter(|plan| plan.has_shared_seed);
    on_all_processors(plans().take(rounds(4, 500)), |plan| {
        let violation = run(&plan, false).violation;
        assert!(violation.is_none(), "seed {}: {violation:?}", plan.seed);
    });
    set_mutant(Some(Mutant::SeedsOnlyAtStart));
    let is_found = plans().take(20).any(|plan| run(&plan, false).violation.is_some());
    set_mutant(None);
    assert!(is_found);
}

#[test]
fn a_shorter_schedule_fails_as_well() {
    set_mutant(Some(Mutant::SkipSessionTable));
    let plan = (1..).map(Plan::new).find(|plan| run(plan, false).violation.is_some()).unwrap();
    let (shortest, outcome) = shrink(&plan);
    set_mutant(None);
    assert!(outcome.violation.is_some());
    assert!(shortest.faults.len() < plan.faults.len(), "{} of {}", shortest.faults.len(), plan.faults.len());
    assert!(!outcome.transcript.is_empty());
}

#[test]
fn v3_groups_that_are_slow_to_move_outlive_a_scale_down() {
    let plans = (1..).map(Plan::new).filter(|plan| plan.move_time > 0);
    on_all_processors(plans.take(rounds(1, 30)), |plan| {
        let violation = run(&plan, false).violation;
        assert!(violation.is_none(), "seed {}: {violation:?}", plan.seed);
    });
}

#[test]
fn t1_locks_and_sessions_outlast_skipped_time() {
    let skips = |plan: &Plan| plan.faults.iter().any(|it| matches!(it.fault, Fault::SkipTime { .. }));
    for plan in (1..).map(Plan::new).filter(skips).take(rounds(1, 30)) {
        let violation = run(&plan, false).violation;
        assert!(violation.is_none(), "seed {}: {violation:?}", plan.seed);
    }
}

/// A client measures its lease on its own clock. If that is far too slow, the client still relies on a lock that the
/// cluster has granted again.
#[test]
fn l1_a_client_keeps_a_lock_too_long_only_if_its_clock_drifts_beyond_the_limit() {
    let plans = (1..).map(Plan::new).filter(|plan| !plan.remote_clocks.is_empty() && plan.remotes_use_locks());
    let found = plans.take(10).find_map(|plan| {
        let remote_clocks = vec![ClientClock { drift_ppm: -750_000 }; plan.remotes];
        let violation = run(&Plan { remote_clocks, ..plan.clone() }, false).violation?;
        Some((plan, violation))
    });
    let (plan, violation) = found.expect("no checker has noticed the slow clocks");
    assert_eq!(violation.checker, "one holder at a time", "seed {}: {violation}", plan.seed);
    let names_client = |remote| violation.reason.contains(&format!("which machine {} holds", FIRST_REMOTE + remote));
    assert!((0..plan.remotes).any(names_client), "seed {}: {violation}", plan.seed);
    assert_eq!(run(&plan, false).violation, None, "seed {}", plan.seed);
}

#[test]
fn c6_duplicated_messages_let_no_deposed_leader_serve_a_read() {
    let is_isolation = |fault| matches!(fault, Fault::Duplicate { .. } | Fault::Isolate { .. });
    let deposes_leaders = |plan: &Plan| plan.has_duplicates && plan.faults.iter().all(|it| is_isolation(it.fault));
    let mut plans = (1..=SEEDS_PER_MUTANT).map(Plan::new).filter(|plan| plan.nodes == 5 && deposes_leaders(plan));
    set_mutant(Some(Mutant::TrustDuplicatedReads));
    let found = plans.find_map(|plan| Some((run(&plan, false).violation?, plan)));
    set_mutant(None);
    let (violation, plan) = found.expect("no checker has noticed a stale read");
    assert_eq!(violation.checker, "linearizability", "seed {}: {violation}", plan.seed);
    assert_eq!(run(&plan, false).violation, None, "seed {}", plan.seed);
}

/// The checker of shards cannot judge a run in which a machine lags, so a bug that causes lag must fail in this way.
#[test]
fn runs_that_always_skip_a_check_fail_together() {
    let mut plan = (1..).map(Plan::new).find(|plan| plan.shards > 0 && plan.nodes == 3).unwrap();
    let lag = Fault::BlockApplication { target: Target::Machine(0), lasts: 2 * SECOND };
    plan.faults = vec![scheduled(LAST_CALLS - 3 * SECOND, lag)];
    let outcome = run(&plan, false);
    assert_eq!(outcome.violation, None);
    let mut totals = SkipTotals::default();
    (0..10).for_each(|_| totals.add(&outcome.skips));
    assert!(totals.excessive().contains(&("shards are shared evenly", Reason::Lag)), "{totals}");
}

#[test]
fn v3_a_drain_that_ends_at_its_deadline_strands_a_group() {
    set_mutant(Some(Mutant::HandOverIgnoresProgress));
    let mut plans = (1..).map(Plan::new).filter(|plan| plan.move_time > 0).take(30);
    let found = plans.find_map(|plan| run(&plan, false).violation);
    set_mutant(None);
    assert_eq!(found.map(|it| it.checker), Some("clean stops strand no group"));
}

/// The runs with partial failures, and a fault of each of these kinds.
fn runs_with(kinds: &[IsFault]) -> impl Iterator<Item = Plan> + '_ {
    let has = |plan: &Plan, is_kind: &IsFault| plan.faults.iter().any(|scheduled| is_kind(&scheduled.fault));
    (1..).map(Plan::new).filter(move |plan| plan.commit_within.is_some() && kinds.iter().all(|kind| has(plan, kind)))
}

type IsFault = fn(&Fault) -> bool;

#[test]
fn h1_h2_h3_commands_commit_despite_partial_failures() {
    let hung_leader: IsFault = |fault| matches!(fault, Fault::HangDisk { target: Target::LeaderOr(_) });
    let restart: IsFault = |fault| matches!(fault, Fault::Crash { .. });
    let long_absence: IsFault = |fault| matches!(fault, Fault::Crash { down, .. } if *down > SECOND);
    let faults_and_bugs: [(&[IsFault], Mutant); 7] = [
        (&[hung_leader], Mutant::HungLeaderStays),
        (&[hung_leader, restart], Mutant::HungLeaderStays),
        (&[|fault| matches!(fault, Fault::SlowDisk { .. })], Mutant::ImpatientElections),
        (&[|fault| matches!(fault, Fault::HangDisk { .. })], Mutant::CountEveryConnection),
        (&[|fault| matches!(fault, Fault::DeployFaultyBuild { .. })], Mutant::CountEveryConnection),
        (&[long_absence], Mutant::CountEveryConnection),
        (&[|fault| matches!(fault, Fault::Cut { .. })], Mutant::OverlookPartialPartitions),
    ];
    for (kinds, mutant) in faults_and_bugs {
        on_all_processors(runs_with(kinds).take(rounds(2, 60)), |plan| {
            let violation = run(&plan, false).violation;
            assert!(violation.is_none(), "seed {}: {violation:?}", plan.seed);
        });
        set_mutant(Some(mutant));
        let found = runs_with(kinds).take(10).find_map(|plan| run(&plan, false).violation);
        set_mutant(None);
        assert_eq!(found.map(|violation| violation.checker), Some("a working majority commits"), "{mutant:?}");
    }
}

#[test]
fn h4_a_stalled_leader_hands_over_if_another_application_runs() {
    let with_stalls = || (1..).map(Plan::new).filter(|plan| !plan.stalled_applications().is_empty());
    on_all_processors(with_stalls().take(rounds(12, 100)), |plan| {
        let violation = run(&plan, false).violation;
        assert!(violation.is_none(), "seed {}: {violation:?}", plan.seed);
    });
    set_mutant(Some(Mutant::StalledLeaderStays));
    let found =
        with_stalls().take_while(|plan| plan.seed <= SEEDS_PER_MUTANT).find_map(|plan| run(&plan, false).violation);
    set_mutant(None);
    assert_eq!(found.map(|violation| violation.checker), Some("a stalled leader hands over"));
}

/// Runs in which all applications stall together, and the leader's resumes `delay` after the others.
fn common_stalls(delay: Time) -> impl Iterator<Item = Plan> {
    // Later editions draw a delay of their own.
    let plans = (1..).map(|seed| Plan::of_edition(seed, 43));
    let stalls_all = |plan: &Plan| plan.stalled_applications().contains(&Target::Machine(0));
    plans.filter(stalls_all).map(move |mut plan| {
        plan.prolong_stall_of_leader(delay);
        plan
    })
}

#[test]
fn h4_leadership_stays_when_all_applications_resume_at_about_the_same_time() {
    let plans = [0, 50 * MS, 2 * SECOND].into_iter().flat_map(|delay| common_stalls(delay).take(rounds(2, 20)));
    on_all_processors(plans, |plan| {
        let violation = run(&plan, false).violation;
        assert!(violation.is_none(), "seed {}: {violation:?}", plan.seed);
    });
    set_mutant(Some(Mutant::YieldToFirstResumed));
    let found = common_stalls(SECOND).take(1).find_map(|plan| run(&plan, false).violation);
    set_mutant(None);
    assert_eq!(found.map(|violation| violation.checker), Some("a stalled leader hands over"));
}

#[test]
fn h4_a_leader_that_stays_stalled_after_the_others_have_resumed_hands_over() {
    let plan = common_stalls(10 * SECOND).next().unwrap();
    let mut world = World::new(&plan, false);
    let mut leader_at = |time| {
        while world.step(time) {}
        world.resolve(Target::LeaderOr(0))
    };
    let others_resume = FAULTS_BEGIN + STALL_LASTS;
    assert_ne!(leader_at(others_resume), leader_at(others_resume + 5 * SECOND));
}

#[test]
fn m9_members_notice_that_they_have_admitted_different_clones() {
    let with_clones = || (1..).map(Plan::new).filter(Plan::has_clones);
    on_all_processors(with_clones().take(rounds(6, 60)), |plan| {
        let violation = run(&plan, false).violation;
        assert!(violation.is_none(), "seed {}: {violation:?}", plan.seed);
    });
    set_mutant(Some(Mutant::OverlookClones));
    let found = with_clones().take(1).find_map(|plan| run(&plan, false).violation);
    set_mutant(None);
    assert_eq!(found.map(|violation| violation.checker), Some("clones are detected"));
}

#[test]
fn d3_a_node_with_damaged_files_stops_and_spreads_no_wrong_data() {
    let with_damage = || (1..).map(Plan::new).filter(Plan::has_damage);
    let total = parking_lot::Mutex::new(RunFigures::default());
    on_all_processors(with_damage().take(rounds(2, 100)), |plan| {
        let outcome = run(&plan, false);
        assert!(outcome.violation.is_none(), "seed {}: {:?}", plan.seed, outcome.violation);
        total.lock().add(&outcome.figures);
    });
    let total = total.into_inner();
    assert!(total.damaged > 0 && total.stopped_by_damage > 0, "{total}");
    assert!(rounds(true, total.damaged_transfers > 0), "{total}");
    set_mutant(Some(Mutant::IgnoreGuard));
    let mut plans = with_damage().take_while(|plan| plan.seed <= SEEDS_PER_MUTANT);
    let found = plans.find_map(|plan| run(&plan, false).violation);
    set_mutant(None);
    assert_eq!(found.map(|violation| violation.checker), Some("lost data is detected"));
}

#[test]
fn d11_a_cluster_heals_after_the_snapshots_of_running_nodes_were_damaged() {
    let with_damage = || (1..).map(Plan::new).filter(|plan| plan.has_replaceable_damage);
    let total = parking_lot::Mutex::new(RunFigures::default());
    on_all_processors(with_damage().take(rounds(3, 300)), |plan| {
        let outcome = run(&plan, false);
        assert!(outcome.violation.is_none(), "seed {}: {:?}", plan.seed, outcome.violation);
        total.lock().add(&outcome.figures);
    });
    assert!(total.lock().damaged_transfers > 0, "{}", total.lock());
    set_mutant(Some(Mutant::ResendDamagedSnapshot));
    let plans = with_damage().take_while(|plan| plan.seed <= SEEDS_PER_MUTANT);
    let found =
        plans.filter(|plan| !plan.uses_tools && !plan.checks_replays).find_map(|plan| run(&plan, false).violation);
    set_mutant(None);
    assert!(found.is_some(), "a follower that never catches up goes unnoticed");
}

#[test]
fn a1_a2_a_point_in_time_backup_has_the_state_that_replicas_had_then() {
    let with_retention = || (1..).map(Plan::new).filter(|plan| plan.tuning.retention.is_some());
    let total = parking_lot::Mutex::new(RunFigures::default());
    on_all_processors(with_retention().take(rounds(4, 200)), |plan| {
        let outcome = run(&plan, false);
        assert!(outcome.violation.is_none(), "seed {}: {:?}", plan.seed, outcome.violation);
        total.lock().add(&outcome.figures);
    });
    assert!(total.lock().point_in_time_backups > 50, "{}", total.lock());
    for mutant in [Mutant::RetainWithoutSkipped, Mutant::TailWithSkipped] {
        set_mutant(Some(mutant));
        let duplicates_commands = |plan: &Plan| plan.keyed_percent > 0;
        let found = with_retention().filter(duplicates_commands).take(10).find_map(|plan| run(&plan, false).violation);
        set_mutant(None);
        let checker = found.map(|violation| violation.checker);
        assert!(matches!(checker, Some("replicas agree" | "commits() is what was applied")), "{mutant:?}: {checker:?}");
    }
}
