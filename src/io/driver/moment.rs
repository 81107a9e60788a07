//! `aioraft backup --base`: writes a *point-in-time backup*, from an earlier backup and the log that a node has
//! retained since (rules A2, A3). The nodes are only read.
//!
//! Each group is a log of its own, so the groups are brought to the target point in time one after the other. The main
//! log comes first, because its state says which others there were.
//!
//! | file | what it is |
//! |---|---|
//! | this one | which groups the new backup has, and which member sends the log of each |
//! | [`cut`] | where a group's log is cut, its replicated state there, and its snapshot |

pub mod cut;

use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::Arc;

use self::cut::{Base, Cut, Moment, MomentError};
use crate::engine::group_table::{Group, GroupTable};
use crate::engine::{GroupId, NodeId};
use crate::storage::snapshot::backup::{self, Backup, BackupError, BackupWriter, MissingGroups};
use crate::storage::snapshot::SnapshotFile;
use crate::transport::admin::client::{CallError, ToolCall};
use crate::transport::admin::download::Downloaded;
use crate::transport::admin::log::{AllMembers, GroupLog, RemoteLogs};

const WITHOUT_GROUPS: &str = "use --no-groups to back up only the main log, or --group for one group";

/// What to write.
pub struct Order<'a> {
    /// The earlier backup.
    pub base: &'a Path,
    /// The new one.
    pub file: &'a Path,
    /// The target point in time. An index is that of the only wanted group, or else of the main log.
    pub moment: Moment,
    /// Which logs are brought there.
    pub logs: WantedLogs,
}

/// The logs of an [`Order`].
pub enum WantedLogs {
    /// The main log and all others.
    All,
    /// Only the main log.
    First,
    /// Only the group of this kind and name. The main log stays as it is in the base.
    Group(String, String),
}

/// A point-in-time backup.
pub struct Written {
    /// What any backup reports. The groups that it lacks have been removed since the target.
    pub backup: Downloaded,
    /// The wall time of its last entry, if the log still has that.
    pub wall_ns: Option<u64>,
}

/// Writes the backup, which is complete and durable when this returns.
///
/// # Errors
/// The point in time is out of reach, no node answers, or a file cannot be used. An earlier file at the same path is
/// unchanged.
pub fn write(call: &ToolCall, order: &Order<'_>, is_cancelled: &AtomicBool) -> Result<Written, MomentError> {
    backup::check_backup_path(order.file)?;
    let bases = Bases::open(order.base)?;
    let AllMembers { calls, disconnected } = call.for_all_members(is_cancelled)?;
    let members = calls.iter().map(|(node, call)| (*node, call.logs(is_cancelled))).collect();
    let mut file = BackupWriter::begin(order.file)?;
    file.set_cluster(&call.cluster);
    let mut writer = Writer { members, disconnected, file };
    let first = Base::of_backup(Arc::clone(&bases.backup.first))?;
    match &order.logs {
        WantedLogs::All => writer.add_all(&bases, &first, order.moment),
        WantedLogs::First => writer.add_first(&first, order.moment),
        WantedLogs::Group(kind, name) => writer.add_only(&bases, &first, (kind, name), order.moment),
    }
    .and_then(|added| writer.finish(added))
}

/// The snapshots of the earlier backup.
struct Bases {
    backup: Backup,
    positions: std::collections::BTreeMap<GroupId, usize>,
}

impl Bases {
    fn open(path: &Path) -> Result<Self, BackupError> {
        let backup = backup::open(path)?;
        Ok(Self { positions: backup.groups().zip(0..).collect(), backup })
    }

    fn snapshot_of(&self, group: GroupId) -> Result<Option<Arc<dyn SnapshotFile>>, BackupError> {
        self.positions.get(&group).and_then(|position| self.backup.open_group(*position)).transpose()
    }

    /// A group of which the backup has no snapshot, as when it was created later, needs its whole log.
    fn of_group(&self, first: &Base, group: GroupId, row: &Group) -> Result<Base, MomentError> {
        match self.snapshot_of(group)? {
            Some(snapshot) => first.for_group(snapshot),
            None => first.for_new_group(group, row),
        }
    }
}

/// The groups of the new backup.
struct Added {
    /// The cutoff of the group that the order is about.
    cut: Cut,
    table: GroupTable,
    groups: usize,
    missing: MissingGroups,
}

struct Writer<'a> {
    /// The node that the operator has named comes first.
    members: Vec<(NodeId, RemoteLogs<'a>)>,
    /// The members to which that node is not connected.
    disconnected: Vec<NodeId>,
    file: BackupWriter,
}

