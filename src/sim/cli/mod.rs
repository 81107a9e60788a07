//! The command line of `make sim` and `make sim-mutants`, and the check of histories for `make chaos`.
//!
//! A *mutant* is a deliberate bug, which the checkers must find. An *edition* is a version of the rules by which a seed
//! is turned into a plan.
//!
//! | module | what it is |
//! |---|---|
//! | `shrink` | the search for a shorter schedule of faults that still fails |
//! | `recorded_history` | histories that real clients have recorded, for the linearizability check |

#[cfg(feature = "mutants")]
pub(super) mod recorded_history;
#[cfg(feature = "mutants")]
pub(super) mod shrink;

use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use self::recorded_history::{Histories, Judgement};
use self::shrink::shrink;
use super::checkers::Violation;
use super::checkers::calls::linearization_search::{UNDECIDED_PER_MILLE_MAX, are_too_many_undecided};
use super::checkers::skips::{SHARE_MAX, SkipTotals};
use super::plan::{EDITION, END, Plan};
use super::workloads::objects::kind;
use super::world::clock::SECOND;
use super::{RunFigures, run};
use crate::mutants::{self, Mutant};

/// Each deliberate bug must be found within this many seeds.
pub const SEEDS_PER_MUTANT: u64 = 400;

/// How often `sim seeds` prints its progress.
const PROGRESS_EVERY: Duration = Duration::from_secs(60);

/// How many lines of a transcript are printed. The whole transcript is in a file.
const LINES_PRINTED: usize = 60;

/// How many of the incorrect histories are printed.
const WRONG_PRINTED: usize = 3;

const USAGE: &str = "usage: sim seeds COUNT [FIRST] [SECONDS] | sim seed SEED [EDITION] | sim tell SEED [EDITION] | sim mutants [NAME] \
     | sim judge FILE...";

/// Runs the command that the arguments name.
pub fn main() -> ExitCode {
    // A panic is one of the possible results of a run, and is reported as such.
    std::panic::set_hook(Box::new(|_| {}));
    let arguments = std::env::args().skip(1).collect::<Vec<_>>();
    let number = |at: usize| arguments.get(at).and_then(|text| text.parse::<u64>().ok());
    match (arguments.first().map(String::as_str), number(1)) {
        (Some("seeds"), Some(count)) => {
            let first = number(2).unwrap_or_else(new_seed);
            run_seeds(first, count, number(3).map_or(Duration::MAX, Duration::from_secs))
        }
        (Some("seed"), Some(seed)) => run_one_seed(seed, number(2).map_or(EDITION, |edition| edition as u32)),
        (Some("tell"), Some(seed)) => print_transcript(seed, number(2).map_or(EDITION, |edition| edition as u32)),
        (Some("mutants"), _) => mutants(arguments.get(1).map(String::as_str)),
        (Some("judge"), _) if arguments.len() > 1 => judge(&arguments[1..]),
        _ => {
            eprintln!("{USAGE}");
            ExitCode::from(2)
        }
    }
}

/// A random seed to begin with, so that each invocation tries new seeds.
fn new_seed() -> u64 {
    getrandom::u64().unwrap_or(1) >> 16
}

/// Runs seeds until one fails, `count` are done, or `time` is over. Also fails if the checkers have skipped too much.
pub fn run_seeds(first: u64, count: u64, time: Duration) -> ExitCode {
    println!("sim: seeds {first} to {}", first + count - 1);
    let begin = Instant::now();
    let failed = AtomicBool::new(false);
    let total = Mutex::new((0, RunFigures::default()));
    let skips = Mutex::new(SkipTotals::default());
    let failing = Mutex::new(None);
    let last_progress = Mutex::new(begin);
    let may_continue = |_: &u64| !failed.load(Ordering::Relaxed) && begin.elapsed() <= time;
    on_all_processors((first..first + count).take_while(may_continue), |seed| {
        let plan = Plan::new(seed);
        let outcome = run(&plan, false);
        skips.lock().add(&outcome.skips);
        let mut total = total.lock();
        total.0 += 1;
        total.1.add(&outcome.figures);
        if last_progress.lock().elapsed() > PROGRESS_EVERY {
            *last_progress.lock() = Instant::now();
            println!("sim: {} seeds so far", total.0);
        }
        if let Some(violation) = outcome.violation {
            failed.store(true, Ordering::Relaxed);
            failing.lock().get_or_insert((plan, violation));
        }
    });
    let (seeds, figures) = total.into_inner();
    let took = begin.elapsed().as_secs_f64();
    println!("sim: {seeds} seeds in {took:.1} s ({:.0} a minute), {figures}", seeds as f64 * 60.0 / took);
    let skips = skips.into_inner();
    println!("\n{skips}");
    let excessive = skips.excessive();
    match failing.into_inner() {
        None if !excessive.is_empty() => {
            println!("\nFAILED: these skip over {:.0} % of their checks: {excessive:?}", 100.0 * SHARE_MAX);
            ExitCode::FAILURE
        }
        None if are_too_many_undecided(figures.undecided, figures.histories) => {
            println!(
                "\nFAILED: {} of {} histories are undecided; at most {UNDECIDED_PER_MILLE_MAX} of 1000 may be",
                figures.undecided, figures.histories
            );
            ExitCode::FAILURE
        }
        None => ExitCode::SUCCESS,
        Some((plan, violation)) => {
            report_failure(&plan, &violation);
            ExitCode::FAILURE
        }
    }
}

