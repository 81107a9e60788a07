//! Snapshot files, on disk and in memory. Their traits and names are the core's, and are exported here too.
//!
//! | file | content |
//! |---|---|
//! | `store` | the [`SnapshotStore`]: the snapshot files in one directory |
//! | `folder` | the file operations that the store needs, on disk and in memory |
//! | `file_name`, `format` | the names of the files, and their bytes: the encoder and the parser |
//! | `writer` | writes a snapshot of this node |
//! | `receiver` | receives a snapshot from another node |
//! | `part_file`, `buffered_writer` | the incomplete file of a writer or receiver, and the writes to it |
//! | `space` | how much of the disk they may take |
//! | `complete_file`, `piece_reader` | a complete file, and how it is read piece by piece |
//! | `verify` | checks a file against its name |
//! | `view` | reads the files of a data directory without changing them |
//! | [`backup`] | backups: snapshots in one file outside of a data directory |
//! | `conformance`, `tests` | tests that the stores on disk and in memory must both pass; all other tests |

pub mod backup;
mod buffered_writer;
mod complete_file;
mod file_name;
mod folder;
mod format;
mod part_file;
mod piece_reader;
mod receiver;
mod space;
mod store;
mod verify;
mod view;
mod writer;

#[cfg(test)]
mod conformance;
#[cfg(fuzzing)]
#[path = "../../../fuzz/support/snapshots.rs"]
mod fuzzing;
#[cfg(test)]
mod tests;

pub use aioraft_core::storage::snapshot::*;

pub(crate) use self::folder::{DiskFolder, MemoryFolder};
#[cfg(fuzzing)]
pub use self::fuzzing::parse_anything;
pub use self::store::FolderStore;
pub use self::verify::find_damage;
pub use self::view::{FileState, FileView, SnapshotsView, view};

/// The name of a snapshot's complete file.
pub fn complete_file_name(name: SnapshotName) -> std::ffi::OsString {
    file_name::FileName::Complete(name).to_string().into()
}
