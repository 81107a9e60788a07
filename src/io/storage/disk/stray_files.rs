//! Refuses a log whose directory has a file that raft-engine would mistake for one of its own.
//!
//! raft-engine reads only the number at the start of a name, and the suffix. Of `0000000000000001.raftlog` and
//! `0000000000000001-backup.raftlog` it uses the one that the directory lists last, and writes to it. Releases up to
//! 0.6.0 allowed that, so a stray file may hold acknowledged writes. Its content decides what the error advises.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use super::directory::{FileQueue, Listing, NUMBER_LEN, file_name, if_exists, parse_name};
use super::guard::GuardFile;
use crate::storage::{StorageError, file_error};

/// What raft-engine does with a file that is not the log's.
enum Misreading {
    /// It takes the file for this one of the log.
    LogFile(FileQueue, u64),
    /// It takes the file for a spare one and deletes it, or it panics at the name.
    Other,
}

/// What the operator must do with a stray file. The names are those of the log's own file.
enum Remedy {
    /// The log needs nothing of the stray file.
    MoveAway,
    /// The log's own file is missing.
    Rename(String),
    /// The stray file continues the log's own file.
    Replace(String),
    /// Each of the two files has data that the other one lacks.
    Compare(String),
}

/// Fails with the first stray file in the log of the data directory `dir`. Changes nothing.
pub(super) fn check(dir: &Path, listing: &Listing) -> Result<(), StorageError> {
    let log = dir.join("log");
    let Some((stray, misreading)) = find_first(&log).map_err(|error| file_error::io(&log, "list", error))? else {
        return Ok(());
    };
    let remedy = match misreading {
        Misreading::LogFile(queue, number) => remedy_for(dir, listing, &stray, queue, number)?,
        Misreading::Other => Remedy::MoveAway,
    };
    let advice = match remedy {
        Remedy::MoveAway => "The log needs nothing of it: move it out of that directory".to_owned(),
        Remedy::Rename(own) => format!("The log depends on it: rename it to {own}"),
        Remedy::Replace(own) => {
            format!("The log depends on it: move the outdated {own} out of that directory, and give this file its name")
        }
        Remedy::Compare(own) => format!(
            "The log may depend on it, because it differs from {own}: move both out of that directory, run `aioraft \
             inspect` with each one in turn as {own}, and use the one whose log is undamaged and reaches furthest"
        ),
    };
    let name = stray.file_name().unwrap_or_default().display().to_string();
    Err(StorageError::StrayFile { path: log, name, advice })
}

/// The stray file with the lowest name. Renaming the files in that order leaves no gap in the log.
fn find_first(log: &Path) -> io::Result<Option<(PathBuf, Misreading)>> {
    let mut strays = Vec::new();
    for entry in if_exists(fs::read_dir(log))?.into_iter().flatten() {
        let entry = entry?;
        let path = entry.path();
        if parse_name(&path).is_none()
            && let Some(misreading) = misreading_of(&entry.file_name())
            && path.is_file()
        {
            strays.push((path, misreading));
        }
    }
    Ok(strays.into_iter().min_by(|(one, _), (other, _)| one.cmp(other)))
}

/// Parses a name as raft-engine 0.4.2 does. Returns `None` if raft-engine ignores the file.
fn misreading_of(name: &OsStr) -> Option<Misreading> {
    let Some(name) = name.to_str() else { return Some(Misreading::Other) };
    if name.len() <= NUMBER_LEN {
        return None;
    }
    let Some(number) = name.get(..NUMBER_LEN) else { return Some(Misreading::Other) };
    let number = number.parse().ok()?;
    if name.ends_with(".raftlog") {
        return Some(Misreading::LogFile(FileQueue::Append, number));
    }
    if name.ends_with(".rewrite") {
        return Some(Misreading::LogFile(FileQueue::Rewrite, number));
    }
    // No release has created spare files.
    name.ends_with(".raftlog.reserved").then_some(Misreading::Other)
}

/// The remedy for a file that raft-engine takes for file `number` of `queue`.
fn remedy_for(
    dir: &Path,
    listing: &Listing,
    stray: &Path,
    queue: FileQueue,
    number: u64,
) -> Result<Remedy, StorageError> {
    // Without a guard, any file may be needed. Opening the log reports the guard's own error later.
    let guard = GuardFile::read(&dir.join("guard")).ok().flatten().unwrap_or_default();
    let first = match queue {
        FileQueue::Append => guard.append_first,
        FileQueue::Rewrite => guard.rewrite_first,
    };
    let files = listing.files_of(queue);
    let next = files.last().map_or(first, |last| last.saturating_add(1).max(first));
    if !(first..=next).contains(&number) {
        return Ok(Remedy::MoveAway);
    }
    let own = file_name(queue, number);
    if !files.contains(&number) {
        return Ok(Remedy::Rename(own));
    }
    compare(stray, own).map_err(|error| file_error::io(stray, "compare the log with", error))
}

/// Compares a stray file with the file `own` beside it. A log file only grows, and may end with preallocated zeros.
fn compare(stray: &Path, own: String) -> io::Result<Remedy> {
    let mut own_bytes = BufReader::new(File::open(stray.with_file_name(&own))?).bytes();
    let mut stray_bytes = BufReader::new(File::open(stray)?).bytes();
    let mut has_diverged = false;
    let mut own_has_more = false;
    let mut stray_has_more = false;
    loop {
        let own_byte = own_bytes.next().transpose()?;
        let stray_byte = stray_bytes.next().transpose()?;
        if own_byte.is_none() && stray_byte.is_none() {
            break;
        }
        has_diverged |= own_byte != stray_byte;
        if has_diverged {
            own_has_more |= own_byte.is_some_and(|byte| byte != 0);
            stray_has_more |= stray_byte.is_some_and(|byte| byte != 0);
        }
    }
    Ok(match (stray_has_more, own_has_more) {
        (false, _) => Remedy::MoveAway,
        (true, false) => Remedy::Replace(own),
        (true, true) => Remedy::Compare(own),
    })
}