fn run_one_seed(seed: u64, edition: u32) -> ExitCode {
    let plan = Plan::of_edition(seed, edition);
    let outcome = run(&plan, false);
    println!("sim: seed {seed}, {}", outcome.figures);
    match outcome.violation {
        None => ExitCode::SUCCESS,
        Some(violation) => {
            report_failure(&plan, &violation);
            ExitCode::FAILURE
        }
    }
}

/// Prints everything that happens in a run. If the run fails, this does not look for a shorter schedule of faults.
fn print_transcript(seed: u64, edition: u32) -> ExitCode {
    let outcome = run(&Plan::of_edition(seed, edition), true);
    outcome.transcript.iter().for_each(|line| println!("{line}"));
    if let Some(violation) = &outcome.violation {
        println!("\n{violation}");
    }
    ExitCode::from(u8::from(outcome.violation.is_some()))
}

/// Prints how to reproduce a failure, and the shortest schedule of faults that still fails.
fn report_failure(plan: &Plan, violation: &Violation) {
    let edition = if plan.edition == EDITION { String::new() } else { format!(" EDITION={}", plan.edition) };
    println!("\nFAILED: seed {}, commit {}; again with: make sim SEED={}{edition}", plan.seed, git_commit(), plan.seed);
    println!("{violation}");
    // Shrinking takes a while, so the violation is printed first.
    let (shortest, outcome) = shrink(plan);
    println!("{} nodes, {} clients each, {:?}", shortest.nodes, shortest.clients, shortest.tuning);
    println!("faults ({} of {}):", shortest.faults.len(), plan.faults.len());
    for fault in &shortest.faults {
        println!("  {fault}");
    }
    let file = Path::new("target/sim").join(format!("seed-{}.txt", plan.seed));
    let written =
        std::fs::create_dir_all("target/sim").and_then(|()| std::fs::write(&file, outcome.transcript.join("\n")));
    let skipped = outcome.transcript.len().saturating_sub(LINES_PRINTED);
    match written {
        Ok(()) => println!("transcript (the first {skipped} lines are in {} only):", file.display()),
        Err(error) => println!("transcript (without its first {skipped} lines: {error}):"),
    }
    for line in &outcome.transcript[skipped..] {
        println!("{line}");
    }
    if let Some(violation) = outcome.violation {
        println!("\n{violation}");
    }
}

fn git_commit() -> String {
    let output = Command::new("git").args(["describe", "--always", "--dirty", "--abbrev=12"]).output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    text.ok().filter(|text| !text.is_empty()).unwrap_or_else(|| "unknown".into())
}

/// Checks that the histories of calls that real clients have recorded are linearizable.
fn judge(files: &[String]) -> ExitCode {
    let begin = Instant::now();
    let mut histories = Histories::default();
    for file in files {
        let read = std::fs::read_to_string(file).map_err(|error| error.to_string());
        if let Err(problem) = read.and_then(|text| histories.read(&text)) {
            println!("FAILED: {file}: {problem}");
            return ExitCode::FAILURE;
        }
    }
    let calls = histories.calls();
    let Judgement { histories, wrong, undecided } = histories.judge();
    println!(
        "judge: {histories} histories of {calls} calls in {:.1} s, {} wrong, {} undecided",
        begin.elapsed().as_secs_f64(),
        wrong.len(),
        undecided.len()
    );
    for (key, history) in wrong.iter().take(WRONG_PRINTED) {
        println!("\nWRONG: the {:?} {key} has a non-linearizable history:", kind(*key));
        let skipped = history.len().saturating_sub(LINES_PRINTED);
        println!("  ({skipped} calls before)");
        for call in &history[skipped..] {
            println!("  {call}");
        }
    }
    if !undecided.is_empty() {
        println!("undecided: {undecided:?}; at most {UNDECIDED_PER_MILLE_MAX} of 1000 may be");
    }
    let is_inconclusive = histories == 0 || are_too_many_undecided(undecided.len() as u64, histories);
    ExitCode::from(u8::from(!wrong.is_empty() || is_inconclusive))
}

/// Returns how many seeds it takes to find this bug, and the checker that finds it. If `by` names a checker, violations
/// that other checkers find are ignored.
pub fn find_mutant(mutant: Mutant, by: Option<&str>, seeds: u64) -> Option<(u64, &'static str)> {
    mutants::set(Some(mutant));
    let found = (1..=seeds).find_map(|seed| {
        let checker = run(&Plan::new(seed), false).violation?.checker;
        by.is_none_or(|by| by == checker).then_some((seed, checker))
    });
    mutants::set(None);
    found
}

