//! The named pipe on which a node on Windows serves the workers of `Node.from_env`.
//!
//! Its clients need no certificate, so only the node's user may open it, and only from this machine. Any user can
//! create a pipe of any free name, so both sides check that it belongs to their own user before they use it.
//!
//! The name is derived from the data directory, whose lock keeps a second node away. That the pipe exists shows
//! nothing: it lasts until the clients of the previous node have closed it.

use std::io::{self, ErrorKind};
use std::os::windows::ffi::OsStrExt;
use std::os::windows::io::{AsRawHandle, HandleOrInvalid, IntoRawHandle, OwnedHandle};
use std::path::{Path, PathBuf};
use std::ptr::null_mut;
use std::time::Duration;

pub(super) use tokio::net::windows::named_pipe::NamedPipeServer as Stream;
use tokio::net::windows::named_pipe::{ClientOptions, NamedPipeClient};
use windows_sys::Win32::Foundation::ERROR_PIPE_BUSY;
use windows_sys::Win32::Security::Authorization::{
    ConvertStringSecurityDescriptorToSecurityDescriptorA, GetSecurityInfo, SDDL_REVISION_1, SE_KERNEL_OBJECT,
};
use windows_sys::Win32::Security::{OWNER_SECURITY_INFORMATION, SECURITY_ATTRIBUTES};
use windows_sys::Win32::Storage::FileSystem::{FILE_FLAG_OVERLAPPED, PIPE_ACCESS_DUPLEX};
use windows_sys::Win32::System::Pipes::{
    CreateNamedPipeW, GetNamedPipeClientProcessId, PIPE_REJECT_REMOTE_CLIENTS, PIPE_UNLIMITED_INSTANCES,
};

use crate::system::windows::{LocalMemory, check, own_user, user_text};

const BUFFER_BYTES: u32 = 64 << 10;

/// A client's backoff while the node accepts another client.
const BUSY_DELAY: Duration = Duration::from_millis(5);

/// Why a node cannot serve clients on a pipe.
#[derive(Debug, thiserror::Error)]
#[error("cannot serve workers at {}: {source}; run all workers of a data directory as the same user", path.display())]
pub struct SocketError {
    path: PathBuf,
    source: io::Error,
}

/// A pipe, and its instance for the next client.
#[derive(Debug)]
pub struct ClientSocket {
    path: PathBuf,
    next: OwnedHandle,
}

impl ClientSocket {
    /// Creates the pipe.
    ///
    /// # Errors
    /// Another user has a pipe of this name.
    pub fn bind(path: &Path) -> Result<Self, SocketError> {
        let next = create_instance(path).map_err(|source| SocketError { path: path.to_owned(), source })?;
        Ok(Self { path: path.to_owned(), next })
    }
}

/// A [`ClientSocket`] on the driver's thread.
pub(super) struct Listener {
    path: PathBuf,
    next: Stream,
}

impl Listener {
    pub fn new(ClientSocket { path, next }: ClientSocket) -> io::Result<Self> {
        Ok(Self { path, next: register(next)? })
    }

    pub async fn accept(&mut self) -> io::Result<Stream> {
        let connected = self.next.connect().await;
        let stream = std::mem::replace(&mut self.next, register(create_instance(&self.path)?)?);
        connected.map(|()| stream)
    }
}

/// The id of the client's process, if it is known.
pub(super) fn process_of(stream: &Stream) -> Option<u32> {
    let mut id = 0;
    // SAFETY: the pipe is open as long as it is borrowed, and the call writes only to `id`.
    check(unsafe { GetNamedPipeClientProcessId(stream.as_raw_handle(), &mut id) }).ok().map(|()| id)
}

/// Connects a client.
pub async fn connect(path: impl AsRef<Path>) -> io::Result<NamedPipeClient> {
    loop {
        match ClientOptions::new().open(path.as_ref()) {
            Err(error) if error.raw_os_error() == Some(ERROR_PIPE_BUSY as i32) => tokio::time::sleep(BUSY_DELAY).await,
            opened => return if_own(opened?),
        }
    }
}

fn register(instance: OwnedHandle) -> io::Result<Stream> {
    // SAFETY: the handle is that of an overlapped pipe, and has no other owner.
    unsafe { Stream::from_raw_handle(instance.into_raw_handle()) }
}

fn create_instance(path: &Path) -> io::Result<OwnedHandle> {
    let user = own_user()?;
    // The owner is this user, who has all rights. Others have none.
    let rules = format!("O:{user}D:P(A;;GA;;;{user})\0");
    let name = path.as_os_str().encode_wide().chain([0]).collect::<Vec<_>>();
    let mut descriptor = LocalMemory(null_mut());
    // SAFETY: both strings end with a zero, `descriptor` outlives its use, and the new handle has no other owner.
    let created = unsafe {
        let parse = ConvertStringSecurityDescriptorToSecurityDescriptorA;
        check(parse(rules.as_ptr(), SDDL_REVISION_1, &mut descriptor.0, null_mut()))?;
        let attributes = SECURITY_ATTRIBUTES {
            nLength: size_of::<SECURITY_ATTRIBUTES>() as u32,
            lpSecurityDescriptor: descriptor.0,
            bInheritHandle: 0,
        };
        HandleOrInvalid::from_raw_handle(CreateNamedPipeW(
            name.as_ptr(),
            PIPE_ACCESS_DUPLEX | FILE_FLAG_OVERLAPPED,
            PIPE_REJECT_REMOTE_CLIENTS,
            PIPE_UNLIMITED_INSTANCES,
            BUFFER_BYTES,
            BUFFER_BYTES,
            0,
            &attributes,
        ))
    };
    if_own(OwnedHandle::try_from(created).map_err(|_| io::Error::last_os_error())?)
}

/// Returns the pipe if it belongs to this process's user.
fn if_own<P: AsRawHandle>(pipe: P) -> io::Result<P> {
    let handle = pipe.as_raw_handle();
    let mut owner = null_mut();
    let mut descriptor = LocalMemory(null_mut());
    // SAFETY: the pipe is open. `owner` points into `descriptor`, which outlives its use.
    let owner = unsafe {
        let kind = SE_KERNEL_OBJECT;
        let part = OWNER_SECURITY_INFORMATION;
        match GetSecurityInfo(handle, kind, part, &mut owner, null_mut(), null_mut(), null_mut(), &mut descriptor.0) {
            0 => user_text(owner)?,
            error => return Err(io::Error::from_raw_os_error(error as i32)),
        }
    };
    match owner == own_user()? {
        true => Ok(pipe),
        false => Err(io::Error::new(ErrorKind::PermissionDenied, format!("the pipe belongs to another user, {owner}"))),
    }
}
