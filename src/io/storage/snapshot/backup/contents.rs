//! The list at the end of a backup: the names of its snapshot files, in their order, and the name of its cluster.
//!
//! The list is a Protobuf message, followed by its length (8 bytes) and the CRC-32 of both (4 bytes), little-endian. So
//! a reader finds it from the end of the file, and notices if the file is truncated.

use crc32fast::Hasher;
use prost::Message;

use crate::ids::GroupId;
use crate::storage::snapshot::SnapshotName;
use crate::storage::snapshot::folder::Blob;

/// The size of the footer after the message: the message's length and the CRC-32.
const FOOTER_LEN: usize = 12;

/// The maximum length of the message. With as many groups as a cluster can have, it needs less than a tenth of this.
const MESSAGE_BYTES_MAX: u64 = 8 << 20;

/// Groups that have no snapshot in the backup, although the main log lists them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MissingGroups {
    /// Groups that were removed while the backup was made.
    pub removed: Vec<GroupId>,
    /// Groups of which no node could send a snapshot. In a backup of only the main log: all other groups.
    pub without_replica: Vec<GroupId>,
}

impl MissingGroups {
    /// Whether no group is missing.
    pub fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.without_replica.is_empty()
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct BackupContents {
    /// The original format version of the first snapshot file. It is kept here because the backup overwrites it in that
    /// file's header with `BACKUP_VERSION`.
    #[prost(uint32, tag = "1")]
    pub format: u32,
    #[prost(message, repeated, tag = "2")]
    pub files: Vec<SnapshotName>,
    #[prost(fixed64, repeated, tag = "3")]
    pub removed: Vec<GroupId>,
    #[prost(fixed64, repeated, tag = "4")]
    pub without_replica: Vec<GroupId>,
    /// The name of the cluster. Empty in backups of releases that did not store it; they skip this field.
    #[prost(string, tag = "5")]
    pub cluster: String,
}

impl BackupContents {
    /// The bytes at the end of the backup.
    pub fn encode_end(&self) -> Vec<u8> {
        let mut bytes = self.encode_to_vec();
        bytes.extend_from_slice(&(bytes.len() as u64).to_le_bytes());
        let checksum = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Decodes the output of [`Self::encode_end`] at the end of a file; `None` if it is not there, or does not match
    /// the file's length.
    pub fn read_end(file: &dyn Blob) -> std::io::Result<Option<Self>> {
        let file_len = file.len()?;
        let Some(footer_offset) = file_len.checked_sub(FOOTER_LEN as u64) else { return Ok(None) };
        let mut footer = [0; FOOTER_LEN];
        read_exact(file, &mut footer, footer_offset)?;
        let (length, checksum) = footer.split_at(8);
        let message_len = length.try_into().map_or(u64::MAX, u64::from_le_bytes);
        if message_len > MESSAGE_BYTES_MAX {
            return Ok(None);
        }
        let Some(message_offset) = footer_offset.checked_sub(message_len) else { return Ok(None) };
        let mut message = vec![0; usize::try_from(message_len).unwrap_or(0)];
        read_exact(file, &mut message, message_offset)?;
        let mut hasher = Hasher::new();
        hasher.update(&message);
        hasher.update(length);
        if hasher.finalize().to_le_bytes() != *checksum {
            return Ok(None);
        }
        let files_end =
            |contents: &Self| contents.files.iter().try_fold(0_u64, |sum, name| sum.checked_add(name.bytes));
        Ok(Self::decode(message.as_slice())
            .ok()
            .filter(|contents| !contents.files.is_empty() && files_end(contents) == Some(message_offset)))
    }
}

pub(super) fn read_exact(file: &dyn Blob, mut buffer: &mut [u8], mut offset: u64) -> std::io::Result<()> {
    while !buffer.is_empty() {
        match file.read_at(buffer, offset)? {
            0 => return Err(std::io::ErrorKind::UnexpectedEof.into()),
            read => {
                buffer = buffer.get_mut(read..).unwrap_or_default();
                offset = offset.saturating_add(read as u64);
            }
        }
    }
    Ok(())
}
