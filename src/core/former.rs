//! What only old data, or the nodes and clients of former releases, need. It stays: what users have stored opens in
//! every later release, and nodes of two releases run together. [`level`] says what a release can read.

use crate::engine::command::CommandKind;
use crate::engine::epoch::INDEX_BITS;
use crate::engine::group_table::TableAction;
use crate::engine::level::{self, Level};
use crate::engine::{Failure, NodeId, ReplicatedState, RetryAdvice};
use crate::messages::client::{ClientRead, ClientRequest};
use crate::messages::wire::Fields;
use crate::messages::Hello;

// The former formats of the replicated state in a snapshot

/// Adds placements: the members that have replicas of each group.
const VERSION_OF_PLACEMENTS: u32 = 7;
/// Adds groups.
const VERSION_OF_GROUPS: u32 = 6;
/// Adds idempotency keys.
const VERSION_OF_KEYS: u32 = 5;
/// Adds sessions of clients.
const VERSION_OF_CLIENTS: u32 = 4;
/// Adds locks.
const VERSION_OF_LOCKS: u32 = 3;
/// Adds the members.
const VERSION_OF_MEMBERS: u32 = 2;
/// The first format: it stores no members, so they are the cluster's initial members (its founders).
pub(crate) const VERSION_OF_FOUNDERS: u32 = 1;

/// The oldest format that holds the whole state, so that former releases can read it; `None` if it needs the newest.
pub(crate) fn oldest_state_format(state: &ReplicatedState) -> Option<u32> {
    Some(match state {
        _ if state.membership.members.is_empty() => VERSION_OF_FOUNDERS,
        _ if state.groups.level() >= level::EPOCHS || state.dated_offset > 0 => return None,
        _ if state.groups.has_placements() => VERSION_OF_PLACEMENTS,
        _ if !state.groups.is_empty() => VERSION_OF_GROUPS,
        _ if !state.keys.is_empty() => VERSION_OF_KEYS,
        _ if !state.clients.is_empty() => VERSION_OF_CLIENTS,
        _ if !state.coordination.is_empty() => VERSION_OF_LOCKS,
        _ => VERSION_OF_MEMBERS,
    })
}

/// The offset of fencing tokens that are not dated, after this many recoveries.
pub fn undated_offset(recoveries: u64) -> u64 {
    recoveries << INDEX_BITS
}

// The nodes of former releases

/// Reads a field that a release has added to a Hello. The Hello of an earlier release ends before it.
pub(crate) fn added<'a, T: Default>(fields: &mut Fields<'a>, read: fn(&mut Fields<'a>) -> Option<T>) -> Option<T> {
    match fields.rest.is_empty() {
        true => Some(T::default()),
        false => read(fields),
    }
}

/// The level of a node whose Hello states none.
pub(crate) fn level_of(hello: &Hello) -> Level {
    match hello.serves_groups {
        true => level::GROUPS,
        false => level::FIRST,
    }
}

/// What to propose before a group with this many replicas is created while the voters `down` are, if a member cannot
/// read [`TableAction::CreateAvoiding`]. Marking them as absent also moves their other replicas early, so it is done
/// only if the new group could otherwise lack a majority.
pub(crate) fn before_placing(replicas: u64, down: &[NodeId]) -> Vec<TableAction> {
    let marked = if 2 * down.len() as u64 >= replicas { down } else { &[] };
    marked.iter().map(|node| TableAction::Absent { node: *node, is_absent: true }).collect()
}

/// The longest command that a peer accepts as the leader. A former release reports 0, and refuses it later.
pub(crate) fn entry_limit(reported: u64) -> u64 {
    match reported {
        0 => u64::MAX,
        limit => limit,
    }
}

/// The advice of a leader that sends no [`RetryAdvice`]. Only its reason shows that it has refused a command as too
/// long.
pub(crate) fn retry_advice(reason: &str) -> Option<RetryAdvice> {
    let too_long = "the leader's Config.max_entry_bytes is smaller: set it to the same value on all nodes";
    (reason == too_long).then_some(RetryAdvice::Never)
}

/// The failure of a call that lists the holders of locks, if the host's version lacks that request. The call is not
/// sent, because such a host would close the connection.
pub(crate) fn locks_unsupported(host: NodeId) -> Failure {
    let reason = format!("node {host} runs a version that cannot list the holders of locks: upgrade it");
    Failure::Refused { reason }
}

/// The failure of a command with a fence at a host that would close the connection on it.
pub(crate) fn fences_unsupported(host: NodeId) -> Failure {
    let reason = format!("this call needs a newer release of aioraft than node {host} runs: upgrade every member");
    Failure::Refused { reason }
}

/// With a proposal's number, the call number of [`ask_for_admission`].
pub(crate) const ADMISSION_CALL: u64 = 1 << 62;

/// Asks a host that takes no unchecked commands whether it admits one that an earlier host may have proposed. The
/// application asks for other commands, but this one must keep its number (rule S1).
pub(crate) fn ask_for_admission(number: u64, command: &[u8], put: impl FnOnce(&ClientRequest<'_>)) {
    // MessagePack for `["entries", [command]]`.
    let payload = &[b"\x92\xa7entries\x91\xc6", &(command.len() as u32).to_be_bytes()[..], command].concat();
    let ask = ClientRead::Query { kind: CommandKind::Object, is_stale: true, payload };
    put(&ClientRequest::Ask { call: ADMISSION_CALL | number, timeout_ms: u64::MAX, ask });
}

/// Reads the answer to [`ask_for_admission`]. It admits the command if it is the result `true`.
pub(crate) fn read_admission(host: NodeId, answer: &[u8]) -> Result<(), Failure> {
    let reason = || format!("the connection to its first node was lost, and node {host} does not admit it");
    (answer == b"\0\xc3").then_some(()).ok_or_else(|| Failure::Unknown { reason: reason() })
}
