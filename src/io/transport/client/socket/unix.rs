//! The Unix socket for clients of a node's own machine, and its file.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use socket2::{Domain, SockAddr, Socket, Type};
pub(super) use tokio::net::UnixStream as Stream;

use super::RETRY_DELAY;
use crate::system::inherited;

/// The length of the system's queue of connections that are not accepted yet.
const BACKLOG: i32 = 1024;

/// Only the node's user may connect. If the directory has the set-group-ID bit, so that its files inherit its group,
/// that group may connect too.
const MODE_PRIVATE: u32 = 0o600;
const MODE_SHARED: u32 = 0o660;
const SET_GROUP_ID: u32 = 0o2000;

/// The longest path of a Unix socket. `aioraft._binding._config` has the same limit for Python.
const PATH_BYTES_MAX: usize = if cfg!(target_vendor = "apple") { 103 } else { 107 };

/// After this many refused connections in a row, a socket file counts as stale: no process listens on it. One refusal
/// is not enough on macOS, which also refuses connections while a listener's queue is full.
const REFUSALS_UNTIL_STALE: u32 = if cfg!(target_vendor = "apple") { 10 } else { 1 };

/// Why a node cannot serve clients at a path.
#[derive(Debug, thiserror::Error)]
pub enum SocketError {
    /// Another process listens there.
    #[error("another process serves clients at {0:?}: stop it, or give this node a separate path")]
    InUse(PathBuf),
    /// The path is a file of another kind.
    #[error("{0:?} is not a socket, and stays as it is: give the node another path for its clients")]
    NotASocket(PathBuf),
    /// The system reports an error.
    #[error(
        "cannot serve clients at {path:?}: {source}; this user must be able to write to its directory, and the path \
         must have at most {max} bytes", max = PATH_BYTES_MAX
    )]
    Io {
        /// The path.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

/// A listening socket. When it is dropped, its file is removed.
#[derive(Debug)]
pub struct ClientSocket {
    listener: UnixListener,
    file: SocketFile,
}

/// The file of a bound socket. It is removed when this is dropped, unless another socket has replaced it.
#[derive(Debug)]
struct SocketFile {
    path: PathBuf,
    /// Device and inode.
    id: (u64, u64),
}

/// Holds the lock of a directory.
struct DirectoryLock(File);

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Closing the file is not enough: a child that was forked meanwhile has a copy, which would keep the lock.
        let _ = self.0.unlock();
    }
}

impl ClientSocket {
    /// Binds and listens. Replaces the file of a process that has ended.
    ///
    /// # Errors
    /// The path is in use, or cannot be used.
    pub fn bind(path: &Path) -> Result<Self, SocketError> {
        let failed = |source| SocketError::Io { path: path.to_owned(), source };
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        // Without this lock, two nodes that start at the same time could both find the file stale. The second would
        // then remove the socket that the first has just bound.
        let lock = DirectoryLock(File::open(directory).map_err(failed)?);
        lock.0.lock().map_err(failed)?;
        remove_stale_socket(path)?;
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None).map_err(failed)?;
        inherited::mark(&socket);
        socket.bind(&SockAddr::unix(path).map_err(failed)?).map_err(failed)?;
        let metadata = fs::symlink_metadata(path).map_err(failed)?;
        let file = SocketFile { path: path.to_owned(), id: (metadata.dev(), metadata.ino()) };
        let is_shared = lock.0.metadata().map_err(failed)?.mode() & SET_GROUP_ID != 0;
        let mode = if is_shared { MODE_SHARED } else { MODE_PRIVATE };
        // The socket does not listen yet, so no client can have connected with other permissions.
        fs::set_permissions(path, Permissions::from_mode(mode)).map_err(failed)?;
        socket.listen(BACKLOG).map_err(failed)?;
        socket.set_nonblocking(true).map_err(failed)?;
        Ok(Self { listener: socket.into(), file })
    }
}

/// Connects without waiting: a process that hangs accepts no connections, and its full queue would block the caller.
fn try_connect(path: &Path) -> io::Result<()> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.connect(&SockAddr::unix(path)?)
}

/// Removes a stale socket file: one on which no process listens.
fn remove_stale_socket(path: &Path) -> Result<(), SocketError> {
    let failed = |source| SocketError::Io { path: path.to_owned(), source };
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(failed(error)),
        Ok(metadata) if !metadata.file_type().is_socket() => return Err(SocketError::NotASocket(path.to_owned())),
        Ok(_) => {}
    }
    let mut refusals = 0;
    let result = loop {
        let result = try_connect(path);
        let is_refused = matches!(&result, Err(error) if error.kind() == ErrorKind::ConnectionRefused);
        refusals += u32::from(is_refused);
        if !is_refused || refusals >= REFUSALS_UNTIL_STALE {
            break result;
        }
        std::thread::sleep(RETRY_DELAY);
    };
    match result {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path).map_err(failed),
        Err(error) if error.kind() != ErrorKind::WouldBlock => Err(failed(error)),
        // A full queue shows that a process listens.
        _ => Err(SocketError::InUse(path.to_owned())),
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        let is_ours = fs::symlink_metadata(&self.path).is_ok_and(|found| (found.dev(), found.ino()) == self.id);
        if is_ours && let Err(error) = fs::remove_file(&self.path) {
            tracing::debug!(path = %self.path.display(), "cannot remove the socket for clients: {error}");
        }
    }
}

/// A [`ClientSocket`] on the driver's thread.
pub(super) struct Listener {
    listener: tokio::net::UnixListener,
    _file: SocketFile,
}

impl Listener {
    pub fn new(ClientSocket { listener, file }: ClientSocket) -> io::Result<Self> {
        Ok(Self { listener: tokio::net::UnixListener::from_std(listener)?, _file: file })
    }

    pub async fn accept(&mut self) -> io::Result<Stream> {
        self.listener.accept().await.map(|(stream, _)| stream).inspect(inherited::mark)
    }
}

/// The id of the client's process, if it is known.
pub(super) fn process_of(stream: &Stream) -> Option<i32> {
    // For a process in another PID namespace, the system reports the id 0.
    stream.peer_cred().ok().and_then(|credentials| credentials.pid()).filter(|id| *id > 0)
}

/// Connects a client.
pub async fn connect(path: impl AsRef<Path>) -> io::Result<Stream> {
    Stream::connect(path).await.inspect(inherited::mark)
}
