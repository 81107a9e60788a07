//! Finds the processes that have a file or a port open, on Linux: each descriptor of a process is a link in `/proc`.

use std::fs;
use std::path::Path;

/// The ids and names of processes that have this file open.
pub fn with_file(path: &Path) -> Vec<(u32, String)> {
    find(|link| link == path)
}

/// The ids and names of processes that listen on this TCP port.
pub fn listening_at(port: u16) -> Vec<(u32, String)> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default());
    let links = tables.iter().flat_map(|table| table.lines()).filter_map(|line| socket_listening_at(line, port));
    let links = links.collect::<Vec<_>>();
    find(|link| links.iter().any(|listening| link == Path::new(listening)))
}

/// The ids and names of processes with a descriptor whose link matches.
fn find(is_match: impl Fn(&Path) -> bool) -> Vec<(u32, String)> {
    let mut found = Vec::new();
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(id) = process.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        let descriptors = fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten();
        if descriptors.filter_map(|descriptor| fs::read_link(descriptor.path()).ok()).any(|link| is_match(&link)) {
            let name = fs::read(process.path().join("comm")).unwrap_or_default();
            let name = String::from_utf8_lossy(name.trim_ascii_end()).chars().filter(|c| !c.is_control()).collect();
            found.push((id, name));
        }
    }
    found
}

/// Parses a socket's line in `/proc/net/tcp`. Returns `socket:[INODE]`, to which its descriptors link; `None` if the
/// socket does not listen on `port`.
fn socket_listening_at(line: &str, port: u16) -> Option<String> {
    const TCP_LISTEN_STATE: &str = "0A";
    let fields = line.split_ascii_whitespace().collect::<Vec<_>>();
    let (_, found) = fields.get(1)?.rsplit_once(':')?;
    let is_match = u16::from_str_radix(found, 16) == Ok(port) && fields.get(3) == Some(&TCP_LISTEN_STATE);
    is_match.then(|| Some(format!("socket:[{}]", fields.get(9)?)))?
}
