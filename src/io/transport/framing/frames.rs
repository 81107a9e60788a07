//! Reads one whole frame at a time, for connections on which the two sides take turns.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt};

use crate::messages::wire::{FrameKind, HANDSHAKE_BYTES_MAX, HANDSHAKE_FORMAT, HEADER_LEN, Header, WireError};

/// Why no frame could be read.
#[derive(Debug, thiserror::Error)]
pub(in crate::transport) enum FrameError {
    #[error("the connection broke: {0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Wire(#[from] WireError),
}

/// Reads exactly one frame, its body into `body`.
pub(in crate::transport) async fn read_frame(
    stream: &mut (impl AsyncRead + Unpin),
    version: u8,
    body_bytes_max: usize,
    body: &mut Vec<u8>,
) -> Result<Header, FrameError> {
    let mut header_bytes = [0; HEADER_LEN];
    stream.read_exact(&mut header_bytes).await?;
    let header = Header::decode_after_handshake(&header_bytes, version, body_bytes_max)?;
    let Some(header) = header else { return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()) };
    body.clear();
    body.resize(header.body_len, 0);
    stream.read_exact(body).await?;
    Ok(header)
}

/// Reads exactly one frame of a handshake. What follows belongs to the connection's reader.
pub(in crate::transport) async fn read_handshake(
    stream: &mut (impl AsyncRead + Unpin),
) -> Result<(FrameKind, Vec<u8>), FrameError> {
    let mut body = Vec::new();
    let header = read_frame(stream, HANDSHAKE_FORMAT, HANDSHAKE_BYTES_MAX, &mut body).await?;
    Ok((header.kind, body))
}
