//! A client's connection to a node, over a socket.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll};

use super::Dialled;
use crate::client::{Connection, DialError, LinkEvent};
use crate::messages::client::{ClientRequest, ANSWERS_BYTES_MAX, FRAME_BYTES_SOFT_MAX};
use crate::messages::handshake::decode_refusal;
use crate::messages::wire::{FrameKind, WireError};
use crate::messages::Address;
use crate::transport::client::dialer::ClientDialer;
use crate::transport::client::duplex::Duplex;

/// A connection after its handshake.
pub struct HostConnection(Duplex);

impl HostConnection {
    /// Connects to the node at `address`.
    pub async fn dial(dialer: ClientDialer, address: Address) -> Dialled {
        match dialer.dial(&address).await {
            Ok((reached, duplex)) => Ok((reached, Self(duplex))),
            Err(error) => {
                Err(DialError { reason: error.to_string(), is_misconfiguration: error.is_misconfiguration() })
            }
        }
    }

    /// Writes unsent bytes, and reads if `may_read`. Returns whether it has written any. The event is ready when bytes
    /// have arrived, or when all unsent bytes are written.
    pub fn poll(&mut self, may_read: bool, context: &mut Context<'_>) -> (bool, Poll<LinkEvent>) {
        let unsent_bytes = self.0.unsent_bytes();
        let written = self.0.poll_write(context);
        let has_written = self.0.unsent_bytes() < unsent_bytes;
        let polled = match written {
            Poll::Ready(Err(error)) => Poll::Ready(LinkEvent::Ended(reason_of(&error))),
            Poll::Ready(Ok(())) if unsent_bytes > 0 => Poll::Ready(LinkEvent::Written),
            _ if !may_read => Poll::Pending,
            _ => self.0.poll_read(context).map(|read| match read {
                Ok(0) => LinkEvent::Ended("it closed the connection".to_owned()),
                Ok(_) => LinkEvent::Received,
                Err(error) => LinkEvent::Ended(reason_of(&error)),
            }),
        };
        (has_written, polled)
    }

    /// Writes the unsent bytes, and waits until the host has closed the connection.
    pub async fn disconnect(mut self) -> io::Result<()> {
        poll_fn(|context| self.0.poll_write(context)).await?;
        poll_fn(|context| self.0.poll_linger(context)).await
    }
}

impl Connection for HostConnection {
    fn put(&mut self, request: &ClientRequest<'_>) {
        if request.size() > FRAME_BYTES_SOFT_MAX {
            // A large request needs a separate frame.
            self.0.close_frame();
        }
        self.0.put(|buffer| request.put(buffer));
    }

    fn unsent_bytes(&self) -> usize {
        self.0.unsent_bytes()
    }

    fn flush(&mut self) -> Result<bool, String> {
        self.0.flush().map_err(|error| reason_of(&error))
    }

    fn next_answers(&mut self) -> Result<Option<&[u8]>, String> {
        let frame = self.0.next_frame(ANSWERS_BYTES_MAX).map_err(|error| error.to_string())?;
        let Some((header, body)) = frame else { return Ok(None) };
        match header.kind {
            FrameKind::ClientAnswer => Ok(Some(body)),
            FrameKind::Refuse => {
                let refusal = decode_refusal(body).map_err(|error| error.to_string())?;
                Err(format!("it refuses this client: {refusal}"))
            }
            FrameKind::Goodbye => Err("it is closing its connections".to_owned()),
            other => Err(WireError::Unexpected(other).to_string()),
        }
    }
}

fn reason_of(error: &io::Error) -> String {
    format!("the connection broke: {error}")
}
