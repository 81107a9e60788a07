//! Disk errors that tests inject into the log's files.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

#[derive(Default)]
pub(super) struct DiskFaults {
    /// Bytes until the disk is full.
    pub bytes_left: Option<u64>,
    /// Successful syncs until all fail.
    pub syncs_left: Option<u64>,
    /// Syncs until one panics, as raft-engine does right after a sync if it cannot open the directory.
    pub syncs_until_shortage: Option<u64>,
}

impl DiskFaults {
    /// Called before a write. If it does not fit, writes the bytes that do, and fails.
    pub fn write(&mut self, file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if let Some(left) = &mut self.bytes_left {
            if (bytes.len() as u64) > *left {
                file.write_all_at(&bytes[..*left as usize], offset)?;
                // Some space becomes free, so that raft-engine can begin another file.
                *left = 200;
                // raft-engine recognises a full disk by this text, and then begins another file.
                return Err(io::Error::new(io::ErrorKind::StorageFull, "nospace"));
            }
            *left -= bytes.len() as u64;
        }
        Ok(())
    }

    /// Called before a sync. Fails once `syncs_left` is used up.
    pub fn sync(&mut self) -> io::Result<()> {
        if let Some(left) = self.syncs_until_shortage {
            self.syncs_until_shortage = left.checked_sub(1);
            assert!(left > 0, "{:?}", io::Error::from_raw_os_error(libc::EMFILE));
        }
        if let Some(left) = &mut self.syncs_left {
            match left.checked_sub(1) {
                Some(fewer) => *left = fewer,
                None => return Err(io::Error::from_raw_os_error(5)), // EIO
            }
        }
        Ok(())
    }
}
