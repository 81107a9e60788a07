//! Converts the holders of locks for Python.

use crate::messages::admin::groups::GroupLockList;
use crate::port::HeldClaim;

/// The holder of a lock, as `Core.locks` returns it.
pub type LockRow = (String, u64, u64, Option<u64>, usize, String);

/// The holder of a lock in a group: "kind/name", the node from whose copy it was read, and the holder.
pub type GroupLockRow = (String, u64, LockRow);

/// One row for each holder.
pub fn rows(held: Vec<HeldClaim>, now_ns: u64) -> Vec<LockRow> {
    held.into_iter().map(|held| row(held, now_ns)).collect()
}

/// The result of `AdminClient.group_locks`.
pub fn group_rows(list: GroupLockList) -> (Vec<GroupLockRow>, bool, bool) {
    let rows = list.locks.into_iter().map(|it| (it.group, it.node, row(it.lock.into(), it.now_ns)));
    (rows.collect(), list.is_cut, list.lacks_reported)
}

fn row(HeldClaim { name, holder, since_ns, waiting, note }: HeldClaim, now_ns: u64) -> LockRow {
    let held_ns = (since_ns > 0).then(|| now_ns.saturating_sub(since_ns));
    (name, holder.owner, holder.token, held_ns, waiting, note)
}