impl Writer<'_> {
    fn add_all(&mut self, bases: &Bases, first: &Base, moment: Moment) -> Result<Added, MomentError> {
        let cut = self.add(first, moment)?.ok_or_else(removed_error)?;
        let (table, mut groups, mut missing) = (cut.state.groups.clone(), 0, MissingGroups::default());
        let wall_ns = match moment {
            Moment::Time(wall_ns) => Some(wall_ns),
            Moment::Index(_) => cut.wall_ns,
        };
        for (group, row) in table.iter() {
            let no_time = || {
                MomentError::Refused(
                    "the time of that entry is unknown, and the groups need a time as their recovery target: specify \
                     a time"
                        .into(),
                )
            };
            let moment = Moment::Time(wall_ns.ok_or_else(no_time)?);
            let added =
                bases.of_group(first, group, row).and_then(|base| self.add(&base.known_to_be_earlier(), moment));
            match added.map_err(|error| error.in_group(row).with_remark(WITHOUT_GROUPS))? {
                Some(_) => groups += 1,
                None if row.is_being_removed => missing.removed.push(group),
                None => missing.without_copy.push(group),
            }
        }
        Ok(Added { cut, table, groups, missing })
    }

    fn add_first(&mut self, first: &Base, moment: Moment) -> Result<Added, MomentError> {
        let cut = self.add(first, moment)?.ok_or_else(removed_error)?;
        let table = cut.state.groups.clone();
        let without_copy = table.iter().map(|(group, _)| group).collect();
        Ok(Added { cut, table, groups: 0, missing: MissingGroups { removed: Vec::new(), without_copy } })
    }

    fn add_only(
        &mut self,
        bases: &Bases,
        first: &Base,
        (kind, name): (&str, &str),
        moment: Moment,
    ) -> Result<Added, MomentError> {
        let table = first.state().groups.clone();
        let Some((group, row)) = table.find(kind, name).and_then(|group| Some((group, table.get(group)?))) else {
            return Err(MomentError::Refused(format!(
                "the base backup has no group {name:?} of {kind:?}: without --group, the new backup contains all \
                 groups that existed at the target time, even those created after the base backup"
            )));
        };
        let unchanged = &bases.backup.first;
        self.file.create(unchanged.head(), |writer| {
            Arc::clone(unchanged).chunks().try_for_each(|chunk| writer.write_chunk(&chunk?)).map_err(BackupError::from)
        })?;
        let added =
            bases.of_group(first, group, row).and_then(|base| self.add(&base, moment)?.ok_or_else(removed_error));
        let cut = added.map_err(|error| error.in_group(row))?;
        let without_copy = table.iter().map(|(other, _)| other).filter(|other| *other != group).collect();
        Ok(Added { cut, table, groups: 1, missing: MissingGroups { removed: Vec::new(), without_copy } })
    }

    /// Adds the snapshot of one group, with the log of the first member that has what it needs. Returns `None` if the
    /// group has been removed, and its log with it.
    fn add(&mut self, base: &Base, moment: Moment) -> Result<Option<Cut>, MomentError> {
        let mut failure = None::<MomentError>;
        let mut unasked =
            self.disconnected.iter().map(|node| format!("node {node} (it is not connected)")).collect::<Vec<_>>();
        for (node, member) in &mut self.members {
            let added = GroupLog::open(member, base.group()).map_err(MomentError::from).and_then(|log| {
                let Some(mut log) = log else { return Ok(None) };
                let cut = base.cut(&mut log, moment)?;
                self.file.create(&cut.head(), |writer| base.write_chunks(&mut log, &cut, writer))?;
                Ok(Some(cut))
            });
            match added {
                Err(error) if error.may_be_of_one_node() => {
                    match &error {
                        MomentError::Call(CallError::Problem(_)) => {} // it has answered
                        MomentError::Call(reason) => unasked.push(format!("node {node} ({reason})")),
                        _ => {}
                    }
                    failure = Some(error.or_better(failure));
                }
                added => return added,
            }
        }
        let failure = failure.unwrap_or_else(removed_error);
        if unasked.is_empty() {
            return Err(failure);
        }
        let unasked = unasked.join(", ");
        Err(failure.with_remark(&format!(
            "this command could not query {unasked}, which may have retained the log: run it there"
        )))
    }

    fn finish(self, Added { cut, table, groups, missing }: Added) -> Result<Written, MomentError> {
        let name_of = |id| table.get(id).map(|group| (group.kind.clone(), group.name.clone()));
        let groups_without_copy = missing.without_copy.iter().filter_map(|id| name_of(*id)).collect();
        let backup =
            Downloaded { index: cut.state.index, written: self.file.finish(missing)?, groups, groups_without_copy };
        Ok(Written { backup, wall_ns: cut.wall_ns })
    }
}

fn removed_error() -> MomentError {
    MomentError::Refused("it has been removed, and its log with it: only its state in the base backup is left".into())
}
