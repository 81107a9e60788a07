//! The `listen` argument of `Node`: the address or socket on which a node accepts connections.

#[cfg(unix)]
use std::os::fd::BorrowedFd as BorrowedSocket;
#[cfg(windows)]
use std::os::windows::io::BorrowedSocket;

use pyo3::prelude::*;

use super::errors::ConfigError;
use crate::driver::Listen;
use crate::system::holders::Holders;

/// Return the process that listens on this TCP port, such as "process 4711 (python3)", or "" if this user has no right
/// to see it.
#[pyfunction]
pub fn listeners(py: Python<'_>, port: u16) -> String {
    py.detach(|| Holders::of_port(port).to_string())
}

/// The address or socket on which a node listens.
#[derive(FromPyObject)]
pub enum ListenAt {
    /// The descriptor of a bound socket.
    Descriptor(i32),
    /// "host:port".
    Address(String),
}

impl ListenAt {
    /// Converts the argument for the driver (the thread that runs the node). A descriptor is duplicated. `is_own` says
    /// that aioraft has bound the socket only for this node; a socket of the application may have other users.
    pub fn resolve(self, is_own: bool) -> PyResult<Listen> {
        match self {
            Self::Address(address) => Ok(Listen::Address(address)),
            Self::Descriptor(number) if number < 0 => {
                Err(ConfigError::new_err("listen is a closed socket: give a bound one"))
            }
            Self::Descriptor(number) => {
                // SAFETY: the caller keeps the descriptor open during this call; it is only duplicated.
                let borrowed = unsafe { BorrowedSocket::borrow_raw(number as _) };
                let owned = borrowed.try_clone_to_owned().map_err(|error| {
                    ConfigError::new_err(format!(
                        "listen = {number} cannot be duplicated ({error}): give a bound socket"
                    ))
                })?;
                Ok(if is_own { Listen::Own(owned.into()) } else { Listen::Socket(owned.into()) })
            }
        }
    }
}
