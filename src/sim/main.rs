//! The simulator's command line: see docs/contributing/verification.md.

/// The simulator allocates memory all the time, on one thread: this allocator is fast at that.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    aioraft_sim::cli::main()
}