/// Runs seeds against the mutant with this name, or against each one, and fails if no checker finds one of them.
fn mutants(name: Option<&str>) -> ExitCode {
    let all = Mutant::ALL.into_iter().filter(|mutant| name.is_none_or(|name| name == format!("{mutant:?}")));
    let all = all.collect::<Vec<_>>();
    if all.is_empty() {
        eprintln!("there is no such deliberate bug: src/core/mutants.rs lists them");
        return ExitCode::FAILURE;
    }
    // All bugs together take an hour of CPU time, so each row is printed as soon as it is known.
    println!("| mutant | found by | after seeds |\n|---|---|---|");
    let missed = Mutex::new(Vec::new());
    on_all_processors(all.into_iter(), |mutant| match find_mutant(mutant, None, SEEDS_PER_MUTANT) {
        Some((seeds, checker)) => println!("| `{mutant:?}` | {checker} | {seeds} |"),
        None => {
            println!("| `{mutant:?}` | none | {SEEDS_PER_MUTANT} |");
            missed.lock().push(mutant);
        }
    });
    let missed = missed.into_inner();
    if missed.is_empty() {
        return ExitCode::SUCCESS;
    }
    println!("\nFAILED: no checker found {missed:?}");
    ExitCode::FAILURE
}

/// Calls `run` with each item, on as many threads as there are processors.
pub(super) fn on_all_processors<T>(items: impl Iterator<Item = T> + Send, run: impl Fn(T) + Sync) {
    let items = Mutex::new(items);
    let next = || items.lock().next();
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, std::num::NonZero::get) {
            scope.spawn(|| std::iter::from_fn(next).for_each(&run));
        }
    });
}

impl RunFigures {
    /// Adds the figures of another run.
    pub fn add(&mut self, other: &Self) {
        self.events += other.events;
        self.calls += other.calls;
        self.answered += other.answered;
        self.applied += other.applied;
        self.applied_in_groups += other.applied_in_groups;
        self.starts += other.starts;
        self.leaders += other.leaders;
        self.leader_ends_detected += other.leader_ends_detected;
        self.transferred += other.transferred;
        self.changes += other.changes;
        self.joined += other.joined;
        self.joined_by_name += other.joined_by_name;
        self.released += other.released;
        self.backups += other.backups;
        self.point_in_time_backups += other.point_in_time_backups;
        self.recovered += other.recovered;
        self.lost_in_recovery += other.lost_in_recovery;
        self.refused += other.refused;
        self.snapshots += other.snapshots;
        self.installed += other.installed;
        self.restored += other.restored;
        self.compacted += other.compacted;
        self.damaged += other.damaged;
        self.stopped_by_damage += other.stopped_by_damage;
        self.damaged_transfers += other.damaged_transfers;
        self.lost += other.lost;
        self.late += other.late;
        self.duplicated += other.duplicated;
        self.duplicated_late += other.duplicated_late;
        self.remote_calls += other.remote_calls;
        self.remote_calls_of_groups += other.remote_calls_of_groups;
        self.hibernations += other.hibernations;
        self.attached += other.attached;
        self.resent_commands += other.resent_commands;
        self.expired += other.expired;
        self.histories += other.histories;
        self.undecided += other.undecided;
        self.runs += 1;
    }
}

impl std::fmt::Display for RunFigures {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { events, calls, answered, applied, starts, leaders, refused, runs, .. } = self;
        let Self {
            lost,
            late,
            duplicated,
            leader_ends_detected,
            transferred,
            snapshots,
            installed,
            restored,
            compacted,
            ..
        } = self;
        let Self { remote_calls, remote_calls_of_groups, resent_commands, expired, applied_in_groups, .. } = self;
        let Self { hibernations, attached, duplicated_late, .. } = self;
        let Self { histories, undecided, changes, joined, joined_by_name, recovered, lost_in_recovery, .. } = self;
        let Self { released, backups, point_in_time_backups, .. } = self;
        let Self { damaged, stopped_by_damage, damaged_transfers, .. } = self;
        let hours = (runs * END) as f64 / SECOND as f64 / 3600.0;
        write!(
            f,
            "{hours:.1} h of virtual time, {events} events, {calls} calls ({answered} answered), {applied} \
             applied ({applied_in_groups} in other groups), {starts} starts, {leaders} leaders \
             ({transferred} handed over, {leader_ends_detected} times a follower detected its leader's exit), \
             {changes} changes of the members \
             ({joined} joined, {joined_by_name} by name), {recovered} recovered ({lost_in_recovery} entries lost), \
             {released} locks released by force, {backups} backups, {point_in_time_backups} point-in-time backups, \
             {refused} connections refused, {lost} packets lost, {late} late, {duplicated} repeated, \
             {duplicated_late} repeated much later, \
             {snapshots} snapshots ({installed} installed, {restored} restored, {compacted} reads of compacted \
             entries), {remote_calls} calls of clients beside the machines ({remote_calls_of_groups} answered by \
             groups, {resent_commands} commands sent again, {expired} sessions expired, {hibernations} closed as unused, \
             {attached} hosts asked without one), \
             {damaged} files damaged (detected at {stopped_by_damage} stops and in {damaged_transfers} transfers), \
             {histories} histories judged ({undecided} undecided)"
        )
    }
}
