//! Finds the processes that have a file or a port open on macOS, by running `lsof`.

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Stdio};

/// The path of `lsof`. On other systems than macOS, only tests run it.
const PROGRAM: &str = if cfg!(target_vendor = "apple") { "/usr/sbin/lsof" } else { "lsof" };

/// The ids and names of processes that have this file open.
pub fn with_file(path: &Path) -> Vec<(u32, String)> {
    run(&["--".as_ref(), path.as_os_str()])
}

/// The ids and names of processes that listen on this TCP port.
pub fn listening_at(port: u16) -> Vec<(u32, String)> {
    run(&[format!("-iTCP:{port}").as_ref(), "-sTCP:LISTEN".as_ref()])
}

fn run(args: &[&OsStr]) -> Vec<(u32, String)> {
    parse_processes(&output("pc", args))
}

/// Runs `lsof` without warnings, and without looking up names of addresses and ports. It prints a line for each of the
/// `fields`. The output is empty if it fails.
pub fn output(fields: &str, args: &[&OsStr]) -> String {
    let mut command = Command::new(PROGRAM);
    command.args(["-w", "-n", "-P", "-F", fields]).args(args).stdin(Stdio::null());
    command.output().map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

/// Parses the output. The first letter of a line is its type: `p` for a process' id, and then `c` for its name. Other
/// lines are ignored.
fn parse_processes(text: &str) -> Vec<(u32, String)> {
    let mut found = Vec::<(u32, String)>::new();
    for line in text.lines() {
        if let Some(id) = line.strip_prefix('p').and_then(|id| id.parse().ok()) {
            found.push((id, String::new()));
        } else if let Some(name) = line.strip_prefix('c')
            && let Some((_, last)) = found.last_mut()
        {
            *last = name.chars().filter(|c| !c.is_control()).collect();
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_of_lsof_is_parsed() {
        let found = parse_processes("p4711\ncpython3.13\nf12\np4712\ncmy program\nf3\nf4\n");
        assert_eq!(found, [(4711, "python3.13".to_owned()), (4712, "my program".to_owned())]);
        assert!(parse_processes("").is_empty() && parse_processes("lsof: unknown\ncnobody\n").is_empty());
    }

    #[test]
    fn this_process_is_found_if_lsof_is_installed() {
        if Command::new(PROGRAM).arg("-v").output().is_err() {
            return;
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        for found in [with_file(file.path()), listening_at(listener.local_addr().unwrap().port())] {
            assert_eq!(found.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [std::process::id()]);
        }
    }
}
