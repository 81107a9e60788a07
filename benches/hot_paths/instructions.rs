//! Counts the instructions of the hot paths, and compares them with `instructions.txt` (`make instructions`).
//!
//! On a busy machine, times vary and counts hardly do. Each path runs in its own process, first at full speed to warm
//! up, and then single-stepped (ptrace) for one batch. This needs neither the processor's counters, which many virtual
//! machines hide, nor a tool such as valgrind.
//!
//! Only the process' first thread is counted. `--write` replaces the committed counts, those in `instructions.txt`.

#![allow(clippy::expect_used, clippy::panic)] // an error ends the measurement

mod hot;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::hint::black_box;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use hot::engines::Engines;
use hot::frames::Frames;
use hot::logs::Log;
use hot::queues::Queues;

/// Entries in the counted batch.
const ENTRIES: u64 = 32;
/// Batches before the counted one.
const WARM_UP: usize = 50;
/// A count that exceeds the one in `instructions.txt` by more than this is an error. Counts vary by up to 5 % with the
/// compiler's inlining, which unrelated code can change.
const TOLERANCE_PERCENT: f64 = 10.0;

/// The argument of a traced child.
const COUNTED: &str = "--counted";
const BEGIN: i32 = libc::SIGUSR1;
const END: i32 = libc::SIGUSR2;

/// Makes the C library copy memory in the same way on all processors. With `rep movsb`, each byte would count as an
/// instruction.
const GLIBC_TUNABLES: &str = "glibc.cpu.hwcaps=-AVX2,-AVX512F,-AVX512VL,-AVX512BW,-ERMS,-FSRM";

const COMMITTED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/hot_paths/instructions.txt");

/// A path's name, its description, and the function that runs it.
type HotPath = (&'static str, &'static str, fn());

const PATHS: [HotPath; 6] = [
    ("propose", "propose to applied, three engines, with the encoding and decoding of appends", || {
        let mut engines = Engines::new(3);
        count(|| engines.propose(ENTRIES));
    }),
    ("copies", "the same with values of 2 KiB, of which each copy takes 300", || {
        let mut engines = Engines::new(3);
        count(|| engines.propose_value(ENTRIES, &[0x5a; 2 << 10]));
    }),
    ("queues", "through the bridge's two queues, without Python", || {
        let mut queues = Queues::new();
        count(|| black_box(queues.round_trip(ENTRIES)));
    }),
    ("encode", "into a frame", || {
        let mut frames = Frames::new(ENTRIES);
        count(|| black_box(frames.encode()));
    }),
    ("decode", "out of a frame", || {
        let frames = Frames::new(ENTRIES);
        count(|| black_box(frames.decode()));
    }),
    ("append", "into the log, durable", || {
        let mut log = Log::new();
        count(|| log.append(ENTRIES));
    }),
];

fn main() -> ExitCode {
    let arguments = std::env::args().collect::<Vec<_>>();
    if let [_, flag, name, ..] = arguments.as_slice()
        && flag == "--run"
    {
        let (_, _, run) = PATHS.iter().find(|(known, _, _)| known == name).expect("a known path");
        run();
        return ExitCode::SUCCESS;
    }
    let counted = match PATHS.map(|(name, _, _)| count_instructions(name)).into_iter().collect::<io::Result<Vec<_>>>() {
        Ok(counted) => counted,
        Err(error) => {
            eprintln!("instructions cannot be counted: {error}; allow a process to trace its child (ptrace)");
            return ExitCode::FAILURE;
        }
    };
    if arguments.iter().any(|argument| argument == "--write") {
        write(&counted);
    }
    compare(&counted)
}

/// In the child: warms up, and runs the counted batch between two signals, which show the tracing parent where to
/// count. Without the argument `--counted`, as when a profiler runs it, it raises no signals.
fn count<T>(mut run: impl FnMut() -> T) {
    let is_counted = std::env::args().any(|argument| argument == COUNTED);
    let signal = |number| {
        if is_counted {
            // SAFETY: `raise` takes no pointer, and the tracer does not deliver the signal.
            unsafe { libc::raise(number) };
        }
    };
    for _ in 0..WARM_UP {
        run();
    }
    signal(BEGIN);
    run();
    signal(END);
}

