//! The random numbers of a node's start.

use crate::engine::formation::Identity;
use crate::node::identity::StartNonces;

/// Draws the numbers with the operating system's generator.
pub fn draw() -> Result<StartNonces, getrandom::Error> {
    let mut identity = [0; 16];
    getrandom::fill(&mut identity)?;
    let (nonce, seed) = (getrandom::u64()?, getrandom::u64()?);
    Ok(StartNonces { identity: Identity::from_le_bytes(identity), nonce, seed })
}
