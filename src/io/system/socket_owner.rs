//! Finds out who has opened a TCP connection on IPv4's loopback interface.
//!
//! TCP carries no credentials, as a Unix socket does. But both ends are on this machine, so the system's table of sockets
//! has the client's end, with its owner.

use std::net::{SocketAddr, SocketAddrV4};

/// Whether the open connection from `client` to `server` belongs to this process's user or to root. `false` if that
/// cannot be established. This call blocks.
///
/// Root is recognized only on Linux: macOS hides its sockets from other users, and Windows has no such user.
pub fn is_own_user_or_root(client: SocketAddr, server: SocketAddr) -> bool {
    let (SocketAddr::V4(client), SocketAddr::V4(server)) = (client, server) else { return false };
    is_trusted(client, server)
}

#[cfg(unix)]
fn is_trusted(client: SocketAddrV4, server: SocketAddrV4) -> bool {
    #[cfg(target_vendor = "apple")]
    use lsof::owner;
    #[cfg(not(target_vendor = "apple"))]
    use proc::owner;

    owner(client, server).is_some_and(|user| user == 0 || user == rustix::process::geteuid().as_raw())
}

#[cfg(windows)]
use windows::is_trusted;

#[cfg(all(unix, not(target_vendor = "apple")))]
mod proc {
    use super::SocketAddrV4;

    /// The table is read in parts, and can omit a socket if others are closed meanwhile.
    const ATTEMPTS: usize = 3;

    pub fn owner(client: SocketAddrV4, server: SocketAddrV4) -> Option<u32> {
        (0..ATTEMPTS).find_map(|_| owner_in(&std::fs::read_to_string("/proc/net/tcp").ok()?, client, server))
    }

    fn owner_in(table: &str, client: SocketAddrV4, server: SocketAddrV4) -> Option<u32> {
        const ESTABLISHED: &str = "01";
        let hex = |end: SocketAddrV4| format!("{:08X}:{:04X}", u32::from_ne_bytes(end.ip().octets()), end.port());
        // A socket that its process has closed stays in the table in another state, and then seems to belong to root.
        let wanted = format!(": {} {} {ESTABLISHED} ", hex(client), hex(server));
        let (_, rest) = table.split_once(&wanted)?;
        let mut fields = rest.split_ascii_whitespace();
        let user = fields.nth(3)?;
        let inode = fields.nth(1)?;
        if inode == "0" {
            return None;
        }
        user.parse().ok()
    }
}

#[cfg(any(target_vendor = "apple", all(unix, test)))]
mod lsof {
    use super::SocketAddrV4;
    use crate::system::holders::lsof::output;

    pub fn owner(client: SocketAddrV4, server: SocketAddrV4) -> Option<u32> {
        let text = output("un", &[format!("-iTCP:{}", client.port()).as_ref()]);
        let wanted = format!("n{client}->{server}");
        // The line of a process's user precedes those of its sockets.
        let (before, _) = text.split_once(&format!("\n{wanted}\n"))?;
        before.lines().rev().find_map(|line| line.strip_prefix('u'))?.parse().ok()
    }
}

#[cfg(windows)]
mod windows {
    use std::os::windows::io::{AsHandle, HandleOrNull, OwnedHandle};

    use windows_sys::Win32::Foundation::{ERROR_INSUFFICIENT_BUFFER, NO_ERROR};
    use windows_sys::Win32::NetworkManagement::IpHelper::{
        GetExtendedTcpTable, MIB_TCP_STATE_ESTAB, TCP_TABLE_OWNER_PID_CONNECTIONS,
    };
    use windows_sys::Win32::Networking::WinSock::AF_INET;
    use windows_sys::Win32::System::Threading::{OpenProcess, PROCESS_QUERY_LIMITED_INFORMATION};

    use super::SocketAddrV4;
    use crate::system::windows::{own_user, user_of};

    pub fn is_trusted(client: SocketAddrV4, server: SocketAddrV4) -> bool {
        let Some(id) = process_id(client, server) else { return false };
        // SAFETY: the result is null, or a new handle that has no other owner.
        let process = unsafe { HandleOrNull::from_raw_handle(OpenProcess(PROCESS_QUERY_LIMITED_INFORMATION, 0, id)) };
        let Ok(process) = OwnedHandle::try_from(process) else { return false };
        matches!((user_of(process.as_handle()), own_user()), (Ok(theirs), Ok(ours)) if theirs == ours)
    }

    fn process_id(client: SocketAddrV4, server: SocketAddrV4) -> Option<u32> {
        // Addresses and ports are in network byte order, and the upper half of a port's word is undefined.
        let end = |address: u32, port: u32| SocketAddrV4::new(address.to_ne_bytes().into(), u16::from_be(port as u16));
        let table = read_table()?;
        // A `MIB_TCPTABLE_OWNER_PID` is a count, followed by that many rows of six words.
        let (count, rows) = table.split_first()?;
        let mut rows = rows.as_chunks().0.iter().take(*count as usize);
        rows.find_map(|&[state, local_address, local_port, remote_address, remote_port, process]| {
            let is_match = end(local_address, local_port) == client && end(remote_address, remote_port) == server;
            (is_match && state == MIB_TCP_STATE_ESTAB as u32).then_some(process)
        })
    }

    fn read_table() -> Option<Vec<u32>> {
        let mut table = vec![0_u32; 1024];
        loop {
            let mut bytes = u32::try_from(size_of_val(table.as_slice())).ok()?;
            let kind = TCP_TABLE_OWNER_PID_CONNECTIONS;
            // SAFETY: the buffer has the given size, and is aligned for the table's words.
            match unsafe { GetExtendedTcpTable(table.as_mut_ptr().cast(), &mut bytes, 0, AF_INET.into(), kind, 0) } {
                NO_ERROR => return Some(table),
                // The table may grow until the next call, so this leaves twice the space.
                ERROR_INSUFFICIENT_BUFFER => table.resize(bytes as usize / 2, 0),
                _ => return None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    fn connect() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        (client, listener.accept().unwrap().0)
    }

    #[test]
    fn a_connection_of_this_user_is_trusted_only_while_it_is_open() {
        let (client, accepted) = connect();
        let is_trusted = || is_own_user_or_root(accepted.peer_addr().unwrap(), accepted.local_addr().unwrap());
        assert!(is_trusted());
        // Unlike a close, this also ends the connection if another test has just forked with a copy of the socket.
        client.shutdown(std::net::Shutdown::Both).unwrap();
        drop(client);
        assert!(!is_trusted(), "a closed socket has no owner, which must not be taken for root");
    }

    #[test]
    #[cfg(unix)]
    fn lsof_finds_the_owner_if_it_is_installed() {
        if std::process::Command::new("lsof").arg("-v").output().is_err() {
            return;
        }
        let (_client, accepted) = connect();
        let (Ok(SocketAddr::V4(client)), Ok(SocketAddr::V4(server))) = (accepted.peer_addr(), accepted.local_addr())
        else {
            panic!("the connection uses IPv4")
        };
        assert_eq!(lsof::owner(client, server), Some(rustix::process::geteuid().as_raw()));
        assert_eq!(lsof::owner(client, client), None);
    }
}
