//! Finds the processes that have a file or a port open, so that errors can name them. Processes of other users may be
//! missing.

use std::fmt;
use std::fs;
use std::path::Path;

#[cfg(any(target_os = "linux", target_os = "android"))]
use proc as system;

#[cfg(target_vendor = "apple")]
use lsof as system;

#[cfg(any(test, target_vendor = "apple"))]
pub(super) mod lsof;
#[cfg(any(target_os = "linux", target_os = "android"))]
mod proc;

/// On Windows, errors name no process.
#[cfg(windows)]
mod system {
    pub fn with_file(_: &std::path::Path) -> Vec<(u32, String)> {
        Vec::new()
    }

    pub fn listening_at(_port: u16) -> Vec<(u32, String)> {
        Vec::new()
    }
}

/// Processes that have a file or a port open: their ids and names.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Holders(Vec<(u32, String)>);

/// The largest number of processes that are named.
const NAMED_MAX: usize = 4;

impl fmt::Display for Holders {
    /// For example "process 4711 (python3), process 4712 (python3)"; empty if no process is known.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (id, name)) in self.0.iter().take(NAMED_MAX).enumerate() {
            let separator = if at == 0 { "" } else { ", " };
            match *id == std::process::id() {
                true => write!(f, "{separator}this process itself")?,
                false => write!(f, "{separator}process {id} ({name})")?,
            }
        }
        match self.0.len().saturating_sub(NAMED_MAX) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

impl Holders {
    /// Whether no process is known.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The processes that have a file open.
    pub fn of_file(path: &Path) -> Self {
        Self::of(fs::canonicalize(path).map_or_else(|_| Vec::new(), |path| system::with_file(&path)))
    }

    /// The processes that listen on a TCP port.
    pub fn of_port(port: u16) -> Self {
        Self::of(system::listening_at(port))
    }

    fn of(mut found: Vec<(u32, String)>) -> Self {
        found.sort();
        Self(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_found_by_its_file_and_by_its_port() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = fs::File::create(&path).unwrap();
        assert_eq!(Holders::of_file(&path).to_string(), "this process itself");
        drop(file);
        assert!(Holders::of_file(&path).is_empty());
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = socket.local_addr().unwrap().port();
        assert_eq!(Holders::of_port(port).to_string(), "this process itself");
        let many = Holders((0..7).map(|id| (id + (1 << 30), "a".to_owned())).collect()).to_string();
        assert!(many.starts_with("process 1073741824 (a), process ") && many.ends_with(" and 3 more"), "{many}");
    }
}
