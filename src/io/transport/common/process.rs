//! Proves that the process at the other end of a connection has exited, if it ran on this machine (rule L3).
//!
//! A process id alone proves nothing: the process may run on another machine, or in another PID namespace, even if its
//! connection comes from a local proxy. So during a handshake a process keeps an anonymous file (a memfd) open. The
//! file's name contains the process's PID namespace, its id and a random number. The process sends a [`ProcessMark`],
//! which describes the file, in its Hello (its first message of the handshake). If this node finds the file in
//! `/proc/ID/fd`, then that id is the sender's process. Linux normally shows that directory only to the same user. On
//! macOS and Windows, no marks are sent or checked.

use std::fs::File;
use std::time::Duration;

use crate::messages::handshake::{EXIT_WAIT, ProcessMark};

/// The first backoff between two checks whether a process has exited. Each further backoff is twice as long.
const BACKOFF_MIN: Duration = Duration::from_millis(1);

/// The mark of this process, with its open file. Other processes can verify the mark until this value is dropped.
#[derive(Debug)]
pub struct OwnMark {
    /// The mark to send in the Hello.
    pub mark: ProcessMark,
    _file: File,
}

/// A process that was found on this machine.
#[derive(Clone, Copy, Debug)]
pub(in crate::transport) struct LocalProcess {
    id: u32,
}

impl OwnMark {
    /// Creates a mark. `None` if the system cannot create the file. If this process then exits, its locks stay held
    /// until their leases end.
    pub fn new() -> Option<Self> {
        let mut random = [0; 16];
        getrandom::fill(&mut random).ok()?;
        let nonce = u128::from_le_bytes(random);
        let id = std::process::id();
        let (descriptor, file) = system::create(id, nonce)?;
        Some(Self { mark: ProcessMark { id, descriptor, nonce }, _file: file })
    }
}

impl LocalProcess {
    /// Looks for the marked process on this machine. `None` if it is not found, or is this process, which cannot
    /// observe its own exit.
    pub(in crate::transport) fn find(mark: ProcessMark) -> Option<Self> {
        (mark.id != std::process::id() && system::is_local(mark)).then_some(Self { id: mark.id })
    }

    /// Whether the process exits within [`EXIT_WAIT`]. This method polls, because waiting on a pidfd would keep one
    /// descriptor open for each of possibly thousands of disconnected clients.
    pub async fn wait_for_exit(self) -> bool {
        let mut backoff = BACKOFF_MIN;
        let mut remaining = EXIT_WAIT;
        while !system::has_exited(self.id) {
            if remaining.is_zero() {
                return false;
            }
            tokio::time::sleep(backoff).await;
            remaining -= backoff;
            backoff = (2 * backoff).min(remaining);
        }
        true
    }
}

#[cfg(target_os = "linux")]
mod system {
    use std::fs::{File, read_link};
    use std::os::fd::AsRawFd;
    use std::path::Path;

    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    use rustix::fs::{MemfdFlags, memfd_create};
    use rustix::io::Errno;
    use rustix::process::{Pid, PidfdFlags, pidfd_open};

    use super::ProcessMark;

    /// The name of the anonymous file of process `id`. It contains the caller's PID namespace, so the file of a process
    /// in another namespace does not match.
    fn memfd_name(id: u32, nonce: u128) -> Option<String> {
        let namespace = read_link("/proc/self/ns/pid").ok()?;
        Some(format!("aioraft {} {id} {nonce:x}", namespace.display()))
    }

    pub fn create(id: u32, nonce: u128) -> Option<(u32, File)> {
        let file = memfd_create(memfd_name(id, nonce)?, MemfdFlags::CLOEXEC).ok()?;
        Some((u32::try_from(file.as_raw_fd()).ok()?, file.into()))
    }

    pub fn is_local(ProcessMark { id, descriptor, nonce }: ProcessMark) -> bool {
        let found = read_link(format!("/proc/{id}/fd/{descriptor}"));
        let name = memfd_name(id, nonce);
        found.ok().zip(name).is_some_and(|(found, name)| found == Path::new(&format!("/memfd:{name} (deleted)")))
    }

    /// Whether the process has exited. If another process has reused the id, this can return `false` after the exit,
    /// but never `true` before it.
    pub fn has_exited(id: u32) -> bool {
        let Some(id) = i32::try_from(id).ok().and_then(Pid::from_raw) else { return false };
        match pidfd_open(id, PidfdFlags::empty()) {
            // The pidfd is readable once all threads have ended, even before the parent has waited for the process.
            Ok(process) => {
                let mut polled = [PollFd::new(&process, PollFlags::IN)];
                poll(&mut polled, Some(&Timespec::default())).is_ok() && polled[0].revents().contains(PollFlags::IN)
            }
            Err(error) => error == Errno::SRCH,
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    pub fn create(_id: u32, _nonce: u128) -> Option<(u32, std::fs::File)> {
        None
    }

    pub fn is_local(_: super::ProcessMark) -> bool {
        false
    }

    pub fn has_exited(_id: u32) -> bool {
        false
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::process::{Child, Command, Stdio};

    use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

    use super::*;

    /// A process that ends when its input is closed.
    fn child() -> Child {
        Command::new("cat").stdin(Stdio::piped()).spawn().unwrap()
    }

    #[test]
    fn l3_a_process_is_found_only_by_its_own_file() {
        let own = OwnMark::new().unwrap();
        let other = OwnMark::new().unwrap();
        let mark = own.mark;
        assert!(system::is_local(mark));
        assert!(LocalProcess::find(mark).is_none(), "a process does not watch its own exit");
        assert!(!system::is_local(ProcessMark { nonce: other.mark.nonce, ..mark }), "the same id on another machine");
        assert!(!system::is_local(ProcessMark { descriptor: other.mark.descriptor, ..mark }));
        assert!(LocalProcess::find(ProcessMark { id: u32::MAX, ..mark }).is_none());
        drop(own);
        assert!(!system::is_local(mark));
    }

    #[test]
    fn l3_a_stopped_process_has_not_exited_and_a_zombie_has() {
        let mut child = child();
        let id = Pid::from_child(&child);
        assert!(!system::has_exited(child.id()));
        kill_process(id, Signal::STOP).unwrap();
        waitid(WaitId::Pid(id), WaitIdOptions::STOPPED).unwrap();
        assert!(!system::has_exited(child.id()));
        child.kill().unwrap();
        waitid(WaitId::Pid(id), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT).unwrap();
        assert!(system::has_exited(child.id()));
        child.wait().unwrap();
        assert!(system::has_exited(child.id()));
    }
}