/// In the parent: the instructions per entry on this path.
fn count_instructions(name: &str) -> io::Result<u64> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--run", name, COUNTED]).env("GLIBC_TUNABLES", GLIBC_TUNABLES);
    // SAFETY: this is the only system call between fork and exec.
    unsafe {
        command.pre_exec(|| match libc::ptrace(libc::PTRACE_TRACEME, 0, 0, 0) {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        });
    }
    let mut child = command.spawn()?;
    let pid = i32::try_from(child.id()).map_err(io::Error::other)?;
    wait(pid)?; // at its exec
    resume(pid, libc::PTRACE_CONT, 0)?;
    while let Some(signal) = wait(pid)?.filter(|signal| *signal != BEGIN) {
        resume(pid, libc::PTRACE_CONT, signal)?;
    }
    let mut steps = 0;
    loop {
        resume(pid, libc::PTRACE_SINGLESTEP, 0)?;
        match wait(pid)? {
            Some(libc::SIGTRAP) => steps += 1,
            Some(END) => break,
            Some(other) => return Err(io::Error::other(format!("{name} got signal {other}"))),
            None => return Err(io::Error::other(format!("{name} ended before it was counted"))),
        }
    }
    child.kill()?;
    child.wait()?;
    Ok(steps / ENTRIES)
}

fn resume(pid: i32, request: libc::c_uint, signal: i32) -> io::Result<()> {
    // SAFETY: the child is stopped, and no memory is passed.
    match unsafe { libc::ptrace(request, pid, 0, signal) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Waits until the child has stopped, and returns its signal; `None` if the child has ended.
fn wait(pid: i32) -> io::Result<Option<i32>> {
    let mut status = 0;
    // SAFETY: `waitpid` writes only to `status`.
    match unsafe { libc::waitpid(pid, &mut status, 0) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(libc::WIFSTOPPED(status).then(|| libc::WSTOPSIG(status))),
    }
}

/// The committed counts for this architecture, by name.
fn read_committed() -> BTreeMap<String, u64> {
    let text = std::fs::read_to_string(COMMITTED).unwrap_or_default();
    let lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let ours = lines.filter(|words| words.first() == Some(&std::env::consts::ARCH));
    ours.filter_map(|words| Some((words.get(1)?.to_string(), words.get(2)?.parse().ok()?))).collect()
}

fn write(counted: &[u64]) {
    let text = std::fs::read_to_string(COMMITTED).unwrap_or_default();
    let others = text.lines().filter(|line| !line.starts_with(std::env::consts::ARCH));
    let mut text = others.fold(String::new(), |text, line| text + line + "\n");
    for ((name, _, _), count) in PATHS.iter().zip(counted) {
        let _ = writeln!(text, "{} {name} {count}", std::env::consts::ARCH);
    }
    std::fs::write(COMMITTED, text).expect("instructions.txt can be written");
}

fn compare(counted: &[u64]) -> ExitCode {
    let committed = read_committed();
    let mut has_grown = false;
    println!("{:<8}{:>14}{:>11}{:>9}", "", "instructions", "committed", "change");
    for ((name, what, _), count) in PATHS.iter().zip(counted) {
        let Some(before) = committed.get(*name) else {
            println!("{name:<8}{count:>14}{:>11}{:>9}  {what}", "-", "");
            continue;
        };
        let change = (*count as f64 / *before as f64 - 1.0) * 100.0;
        has_grown |= change > TOLERANCE_PERCENT;
        println!("{name:<8}{count:>14}{before:>11}{change:>+8.1}%  {what}");
    }
    println!("instructions per entry, in a batch of {ENTRIES}");
    if committed.is_empty() {
        println!("there are no committed counts for {}: `make instructions ARGS=--write`", std::env::consts::ARCH);
    }
    if has_grown {
        eprintln!(
            "a hot path takes over {TOLERANCE_PERCENT} % more instructions than the committed count: find the cause, \
             for example with valgrind --tool=callgrind {} --run NAME, or commit the new count (make instructions \
             ARGS=--write)",
            std::env::current_exe().unwrap_or_default().display()
        );
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
