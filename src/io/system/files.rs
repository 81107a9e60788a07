//! The operations on files that differ between Unix and Windows.

use std::io;
use std::path::Path;

pub use system::{Directory, FileExt, copy_durably, is_unlinked, private_dir_builder, private_file_options};

/// Whether only a file that is open for writing can be synced.
pub const SYNC_NEEDS_WRITE_ACCESS: bool = cfg!(windows);

/// Identifies a file, whatever its name: its device and its number there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileId(u64, u64);

/// Makes the entries of a directory durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    super::descriptors::retry(|| Directory::open(path))?.sync()
}

#[cfg(unix)]
mod system {
    use std::fs::{self, DirBuilder, File, Metadata, OpenOptions};
    use std::io;
    pub use std::os::unix::fs::FileExt;
    use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
    use std::path::Path;

    impl super::FileId {
        pub fn of(file: &File) -> io::Result<Self> {
            file.metadata().map(|found| Self(found.dev(), found.ino()))
        }

        pub fn at(path: &Path) -> io::Result<Self> {
            fs::metadata(path).map(|found| Self(found.dev(), found.ino()))
        }
    }

    /// Whether an open file has no name any more.
    pub fn is_unlinked(metadata: &Metadata) -> bool {
        metadata.nlink() == 0
    }

    /// A directory whose entries can be made durable.
    pub struct Directory(File);

    impl Directory {
        pub fn open(path: &Path) -> io::Result<Self> {
            File::open(path).map(Self)
        }

        pub fn sync(&self) -> io::Result<()> {
            self.0.sync_all()
        }
    }

    pub fn copy_durably(from: &Path, to: &Path) -> io::Result<()> {
        fs::copy(from, to)?;
        File::open(to)?.sync_all()
    }

    /// Returns a builder of directories that no other user can read, whatever the modes of the files in them.
    pub fn private_dir_builder() -> DirBuilder {
        let mut builder = DirBuilder::new();
        builder.mode(0o700);
        builder
    }

    /// Returns options that create a file that no other user can read.
    pub fn private_file_options() -> OpenOptions {
        let mut options = OpenOptions::new();
        options.mode(0o600);
        options
    }
}

#[cfg(windows)]
mod system {
    use std::fs::{self, DirBuilder, File, Metadata, OpenOptions};
    use std::io::{self, ErrorKind};
    use std::os::windows::fs::{FileExt as SeekExt, OpenOptionsExt};
    use std::os::windows::io::AsRawHandle;
    use std::path::Path;

    use windows_sys::Win32::Storage::FileSystem::{
        BY_HANDLE_FILE_INFORMATION, FILE_FLAG_BACKUP_SEMANTICS, FILE_READ_ATTRIBUTES, GetFileInformationByHandle,
    };

    impl super::FileId {
        pub fn of(file: &File) -> io::Result<Self> {
            let mut found = BY_HANDLE_FILE_INFORMATION::default();
            // SAFETY: the file is open as long as it is borrowed, and the call writes only to `found`.
            if unsafe { GetFileInformationByHandle(file.as_raw_handle(), &mut found) } == 0 {
                return Err(io::Error::last_os_error());
            }
            let number = u64::from(found.nFileIndexHigh) << 32 | u64::from(found.nFileIndexLow);
            Ok(Self(found.dwVolumeSerialNumber.into(), number))
        }

        pub fn at(path: &Path) -> io::Result<Self> {
            let mut options = OpenOptions::new();
            Self::of(&options.access_mode(FILE_READ_ATTRIBUTES).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path)?)
        }
    }

    /// The standard library does not show the number of links on Windows, so every file counts as having a name.
    pub fn is_unlinked(_: &Metadata) -> bool {
        false
    }

    /// Reads and writes at an offset. Unlike on Unix, these also move the file's own position.
    pub trait FileExt: SeekExt {
        fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
            self.seek_read(bytes, offset)
        }

        fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
            repeat(bytes.len(), ErrorKind::UnexpectedEof, |done| {
                self.seek_read(&mut bytes[done..], offset + done as u64)
            })
        }

        fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
            repeat(bytes.len(), ErrorKind::WriteZero, |done| self.seek_write(&bytes[done..], offset + done as u64))
        }
    }

    impl FileExt for File {}

    /// Calls `step` with the bytes done so far, until all are done.
    fn repeat(bytes: usize, if_stuck: ErrorKind, mut step: impl FnMut(usize) -> io::Result<usize>) -> io::Result<()> {
        let mut done = 0;
        while done < bytes {
            match step(done)? {
                0 => return Err(if_stuck.into()),
                more => done += more,
            }
        }
        Ok(())
    }

    /// Windows documents no way to sync a directory. NTFS records changes of its entries in a journal.
    pub struct Directory;

    impl Directory {
        pub fn open(path: &Path) -> io::Result<Self> {
            fs::metadata(path).map(|_| Self)
        }

        pub fn sync(&self) -> io::Result<()> {
            Ok(())
        }
    }

    pub fn copy_durably(from: &Path, to: &Path) -> io::Result<()> {
        let mut source = File::open(from)?;
        let mut target = File::create(to)?;
        // A locked file cannot be read. Those of a data directory are empty.
        if source.metadata()?.len() > 0 {
            io::copy(&mut source, &mut target)?;
        }
        target.sync_all()
    }

    /// A new directory has the permissions of its parent.
    pub fn private_dir_builder() -> DirBuilder {
        DirBuilder::new()
    }

    /// A new file has the permissions of its directory.
    pub fn private_file_options() -> OpenOptions {
        OpenOptions::new()
    }
}
