//! The marker file that records that a node has stopped as a second cluster (rule M5).
//!
//! Without it, a supervisor's restart would serve that cluster again. It is a file of its own, so that an operator who
//! knows better can delete it.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use crate::engine::Fault;
use crate::system::files::sync_directory;

const FILE_NAME: &str = "SECOND_CLUSTER";

/// The path of the mark, if `dir` has one.
pub fn find(dir: &Path) -> Option<PathBuf> {
    Some(dir.join(FILE_NAME)).filter(|path| path.exists())
}

/// Marks `dir` if `fault`, which stops its node, shows a second cluster.
pub fn record(dir: Option<&Path>, fault: &Fault) {
    if let (Some(dir), Fault::SecondCluster { .. }) = (dir, fault)
        && let Err(error) = write(dir)
    {
        tracing::error!("cannot write {FILE_NAME} in {}, so do not start this node again: {error}", dir.display());
    }
}

fn write(dir: &Path) -> io::Result<()> {
    File::create(dir.join(FILE_NAME))?.sync_all()?;
    sync_directory(dir)
}
