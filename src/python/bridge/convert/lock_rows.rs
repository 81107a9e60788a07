//! Converts the holders of locks for Python.

use crate::app_channel::{HeldClaim, ListedTimer};
use crate::messages::admin::groups::GroupLockList;

/// The holder of a lock, as `DriverHandle.locks` returns it: the lock's name, the owner, the fencing token, for how
/// many nanoseconds it has held the lock, the number of waiters, and its description.
pub type LockRow = (String, u64, u64, Option<u64>, usize, String);

/// The holder of a lock in a group: "kind/name", the node from whose replica it was read, and the holder.
pub type GroupLockRow = (String, u64, LockRow);

/// A timer, as `Groups.timers` returns it.
pub type TimerRow = (u64, String, u64, bool, u64, Option<String>, u64);

/// One row for each timer. A row has its group's id, its name, when its last tick was due, whether that tick's work is
/// done, how long that tick is kept, its holder's note, and the cluster time of the listing.
pub fn timer_rows(timers: Vec<(u64, ListedTimer)>) -> Vec<TimerRow> {
    let timers = timers.into_iter();
    timers.map(|(id, it)| (id, it.name, it.tick.at_ns, it.tick.is_done, it.keep_ns, it.holder, it.now_ns)).collect()
}

/// One row for each holder.
pub fn rows(held: Vec<HeldClaim>, now_ns: u64) -> Vec<LockRow> {
    held.into_iter().map(|held| row(held, now_ns)).collect()
}

/// The result of `AdminClient.group_locks`.
pub fn group_rows(list: GroupLockList) -> (Vec<GroupLockRow>, bool, bool) {
    let rows = list.locks.into_iter().map(|it| (it.group, it.node, row(it.lock.into(), it.now_ns)));
    (rows.collect(), list.is_truncated, list.lacks_reported)
}

/// Converts one holder at the cluster time `now_ns`. An older build has left `since_ns` 0, so the duration is unknown.
fn row(HeldClaim { name, holder, since_ns, waiting, note }: HeldClaim, now_ns: u64) -> LockRow {
    let held_ns = (since_ns > 0).then(|| now_ns.saturating_sub(since_ns));
    (name, holder.owner, holder.token, held_ns, waiting, note)
}
