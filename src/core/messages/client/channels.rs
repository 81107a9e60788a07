//! One connection carries a *channel* for each group that a process uses. To the client and to the node, a channel is
//! like a connection of its own. Its id is in the header of each frame, in the place of the group.
//!
//! | frame | from the client | from the node |
//! |---|---|---|
//! | ClientRequest, ClientAnswer | the first one opens the channel | |
//! | ClientCredit | | the client may send this many more bytes on the channel |
//! | Goodbye | the channel's last frame | the channel has ended; the body is the reason |
//! | Alive, without a channel | asks for a sign of life | answers that |
//!
//! A node slows a channel down by withholding credit, and goes on reading the others.

use crate::messages::wire::{FrameKind, WireError};

/// The id of a channel. The client chooses it, and uses it only once on a connection.
pub type ChannelId = u64;

/// Stands for the whole connection. A client of a release without channels uses it as its only one, without credit.
pub const NO_CHANNEL: ChannelId = 0;

/// A client sends no further frame on a channel while the node has not credited this many bytes of its bodies.
pub const WINDOW_BYTES: usize = 2 << 20;

/// Reads the body of a ClientCredit frame: a number of bytes.
///
/// # Errors
/// The body is too short.
pub fn decode_credit(body: &[u8]) -> Result<usize, WireError> {
    let bytes = body.first_chunk().map(|word| usize::try_from(u64::from_le_bytes(*word)).unwrap_or(usize::MAX));
    bytes.ok_or_else(|| WireError::Body {
        kind: FrameKind::ClientCredit,
        problem: "its number of bytes is missing".into(),
    })
}

/// Encodes the body of a ClientCredit frame.
pub fn encode_credit(bytes: usize) -> [u8; 8] {
    (bytes as u64).to_le_bytes()
}
