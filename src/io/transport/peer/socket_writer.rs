//! Writes to a peer's socket without waiting, and keeps what the socket does not take.

use std::cell::RefCell;
use std::io;

use socket2::SockRef;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::Notify;

use crate::transport::framing::backlog::Backlog;

/// A writer task yields after this many bytes.
const WRITE_SLICE_BYTES: usize = 256 << 10;

/// The writing half of a connection.
pub(super) struct SocketWriter {
    write: OwnedWriteHalf,
    backlog: RefCell<Backlog>,
    /// Wakes the writer task when there is a backlog.
    has_backlog: Notify,
}

impl SocketWriter {
    pub fn new(write: OwnedWriteHalf) -> Self {
        Self { write, backlog: RefCell::default(), has_backlog: Notify::new() }
    }

    /// Bytes that the socket has not taken yet.
    pub fn unsent_bytes(&self) -> usize {
        self.backlog.borrow().bytes()
    }

    /// Closes the socket in both directions.
    pub fn shut_down(&self) -> io::Result<()> {
        SockRef::from(self.write.as_ref()).shutdown(std::net::Shutdown::Both)
    }

    /// Writes as much of `buffer` as the socket accepts, and moves the rest to the backlog.
    ///
    /// # Errors
    /// Why the connection has to be closed.
    pub fn write(&self, buffer: &mut Vec<u8>, backlog_bytes_max: usize) -> Result<(), String> {
        let mut backlog = self.backlog.borrow_mut();
        let mut written = 0;
        if backlog.is_empty() {
            while let Some(rest) = buffer.get(written..).filter(|rest| !rest.is_empty()) {
                match self.write.try_write(rest) {
                    Ok(0) => return Err("the socket takes no more data".to_owned()),
                    Ok(count) => written += count,
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(format!("writing to it failed: {error}")),
                }
            }
        }
        if written == buffer.len() {
            buffer.clear();
            return Ok(());
        }
        backlog.push(buffer, written);
        if backlog.bytes() > backlog_bytes_max {
            return Err(format!(
                "{} bytes are unsent, and the limit is {backlog_bytes_max}: the peer or the network is too slow",
                backlog.bytes()
            ));
        }
        self.has_backlog.notify_one();
        Ok(())
    }

    /// Writes the backlog whenever there is one, until a write fails.
    pub async fn run(&self) -> io::Error {
        loop {
            self.has_backlog.notified().await;
            if let Err(error) = self.write_backlog().await {
                break error;
            }
        }
    }

    async fn write_backlog(&self) -> io::Result<()> {
        loop {
            let result = {
                let backlog = self.backlog.borrow();
                let front = backlog.front();
                if front.is_empty() {
                    return Ok(());
                }
                self.write.try_write(front.get(..WRITE_SLICE_BYTES).unwrap_or(front))
            };
            match result {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => {
                    self.backlog.borrow_mut().advance(count);
                    // The driver (the node's main loop) runs on the same thread. It must get its turn even if the peer
                    // reads so fast that no write has to wait.
                    tokio::task::yield_now().await;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.write.writable().await?,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}
