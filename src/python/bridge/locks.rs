//! Converts the holders of locks for Python.

use crate::port::HeldClaim;

/// The holder of a lock, as `Core.locks` returns it.
pub type LockRow = (String, u64, u64, Option<u64>, usize, String);

/// One row for each holder.
pub fn rows(held: Vec<HeldClaim>, now_ns: u64) -> Vec<LockRow> {
    let locks = held.into_iter().map(|HeldClaim { name, holder, since_ns, waiting, note }| {
        let held_ns = (since_ns > 0).then(|| now_ns.saturating_sub(since_ns));
        (name, holder.owner, holder.token, held_ns, waiting, note)
    });
    locks.collect()
}
